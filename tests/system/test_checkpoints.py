"""Checkpoints, warnings and ranges of memory on a real cluster, whose hosts share no directory."""

import asyncio
import gzip
import os
import shlex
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
from depalma.agent.monitor import process_tree
from depalma.files.package_files import uv_program
from tests.system.calm import START_S, STEADY

cloudpickle.register_pickle_by_value(sys.modules[__name__])
#: The first attempt waits to be ended; a later one prints what it has found.
SHOW_OR = 'if [ "$DEPALMA_ATTEMPT" != 1 ]; then cat ckpt/*; exit; fi; '
IDLE = "; echo ready; while :; do sleep 0.05; done"
needs_exit_codes = pytest.mark.skipif(not process_tree.tells_exits(), reason="this kernel is older than 6.15")


@pytest.fixture(scope="module")
def cluster(start_cluster):
    made = start_cluster(masters=1, agents=2, slots=2, settings={**STEADY, "max_blob_bytes": 2**24}, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def evict(ctl, client, wait_until):
    """Takes the host of a job's first task away, once all its tasks have printed `ready`."""

    def evict(job):
        wait_until(job.tasks, lambda tasks: all(task.state == "running" for task in tasks))
        wait_until(lambda: all("ready" in job.logs(task.index) for task in job.tasks()))
        host = job.tasks()[0].host
        ctl("host", "drain", host, "--deadline", "0")
        try:
            job.wait(60)
        finally:
            client.undrain_host(host)
        assert job.tasks()[0].host != host

    return evict


def shell(client, line, **options):
    return client.command(["sh", "-c", line], checkpoint="ckpt", env={"PATH": os.defpath}, **options)


def attempts(job):
    return [attempt.state for attempt in job.tasks()[0].attempts]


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


def saves_when_warned(how, end=""):
    saved = Path(os.environ["DEPALMA_CHECKPOINT"], "a")
    if os.environ["DEPALMA_ATTEMPT"] != "1":
        return saved.read_text() if saved.exists() else "afresh"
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
        ("sys.exit('no room')", "the function exited with 1"),
        ("try:\n    raise OSError\nfinally:\n    sys.exit(0)", "while it handled an exception"),
        ("os._exit(3)", "exited with 3"),
        ("os.kill(os.getpid(), 9)", "died of signal 9"),
    ],
)
def test_the_failed_save_of_a_function_is_dropped_with_a_warning(client, evict, end, told, isolate):
    job = client.map(partial(saves_when_warned, "TERM"), [end], checkpoint="ckpt", grace_s=100, isolate=isolate)
    evict(job)
    assert list(job.results()) == ["afresh"]
    assert told in str(job.tasks()[0].warnings)


#: The thread goes on only when the function has ended.
SAVES_IN_A_THREAD = """
import threading, time, traceback
def save(file, caller):
    while "saves_when_warned" in str(traceback.extract_stack(sys._current_frames()[caller])):
        time.sleep(0.01)
    with file:
        for letter in "whole":
            time.sleep(0.1)
            print(letter, end="", file=file, flush=True)
threading.Thread(target=save, args=(open("ckpt/a", "w"), threading.get_ident())).start()
"""
#: Its save takes longer than the wait for a file whose time does not change.
SAVES_A_MAP_IN_A_THREAD = """
import mmap, threading, time
def save(state):
    with state:
        for step in range(35):
            state[:] = b"%5d" % step
            time.sleep(0.1)
        state[:] = b"whole"
with open("ckpt/a", "wb+") as file:
    file.truncate(5)
    threading.Thread(target=save, args=[mmap.mmap(file.fileno(), 5)]).start()
"""
FAILS_IN_A_THREAD = "import threading; thread = threading.Thread(target=lambda: 1 / 0); thread.start(); thread.join()"


@pytest.mark.parametrize("isolate", [False, True])
@pytest.mark.parametrize(
    ("end", "found", "told"),
    [
        pytest.param(SAVES_IN_A_THREAD + "sys.exit()", "whole", "", id="thread"),
        pytest.param(SAVES_A_MAP_IN_A_THREAD, "whole", "", id="map"),
        pytest.param(FAILS_IN_A_THREAD, "resumed", "a thread that has failed with ZeroDivisionError", id="failed"),
        ("sys.kept = open('ckpt/a', 'w'); sys.kept.write('whole')", "whole", "the open file 'a'"),
        ("import subprocess; sys.kept = subprocess.Popen(['sleep', '100'])", "resumed", "the program sleep"),
    ],
)
def test_a_save_that_outlasts_its_function_is_finished_or_warned_of(client, evict, end, found, told, isolate):
    job = client.map(partial(saves_when_warned, "TERM"), [end], checkpoint="ckpt", grace_s=100, isolate=isolate)
    evict(job)
    warnings = "".join(job.tasks()[0].warnings)
    assert list(job.results()) == [found]
    assert told in warnings if told else not warnings


SAVES_IN_A_FINALIZER = """
import pathlib, signal
class Shelf:
    def __del__(self): pathlib.Path("ckpt/a").write_text("whole")
signal.signal(signal.SIGTERM, lambda *_, shelf=Shelf(): None)
sys.exit(0)
"""
EXITS_WITH_A_LOCAL_FINALIZER = """
import pathlib
class Shelf:
    def __del__(self): pathlib.Path("ckpt/a").write_text("whole")
(lambda shelf: sys.exit(0))(Shelf())
"""
LEAVES_A_LOG_AND_A_THREAD = """
import signal, threading
sys.kept = open("ckpt/log", "w")
threading.Thread(target=threading.Event().wait).start()
"""
IS_SIGNALLED_WHILE_WAITING = """
import time, traceback
def interrupt(caller):
    while "unfinished_saves" not in str(traceback.extract_stack(sys._current_frames()[caller])):
        time.sleep(0.01)
    signal.pthread_kill(caller, signal.SIGTERM)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
threading.Thread(target=interrupt, args=[threading.get_ident()]).start()
"""


@pytest.mark.parametrize(
    ("end", "options", "found"),
    [
        pytest.param(SAVES_IN_A_FINALIZER, {"isolate": True}, "whole", id="finalizer"),
        pytest.param(EXITS_WITH_A_LOCAL_FINALIZER, {}, "whole", id="local finalizer"),
        pytest.param(LEAVES_A_LOG_AND_A_THREAD, {}, "resumed", id="idle log"),
        pytest.param(LEAVES_A_LOG_AND_A_THREAD + IS_SIGNALLED_WHILE_WAITING, {}, "resumed", id="late signal"),
    ],
)
def test_the_end_of_a_function_costs_no_save(client, evict, end, options, found):
    job = client.map(partial(saves_when_warned, "TERM"), [end], checkpoint="ckpt", grace_s=40, **options)
    evict(job)
    assert list(job.results()) == [found]


def is_warned_during_a_save(signal_name, handling):
    saved = Path("ckpt/a")
    if os.environ["DEPALMA_ATTEMPT"] != "1":
        return saved.read_text()
    saved.write_text("good")
    depalma.checkpoint()
    signals = []

    def commit_and_exit(*_):
        saved.write_text("whole")
        depalma.checkpoint()
        sys.exit(0)

    def restore_and_exit(number, frame):
        signal.signal(number, signal.SIG_DFL)
        if signal_name == "USR1":
            del number, frame  # as some style guides ask for unused arguments
        sys.exit(0)

    def restore_and_walk(number, frame):
        signal.signal(number, signal.SIG_DFL)
        while frame:
            frame = frame.f_back
        sys.exit(0)

    handlers = {
        "walk": restore_and_walk,
        "exit": lambda *_: sys.exit(0),
        "restore": restore_and_exit,
        "_exit": lambda *_: os._exit(0),
        "interrupt": signal.default_int_handler,
        "flag": lambda *_: signals.append(True),
        "commit": commit_and_exit,
    }
    signal.signal(signal.Signals[f"SIG{signal_name}"], handlers[handling])
    if handling != "commit":
        saved.write_text("who")  # No file is open when the signal comes, as between two files of one save.
    try:
        os.write(1, b"ready\n")
        while not signals:
            time.sleep(0.02)
    except KeyboardInterrupt:
        sys.exit(0)
    saved.write_text("whole")
    sys.exit(0)


