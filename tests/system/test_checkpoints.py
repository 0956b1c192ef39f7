"""Checkpoints, warnings and ranges of memory on a real cluster, whose hosts share no directory."""

import os
import shutil
import signal
import sys
import time
from functools import partial
from pathlib import Path

import cloudpickle
import pytest

import depalma
from depalma.agent.leftovers import leftover_files
from tests.system.calm import START_S, STEADY
from tests.system.resuming import IDLE, SHOW_OR, attempts, evicting, shell
from tests.system.test_blob_faults import flip_a_bit

cloudpickle.register_pickle_by_value(sys.modules[__name__])


@pytest.fixture(scope="module")
def cluster(start_cluster):
    made = start_cluster(masters=1, agents=2, slots=2, settings={**STEADY, "max_blob_bytes": 2**24}, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def evict(ctl, client, wait_until):
    return evicting(ctl, client, wait_until)


def test_a_failed_job_keeps_its_checkpoint_and_retry_goes_on_from_it(ctl, tmp_path):
    saves = "echo one >ckpt/b; touch -d 2020-01-01 ckpt/b; echo two >ckpt/a; ln -s $DEPALMA_CHECKPOINT/a ckpt/last"
    line = f"[ -f ckpt/a ] && [ ckpt/a -nt ckpt/b ] && exec cat ckpt/last; {saves}; depalmactl checkpoint; echo >ckpt/a"
    ctl("run", "--checkpoint", "./ckpt/", "--on-host", "h1", "--", "sh", "-c", f"{line}; exit 3", code=3)
    assert "version 1" in ctl("show", "last").stdout
    assert "is not the last state" in ctl("result", "last", "--checkpoint", "--output", "got").stderr
    assert (tmp_path / "got/last").read_text() == "two\n"
    ctl("retry", "last")
    ctl("wait", "last")
    assert ctl("logs", "last").stdout == "two\n"


def test_the_checkpoint_exit_code_commits_and_runs_the_command_again(client, tmp_path):
    job = shell(client, "echo x >>ckpt/n; [ $(wc -l <ckpt/n) = 3 ] || exit 85", checkpoint_exit_code=85).wait(60)
    assert attempts(job) == ["moved", "moved", "succeeded"]
    assert (job.checkpoint(tmp_path / "got") / "n").read_text() == "x\nx\nx\n", "a success commits the final state"


def test_the_checkpoint_exit_code_without_a_checkpoint_is_a_failure(client):
    job = shell(client, "exit 85", checkpoint_exit_code=85, on_host="h1").wait(60)
    assert (job.state, "'ckpt' is empty" in job.tasks()[0].error) == ("failed", True)


def test_run_says_why_the_checkpoint_exit_code_has_failed_a_job(ctl):
    done = ctl("run", "--checkpoint", "ckpt", "--checkpoint-exit-code", "85", "exit 85", code=85)
    assert "'ckpt' is empty" in done.stderr


@pytest.mark.parametrize("name", ["TERM", "USR1"])
def test_an_exit_after_the_warning_commits(client, evict, name):
    program = f"trap 'echo saved >ckpt/a; exit 0' {name}{IDLE}"
    if name == "USR1":  # below a shell that the signal would kill
        job = shell(client, f'{SHOW_OR}sh -c "{program}"; exit $?', signal="USR1@100")
    else:
        job = shell(client, SHOW_OR + program, grace_s=100)
    evict(job)
    assert (attempts(job), job.logs()) == (["moved", "succeeded"], "saved\n")


@pytest.mark.parametrize("then", ["exit 1", "kill -9 $$", "true"])
def test_what_a_task_has_half_written_after_the_warning_is_not_handed_out(client, evict, then):
    line = f"echo whole >ckpt/a; depalmactl checkpoint; trap 'echo half >ckpt/a; {then}' USR1{IDLE}"
    job = shell(client, SHOW_OR + line, signal="USR1@1")
    evict(job)
    assert (attempts(job), job.logs()) == (["moved", "succeeded"], "whole\n")


def test_all_members_of_an_evicted_gang_are_warned(client, evict):
    line = f"trap 'echo $DEPALMA_GANG_RANK >ckpt/a; exit 0' USR1{IDLE}"
    job = shell(client, SHOW_OR + line, signal="USR1@100", array=2, gang="all")
    evict(job)
    assert [job.logs(0), job.logs(1)] == ["0\n", "1\n"]


def test_a_gang_is_warned_while_another_one_is_being_cancelled(client, ctl, wait_until, tmp_path):
    outlasts_its_cancel = f"trap '' TERM; echo ready; until [ -e {tmp_path}/go ]; do sleep 0.05; done; exit"
    line = f"if [ $DEPALMA_TASK_INDEX -ge 2 ]; then {outlasts_its_cancel}; fi; "
    line += f"trap 'echo $DEPALMA_GANG_RANK >ckpt/a; exit 0' USR1{IDLE}"
    job = shell(client, SHOW_OR + line, signal="USR1@100", array=4, gang=2, grace_s=100)
    wait_until(job.tasks, lambda tasks: all(task.state == "running" and job.logs(task.index) for task in tasks))
    ctl("cancel", f"{job.id}.2")
    host = job.tasks()[0].host

    ctl("host", "drain", host, "--deadline", "0")
    wait_until(lambda: job.view().tasks.queued == 2)
    client.undrain_host(host)
    (tmp_path / "go").touch()

    assert [job.wait(60).logs(0), job.logs(1)] == ["0\n", "1\n"]


def test_the_owner_gets_the_host_after_the_stopped_task_has_saved(ctl, client, wait_until):
    job = shell(client, f"{SHOW_OR}trap 'echo saved >ckpt/a; exit 0' USR1{IDLE}", signal="USR1@100")
    host = wait_until(job.tasks, lambda tasks: tasks[0].state == "running" and job.logs())[0].host
    client.set_owner(host, lower_s=0, suspend_s=0, warn_s=1, requeue_s=100)
    client.pause_host(host)
    try:
        assert job.wait(60).logs() == "saved\n"
    finally:
        client.unpause_host(host)


def saves_when_warned(how, end="", commits=False):
    saved = Path(os.environ["DEPALMA_CHECKPOINT"], "a")
    if os.environ["DEPALMA_ATTEMPT"] != "1":
        return saved.read_text() if saved.exists() else "afresh"
    if commits:
        saved.write_text("committed")
        depalma.checkpoint()
    signals = []
    if how == "poll":
        assert not depalma.should_stop()
    else:
        signal.signal(getattr(signal, f"SIG{how}"), lambda *_: signals.append(how))
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    while not (depalma.should_stop() if how == "poll" else signals):
        time.sleep(0.02)
    saved.write_text("resumed")
    exec(end, {"os": os, "sys": sys})
    return "not finished"


@pytest.mark.parametrize("isolate", [False, True])
@pytest.mark.parametrize("end", ["", "sys.exit(0)"])
@pytest.mark.parametrize("how", ["poll", "USR1", "TERM"])
def test_a_function_that_ends_well_after_the_warning_goes_on_elsewhere(client, evict, how, end, isolate):
    options = {"signal": "USR1" if how == "USR1" else None, "grace_s": 100, "isolate": isolate}
    job = client.map(partial(saves_when_warned, how), [end], checkpoint="deep/ckpt", **options)
    evict(job)
    assert list(job.results()) == ["resumed"]
    assert job.tasks()[0].warnings == ()


@pytest.mark.parametrize("isolate", [False, True])
@pytest.mark.parametrize(
    ("end", "told"),
    [
        ("raise OSError('the disk is full')", "OSError: the disk is full"),
        ("sys.exit('no room')", "exited with 1"),
        ("os._exit(3)", "exited with 3"),
        ("os.kill(os.getpid(), 11)", "died of signal 11"),
    ],
)
def test_the_failed_save_of_a_function_is_dropped_with_a_warning(client, evict, end, told, isolate):
    function = partial(saves_when_warned, "TERM", commits=True)
    job = client.map(function, [end], checkpoint="ckpt", grace_s=100, isolate=isolate)
    evict(job)
    assert list(job.results()) == ["committed"]
    assert told in str(job.tasks()[0].warnings)


def test_a_time_limit_is_announced_and_resumed(client):
    line = f"{SHOW_OR}trap 'echo saved >ckpt/a; exit 0' USR1{IDLE}"
    job = shell(client, line, timeout_s=100, signal="USR1@98", resume_on_timeout=1).wait(60)
    assert (attempts(job), job.logs()) == (["timed_out", "succeeded"], "saved\n")


def test_a_job_that_only_asks_for_a_signal_may_still_succeed(client):
    job = client.command(["sh", "-c", f"trap 'exit 0' USR1{IDLE}"], timeout_s=100, signal="USR1@98").wait(60)
    assert attempts(job) == ["succeeded"]


def test_an_interval_waits_until_the_writer_has_closed_its_file(client, wait_until, tmp_path):
    line = f"exec 3>ckpt/a; echo half >&3; until [ -e {tmp_path}/go ]; do sleep 0.05; done; echo whole >&3; exec 3>&-"
    job = shell(client, line + IDLE, checkpoint_every_s=0.2)
    wait_until(lambda: job.tasks()[0].state == "running" and "'a' is still open" in job.logs(stream="stderr"))
    assert job.view().checkpoint is None
    (tmp_path / "go").touch()
    wait_until(lambda: job.view().checkpoint)
    job.cancel()
    assert (job.wait(60).checkpoint(tmp_path / "got") / "a").read_text() == "half\nwhole\n"


@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        ("rm -r ckpt", "No such file"),
        ("rm ckpt/a", "is empty"),
        ("mv ckpt other; ln -s other ckpt", "cannot be opened"),
        ("ln -s /dev/full ../../../blobs/out/$DEPALMA_JOB_ID.0.1.checkpoint", "No space left"),
    ],
)
def test_a_commit_that_fails_names_the_cause_and_keeps_the_former_version(client, tmp_path, damage, cause):
    job = shell(client, f"echo one >ckpt/a; depalmactl checkpoint; {damage}; depalmactl checkpoint; echo $?; rm -rf *")
    assert job.wait(60).logs() == "1\n"
    assert cause in job.logs(stream="stderr")
    assert [file.read_text() for file in job.checkpoint(tmp_path / "got").iterdir()] == ["one\n"]


