"""A restored state takes the checkpoints that hosts have noted."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from depalma import items
from depalma.master.state import commands as c
from depalma.master.state.jobs import Job
from depalma.master.state.queries.noted_versions import is_unused, job_of, note_of, notes_of_archives, whole_versions
from depalma.master.state.resumption import Version
from depalma.model import Payload
from depalma.model.data.checkpoints import CommitNote, CommitWarning
from tests.unit.state.conftest import stopping
from tests.unit.state.test_going_on import heir_of
from tests.unit.state.test_state_resumption import commit, end, handed_out, start


@pytest.fixture(autouse=True)
def with_a_host(bench):
    bench.host("h1", slots=4)


def noted(job: Job, letter: str, number: int, index: int = 0, fence: int = 1) -> CommitNote:
    return note_of(job, index, Version(number, letter * 64, 10, float(number), fence))


def adoption(bench: Any, job: Job, *notes: CommitNote) -> c.AdoptCheckpoints:
    versions = tuple(whole_versions(job, 0, notes)[:2])
    return c.AdoptCheckpoints(job.id, 0, job.checkpoint_number(0), versions, bench.tick())


def test_a_running_attempt_cannot_bury_what_was_found(bench):
    job = bench.submit(checkpoint="ckpt")
    start(bench, job)
    overtaken = adoption(bench, job, noted(job, "e", 1))
    bench.ok(commit(bench, job, "a"))
    bench.refused(overtaken)
    bench.ok(adoption(bench, job, noted(job, "f", 9)))
    bench.check_snapshot()
    bench.refused(commit(bench, job, "b", at_exit=True))
    end(bench, job, "failed")
    assert (job.queued, handed_out(job)) == (1, "f")
    start(bench, job)
    bench.ok(commit(bench, job, "c"))
    assert job.checkpoint_number(0) == 10


def test_a_gang_gets_only_a_version_that_all_members_have_of_one_run(bench):
    job = bench.submit(2, gang=2, checkpoint="ckpt")
    notes = noted(job, "a", 4), noted(job, "1", 4, 1), noted(job, "b", 5), noted(job, "2", 5, 1, fence=2)
    start(bench, job, 0, 1)
    bench.refused(replace(adoption(bench, job, *notes), versions=(notes[:1],)))
    bench.ok(adoption(bench, job, *notes))
    assert (handed_out(job), stopping(job, "moved")) == ("a1", [0, 1])


def test_a_failed_task_gets_the_version_of_its_forgotten_retry_but_a_success_stays(bench):
    failed, succeeded, unrestartable = (bench.submit(checkpoint="ckpt", restartable=n < 2) for n in range(3))
    for job in failed, succeeded, unrestartable:
        start(bench, job)
    end(bench, failed, "failed")
    end(bench, succeeded, "succeeded")
    bench.ok(adoption(bench, failed, noted(failed, "a", 3)))
    assert (failed.state(), handed_out(failed)) == ("failed", "a")
    for job in succeeded, unrestartable:
        bench.refused(adoption(bench, job, noted(job, "a", 3)))


def test_numbers_that_are_given_out_again_get_no_checkpoint_of_their_former_tasks(bench):
    open_job = bench.submit(0, open=True, checkpoint="ckpt").id
    saved, notes = list(bench.machine.snapshot()), []
    for argument in b"first", b"second":
        bench.machine.restore(saved)
        bench.twin.restore(saved)
        bench.ok(c.AddTasks("", open_job, count=1, arguments=Payload(inline=items.pack([argument])), at=bench.tick()))
        notes += [noted(job, "a", 1) for job in (bench.state.jobs[open_job], bench.submit(checkpoint="ckpt"))]
    assert [note.job for note in notes] == [1, 2, 1, 2]
    assert [job_of(bench.state, note) is not None for note in notes] == [False, False, True, True]


def test_the_other_tasks_still_inherit_a_checkpoint(bench):
    first = bench.submit(checkpoint="ckpt")
    heir = heir_of(bench, first, 2)
    bench.ok(adoption(bench, heir, noted(heir, "f", 9)))
    start(bench, first)
    bench.ok(commit(bench, first, "a"))
    end(bench, first, "succeeded")
    assert handed_out(heir) == "fa"


@pytest.mark.parametrize(("is_of_retry", "expected"), [(False, "fb"), (True, "ab")])
def test_an_heir_gets_what_the_attempt_went_on_to_commit_but_nothing_of_a_retry(bench, is_of_retry, expected):
    first = bench.submit(checkpoint="ckpt", restartable=False)
    heir = heir_of(bench, first, 2)
    start(bench, first)
    bench.ok(commit(bench, first, "a"))
    fence = first.running[0].fence
    end(bench, first, "lost")
    start(bench, heir, 0, 1)
    bench.ok(commit(bench, heir, "b", index=1))
    bench.ok(adoption(bench, first, noted(first, "f", 9, fence=fence + is_of_retry)))
    assert (handed_out(heir), stopping(heir, "moved")) == (expected, [] if is_of_retry else [0])
    bench.check_snapshot()


def test_a_found_version_keeps_the_warnings_of_the_backup(bench):
    job = bench.submit(checkpoint="ckpt")
    start(bench, job)
    bench.ok(replace(commit(bench, job, "a"), warnings=(CommitWarning("files", "one is left out"),)))
    bench.ok(adoption(bench, job, noted(job, "f", 9)))
    assert job.resumption.checkpoints[0].all_warnings == (CommitWarning("files", "one is left out"),)


def test_only_the_own_versions_of_an_heir_are_noted_and_hide_found_ones(bench):
    first = bench.submit(checkpoint="ckpt")
    heir = heir_of(bench, first, 2, gang=2)
    start(bench, first)
    bench.ok(commit(bench, first, "a"))
    end(bench, first, "succeeded")
    start(bench, heir, 0, 1)

    def noted_versions(job):
        return [note.version for note in notes_of_archives(job, {"a" * 64})]

    assert noted_versions(first) == [1]
    for index in (0, 1):
        assert noted_versions(heir) == []
        assert is_unused(bench.state, noted(heir, "f", 1))
        bench.ok(commit(bench, heir, "a", index=index))
    assert noted_versions(heir) == [2, 2]
    assert not is_unused(bench.state, noted(heir, "f", 1))

    bench.ok(replace(adoption(bench, heir), versions=((noted(heir, "a", 9), noted(heir, "a", 9, 1)),)))
    assert noted_versions(heir) == [9, 9]