@pytest.mark.parametrize("options", [{}, {"isolate": True}, {"keep_state": True}, {"signal": "USR1"}], ids=str)
@pytest.mark.parametrize(
    ("handling", "found"),
    [*((each, "good") for each in ("exit", "restore", "walk", "interrupt")), ("flag", "whole"), ("commit", "whole")],
)
def test_a_handler_that_exits_in_the_middle_of_a_save_costs_no_good_version(client, evict, handling, found, options):
    function = partial(is_warned_during_a_save, options.get("signal", "TERM"))
    job = client.map(function, [handling], checkpoint="ckpt", grace_s=100, **options)
    evict(job)
    assert list(job.results()) == [found]
    warnings = "".join(job.tasks()[0].warnings)
    assert "signal handler" in warnings if found == "good" else not warnings


@pytest.mark.parametrize(
    ("parameters", "line"),
    [
        ("signum, stack", "del signum, stack"),
        ("sig, _", "del sig, _"),
        ("*args", "del args"),
        ("signum, frame", "signum, frame = signal.Signals(signum).name, frame.f_back"),
        ("signum, frame, *args", "del frame"),
    ],
)
def test_a_handler_that_has_gone_with_its_arguments_is_still_known(client, evict, parameters, line):
    end = (
        f"import signal\ndef handler({parameters}):\n    {line}\n    sys.exit(0)\n"
        "former = signal.signal(signal.SIGUSR2, handler)\n"
        "try:\n    signal.raise_signal(signal.SIGUSR2)\nfinally:\n    signal.signal(signal.SIGUSR2, former)"
    )
    job = client.map(partial(saves_when_warned, "TERM"), [end], checkpoint="ckpt", grace_s=100)
    evict(job)
    assert list(job.results()) == ["afresh"]


async def is_warned_while_a_save_awaits(handling):
    saved = Path("ckpt/a")
    if os.environ["DEPALMA_ATTEMPT"] != "1":
        return saved.read_text()
    saved.write_text("good")
    depalma.checkpoint()

    async def shut_down():
        sys.exit(0)

    loop = asyncio.get_running_loop()
    handlers = {"callback": sys.exit, "task": lambda: loop.create_task(shut_down())}
    loop.add_signal_handler(signal.SIGTERM, handlers[handling])
    saved.write_text("who")
    os.write(1, b"ready\n")
    return await asyncio.Event().wait()


@pytest.mark.parametrize("handling", ["callback", "task"])
def test_an_exit_from_an_event_loop_costs_no_good_version(client, evict, handling):
    job = client.map(is_warned_while_a_save_awaits, [handling], checkpoint="ckpt", grace_s=100)
    evict(job)
    assert list(job.results()) == ["good"]
    assert "event loop" in str(job.tasks()[0].warnings)


@pytest.mark.parametrize(("last", "line"), [("data=2", "del seed, data"), ("max_frames=None", "pass")])
def test_an_ordinary_function_is_not_taken_for_a_handler(client, evict, last, line):
    end = f"def train(seed, {last}):\n    {line}\n    sys.exit(0)\ntrain(1)"
    job = client.map(partial(saves_when_warned, "TERM"), [end], checkpoint="ckpt", grace_s=100)
    evict(job)
    assert list(job.results()) == ["resumed"]


def test_an_isolated_call_that_ends_its_process_on_sigterm_costs_no_good_version(client, evict):
    function = partial(is_warned_during_a_save, "TERM")
    job = client.map(function, ["_exit"], checkpoint="ckpt", grace_s=100, isolate=True)
    evict(job)
    assert list(job.results()) == ["good"]
    assert "signal handler" in str(job.tasks()[0].warnings)


SAVES_AGAIN_AT_EXIT = """
import atexit, pathlib
def save_again(exists=os.path.exists):
    try:
        pathlib.Path("ckpt/a").write_text("")
    finally:
        pathlib.Path(os.environ["REPORT"]).write_text(str(exists("ckpt/a")))
atexit.register(save_again)
"""


def test_the_exit_handlers_of_a_kept_worker_do_not_reach_the_files_of_its_last_call(
    client, evict, wait_until, tmp_path
):
    options = {"grace_s": 100, "keep_state": True, "env": {"REPORT": str(tmp_path / "reached")}}
    job = client.map(partial(saves_when_warned, "TERM"), [SAVES_AGAIN_AT_EXIT], checkpoint="ckpt", **options)
    evict(job)
    assert list(job.results()) == ["resumed"]
    assert wait_until(lambda: (tmp_path / "reached").exists() and (tmp_path / "reached").read_text()) == "False"


CRASHES_WHEN_WARNED = """
import os, signal
signal.signal(signal.SIGUSR1, lambda *_: (open("new", "w").write("half"), os._exit(1)))
print("ready", file=open(3, "w"), flush=True)
signal.pause()
"""


@pytest.mark.parametrize("awaits_intervals", ["sleep 3", "sleep 3; exit"])  # Nothing shows that no commit comes.
def test_no_interval_commits_what_a_script_leaves_after_its_warning(client, evict, awaits_intervals):
    """Its exit tells whether the warned program has saved. The copy of a crashed save looks like any other file."""
    line = f"{SHOW_OR}exec 3>&1; echo good >ckpt/a; depalmactl checkpoint; train; cp new ckpt/a; {awaits_intervals}"
    job = python_in_script(client, CRASHES_WHEN_WARNED, line, signal="USR1@100", checkpoint_every_s=1)
    evict(job)
    assert job.logs() == "good\n"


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
        ("ln -s /dev/full ../../blobs/out/$DEPALMA_JOB_ID.0.1.checkpoint", "No space left"),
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


def test_a_task_in_the_sandbox_of_a_user_commits_and_resumes(ctl, value, tmp_path):
    (tmp_path / "token").write_text(value("user", "add", "ann")["token"])
    (tmp_path / "token").chmod(0o600)
    line = SHOW_OR + "echo one >ckpt/a; depalmactl checkpoint && echo two >ckpt/b; exit 85"
    options = "--checkpoint", "ckpt", "--checkpoint-exit-code", "85"
    done = ctl("run", *options, "--", "sh", "-c", line, env={"DEPALMA_TOKEN_FILE": str(tmp_path / "token")})
    assert done.stdout == "one\ntwo\n"


@pytest.mark.parametrize(
    ("child", "found"),
    [(f"trap 'sleep 100' TERM{IDLE}", "old\n"), ("echo ready; exec sleep 100", "new\n")],
    ids=["that may be saving", "that does not handle the signal"],
)
def test_an_exit_that_leaves_a_child_commits_only_if_that_cannot_be_saving(client, evict, child, found):
    saves = "echo old >ckpt/a; depalmactl checkpoint; echo new >ckpt/a"
    job = shell(client, f"{SHOW_OR}{saves}; trap 'exit 0' TERM; ({child}) & wait", grace_s=1)
    evict(job)
    assert job.logs() == found
    assert ("was killed before it had ended" in job.tasks()[0].attempts[0].reason) == (found == "old\n")


@pytest.mark.parametrize(("code", "found"), [(0, "new\n"), (3, "old\n")])
def test_behind_a_script_and_a_pipe_the_exit_of_the_program_decides(client, evict, code, found):
    program = f"trap 'sleep 0.2; echo saving; echo new >ckpt/a; exit {code}' TERM{IDLE}"
    job = shell(client, f'{SHOW_OR}echo old >ckpt/a; depalmactl checkpoint; sh -c "{program}" | tee log', grace_s=100)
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
    ctl("result", str(job.id), "--output", "got")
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


CRASHES_IN_ITS_SAVE = """
import os, pathlib, sys, time, depalma
state = pathlib.Path("ckpt/a")
state.write_text("whole")
depalma.checkpoint()
while "--poll" in sys.argv and not depalma.should_stop():
    print("ready", flush=True)
    time.sleep(0.1)
state.write_text("half")
os._exit(3)
"""


def test_a_script_does_not_hide_a_crash_after_should_stop(client, evict):
    job = python_in_script(client, CRASHES_IN_ITS_SAVE, f"{SHOW_OR}train --poll | tee log")
    evict(job)
    assert (job.logs(), "exited with 3, not with 0" in job.tasks()[0].attempts[0].reason) == ("whole", True)