def test_outside_a_task_the_calls_do_nothing(ctl):
    assert (depalma.checkpoint(), depalma.should_stop()) == (None, False)
    assert "result JOB --checkpoint" in ctl("checkpoint", code=2).stderr


def test_a_task_that_is_killed_for_memory_runs_again_with_more(ctl, value):
    program = "import os, time; data = b'x' * (90 << 20); time.sleep(100 * (os.environ['DEPALMA_ATTEMPT'] == '1'))"
    ctl("run", "--memory", "80M..1G", "--", sys.executable, "-c", program)
    task = value("show", "last.0")
    assert (task["attempt"], task["memory_bytes"]) == (2, 160 << 20)


def test_a_commit_outlasts_a_killed_leader_and_agent_and_then_its_host(fresh_cluster, wait_until, tmp_path):
    cluster = fresh_cluster(masters=3, agents=2)
    line = f"until [ -e {tmp_path}/go ]; do sleep 0.05; done; echo saved >ckpt/a; depalmactl checkpoint || exit"
    with cluster.client() as client:
        job = shell(client, SHOW_OR + line + IDLE, survive_s=600)
        host = wait_until(job.tasks, lambda tasks: tasks[0].state == "running")[0].host
        cluster.kill(host)
        (tmp_path / "go").touch()
        cluster.kill(cluster.leader())
        cluster.restart(host)
        wait_until(lambda: job.view().checkpoint)
        cluster.kill(host, signal.SIGTERM)
        assert job.wait(60).logs() == "saved\n"
        assert len(attempts(job)) == 2


