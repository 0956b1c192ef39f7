"""How versions come about, what they hold, and how a task goes back from a bad one, on a real cluster."""

import contextlib
import os
import random
import re
import signal
import sys
from pathlib import Path

import cloudpickle
import psutil
import pytest

from tests.support.seeds import SEED
from tests.system.calm import START_S, STEADY
from tests.system.resuming import IDLE, SHOW_OR, attempts, evicting, shell

cloudpickle.register_pickle_by_value(sys.modules[__name__])
SAVER = Path(__file__).with_name("scripts") / "disturbed_saves.py"


@pytest.fixture(scope="module")
def cluster(start_cluster):
    made = start_cluster(masters=1, agents=3, slots=2, settings=STEADY, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def evict(ctl, client, wait_until):
    return evicting(ctl, client, wait_until)


def versions(job, index=0):
    return [(version.version, version.origin) for version in job.tasks()[index].checkpoint.versions]


def requeue(client, job):
    client.post(f"/v1/jobs/{job.id}/requeue", {"tasks": [0]})


@pytest.mark.parametrize(
    ("trap", "options"),
    [("-", {}), ("exit 255", {}), ("-", {"checkpoint_every_s": 600})],
    ids=["plain", "code", "every"],
)
def test_a_program_that_only_saves_goes_on_after_the_clusters_signal(client, evict, trap, options):
    job = shell(client, f"{SHOW_OR}trap '{trap}' TERM; echo saved >ckpt/a{IDLE}", **options)
    evict(job)
    assert (job.logs(), versions(job), job.view().warnings) == ("saved\n", [(1, "signal")], ())


def only_saves(_):
    if os.environ["DEPALMA_ATTEMPT"] != "1":
        return Path("ckpt/a").read_text()
    Path("ckpt/a").write_text("saved")
    os.write(1, b"ready\n")
    return signal.pause()


def test_so_does_a_function(client, evict):
    job = client.map(only_saves, [0], checkpoint="ckpt")
    evict(job)
    assert (list(job.results()), job.view().warnings) == (["saved"], ())


def test_a_program_that_commits_resumes_from_its_commit_without_a_warning(client, evict):
    job = shell(client, f"{SHOW_OR}echo whole >ckpt/a; depalmactl checkpoint; echo half >ckpt/a{IDLE}")
    evict(job)
    assert (job.logs(), versions(job), job.view().warnings) == ("whole\n", [(1, "commit")], ())


def test_a_stopped_agent_stores_what_its_task_has_saved(fresh_cluster, wait_until):
    cluster = fresh_cluster(masters=1, agents=2)
    with cluster.client() as client:
        job = shell(client, f"{SHOW_OR}trap 'echo saved >ckpt/a; exit 0' TERM{IDLE}")
        host = wait_until(job.tasks, lambda tasks: tasks[0].state == "running" and job.logs())[0].host
        cluster.kill(host, signal.SIGTERM)
        assert job.wait(60).logs() == "saved\n"


def test_a_task_goes_back_from_a_bad_version_at_no_cost_and_show_lists_them(ctl, client, tmp_path):
    line = """
    case $(cat ckpt/a) in
      "") echo good >ckpt/a; depalmactl checkpoint; echo bad >ckpt/a; exit 85;;
      bad) exit 1;;
      good) echo last >ckpt/a;;
    esac"""
    job = shell(client, line, checkpoint_exit_code=85).wait(60)
    assert (attempts(job), versions(job)) == (
        ["moved", "failed", "succeeded"],
        [(3, "exit"), (2, "exit"), (1, "commit")],
    )
    shown = ctl("show", str(job.id)).stdout
    assert re.findall(r"(?m)^Checkpoint +version (\d), .*, (\w+)", shown) == [
        ("3", "left"),
        ("2", "left"),
        ("1", "committed"),
    ]
    ctl("result", str(job.id), "--checkpoint-version", "1", "--output", "got")
    assert (tmp_path / "got/a").read_text() == "good\n"
    assert "these are kept: 3, 2, 1" in ctl("result", str(job.id), "--checkpoint-version", "4", code=5).stderr


def test_a_program_that_always_fails_after_resuming_comes_to_an_end(client):
    job = shell(client, "[ -e ckpt/a ] && exit 1; echo >ckpt/a; exit 85", checkpoint_exit_code=85).wait(60)
    assert attempts(job) == ["moved", "failed"] * 4
    assert "goes back to its start" in job.tasks()[0].attempts[1].reason


@pytest.mark.parametrize(("retries", "ends"), [(0, ["failed"]), (1, ["failed", "moved", "failed"])])
def test_going_back_uses_a_retry_outside_a_scratch_directory(client, tmp_path, retries, ends):
    line = 'cd "$DEPALMA_CHECKPOINT"; [ -e a ] && exit 1; echo >a; exit 85'
    job = shell(client, line, checkpoint_exit_code=85, cwd=str(tmp_path), retries=retries).wait(60)
    assert attempts(job) == ["moved", *ends]


def test_an_heir_never_goes_back_and_its_failure_names_the_earlier_versions(client):
    source = shell(client, "echo good >ckpt/a; depalmactl checkpoint; echo bad >ckpt/a; echo 1 >log", outputs=["log"])
    heir = client.command(
        ["sh", "-c", "test ! -e log || exit 2; grep good ckpt/a"], checkpoint=f"ckpt=job:{source.id}"
    ).wait(60)
    assert (attempts(heir), heir.tasks()[0].exit_code, versions(heir)) == (["failed"], 1, [(2, "inherited")])
    assert f"result {source.id}.0 --checkpoint-version 1" in heir.tasks()[0].warnings[0]


def test_a_version_has_the_outputs_and_the_values_of_its_moment(client, tmp_path):
    first = "mkdir out; echo 1 >out/rows; echo best=0.9 >&3; echo 1 >ckpt/a; depalmactl checkpoint"
    lost = "echo lost >>out/rows; echo best=0.1 >&3; exit 1"
    line = f"if [ ! -e ckpt/a ]; then {first}; {lost}; fi; echo 2 >>out/rows; echo loss=2 >&3; ls -A ckpt"
    job = shell(client, line, outputs=["out"], retries=1).wait(60)
    assert (job.logs(), dict(job.tasks()[0].progress.values)) == ("a\n", {"best": 0.9, "loss": 2})
    assert (job.outputs(tmp_path / "got") / "out/rows").read_text() == "1\n2\n"
    assert os.listdir(job.checkpoint(tmp_path / "newest")) == ["a"]
    assert (job.checkpoint(tmp_path / "first", version=1) / ".depalma-outputs/out/rows").read_text() == "1\n"


def test_an_output_that_never_stands_still_does_not_prevent_a_commit(client):
    line = "echo 1 >ckpt/a; (while :; do echo row; done >rows) & until [ -s rows ]; do :; done; depalmactl checkpoint"
    job = shell(client, f"set -e; {line}; kill $!; wait", outputs=["rows"]).wait(60)
    assert (job.state, versions(job)) == ("succeeded", [(1, "commit")])


@pytest.mark.parametrize("line", ["false | cat; echo hidden", "false; echo hidden", "[[ 1 ]]; false | cat"])
def test_a_shell_line_with_a_checkpoint_hides_no_failure(ctl, line):
    assert ctl("run", "--checkpoint", "ckpt", line, code=1).stdout == ""


# ---------------------------------------------------------------- several hosts

SHOW_ALL_OR = 'if [ "$DEPALMA_ATTEMPT" != 1 ]; then cat ckpt/same ckpt/shard*; exit; fi; '
SAVE = "echo $RANK >ckpt/same; echo $step.$RANK >ckpt/shard$RANK"


def after(file):
    return f"until [ -e {file} ]; do sleep 0.02; done"


@pytest.mark.parametrize("way", ["rank 0 commits", "all commit", "rank 1 commits late", "interval", "exits", "signal"])
def test_every_rank_finds_what_it_has_saved_and_the_files_of_the_others(client, wait_until, tmp_path, way):
    barrier = f"touch {tmp_path}/$RANK; {after(tmp_path / '0')}; {after(tmp_path / '1')}"
    commit, stray = "depalmactl checkpoint", "echo stray >ckpt/shard$RANK"
    line = {
        "rank 0 commits": f"{SAVE}; {barrier}; [ $RANK = 1 ] || {commit}",
        "all commit": f"step=0; {SAVE}; {commit}; {barrier}; step=1; {SAVE}; {commit}; {stray}",
        "rank 1 commits late": f"[ $RANK = 0 ] || {after(tmp_path / '0')}; {SAVE}; {commit}; touch {tmp_path}/0",
        "interval": f"[ $RANK = 1 ] || {after(tmp_path / '1')}; {SAVE}; touch {tmp_path}/1",
        "exits": f"trap '{SAVE}; exit 0' TERM USR1",
        "signal": SAVE,
    }[way]
    options = {"interval": {"checkpoint_every_s": 0.2}, "exits": {"signal": "USR1"}}.get(way, {})
    job = shell(client, f"{SHOW_ALL_OR}step=1; {line}{IDLE}", hosts=2, **options)
    wait_until(job.tasks, lambda tasks: all(task.state == "running" and job.logs(task.index) for task in tasks))
    if way == "interval":
        wait_until(lambda: job.view().checkpoint)
    requeue(client, job)
    assert [job.wait(60).logs(rank) for rank in (0, 1)] == ["0\n1.0\n1.1\n", "1\n1.0\n1.1\n"], job.tasks()
    assert job.view().warnings == ()
    own = [sorted(os.listdir(job.checkpoint(tmp_path / f"got{rank}", rank))) for rank in (0, 1)]
    assert own == [["same", "shard0"], ["same", "shard1"]]
    heir = client.command(["sh", "-c", "cat ckpt/same ckpt/shard*"], checkpoint=f"ckpt=job:{job.id}")
    assert heir.wait(60).logs() == "0\n1.0\n1.1\n"


def test_the_failure_of_another_rank_does_not_cost_the_save_of_rank_0(client, wait_until):
    saves = "if [ $RANK = 0 ]; then echo new >ckpt/a; exit 0; fi; exit 1"
    line = f"{SHOW_OR}echo old >ckpt/a$RANK; depalmactl checkpoint; trap '{saves}' TERM{IDLE}"
    job = shell(client, line, hosts=2)
    wait_until(job.tasks, lambda tasks: all(task.state == "running" and job.logs(task.index) for task in tasks))
    requeue(client, job)
    assert (job.wait(60).logs(0), job.view().warnings) == ("new\nold\nold\n", ())


def test_the_other_ranks_do_not_bring_back_a_version_from_which_one_has_failed(client, wait_until):
    line = """
    case $DEPALMA_ATTEMPT.$RANK in
      1.*) echo good >ckpt/a$RANK; depalmactl checkpoint; trap 'echo bad >ckpt/a$RANK; exit 0' TERM;;
      2.0) trap 'exit 0' TERM;;
      2.1) exit 1;;
      *) exec cat ckpt/*;;
    esac"""
    job = shell(client, line + IDLE, hosts=2)
    wait_until(job.tasks, lambda tasks: all(task.state == "running" and job.logs(task.index) for task in tasks))
    requeue(client, job)
    assert (job.wait(60).state, job.logs(0)) == ("succeeded", "good\ngood\n")


def test_a_lost_rank_leaves_no_version_without_its_files(cluster, client, wait_until):
    line = f"[ $DEPALMA_ATTEMPT = 1 ] || exec ls ckpt; echo 1 >ckpt/a$RANK{IDLE}"
    job = shell(client, line, hosts=2, survive_s=0)
    tasks = wait_until(job.tasks, lambda tasks: all(one.state == "running" and job.logs(one.index) for one in tasks))
    lose_host(cluster, tasks[1].host)
    assert (job.wait(60).state, job.logs(0)) == ("succeeded", "")


def test_a_member_that_has_saved_nothing_does_not_cost_the_save_of_its_gang(client, evict):
    job = shell(
        client,
        f"[ $DEPALMA_ATTEMPT = 1 ] || exec ls ckpt; [ $DEPALMA_GANG_RANK = 1 ] || touch ckpt/a{IDLE}",
        array=2,
        gang=2,
    )
    evict(job)
    assert (job.logs(0), job.view().warnings) == ("a\n", ())


@pytest.mark.parametrize("saver", [1, 2])
def test_the_files_of_another_rank_are_kept_although_rank_0_has_none(client, tmp_path, saver):
    job = shell(client, f"if [ $RANK = {saver} ]; then echo 1 >ckpt/a; depalmactl checkpoint; fi", hosts=2).wait(60)
    assert (job.state, job.view().warnings, job.view().checkpoint is None) == ("succeeded", (), saver == 2)
    if saver == 1:
        assert os.listdir(job.checkpoint(tmp_path / "got", 1)) == ["a"]


# ---------------------------------------------------------------- saves that are killed at any moment

STEPS, PIECES = 6, 4
WAYS = ["crash", "signal", "handler exits", "exit code", "interval", "lost host"]


def expected_state():
    return "".join(f"{STEPS}:{piece}\n" for piece in range(PIECES))


def lose_host(cluster, host):
    """Kills a host's agent with all that runs below it, and starts it again."""
    agent = psutil.Process(next(one.pid for one in cluster.processes if one.id == host))
    processes = [agent, *agent.children(recursive=True)]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(number)
    cluster.kill(host)
    cluster.restart(host)


@pytest.mark.parametrize("case", range(6))
@pytest.mark.parametrize("commits", [True, False], ids=["commits", "only saves"])
def test_a_save_that_is_killed_at_any_moment_costs_no_commit(cluster, client, wait_until, tmp_path, case, commits):
    """Each attempt stops within a save, or just after one, and is then ended in one of the ways."""
    chance = random.Random(f"{SEED} {case} {commits}")
    ways = [WAYS[case], *chance.choices(WAYS, k=2)]
    plan = [f"{way},{chance.randrange(2 * (PIECES + 1))}" for way in ways]
    job = client.command(
        [sys.executable, str(SAVER), str(tmp_path), str(STEPS), str(PIECES), str(int(commits)), *plan],
        checkpoint="ckpt",
        checkpoint_exit_code=85,
        checkpoint_every_s=0.2 if "interval" in ways else 0,
        outputs=["rows"],
        retries=ways.count("crash"),
        survive_s=0,
    )
    for number, way in enumerate(ways):
        stopped = tmp_path / f"stopped{number}"
        wait_until(lambda stopped=stopped: stopped.exists() or job.view().finished_at)
        if not stopped.exists() or way in ("crash", "exit code"):
            continue
        task = wait_until(job.tasks, lambda tasks: tasks[0].state == "running")[0]
        if way == "interval":
            wait_until(lambda: job.view().checkpoint)
        if way in ("interval", "lost host"):
            lose_host(cluster, task.host)
        else:
            requeue(client, job)
    assert job.wait(120).state == "succeeded", (plan, job.tasks())
    assert (job.checkpoint(tmp_path / "last") / "state").read_text() == expected_state()
    assert not (tmp_path / "commit lost").exists(), plan
    if commits:
        assert (job.outputs(tmp_path / "got") / "rows").read_text().split() == list(map(str, range(1, STEPS + 1)))