POLLS_ONCE_BEFORE_ITS_WARNING = """
import os, pathlib, subprocess, sys, depalma
state = pathlib.Path("ckpt/a")
state.write_text("whole")
depalma.checkpoint()
depalma.should_stop()
print("ready", flush=True)
open(sys.argv[1]).read()
while not subprocess.call([sys.executable, "-c", "import depalma; exit(depalma.should_stop())"]):
    pass
while not depalma.should_stop():
    pass
state.write_text("half")
os._exit(3)
"""


def test_a_new_agent_awaits_the_save_of_a_program_that_has_polled_the_former_one(cluster, client, wait_until, tmp_path):
    os.mkfifo(tmp_path / "go")
    line = f"{SHOW_OR}train {tmp_path}/go | tee log"
    job = python_in_script(client, POLLS_ONCE_BEFORE_ITS_WARNING, line, signal="@100")
    wait_until(lambda: job.tasks()[0].state == "running" and "ready" in job.logs())
    host = job.tasks()[0].host
    cluster.kill(host)
    cluster.restart(host)
    client.drain_host(host, deadline_s=0)
    try:
        (tmp_path / "go").write_text("")
        job.wait(60)
    finally:
        client.undrain_host(host)
    assert (job.logs(), "exited with 3, not with 0" in job.tasks()[0].attempts[0].reason) == ("whole", True)


LINGERS_AFTER_A_CRASHED_SAVE = """
import os, pathlib, signal, sys
if os.environ["DEPALMA_ATTEMPT"] == "1":
    signal.signal(signal.SIGUSR1, lambda *_: pathlib.Path("ckpt/a").write_text("half"))
    print("ready", flush=True)
    open(sys.argv[1]).read()
    sys.exit(1)
"""


def test_a_warned_program_that_fails_just_after_an_interval_is_warned_of(client, wait_until, tmp_path):
    os.mkfifo(tmp_path / "go")
    argv = [sys.executable, "-c", LINGERS_AFTER_A_CRASHED_SAVE, str(tmp_path / "go")]
    job = client.command(argv, checkpoint="ckpt", signal="USR1@100", checkpoint_every_s=1)
    wait_until(lambda: job.tasks()[0].state == "running" and "ready" in job.logs())
    host = job.tasks()[0].host
    client.drain_host(host, deadline_s=0)
    try:
        wait_until(lambda: job.tasks()[0].checkpoint is not None)
        (tmp_path / "go").write_text("")
        job.wait(60)
    finally:
        client.undrain_host(host)
    assert "the checkpoint may be half written" in str(job.tasks()[0].warnings)


@needs_exit_codes
def test_a_script_does_not_hide_a_crash_at_the_normal_end(ctl, client, tmp_path):
    (task,) = python_in_script(client, CRASHES_IN_ITS_SAVE, "train | tee log; echo done").wait(60).tasks()
    assert (task.state, task.error_code, "exited with 3" in task.error) == ("failed", "bad_outputs", True)
    ctl("result", task.id, "--checkpoint", "--output", "old")
    ctl("result", task.id, "--all", "--output", "left")
    assert [(tmp_path / name).read_text() for name in ("old/a", "left/ckpt/a")] == ["whole", "half"]


@needs_exit_codes
def test_the_checkpoint_exit_code_after_a_hidden_crash_commits_with_a_warning(client):
    job = python_in_script(client, CRASHES_IN_ITS_SAVE, f"{SHOW_OR}train | tee log; exit 85", checkpoint_exit_code=85)
    assert job.wait(60).logs() == "half"
    assert "exited with 3" in job.view().checkpoint.warnings[0]


@needs_exit_codes
def test_after_a_hidden_crash_only_the_script_itself_can_commit(client, wait_until, tmp_path):
    line = f"train; until [ -e {tmp_path}/go ]; do sleep 0.05; done; depalmactl checkpoint; echo mended >ckpt/a"
    job = python_in_script(client, CRASHES_IN_ITS_SAVE, line, checkpoint_every_s=1)
    wait_until(lambda: job.tasks()[0].state == "running" and "exited with 3" in job.logs(stream="stderr"))
    (tmp_path / "go").touch()
    with pytest.warns(UserWarning, match="committed, but .* exited with 3"):
        assert (job.wait(60).checkpoint(tmp_path / "got") / "a").read_text() == "mended\n"


@needs_exit_codes
def test_a_requested_commit_of_a_copied_crash_has_a_warning(client, tmp_path):
    program = "import depalma; depalma.checkpoint(); open('state', 'w').write('half'); exit(3)"
    job = python_in_script(client, program, "echo whole >ckpt/a; train; cp state ckpt/a; depalmactl checkpoint; true")
    with pytest.warns(UserWarning, match="exited with 3 before the last files were written"):
        job.wait(60).checkpoint(tmp_path / "got")


@needs_exit_codes
def test_an_expected_failure_hides_no_later_one(client):
    program = "import depalma, os; depalma.checkpoint(); open('ckpt/a', 'w').write('half'); exit(int(os.getenv('C')))"
    line = "echo whole >ckpt/a; for code in 2 3; do C=$code train; depalmactl checkpoint; done"
    (warning,) = python_in_script(client, program, line).wait(60).view().checkpoint.warnings
    assert warning.index("exited with 3") < warning.index("exited with 2")


@needs_exit_codes
def test_a_refused_save_is_not_committed_silently_by_the_next_agent(cluster, client, wait_until, tmp_path):
    line = f"train; until [ -e {tmp_path}/go ]; do sleep 0.05; done"
    job = python_in_script(client, CRASHES_IN_ITS_SAVE, line, checkpoint_every_s=1, survive_s=100)
    wait_until(lambda: "exited with 3" in "".join(job.tasks()[0].warnings))
    host = job.tasks()[0].host
    cluster.kill(host)
    cluster.restart(host)
    (tmp_path / "go").touch()
    assert "before the agent of its host restarted" in job.wait(60).view().checkpoint.warnings[0]


#: Only the file's time changes while the first interval passes, so it is never quiet and never written again.
CRASHES_SLOWLY = """
import depalma, pathlib, time
state = pathlib.Path("ckpt/a")
state.write_text("whole")
depalma.checkpoint()
state.write_text("half")
for _ in range(90):
    state.touch()
    time.sleep(0.1)
exit(3)
"""


@needs_exit_codes
def test_an_interval_without_a_commit_forgives_no_crash(client, tmp_path):
    job = python_in_script(client, CRASHES_SLOWLY, "train | tee log", checkpoint_every_s=8).wait(60)
    assert (job.state, (job.checkpoint(tmp_path / "got") / "a").read_text()) == ("failed", "whole")


@needs_exit_codes
def test_the_warning_of_a_doubtful_save_outlasts_a_move(client, evict):
    crashes = "import depalma; depalma.checkpoint(); exit(3)"
    line = f"{SHOW_OR}trap 'exit 0' USR1; echo whole >ckpt/a; train; echo half >ckpt/a{IDLE}"
    job = python_in_script(client, crashes, line, signal="USR1@100")
    evict(job)
    assert (job.logs(), attempts(job)) == ("half\n", ["moved", "succeeded"])
    assert "in an earlier attempt: the checkpoint is committed, but" in str(job.tasks()[0])


def test_the_warning_of_left_out_files_outlasts_a_retry_and_later_commits(client, ctl, tmp_path):
    first = "echo 1 >ckpt/a; ln -s /etc/passwd ckpt/model; depalmactl checkpoint; exit 3"
    job = shell(client, f"if [ -e ckpt/a ]; then echo 2 >ckpt/a; else {first}; fi").wait(60)
    ctl("retry", str(job.id))
    task = client.job(job.id).wait(60).tasks()[0]
    assert task.state == "succeeded"
    assert "in an earlier attempt: left out of the checkpoint: " in str(task)
    heir = client.command(["true"], checkpoint=f"ckpt=job:{job.id}").wait(60)
    assert "in an earlier attempt: left out of the checkpoint: " in str(heir.tasks()[0])
    with pytest.warns(UserWarning, match="left out of the checkpoint: "):
        heir.checkpoint(tmp_path / "got")