#: Commits 2,000 files and a large one. After the gate `$0` it changes one of each kind, and commits again.
#: It prints a checksum of both states. A later attempt prints that of the state which it has got.
SAVES_TWICE = """
state() { cat ckpt/* | cksum; }
[ "$DEPALMA_ATTEMPT" = 1 ] || { state; exit; }
head -c 2000000 /dev/urandom | split -a 3 -b 1000 - ckpt/; head -c 6000000 /dev/urandom >ckpt/large
depalmactl checkpoint; state
until [ -e "$0" ]; do sleep 0.05; done
echo new >ckpt/aaa; echo new >>ckpt/large
state; depalmactl checkpoint; sleep 1000
"""


@pytest.mark.long
def test_a_commit_whose_agent_is_killed_while_it_packs_leaves_a_whole_version(fresh_cluster, wait_until, tmp_path):
    cluster, gate = fresh_cluster(masters=1, agents=2), tmp_path / "gate"
    with cluster.client() as client:
        job = client.command(["sh", "-ec", SAVES_TWICE, str(gate)], checkpoint="ckpt", survive_s=0)
        wait_until(job.logs)
        host = job.tasks()[0].host
        archive = cluster.directory / host / f"blobs/out/{job.id}.0.1.checkpoint"
        gate.touch()
        wait_until(lambda: archive.exists() or job.tasks()[0].checkpoint.version == 2)
        states = job.logs().splitlines(keepends=True)

        cluster.kill(host)

        assert job.wait(90).state == "succeeded"
        assert job.logs() == states[job.tasks()[0].checkpoint.version - 1]


