"""Checkpoints, requeuing, resumed time limits and ranges of memory in the replicated state."""

import random

import pytest

from depalma.master.state import commands as c
from depalma.master.state.queries.views import task_view
from depalma.master.state.resumption import TaskCheckpoints
from depalma.master.state.snapshot.new_cluster import blobs_of
from depalma.model import JobSpec, Report
from depalma.model.attempts.faults import LOST_VERSION, Fault
from depalma.model.data.checkpoints import MAX_PENDING, Checkpoint, CommitWarning
from tests.support.seeds import SEED

GIB = 1 << 30


@pytest.fixture(autouse=True)
def with_a_host_and_a_snapshot_in_the_end(bench):
    bench.host("h1", slots=4)
    yield
    bench.check_snapshot()


def start(bench, job, *indices):
    refs = tuple((job.id, index, job.last_attempt(index) + 1) for index in indices or (0,))
    if job.spec.gang:
        bench.ok(c.AssignGang(bench.term, (("h1", "h1-1", refs),), bench.tick()))
    else:
        bench.assign(*refs)
    bench.start(*refs)


def end(bench, job, outcome, index=0, **fields):
    report = Report(job.id, index, job.running[index].number, outcome, **fields)
    bench.ok(c.FinishTasks("h1", "h1-1", (report,), bench.tick()))


def commit(bench, job, letter, index=0, at_exit=False, origin=""):
    attempt, at = job.running[index], bench.tick()
    checkpoint = Checkpoint(letter * 64, 10, int(at), at_exit or origin in ("exit", "signal"), origin)
    return c.CommitCheckpoint("h1", (job.id, index, attempt.number), attempt.fence, checkpoint, at)


def handed_out(job):
    return "".join("".join(job.resumption.digests_for(index))[:1] for index in range(job.total))


def test_a_whole_gang_gives_up_a_version_of_which_one_archive_is_lost(bench):
    job = bench.submit(2, gang=2, checkpoint="ckpt")
    start(bench, job, 0, 1)
    for index, letter in ((0, "a"), (1, "1"), (0, "b"), (1, "2")):
        bench.ok(commit(bench, job, letter, index))

    end(bench, job, "returned", 1, fault=Fault(LOST_VERSION, "2" * 64))
    end(bench, job, "returned", 0, fault=Fault(LOST_VERSION, "b" * 64))

    assert (job.queued, handed_out(job)) == (2, "a1")
    assert blobs_of(bench.state) == {"a" * 64, "1" * 64}


def test_two_versions_are_kept_until_the_job_is_forgotten(bench):
    job = bench.submit(checkpoint="ckpt")
    start(bench, job)
    for letter in "abc":
        bench.ok(commit(bench, job, letter))
    end(bench, job, "failed")
    assert (handed_out(job), blobs_of(bench.state)) == ("c", {"b" * 64, "c" * 64})
    bench.ok(c.ForgetJobs((job.id,), bench.tick()))
    assert blobs_of(bench.state) == set()


def test_a_stale_attempt_and_a_late_repeat_overwrite_nothing(bench):
    job = bench.submit(checkpoint="ckpt")
    start(bench, job)
    stale = commit(bench, job, "a")
    end(bench, job, "moved")
    start(bench, job)
    older, newer = commit(bench, job, "b"), commit(bench, job, "c")
    for command in (older, newer, older, newer):
        bench.ok(command)
    assert bench.refused(stale).code == "stale_attempt"
    assert (handed_out(job), task_view(bench.state, job, 0).checkpoint.version) == ("c", 2)


def after_failures(bench, job, count, **fields):
    """Returns what each of so many failures leaves to the next attempt; `-` is the start."""
    seen = ""
    for _ in range(count):
        end(bench, job, "failed", **fields)
        seen += handed_out(job) or "-"
        if job.state() == "queued":
            start(bench, job)
    return seen


@pytest.mark.parametrize(
    ("origins", "seen"),
    [
        ("commit commit", "b"),
        ("commit exit", "ab"),
        ("commit interval interval interval", "cad"),
        ("signal", "-a"),
        ("interval interval", "a-b"),
        ("interval interval interval", "bc"),
    ],
)
def test_a_task_goes_back_for_free_as_far_as_it_can_and_its_retry_gets_the_newest(bench, origins, seen):
    job = bench.submit(checkpoint="ckpt")
    start(bench, job)
    for letter, origin in zip("abcd", origins.split(), strict=False):
        bench.ok(commit(bench, job, letter, origin=origin))
    end(bench, job, "moved")
    start(bench, job)
    assert (after_failures(bench, job, len(seen)), job.state()) == (seen, "failed")