@needs_exit_codes
@pytest.mark.parametrize("has_script", [True, False])
def test_a_retry_is_warned_of_a_save_whose_program_failed_after_the_commit(client, wait_until, tmp_path, has_script):
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    lingers = f"import depalma; depalma.checkpoint(); open('ckpt/a', 'w').write('half'); open('{gate}'); exit(3)"
    program = "train | tee log" if has_script else shlex.join(["exec", sys.executable, "-c", lingers])
    line = f"set -o pipefail; {SHOW_OR}echo whole >ckpt/a; {program}"
    job = python_in_script(client, lingers, line, checkpoint_every_s=8, retries=1)
    wait_until(lambda: job.view().checkpoint, lambda newest: newest and newest.version == 2)
    gate.write_text("")
    task = str(job.wait(60).tasks()[0])
    assert "in an earlier attempt: the checkpoint may be half written" in task
    assert ("in an earlier attempt: the checkpoint is committed, but" in task) == has_script


#: Waits until one of the agents, whose process ids follow the exit code, has a pidfd for it.
FAILS_ONCE_SEEN = """
import contextlib, glob, os, sys
def is_followed_by(path):
    with contextlib.suppress(OSError), open(path) as file:
        return f"\\nPid:\\t{os.getpid()}\\n" in file.read()
while not any(is_followed_by(path) for agent in sys.argv[2:] for path in glob.glob(f"/proc/{agent}/fdinfo/*")):
    os.sched_yield()
if sys.argv[1] != "0":
    open("ckpt/a", "w").write("half")
sys.exit(int(sys.argv[1]))
"""


@needs_exit_codes
@pytest.mark.parametrize(("name", "options"), [("USR1", {"signal": "USR1@20"}), ("TERM", {"grace_s": 20})])
def test_the_quick_programs_of_a_trap_are_followed(cluster, client, evict, name, options):
    agents = " ".join(str(entry.pid) for entry in cluster.processes if entry.id.startswith("h"))
    # With one look a second, the time to save would end before the last step.
    save = f"save() {{ for code in {'0 ' * 25} 3; do train $code {agents}; done; exit 0; }}; trap save {name}"
    commit = f"echo whole >ckpt/a; {Path(sys.executable).with_name('depalmactl')} checkpoint"
    line = f"{SHOW_OR}{commit}; {save}; echo ready; while :; do sleep 100 & wait; done"
    job = python_in_script(client, FAILS_ONCE_SEEN, line, **options)
    evict(job)
    assert (job.logs(), "exited with 3" in job.tasks()[0].attempts[0].reason) == ("whole\n", True)


@needs_exit_codes
def test_the_quick_programs_after_should_stop_are_followed(cluster, client, evict):
    agents = " ".join(str(entry.pid) for entry in cluster.processes if entry.id.startswith("h"))
    poll = (
        "import depalma, time\ndepalma.checkpoint()\nwhile not depalma.should_stop(): print('ready'); time.sleep(0.1)"
    )
    # With one look a second, the time to save would end before the last step.
    save = f"for code in {'0 ' * 25} 3; do train $code {agents}; done; exit 0"
    line = f"{SHOW_OR}echo whole >ckpt/a; {sys.executable} -u -c {shlex.quote(poll)}; {save}"
    job = python_in_script(client, FAILS_ONCE_SEEN, line, signal="@20")
    evict(job)
    assert (job.logs(), "exited with 3" in job.tasks()[0].attempts[0].reason) == ("whole\n", True)


def test_the_outputs_of_a_resumed_task_are_said_to_be_those_of_its_last_attempt(ctl, client, evict, tmp_path):
    write = "mkdir out; echo loss >out/epoch$DEPALMA_ATTEMPT; "
    job = shell(client, f"{write}{SHOW_OR}trap 'exit 0' TERM; echo whole >ckpt/a{IDLE}", outputs=["out"])
    evict(job)
    assert "--attempt" in ctl("result", str(job.id), "--output", str(tmp_path / "last")).stderr
    ctl("result", str(job.id), "--attempt", "1", "--output", str(tmp_path / "first"))
    assert [os.listdir(tmp_path / name / "out") for name in ("first", "last")] == [["epoch1"], ["epoch2"]]
    with pytest.warns(UserWarning, match="--attempt"):
        next(job.as_completed()).outputs(tmp_path / "python")


def test_whoever_takes_the_files_of_resumed_tasks_is_told_once_of_their_earlier_attempts(ctl, client, tmp_path):
    line = "echo whole >ckpt/a; [ $DEPALMA_ATTEMPT != 1 ] || { echo best >model; exit 85; }"
    options = ("--array", "0-2", "--checkpoint", "ckpt", "--checkpoint-exit-code", "85", "--wait")
    job = int(ctl("submit", "-q", *options, "--", "sh", "-c", line).stdout)
    for way in (
        ("result", str(job), "--output", str(tmp_path / "last")),
        ("run", "--input", f"job:{job}", "--", "true"),
        ("data", "add", "resumed", f"job:{job}"),
    ):
        assert ctl(*way).stderr.count(f"task {job}.0 and 2 more have only the files of their last attempts") == 1
    with pytest.warns(UserWarning, match=f"result {job}.1 --attempt"):
        client.job(job).outputs(tmp_path / "python", index=1)
    assert f"result {job}.2 --attempt" in ctl("show", f"{job}.2", "--report", "files").stderr


@pytest.mark.parametrize(
    "finish", [lambda job: job.wait(60), lambda job: list(job.results(60))], ids=["wait", "results"]
)
def test_python_logs_the_warnings_of_a_command_once(client, caplog, finish):
    resumed = shell(client, "echo whole >ckpt/a; [ $DEPALMA_ATTEMPT != 1 ] || exit 85", checkpoint_exit_code=85).wait(
        60
    )
    job = client.command(["true"], array=2, inputs=[f"job:{resumed.id}"])
    finish(job)
    assert caplog.text.count(f"result {resumed.id}.0 --attempt") == 1
    job.wait(60)
    assert caplog.text.count(f"result {resumed.id}.0 --attempt") == 1


@needs_exit_codes
@pytest.mark.filterwarnings("ignore:.*cp exited with 1")
@pytest.mark.parametrize(("state", "found"), [("newer", "newer\n"), ("cut", "whole\n")])
@pytest.mark.parametrize("is_evicted", [True, False])
def test_a_failed_copy_costs_its_save_only_if_a_file_has_shrunk(client, evict, tmp_path, state, found, is_evicted):
    # While `cp` waits for its input, the commit has the agent look for programs.
    copy = "mkfifo a; cp a *.log ckpt/ & until grep -qx cp /proc/$!/comm; do :; done"
    save = f"{copy}; train; echo {state} >a; wait"
    line = f"{SHOW_OR}trap 'exit 0' USR1; echo whole >ckpt/a; {save}{IDLE if is_evicted else '; true'}"
    job = python_in_script(client, "import depalma; depalma.checkpoint()", line, signal="USR1@100")
    if is_evicted:
        evict(job)
    assert (job.wait(60).checkpoint(tmp_path / "got") / "a").read_text() == found
    assert "cp exited with 1" in str(job.tasks()[0])


#: The child's request has the agent look for programs, and see the open file.
HIDES_ITS_CHILDS_CRASH = """
import depalma, multiprocessing, os, signal, sys
if os.path.exists("ckpt/a"):
    exit(print(open("ckpt/a").read()))
signal.signal(signal.SIGUSR1, lambda *_: None)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
def train():
    file = os.open("ckpt/a", os.O_WRONLY | os.O_CREAT)
    os.write(file, b"good")
    depalma.checkpoint()
    print("ready")
    if "wait" in sys.argv:
        signal.sigwait([signal.SIGUSR1])
    os.pwrite(file, b"half", 0)
    os.kill(os.getpid(), signal.SIGKILL)
multiprocessing.get_context("fork").Process(target=train).start()
"""


@needs_exit_codes
def test_a_program_does_not_hide_the_crashed_save_of_its_child(client, evict):
    job = python_in_script(client, HIDES_ITS_CHILDS_CRASH, "exec train wait", signal="USR1@100")
    evict(job)
    assert (job.logs(), attempts(job)) == ("good\n", ["moved", "succeeded"])


@needs_exit_codes
def test_the_crash_of_a_child_is_warned_of_if_its_parent_succeeds(client):
    job = python_in_script(client, HIDES_ITS_CHILDS_CRASH).wait(60)
    assert job.state == "succeeded"
    assert "died of signal 9 and may have left the files half written" in str(job.tasks()[0])