@pytest.mark.long
def test_a_second_commit_takes_nothing_from_damaged_copies_of_the_first(fresh_cluster, wait_until, tmp_path):
    cluster, gate = fresh_cluster(masters=1, agents=2), tmp_path / "gate"
    with cluster.client() as client:
        job = client.command(["sh", "-ec", SAVES_TWICE, str(gate)], checkpoint="ckpt", survive_s=0)
        wait_until(job.logs)
        digest = job.tasks()[0].checkpoint.digest
        places = ("m1/blobs/chunked", "h1/blobs/cache", "h2/blobs/cache")
        for copy in (cluster.directory / place / digest for place in places):
            wait_until(copy.exists)
            flip_a_bit(copy)
        gate.touch()
        wait_until(lambda: job.tasks()[0].checkpoint.version == 2)
        _, second = job.logs().splitlines(keepends=True)

        cluster.kill(job.tasks()[0].host)

        assert job.wait(90).logs() == second


def test_a_task_in_the_sandbox_of_a_user_commits_and_resumes(ctl, value, tmp_path):
    (tmp_path / "token").write_text(value("user", "add", "ann")["token"])
    (tmp_path / "token").chmod(0o600)
    line = SHOW_OR + "echo one >ckpt/a; depalmactl checkpoint && echo two >ckpt/b; exit 85"
    options = "--checkpoint", "ckpt", "--checkpoint-exit-code", "85"
    done = ctl("run", *options, "--", "sh", "-c", line, env={"DEPALMA_TOKEN_FILE": str(tmp_path / "token")})
    assert done.stdout == "one\ntwo\n"


@pytest.mark.parametrize(("code", "found"), [(0, "new\n"), (3, "old\n")])
def test_behind_a_script_and_a_pipe_the_exit_of_the_program_decides(ctl, client, evict, code, found):
    program = f"trap 'sleep 0.2; echo saving; echo new >ckpt/a; exit {code}' TERM{IDLE}"
    line = f'{SHOW_OR}echo old >ckpt/a; depalmactl checkpoint; sh -c "{program}" | tee log'
    job = client.job(int(ctl("submit", "-q", "--checkpoint", "ckpt", "--grace", "100s", line).stdout))
    evict(job)
    assert job.logs() == found
    assert ("exited with 3" in job.tasks()[0].attempts[0].reason) == bool(code)