@pytest.mark.parametrize("fields", [{"error_code": "memory_limit"}, {"checkpoint_problem": "no room"}], ids=str)
def test_a_failure_with_another_cause_does_not_go_back(bench, fields):
    job = bench.submit(checkpoint="ckpt")
    start(bench, job)
    bench.ok(commit(bench, job, "a", origin="exit"))
    end(bench, job, "moved")
    start(bench, job)
    assert (after_failures(bench, job, 1, **fields), job.state()) == ("a", "failed")


def test_the_version_that_a_task_went_back_from_stays_but_is_not_tried_again(bench):
    job = bench.submit(checkpoint="ckpt")
    start(bench, job)
    for letter, origin in (("a", "commit"), ("b", "exit"), ("c", "exit")):
        bench.ok(commit(bench, job, letter, origin=origin))
        if letter != "a":
            end(bench, job, "moved")
            start(bench, job)
            assert after_failures(bench, job, 1) == "a"
    assert blobs_of(bench.state) == {letter * 64 for letter in "abc"}


def test_a_success_after_going_back_drops_the_bad_version(bench):
    job = bench.submit(checkpoint="ckpt")
    start(bench, job)
    bench.ok(commit(bench, job, "a", origin="commit"))
    bench.ok(commit(bench, job, "b", origin="exit"))
    end(bench, job, "moved")
    start(bench, job)
    after_failures(bench, job, 1)
    end(bench, job, "succeeded")
    assert blobs_of(bench.state) == {"a" * 64}


def test_a_gang_goes_back_as_a_whole_and_once(bench):
    job = bench.submit(2, gang=2, checkpoint="ckpt")
    start(bench, job, 0, 1)
    for letters, origin in (("a1", "commit"), ("b2", "exit")):
        for index, letter in enumerate(letters):
            bench.ok(commit(bench, job, letter, index, origin=origin))
    for outcome, then in (("moved", "b2"), ("failed", "a1")):
        for index in (1, 0):
            end(bench, job, outcome, index)
        assert handed_out(job) == then
        start(bench, job, 0, 1)


@pytest.mark.parametrize("case", range(10))
def test_in_any_history_the_last_commit_is_kept_and_no_attempt_begins_before_it(bench, case):
    chance, job = random.Random(f"{SEED} {case}"), bench.submit(checkpoint="ckpt", retries=100)
    last_commit = 0
    for _ in range(30):
        start(bench, job)
        for origin in chance.choices(["commit", "interval", "interval", "exit", "signal"], k=chance.randrange(3)):
            bench.ok(commit(bench, job, "a", origin=origin))
            last_commit = job.checkpoint_number(0) if origin == "commit" else last_commit
        end(bench, job, chance.choice(["failed", "failed", "moved", "lost"]))
        if view := task_view(bench.state, job, 0).checkpoint:
            assert view.resumes_from >= last_commit
            assert last_commit in (0, *(version.version for version in view.versions))


def test_a_version_of_a_gang_counts_when_all_members_have_committed_it(bench):
    job = bench.submit(2, gang=2, checkpoint="ckpt")
    start(bench, job, 0, 1)
    bench.ok(commit(bench, job, "a", 0))
    bench.ok(commit(bench, job, "b", 0))
    assert handed_out(job) == ""
    bench.ok(commit(bench, job, "1", 1))
    assert handed_out(job) == "a1"
    bench.ok(commit(bench, job, "3", 1, at_exit=True))
    assert handed_out(job) == "a1", "an exit does not belong to another member's second commit"
    bench.ok(commit(bench, job, "c", 0, at_exit=True))
    assert handed_out(job) == "c3"


def test_commits_of_different_runs_of_a_gang_are_not_paired(bench):
    job = bench.submit(2, gang=2, checkpoint="ckpt")
    start(bench, job, 0, 1)
    bench.ok(commit(bench, job, "a", 0))
    end(bench, job, "moved", 0)
    end(bench, job, "cancelled", 1)
    start(bench, job, 0, 1)
    for _ in range(MAX_PENDING):
        bench.ok(commit(bench, job, "1", 1))
    assert handed_out(job) == ""
    assert "every member" in bench.refused(commit(bench, job, "1", 1)).message


@pytest.mark.parametrize("commits_again", [False, True])
def test_a_member_is_told_that_its_last_state_has_made_no_version(bench, commits_again):
    job = bench.submit(2, gang=2, checkpoint="ckpt")
    start(bench, job, 0, 1)
    bench.ok(commit(bench, job, "a", 0, at_exit=True))
    end(bench, job, "moved", 0)
    end(bench, job, "cancelled", 1)
    start(bench, job, 0, 1)
    if commits_again:
        bench.ok(commit(bench, job, "b", 0))
    for index in (0, 1):
        end(bench, job, "succeeded", index)
    assert ["was dropped" in str(task_view(bench.state, job, index).warnings) for index in (0, 1)] == [True, False]