KILLS_ITS_HELPER = """
import depalma, pathlib, signal, subprocess, sys
state = pathlib.Path("ckpt/a")
if state.exists():
    exit(print(state.read_text()))
signal.signal(signal.SIGUSR1, lambda *_: None)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
logs = "import signal; log = open('ckpt/log', 'w'); print(); signal.pause()"
helper = subprocess.Popen([sys.executable, "-c", logs], stdout=subprocess.PIPE)
helper.stdout.readline()
state.write_text("old")
depalma.checkpoint()
print("ready")
signal.sigwait([signal.SIGUSR1])
state.write_text("newer")
helper.kill()
helper.wait()
"""


def test_a_killed_child_with_a_log_does_not_cost_the_save_of_its_parent(client, evict):
    job = python_in_script(client, KILLS_ITS_HELPER, signal="USR1@100")
    evict(job)
    assert job.logs() == "newer\n"


def test_a_killed_child_does_not_cost_the_file_that_it_appends_to(client, evict):
    program = KILLS_ITS_HELPER.replace("'ckpt/log', 'w'", "'ckpt/a', 'a'")
    job = python_in_script(client, program, signal="USR1@100")
    evict(job)
    assert job.logs() == "newer\n"


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"signal": "USR1@1"}, {"grace_s": 0}])
def test_the_wait_for_a_filter_does_not_count_against_the_time_limit(client, options):
    job = python_in_script(client, "", "echo all > >(cat; exec sleep 100)", timeout_s=4.5, **options).wait(60)
    assert job.state == "succeeded"
    assert "were killed: sleep" in job.tasks()[0].error


@pytest.mark.long
def test_no_interval_commits_while_a_failed_command_waits_for_a_filter(client, tmp_path):
    line = "exec > >(cat; sleep 100); printf whole >ckpt/a; depalmactl checkpoint; echo half >ckpt/a; exit 3"
    job = python_in_script(client, "", line, checkpoint_every_s=3).wait(60)
    assert (job.state, (job.checkpoint(tmp_path / "got") / "a").read_text()) == ("failed", "whole")


RESUMES_COMPRESSED = "[ -e ckpt/a ] && exec gzip -dc <ckpt/a; echo old | gzip >ckpt/a; depalmactl checkpoint; "
AWAITS_GZIP = "until grep -q gzip /proc/$!/comm; do :; done"
WAITS_FOR_ITS_TRAP = "; echo ready; while :; do sleep 0.1; done"
PRINTS_ITS_STATE = """
import signal
signal.signal(signal.SIGTERM, lambda *_: exit(print("new")))
print("ready", file=open(3, "w"), flush=True)
signal.pause()
"""
#: Defines a save that leaves `gzip` stopped, with the end of its input before it.
STOPS_ITS_COMPRESSOR = f"""
save() {{
    exec 4> >(exec gzip >ckpt/a)
    {AWAITS_GZIP}
    kill -STOP $!; echo new >&4; exec 4>&-
}}
"""


@pytest.mark.parametrize(
    "line",
    [
        "trap 'echo new > >(sleep 0.5; gzip >ckpt/a); exit 0' TERM" + WAITS_FOR_ITS_TRAP,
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


def test_a_compressor_finishes_a_save_although_sigterm_ends_its_script(client, evict):
    job = python_in_script(client, PRINTS_ITS_STATE, RESUMES_COMPRESSED + "exec 3>&1; train | gzip >ckpt/a", grace_s=50)
    evict(job)
    assert job.logs() == "new\n"


@pytest.mark.parametrize("trap", ["-", "exit 143"])
def test_a_script_that_sigterm_ends_before_it_renames_a_compressed_save_is_warned_of(client, evict, trap):
    line = f"trap '{trap}' TERM; exec 3>&1 4> >(exec gzip >new); {AWAITS_GZIP}; train >&4; mv new ckpt/a"
    job = python_in_script(client, PRINTS_ITS_STATE, RESUMES_COMPRESSED + line)
    evict(job)
    assert "a later line such as `mv` may not have run" in str(job.tasks()[0].warnings)


@pytest.mark.parametrize(
    ("line", "is_warned"),
    [
        ("train >new; mv new ckpt/a", True),
        ("trap 'exit 143' TERM; train | tee new; mv new ckpt/a", True),
        ("trap : TERM; (train; mv new ckpt/a) | tee new", True),
        ("trap : TERM; train >new; mv new ckpt/b", False),
        ("train >ckpt/b; cp ckpt/b result", False),
    ],
)
def test_a_script_that_sigterm_ends_before_it_moves_a_save_is_warned_of(client, evict, line, is_warned):
    job = python_in_script(client, PRINTS_ITS_STATE, f"{RESUMES_COMPRESSED}exec 3>&1; {line}")
    evict(job)
    assert ("a later line" in str(job.tasks()[0].warnings)) == is_warned


@pytest.mark.parametrize(("on_sigterm", "is_lost"), [("-", True), ("trap - TERM; kill $$", True), ("exit 143", False)])
def test_an_exit_trap_whose_failure_would_be_lost_is_warned_of(client, evict, on_sigterm, is_lost):
    line = f"exec 3>&1; trap '{on_sigterm}' TERM; trap 'cp missing ckpt || exit 1' EXIT; train >new"
    job = python_in_script(client, PRINTS_ITS_STATE, RESUMES_COMPRESSED + line)
    evict(job)
    assert ("exit trap" in str(job.tasks()[0].warnings)) == is_lost
    assert ("bash exited with 1" in str(job.tasks()[0])) != is_lost


@pytest.mark.long
def test_a_compressor_that_is_killed_in_a_save_leaves_the_former_version(client, evict):
    line = RESUMES_COMPRESSED + STOPS_ITS_COMPRESSOR + "trap 'save; exit 0' USR1" + WAITS_FOR_ITS_TRAP
    job = python_in_script(client, "", line, signal="USR1@10", grace_s=1)
    evict(job)
    assert job.logs() == "old\n"
    assert "was killed before it had ended" in job.tasks()[0].attempts[0].reason


@pytest.mark.long
def test_a_slow_compressor_finishes_the_last_save(client, tmp_path):
    # The filter's shell has more to do when its compressor has ended.
    slow = f"gzip <&0 >ckpt/new & {AWAITS_GZIP}; kill -STOP $!; : >up; sleep 7; kill -CONT $!; wait; sleep 0.1"
    job = python_in_script(client, "", f"mkfifo up; (: <up; echo new) > >({slow}; mv ckpt/new ckpt/a)").wait(60)
    assert gzip.decompress((job.checkpoint(tmp_path / "got") / "a").read_bytes()) == b"new\n"


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "is_warned"),
    [
        ("echo new > >(exec sleep 100 >ckpt/a)", True),
        ("echo new > >(sleep 100 | cat >ckpt/a)", True),
        (f"sleep 100 | gzip >ckpt/a & {AWAITS_GZIP}", True),
        (STOPS_ITS_COMPRESSOR + "save; (sleep 7; kill -KILL $!) &", True),
        ("exec > >(tee ckpt/a); sleep 100 &", False),
    ],
)
def test_a_filter_that_is_killed_with_an_unfinished_file_is_warned_of(client, line, is_warned):
    job = python_in_script(client, "", line).wait(60)
    assert (job.state, "half written" in str(job.tasks()[0].warnings)) == ("succeeded", is_warned)


@pytest.mark.parametrize(
    ("helper", "is_warned"),
    [
        (f"sleep 100 | gzip >ckpt/b & {AWAITS_GZIP}", True),
        (f"sleep 100 | sort | gzip >ckpt/b & {AWAITS_GZIP}", True),
        ("mkfifo up; (: >up; exec sleep 100) >ckpt/b & : <up", True),
        ("mkfifo up; ( (: >up; exec sleep 100) >ckpt/b & ); : <up", True),
        ("mkfifo rows; sort rows >ckpt/b & exec 4>rows", True),
        ("exec 4>ckpt/log; sleep 100 & :", False),
        ("exec 4>ckpt/log; (sleep 100 &)", False),
    ],
)
def test_a_writer_that_sigterm_ends_is_warned_of(client, evict, helper, is_warned):
    job = python_in_script(client, "", f"{RESUMES_COMPRESSED}{helper}; trap 'exit 0' TERM{WAITS_FOR_ITS_TRAP}")
    evict(job)
    assert ("half written" in str(job.tasks()[0].warnings)) == is_warned