def test_a_script_resumes_after_its_time_limit_and_its_last_save_is_its_last_state(client, tmp_path):
    program = f"trap 'sleep 0.2; echo x >>ckpt/a; exit 0' TERM{IDLE}"
    job = shell(client, f'sh -c "{program}" | cat', timeout_s=2, grace_s=100, resume_on_timeout=1).wait(60)
    assert (job.checkpoint(tmp_path / "got") / "a").read_text() == "x\nx\n"
    assert (attempts(job), job.view().checkpoint.is_last_state) == (["timed_out"] * 2, True)


def test_a_final_state_that_cannot_be_committed_fails_the_task(ctl, client, tmp_path):
    line = "echo 1 >ckpt/a; depalmactl checkpoint; mv ckpt other; ln -s other ckpt; echo 9 | tee model >ckpt/a"
    (task,) = shell(client, line, outputs=["model"], on_host="h1").wait(60).tasks()
    assert (task.state, task.error_code, "'ckpt' cannot be opened" in task.error) == ("failed", "bad_outputs", True)
    assert "version 1 is not the last state" in ctl("result", task.id, "--checkpoint", "--output", "old").stderr
    ctl("result", task.id, "--output", "got")
    assert [(tmp_path / name).read_text() for name in ("old/a", "got/model", "got/other/a")] == ["1\n", "9\n", "9\n"]


def test_a_function_fails_too_if_its_final_state_cannot_be_committed(client):
    job = client.map(os.system, ["mv ckpt other; ln -s other ckpt"], checkpoint="ckpt", on_host="h1")
    with pytest.raises(depalma.DepalmaError, match="checkpoint was not committed"):
        list(job.results())


def test_only_the_files_that_the_host_still_has_are_offered(ctl, client, cluster, tmp_path):
    line = "echo 1 >ckpt/a; depalmactl checkpoint; echo 2 >epoch2; ln -s epoch2 best; echo 3 >litter; exit 1"
    job = shell(client, line, outputs=["best", "ckpt/a", "never-written"], on_host="h1").wait(60)
    (directory,) = cluster.directory.glob(f"*/output/{job.id}/0.1.files")
    leftover_files.remove_unnamed(directory)
    assert "only those that --output names" in ctl("show", f"{job.id}.0").stdout
    ctl("result", str(job.id), "--output", "got", code=1)
    assert sorted(os.listdir(tmp_path / "got")) == ["best", "ckpt", "epoch2"]
    shutil.rmtree(directory)
    for target in (str(job.id), f"{job.id}.0"):
        shown = ctl("show", target).stdout
        assert ("has removed them" in shown, "--output DIR" in shown) == (True, False)


@pytest.mark.skipif(os.geteuid() != 0, reason="other accounts may be forbidden to make namespaces")
@pytest.mark.parametrize("kind", ["command", "function"])
def test_in_a_sandbox_an_absolute_path_into_the_checkpoint_outlasts_a_move(cluster, value, evict, kind):
    reads = "[ -f ckpt/path ] && exec cat $(cat ckpt/path) ckpt/link"
    saves = "best=$DEPALMA_CHECKPOINT/best; echo good >$best; echo $best >ckpt/path; ln -s $best ckpt/link"
    line = f"{reads}; {saves}; {Path(sys.executable).with_name('depalmactl')} checkpoint{IDLE}"
    with cluster.client(token=value("user", "add", f"{kind}-user")["token"]) as own:
        job = shell(own, line) if kind == "command" else own.map(os.system, [line], checkpoint="ckpt")
        evict(job)
        assert job.logs() == "good\ngood\n"


MAPS_ITS_STATE = """
import mmap, os, sys, time, depalma
with open("ckpt/a", "wb+") as file:
    file.truncate(5)
    state = mmap.mmap(file.fileno(), 5)
state[:] = b"early"
depalma.checkpoint()
state[:] = b"final"
state.close()
"""


def python_in_script(client, program, line="train", **options):
    """Submits a script in which `train` runs the Python program."""
    script = line.replace("train", f'{sys.executable} -c "$0"')
    return client.command(["bash", "-c", script, program], checkpoint="ckpt", **options)


def test_the_last_write_through_a_memory_map_is_committed(client, tmp_path):
    job = python_in_script(client, MAPS_ITS_STATE).wait(60)
    assert (job.checkpoint(tmp_path / "got") / "a").read_text() == "final"