@pytest.mark.parametrize("outcome", ["succeeded", "failed", "timed_out", "moved"])
def test_a_requeued_task_runs_again_however_its_attempt_ends(bench, outcome):
    job = bench.submit(2)
    start(bench, job)
    assert bench.ok(c.RequeueTasks("", job.id, None, bench.tick(), "ann")) == 1
    end(bench, job, outcome)
    start(bench, job)
    end(bench, job, "succeeded")
    assert [each.state for each in task_view(bench.state, job, 0).attempts] == ["moved", "succeeded"]


def test_resumed_time_limits_cost_no_retry(bench):
    job = bench.submit(timeout_s=5.0, resume_on_timeout=2, retries=1)
    for outcome in ("timed_out", "timed_out", "failed", "timed_out"):
        assert job.state() == "queued"
        start(bench, job)
        end(bench, job, outcome)
    assert job.state() == "timed_out"


@pytest.mark.parametrize(("bound", "limits"), [(3, [1, 2, 3]), (64, [1, 2, 4, 8])], ids=["the bound", "the host"])
def test_memory_doubles_up_to(bench, bound, limits):
    job = bench.submit(memory_bytes=GIB, memory_max_bytes=bound * GIB)
    for limit in limits:
        start(bench, job)
        assert task_view(bench.state, job, 0).memory_bytes == limit * GIB
        end(bench, job, "failed", error_code="memory_limit")
        bench.check_snapshot()
    assert job.state() == "failed"


def test_memory_does_not_grow_beyond_a_quota(bench):
    bench.ok(c.SetQuota("", "user", "ann", {"memory_bytes": 3.0 * GIB}, bench.tick()))
    job = bench.submit(user="ann", memory_bytes=2 * GIB, memory_max_bytes=8 * GIB)
    start(bench, job)
    end(bench, job, "failed", error_code="memory_limit")
    assert job.state() == "failed"


def test_the_memory_of_a_gang_grows_while_the_hosts_have_room_for_all_members(bench):
    job = bench.submit(2, gang=2, memory_bytes=2 * GIB, memory_max_bytes=8 * GIB)
    for then in ("queued", "failed"):
        start(bench, job, 0, 1)
        end(bench, job, "failed", 0, error_code="memory_limit")
        end(bench, job, "cancelled", 1)
        assert job.state() == then


def test_one_large_task_does_not_enlarge_the_rest_of_its_job(bench):
    job = bench.submit(3, memory_bytes=GIB, memory_max_bytes=8 * GIB)
    start(bench, job, 0, 1)
    end(bench, job, "failed", error_code="memory_limit")
    start(bench, job, 0)
    start(bench, job, 2)
    assert [task_view(bench.state, job, index).memory_bytes // GIB for index in range(3)] == [2, 1, 1]
    assert bench.state.hosts["h1"].taken["memory_bytes"] == 4 * GIB


@pytest.mark.parametrize(
    "options",
    [
        {"checkpoint": "../up"},
        {"checkpoint": "/tmp/ckpt"},
        {"checkpoint": "."},
        {"checkpoint_every_s": 60.0},
        {"idle_s": -1.0},
        {"checkpoint_every_s": 60.0, "checkpoint": "ckpt", "gang": 1},
        {"checkpoint_exit_code": 85, "checkpoint": "ckpt", "restartable": False},
        {"warn_signal": "KILL"},
        {"checkpoint_exit_code": 85, "checkpoint": "ckpt", "gang": 1},
        {"resume_on_timeout": 1},
        {"memory_max_bytes": GIB},
    ],
    ids=str,
)
def test_an_option_that_cannot_work_is_refused_by_name(bench, options):
    refusal = bench.refused(c.SubmitJob("", JobSpec(kind="command", argv=("true",), **options), bench.tick()))
    assert refusal.message.startswith(f"{next(iter(options))}: ")


def test_no_number_of_other_warnings_displaces_that_of_a_crash():
    kept, crash = TaskCheckpoints(), CommitWarning("crash", "half written")
    others = [CommitWarning("files", f"link {number}") for number in range(9)]
    for warning in [*others, crash, *others]:
        kept = TaskCheckpoints(warnings=(warning,), earlier_warnings=kept.all_warnings)
    assert {crash, others[-1]} < set(kept.all_warnings)


def test_the_latest_warning_of_a_topic_outlasts_later_attempts():
    kept, crashes = TaskCheckpoints(), [CommitWarning("crash", f"crash {number}") for number in range(9)]
    for warning in [*crashes, *(CommitWarning("files", f"link {number}") for number in range(9))]:
        kept = TaskCheckpoints(warnings=(warning,), earlier_warnings=kept.all_warnings)
        assert kept.all_warnings[-1] == warning
    assert crashes[-1] in kept.all_warnings