def test_a_daemon_that_shares_the_log_of_its_script_is_no_suspect(client):
    line = "mkfifo up; exec >ckpt/log; (train &); : <up; depalmactl checkpoint; echo last >ckpt/a"
    job = python_in_script(client, "import signal; open('up', 'w'); signal.pause()", line).wait(60)
    assert (job.state, "half written" in str(job.tasks()[0])) == ("succeeded", False)


def test_a_helper_that_is_killed_with_its_script_has_not_crashed(client):
    helper = "mkfifo up; timeout 100 sh -c ': >up; sleep 100' & : <up"
    job = shell(client, f"{helper}; echo 1 >ckpt/a; depalmactl checkpoint; echo 2 >ckpt/a").wait(60)
    assert job.state == "succeeded"


def test_in_a_sandbox_a_script_with_an_exit_trap_survives_the_warning(ctl, value, client, evict, tmp_path):
    (tmp_path / "token").write_text(value("user", "add", "eve")["token"])
    (tmp_path / "token").chmod(0o600)
    program = f"trap 'echo saved >work/a; exit 0' USR1{IDLE}"
    line = f"""{SHOW_OR}mkdir work; trap 'rm -r work' EXIT; sh -c "{program}"; mv work/a ckpt"""
    options = "--checkpoint", "ckpt", "--signal", "USR1@100"
    ctl("submit", *options, "--", "bash", "-c", line, env={"DEPALMA_TOKEN_FILE": str(tmp_path / "token")})
    job = client.job(max(one.id for one in client.jobs()))
    evict(job)
    assert (job.logs(), attempts(job)) == ("saved\n", ["moved", "succeeded"])


@needs_exit_codes
def test_a_failed_program_that_has_only_added_files_costs_no_final_checkpoint(client, tmp_path):
    evaluation = "import depalma; depalma.checkpoint(); open('ckpt/score', 'w').close(); exit(3)"
    job = python_in_script(client, evaluation, "echo whole >ckpt/a; train || true").wait(60)
    assert job.state == "succeeded"
    with pytest.warns(UserWarning, match="half written"):
        assert sorted(path.name for path in job.checkpoint(tmp_path / "got").iterdir()) == ["a", "score"]
    assert "exited with 3" in str(job.tasks()[0])


#: It changes a file for long enough to be seen, without a commit, and fails.
FAILS_WHEN_SEEN = """
import pathlib, time
for _ in range(40):
    pathlib.Path("ckpt/score").write_text("half")
    time.sleep(0.1)
exit(3)
"""
LOGGED_FAILURE = "echo a >ckpt/log; train || true; echo b >>ckpt/log"


@needs_exit_codes
def test_a_hidden_failure_is_only_warned_of_if_no_version_can_be_replaced(client, tmp_path):
    first = python_in_script(client, FAILS_WHEN_SEEN, LOGGED_FAILURE)
    line = f"[ -e ckpt/log ] || {{ echo old >ckpt/log; exit 85; }}; {LOGGED_FAILURE}"
    resumed = python_in_script(client, FAILS_WHEN_SEEN, line, checkpoint_exit_code=85)
    assert (first.wait(60).state, resumed.wait(60).state) == ("succeeded", "failed")
    with pytest.warns(UserWarning, match="half written"):
        assert (first.checkpoint(tmp_path / "got") / "log").read_text() == "a\nb\n"
    assert "exited with 3" in str(first.tasks()[0])


#: It saves when it is warned, and then ends.
SAVES_WHEN_WARNED = """
import pathlib, signal, sys, depalma
signal.signal(signal.SIGUSR1, lambda *_: sys.exit(pathlib.Path("ckpt/a").write_text("whole") * 0))
depalma.checkpoint()
print("ready")
signal.pause()
"""


@needs_exit_codes
@pytest.mark.parametrize(
    ("steps", "resumed"),
    [
        ("train; evaluate /dev/null >ckpt/score", "whole"),
        ("train; evaluate /dev/null >ckpt/score 2>>ckpt/log", "whole"),
        ("train | tee ckpt/losses; date >ckpt/began; evaluate /dev/null >>ckpt/log", "whole"),
        ("echo $$ >ckpt/pid; train; rm ckpt/pid; evaluate /dev/null >>ckpt/log", "whole"),
        ("echo >ckpt/older; train; rm ckpt/older; evaluate /dev/null >>ckpt/log", "whole"),
        ("train; evaluate /dev/null | tee -a ckpt/log", "whole"),
        ("train; evaluate /dev/null | tee ckpt/score", "whole"),
        ("train; evaluate /dev/null | grep -v Warning >ckpt/score", "whole"),
        ("train; evaluate /dev/null >ckpt/log", "whole"),
        ("mkdir -p ckpt/v0/ckpt; train; evaluate /dev/null >ckpt/v0/ckpt/log", "whole"),
        ("train; evaluate /dev/null >ckpt/first & evaluate /dev/null >ckpt/second & wait", "whole"),
        ("train; mv ckpt/a raw; evaluate /dev/null >>ckpt/log", "old"),
        ("train; launch evaluate /dev/null >ckpt/score", "whole"),
        ("train; evaluate /dev/null >ckpt/a", "old"),
        ("train; evaluate ckpt/b", "old"),
    ],
)
def test_a_failure_behind_a_warned_save_costs_that_save_unless_it_has_only_printed(client, evict, steps, resumed):
    show = 'if [ "$DEPALMA_ATTEMPT" != 1 ]; then cat ckpt/a; exit; fi'
    evaluation = shlex.join(
        [sys.executable, "-c", FAILS_WHEN_SEEN.replace('"ckpt/score"', '__import__("sys").argv[1]')]
    )
    launcher = shlex.join([uv_program(), "run", "--no-project", "--offline", "--python", sys.executable])
    steps = steps.replace("launch", launcher).replace("evaluate", evaluation)
    line = f"{show}; printf old >ckpt/a; echo began >ckpt/log; {steps}; true"
    job = python_in_script(client, SAVES_WHEN_WARNED, line, signal="USR1@100")
    evict(job)
    assert job.logs() == resumed
    assert "exited with 3" in str(job.tasks()[0])


@needs_exit_codes
@pytest.mark.parametrize(
    ("steps", "resumed"),
    [
        ("train; export >ckpt/model", "old"),
        ("train; rm ckpt/model; export >ckpt/next", "old"),
        ("train; export >ckpt/score", "whole"),
        ("rm ckpt/model; train; export >ckpt/score", "whole"),
        ("train; mv ckpt/model ckpt/best; export >ckpt/score", "whole"),
    ],
)
def test_a_small_warned_save_does_not_stand_for_a_large_file_that_a_crash_has_cost(client, evict, steps, resumed):
    show = 'if [ "$DEPALMA_ATTEMPT" != 1 ]; then cat ckpt/a; exit; fi'
    export = shlex.join([sys.executable, "-c", FAILS_WHEN_SEEN.replace("ckpt/score", "/dev/null")])
    line = f"{show}; printf old >ckpt/a; truncate -s 2M ckpt/model; {steps.replace('export', export)}; true"
    job = python_in_script(client, SAVES_WHEN_WARNED, line, signal="USR1@100")
    evict(job)
    assert job.logs() == resumed


#: It commits a large state, writes the next one for long enough to be seen, and is stopped as by `timeout`.
STOPPED_IN_SAVE = """
import pathlib, signal, time, depalma
pathlib.Path("ckpt/state").write_bytes(bytes(2**21))
depalma.checkpoint()
with open("ckpt/FILE", "wb", buffering=0) as file:
    for _ in range(40):
        file.write(b"half")
        time.sleep(0.1)
    signal.raise_signal(signal.SIGTERM)
"""


@needs_exit_codes
@pytest.mark.filterwarnings("ignore:.*half written")
@pytest.mark.parametrize(("file", "state"), [("state", "failed"), ("state.new", "succeeded")])
def test_a_stop_in_the_middle_of_a_save_does_not_cost_the_last_version(client, file, state, tmp_path):
    job = python_in_script(client, STOPPED_IN_SAVE.replace("FILE", file), "train; true").wait(60)
    assert job.state == state
    assert (job.checkpoint(tmp_path / "got") / "state").read_bytes() == bytes(2**21)