def test_an_interval_commits_a_write_through_a_memory_map(client, wait_until, tmp_path):
    job = python_in_script(client, MAPS_ITS_STATE + "time.sleep(100)", checkpoint_every_s=0.2)
    wait_until(lambda: job.view().checkpoint, lambda checkpoint: checkpoint and checkpoint.version == 2)
    job.cancel()
    assert (job.wait(60).checkpoint(tmp_path / "got") / "a").read_text() == "final"


def test_an_uncommitted_write_through_a_memory_map_stays_on_the_host(ctl, client, tmp_path):
    job = python_in_script(client, MAPS_ITS_STATE + "sys.exit(1)").wait(60)
    ctl("result", job.tasks()[0].id, "--all", "--output", "got")
    assert (tmp_path / "got/ckpt/a").read_text() == "final"


def test_a_commit_that_would_lack_a_file_is_refused(client):
    job = shell(client, "echo 1 >ckpt/a; ln -s /etc/passwd ckpt/model; depalmactl checkpoint || exit 3").wait(60)
    assert (job.tasks()[0].exit_code, job.tasks()[0].checkpoint) == (3, None)
    assert "'model' (a link that leads out" in job.logs(stream="stderr")


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"signal": "USR1@1"}, {"grace_s": 0}])
def test_the_wait_for_a_filter_does_not_count_against_the_time_limit(client, options):
    job = python_in_script(client, "", "echo all > >(cat; exec sleep 100)", timeout_s=4.5, **options).wait(60)
    assert job.state == "succeeded"
    assert "were killed: sleep" in job.tasks()[0].error


RESUMES_COMPRESSED = "[ -e ckpt/a ] && exec gzip -dc <ckpt/a; echo old | gzip >ckpt/a; depalmactl checkpoint; "
AWAITS_GZIP = "until grep -q gzip /proc/$!/comm; do :; done"
WAITS_FOR_ITS_TRAP = "; echo ready; while :; do sleep 0.1; done"
PRINTS_ITS_STATE = """
import signal
signal.signal(signal.SIGTERM, lambda *_: exit(print("new")))
print("ready", file=open(3, "w"), flush=True)
signal.pause()
"""


@pytest.mark.parametrize(
    "line",
    [
        "trap 'echo new > >(sleep 0.5; gzip >ckpt/a); exit 0' TERM" + WAITS_FOR_ITS_TRAP,
        "exec 3>&1; train | gzip >ckpt/a",
        "exec 3>&1; train >new; gzip <new >ckpt/a",
        "exec 3>&1; trap 'gzip <new >ckpt/a' EXIT; train | tee new >/dev/null",
        "exec 3>&1; trap : TERM; train | gzip >ckpt/a",
        "exec 3>&1; trap '' TERM; train | gzip >new; mv new ckpt/a",
        f"mkfifo up; exec 4> >(gzip <&0 >new & {AWAITS_GZIP}; : >up; wait; mv new ckpt/a); : <up; "
        f"trap 'echo new >&4; exit 0' TERM{WAITS_FOR_ITS_TRAP}",
        f"exec 4> >(exec gzip >ckpt/a); {AWAITS_GZIP}; trap 'echo new >&4; exit 0' TERM" + WAITS_FOR_ITS_TRAP,
    ],
)
def test_a_compressor_finishes_a_save_on_sigterm(client, evict, line):
    job = python_in_script(client, PRINTS_ITS_STATE, RESUMES_COMPRESSED + line, grace_s=50)
    evict(job)
    assert (job.logs(), job.tasks()[0].warnings) == ("new\n", ())


@pytest.mark.parametrize("change", ["mkdir ckpt/done", "chmod +x ckpt/a"])
def test_the_last_commit_has_a_new_directory_or_mode(client, tmp_path, change):
    job = shell(client, f"echo 1 >ckpt/a; depalmactl checkpoint; {change}").wait(60)
    got = job.checkpoint(tmp_path / "got")
    assert (got / "done").is_dir() or (got / "a").stat().st_mode & 0o100