@needs_exit_codes
@pytest.mark.parametrize(
    ("output", "state"),
    [
        (">>ckpt/log", "succeeded"),
        ("| tee -a ckpt/log", "succeeded"),
        (">ckpt/log", "failed"),
    ],
)
def test_a_failed_step_that_has_only_appended_to_a_log_costs_no_final_checkpoint(client, output, state):
    plot = "import depalma; depalma.checkpoint(); print('no display'); exit(3)"
    line = f"echo 1 >ckpt/a; echo began >ckpt/log; train {output}; true"
    job = python_in_script(client, plot, line).wait(60)
    assert job.state == state
    assert "exited with 3" in str(job.tasks()[0])


@needs_exit_codes
def test_a_program_that_has_prepared_the_directory_does_not_excuse_the_crash_of_a_trap(client, evict):
    prepare = "import depalma; depalma.checkpoint(); open('ckpt/settings', 'w').close()"
    save = shlex.join([sys.executable, "-c", FAILS_WHEN_SEEN.replace("ckpt/score", "/dev/null")])
    line = (
        f"{SHOW_OR}echo good >ckpt/1; train; save() {{ {save} >ckpt/2; exit 0; }}; trap save USR1{WAITS_FOR_ITS_TRAP}"
    )
    job = python_in_script(client, prepare, line, signal="USR1@100")
    evict(job)
    assert job.logs() == "good\n"
    assert "was dropped" in str(job.tasks()[0])


@needs_exit_codes
@pytest.mark.parametrize(("written", "state"), [("rows", "failed"), ("plot", "succeeded")])
def test_appended_results_are_a_state_like_any_other(client, written, state):
    program = "import depalma, sys; depalma.checkpoint(); print(1)\nif sys.argv[1:]: open(sys.argv[1], 'w'); exit(3)"
    job = python_in_script(client, program, f"train >>ckpt/rows; train ckpt/{written}; true").wait(60)
    assert job.state == state


@pytest.mark.parametrize("change", ["mkdir ckpt/done", "chmod +x ckpt/a"])
def test_the_last_commit_has_a_new_directory_or_mode(client, tmp_path, change):
    job = shell(client, f"echo 1 >ckpt/a; depalmactl checkpoint; {change}").wait(60)
    got = job.checkpoint(tmp_path / "got")
    assert (got / "done").is_dir() or (got / "a").stat().st_mode & 0o100


@needs_exit_codes
def test_a_program_that_is_stopped_after_a_crash_does_not_excuse_it(client):
    """A launcher does that to the other ranks."""
    program = (
        "import depalma, os, signal, sys\n"
        "if sys.argv[1:]:\n    sys.stdin.read()\n    signal.raise_signal(signal.SIGTERM)\n"
        "depalma.checkpoint(); open('ckpt/a', 'w').close(); exit(3)"
    )
    job = python_in_script(client, program, "echo good >ckpt/a; train | train waits; true").wait(60)
    assert job.state == "failed"


@needs_exit_codes
def test_a_crash_is_noticed_although_a_forked_worker_keeps_the_file_open(client):
    program = (
        "import depalma, os, signal\nfile = open('ckpt/a', 'r+b', buffering=0)\n"
        "if not os.fork():\n    signal.pause()\n"
        "depalma.checkpoint(); file.write(b'ha'); os._exit(3)"
    )
    job = python_in_script(client, program, "echo good >ckpt/a; train; true").wait(60)
    assert job.state == "failed"


@needs_exit_codes
@pytest.mark.parametrize(
    ("line", "is_warned"), [("train 85; train 0; true", True), ("train 85; train 85 <<<0; true", False)]
)
def test_a_checkpoint_exit_code_that_a_script_hides_is_warned_of(client, line, is_warned):
    program = "import depalma, sys; depalma.checkpoint(); exit(int(sys.stdin.read() or sys.argv[1]))"
    job = python_in_script(client, program, f"echo 1 >ckpt/a; {line}", checkpoint_exit_code=85).wait(60)
    assert ("may be unfinished" in str(job.tasks()[0])) == is_warned


@needs_exit_codes
def test_a_file_in_another_directory_of_the_same_name_is_not_taken_for_a_save(client):
    program = "import depalma, os; file = open('plots/ckpt/loss', 'w'); depalma.checkpoint(); os._exit(3)"
    job = python_in_script(client, program, "mkdir -p plots/ckpt; echo 1 >ckpt/a; train; echo 2 >ckpt/a").wait(60)
    assert job.state == "succeeded"


@needs_exit_codes
def test_a_log_does_not_excuse_a_removal_from_before_the_first_program(client):
    line = "[ -e ckpt/a ] || { echo good >ckpt/a; exit 85; }; mv ckpt/a former; train >>ckpt/log; true"
    job = python_in_script(client, FAILS_WHEN_SEEN.replace("score", "log"), line, checkpoint_exit_code=85)
    assert job.wait(60).state == "failed"


@needs_exit_codes
@pytest.mark.parametrize(("removed", "state"), [("1", "succeeded"), ("1 ckpt/2", "failed")])
def test_a_script_may_remove_older_states_before_a_step_that_only_logs(client, removed, state):
    program = "import depalma, sys; depalma.checkpoint(); open('ckpt/2', 'w').close()"
    evaluation = shlex.join([sys.executable, "-c", FAILS_WHEN_SEEN.replace("ckpt/score", "/dev/null")])
    line = f"echo 1 >ckpt/1; train; rm ckpt/{removed}; {evaluation} >>ckpt/log; true"
    assert python_in_script(client, program, line).wait(60).state == state


@needs_exit_codes
def test_a_marker_behind_a_failed_step_is_committed(client, tmp_path):
    program = "import depalma; depalma.checkpoint(); exit(3)"
    job = python_in_script(client, program, "echo 1 >ckpt/a; train; mkdir ckpt/done").wait(60)
    with pytest.warns(UserWarning, match="exited with 3"):
        assert (job.checkpoint(tmp_path / "got") / "done").is_dir()


@needs_exit_codes
@pytest.mark.parametrize(
    "save",
    [
        "rm ckpt/a; train >>ckpt/log",
        "rm ckpt/a; train | tee -a ckpt/log",
        "train | gzip >ckpt/a",
        "train >>ckpt/log; rm ckpt/a; date >ckpt/ended",
        "train 2>>ckpt/log | { cat; echo half; } >ckpt/a",
        "train 2>>ckpt/log | cat | gzip >ckpt/a",
    ],
)
def test_a_log_does_not_excuse_a_crash_that_costs_the_state(client, save):
    program = FAILS_WHEN_SEEN.replace("score", "log")
    job = python_in_script(client, program, f"echo good >ckpt/a; depalmactl checkpoint; {save}; true").wait(60)
    assert job.state == "failed"


@needs_exit_codes
def test_an_empty_directory_of_a_crashed_save_makes_no_version(client):
    program = "import depalma, os; depalma.checkpoint(); os.mkdir('ckpt/2'); exit(3)"
    job = python_in_script(client, program, "echo good >ckpt/1; train; true").wait(60)
    assert job.view().checkpoint.version == 1


SAVES_TWO_FILES = "echo a >ckpt/a; echo b >ckpt/b; depalmactl checkpoint"


@needs_exit_codes
@pytest.mark.parametrize(
    ("change", "kept"), [("rm ckpt/a", "a\nb\n"), ("rm ckpt/a; echo new >ckpt/b", "new\n"), (":", "a\nb\n")]
)
def test_a_program_that_crashes_before_it_saves_is_noticed(client, evict, change, kept):
    line = f"{SHOW_OR}{SAVES_TWO_FILES}; {change}; train; trap 'exit 0' TERM{WAITS_FOR_ITS_TRAP}"
    job = python_in_script(client, FAILS_WHEN_SEEN.replace("ckpt/", ""), line)
    evict(job)
    assert job.logs() == kept
    assert "exited with 3" in str(job.tasks()[0])


@needs_exit_codes
@pytest.mark.parametrize("line", ["rm ckpt/a; train", "rm ckpt/a; train; depalmactl checkpoint", "train && mv a ckpt"])
def test_a_task_that_succeeds_is_warned_of_a_missing_save(client, line):
    job = python_in_script(client, FAILS_WHEN_SEEN.replace("ckpt/", ""), f"{SAVES_TWO_FILES}; {line}; true").wait(60)
    assert job.state == "succeeded"
    assert "a save may be missing" in str(job.tasks()[0].warnings)


@needs_exit_codes
def test_a_crash_after_a_removal_costs_no_write_through_a_memory_map(client, evict):
    maps = shlex.join([sys.executable, "-c", MAPS_ITS_STATE])
    line = f"{SHOW_OR}touch ckpt/lock; {maps}; rm ckpt/lock; train; trap 'exit 0' TERM{WAITS_FOR_ITS_TRAP}"
    job = python_in_script(client, FAILS_WHEN_SEEN.replace("ckpt/", ""), line)
    evict(job)
    assert job.logs() == "final"


@needs_exit_codes
def test_a_crash_after_an_interval_has_committed_a_removal_is_warned_of(client, wait_until):
    line = f"{SAVES_TWO_FILES}; rm ckpt/a; train{IDLE}"
    job = python_in_script(client, FAILS_WHEN_SEEN.replace("ckpt/", ""), line, checkpoint_every_s=0.2)
    try:
        wait_until(lambda: "a save may be missing" in str(job.tasks()[0].warnings))
    finally:
        job.cancel()


@pytest.mark.parametrize(("name", "options"), [("USR1", {"signal": "USR1@100"}), ("TERM", {})])
def test_a_script_that_ends_at_an_interrupted_wait_is_warned_of(client, evict, name, options):
    awaits_script = "import psutil\nwhile psutil.Process().parent().status() != 'sleeping': pass"
    line = f"set -e; exec 3>&1; trap : {name}; trap 'cp new ckpt' EXIT; train >new & wait $!"
    program = awaits_script + PRINTS_ITS_STATE.replace("TERM", name)
    job = python_in_script(client, program, RESUMES_COMPRESSED + line, **options)
    evict(job)
    assert "a script has ended early" in str(job.tasks()[0].warnings)


@pytest.mark.parametrize(
    ("target", "line"),
    [
        ("main:", "trap 'kill -USR1 $!; wait $!; exit 138' USR1; train >ckpt/new & wait"),
        ("all:", "trap 'wait $!; exit 138' USR1; train >ckpt/new & wait"),
        pytest.param("", "(trap 'exit 138' USR1; train >ckpt/new & wait) | cat; true", marks=needs_exit_codes),
        pytest.param("", "(train >ckpt/new; exit 1); true", marks=needs_exit_codes),
    ],
)
def test_the_early_end_of_any_script_around_a_save_is_warned_of(client, evict, target, line):
    line = f"[ -e ckpt/new ] && exec cat ckpt/new; exec 3>&1; {line}"
    job = python_in_script(client, PRINTS_ITS_STATE.replace("TERM", "USR1"), line, signal=f"{target}USR1@100")
    evict(job)
    assert job.logs() == "new\n"
    assert "a script has ended early" in str(job.tasks()[0].warnings)


@pytest.mark.parametrize(
    ("target", "helper"),
    [("", ""), ("all:", ""), ("", f"{sys.executable} -c 'from signal import *; signal(15, lambda *_: 0); pause()' &")],
)
def test_a_script_that_goes_on_after_its_time_to_save_is_warned_of(client, evict, target, helper):
    line = (
        f"[ -e ckpt/a ] && exec cat ckpt/a; exec 3>&1; {helper} trap : USR1; trap 'rm -f new' EXIT TERM; "
        "train >new; cp new ckpt/a; sleep 100; cp new ckpt/b; true"
    )
    job = python_in_script(client, PRINTS_ITS_STATE.replace("TERM", "USR1"), line, signal=f"{target}USR1@3")
    evict(job)
    assert "still ran when SIGTERM followed its warning" in str(job.tasks()[0].warnings)


HANGS_WHEN_WARNED = """
import pathlib, signal
files = []
signal.signal(signal.SIGUSR1, lambda *_: {})
__import__("depalma").checkpoint()  # The host looks for programs then.
print("ready", file=open(3, "w"), flush=True)
while True:
    signal.pause()
"""
IN_A_FILE, BETWEEN_FILES = 'files.append(open("ckpt/a", "w"))', 'pathlib.Path("ckpt/a").write_text("half")'


@needs_exit_codes
@pytest.mark.parametrize(
    ("target", "save", "line", "found"),
    [
        ("", BETWEEN_FILES, "trap : EXIT TERM; train | cat; true", "good"),
        ("", BETWEEN_FILES, "set -e; trap 'exit 0' TERM; train; true", "good"),
        ("main:", IN_A_FILE, "trap : TERM; trap 'kill -USR1 $!' USR1; train & wait $! || wait $!; true", "good"),
        ("", "None", "trap 'echo new >ckpt/a; exit 0' TERM; train; true", "new"),
        ("", "None", "trap 'echo new >ckpt/a; exit 0' TERM; train & wait", "new"),
    ],
)
def test_a_trap_makes_up_for_a_warned_program_only_if_that_was_not_saving(client, evict, target, save, line, found):
    line = f"[ -e ckpt/a ] && exec cat ckpt/a; echo good >ckpt/a; exec 3>&1; {line}"
    job = python_in_script(client, HANGS_WHEN_WARNED.format(save), line, signal=f"{target}USR1@3")
    evict(job)
    assert job.logs() == f"{found}\n"
    assert found == "new" or "was dropped" in str(job.tasks()[0].warnings)


CRASHES_BELOW_A_RUNNER = """
import os, pathlib, signal, time, depalma
signals = []
signal.signal(signal.SIGUSR1, lambda *_: signals.append(True))
depalma.should_stop()
print("ready", flush=True)
while not (signals if os.environ["WAY"] == "signal" else depalma.should_stop()):
    time.sleep(0.02)
pathlib.Path("ckpt/a").write_text("half")
os._exit(1)
"""


@needs_exit_codes
@pytest.mark.parametrize("way", ["signal", "poll"])
def test_a_program_that_only_runs_commands_does_not_answer_for_their_saves(client, evict, way):
    line = (
        '[ -e ckpt/a ] && exec cat ckpt/a; echo good >ckpt/a; depalmactl checkpoint >&2; echo "$0" >save.py; '
        f"echo save.py | WAY={way} xargs sh -c '{sys.executable} $0 | cat'"
    )
    job = python_in_script(client, CRASHES_BELOW_A_RUNNER, line, signal="USR1@100" if way == "signal" else None)
    evict(job)
    assert job.logs() == "good\n"


@pytest.mark.parametrize("trap", ["", "trap : EXIT;"])
def test_a_signal_that_kills_the_first_process_instead_of_reaching_the_program_is_named(client, ctl, evict, trap):
    """An image's entry point can be such a process, which the user does not even see."""
    line = f'[ "$DEPALMA_ATTEMPT" = 1 ] || exit 0; exec 3>&1; {trap} train >ckpt/new; true'
    job = python_in_script(client, PRINTS_ITS_STATE.replace("TERM", "USR1"), line, signal="main:USR1@100")
    evict(job)
    stderr = ctl("logs", f"{job.id}.0", "--attempt", "1", "--stderr").stdout
    assert "SIGUSR1 went to the first process, 'bash', which does not handle it" in stderr


@needs_exit_codes
def test_a_new_agent_protects_the_version_that_the_former_one_has_committed(cluster, client, wait_until, tmp_path):
    os.mkfifo(tmp_path / "go")
    line = f"echo old >ckpt/log; depalmactl checkpoint; echo ready; : <{tmp_path}/go; {LOGGED_FAILURE}"
    job = python_in_script(client, FAILS_WHEN_SEEN, line)
    wait_until(lambda: job.tasks()[0].state == "running" and "ready" in job.logs())
    host = job.tasks()[0].host
    cluster.kill(host)
    cluster.restart(host)
    (tmp_path / "go").write_text("")
    assert attempts(job.wait(60)) == ["failed"]
    assert (job.checkpoint(tmp_path / "got") / "log").read_text() == "old\n"


@pytest.mark.skipif(not shutil.which("rsync"), reason="rsync is not installed")
def test_a_copy_that_a_signal_has_cut_short_is_named(client, ctl, wait_until, tmp_path):
    (tmp_path / "large").write_bytes(bytes(10**6))
    job = client.command(["rsync", "--bwlimit=1", "--inplace", "large", "copy"], cwd=str(tmp_path))
    wait_until((tmp_path / "copy").exists)
    ctl("scancel", "--full", "--signal=USR2", str(job.id))
    assert "its copy may be incomplete" in job.wait(60).logs(stream="stderr")
