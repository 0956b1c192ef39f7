"""Finished jobs as the archive keeps them: what comes back is what the state told of them."""

from __future__ import annotations

import random
import zlib
from collections.abc import Generator

import msgspec
import pytest

from depalma.master.jobarchive import detail as details
from depalma.master.jobarchive import record as records
from depalma.master.jobarchive.record import BadRecord, Record
from depalma.master.jobarchive.usage import host_uses, job_use
from depalma.master.state import commands as c
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.completions import Completions
from depalma.master.state.jobs import Job
from depalma.master.state.queries.placement_reasons import explain
from depalma.master.state.queries.progress import job_warnings
from depalma.master.state.queries.views import job_view, task_views
from depalma.master.state.snapshot.records import JobRecord
from depalma.master.state.task_states import SUCCEEDED
from depalma.model import JobSpec, Payload, Report
from depalma.model.api.accounting import JobUse
from depalma.model.api.quotes import ALL_QUOTES
from depalma.model.data.job_paths import SubmitDirectory
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.output.task_warnings import WARNED_TASKS

AT = 1_795_000_000.0


def result_of[T](work: Generator[None, None, T]) -> T:
    while True:
        try:
            next(work)
        except StopIteration as done:
            return done.value  # type: ignore[no-any-return]


def archived(job: Job) -> Record:
    raw = result_of(records.take(job))
    assert raw is not None
    return records.pack(raw)


def rounded(value: object) -> object:
    """The same with times to a ms, and without what the archive leaves out."""
    if isinstance(value, float):
        return round(value, 3)
    if isinstance(value, dict):
        left_out = "outputs", "checkpoint", "archived", "left_files"
        return {key: rounded(each) for key, each in value.items() if key not in left_out}
    return [rounded(each) for each in value] if isinstance(value, list | tuple) else value


def shown(job: Job) -> object:
    """Everything that users are told of a finished job."""
    state = ClusterState.empty()
    views = list(task_views(state, job, limit=10_000))
    lines = [explain(state, job, view.index) for view in views]
    return rounded(msgspec.to_builtins([job_view(state, job), views, explain(state, job), lines]))


def use_of(job: Job, now: float = AT) -> JobUse:
    return job_use(job, result_of(host_uses(job, now)), now)


@pytest.mark.long
@pytest.mark.one_python
def test_whatever_happened_to_a_job_is_told_alike_from_the_archive(make_bench, make_fuzzer):
    jobs = []
    for seed in range(8):
        bench = make_bench()
        bench.now = AT
        fuzzer = make_fuzzer(bench, random.Random(seed))
        for _ in range(400):
            bench.do(fuzzer.step())
        jobs += [(bench, job) for job in bench.state.jobs.values() if job.is_final]
    assert len(jobs) >= 20
    for bench, job in jobs:
        assert_told_alike(bench.state, job)


def assert_told_alike(state: ClusterState, job: Job) -> JobUse:
    before, use, view = shown(job), use_of(job), job_view(state, job, ALL_QUOTES)
    record = archived(job)
    assert shown(records.unpack(record.detail)) == before
    assert records.view(record) == msgspec.structs.replace(view, archived=True, checkpoint=None)
    assert records.use(record) == use
    return use


def test_attempts_that_were_tried_again_are_told_and_counted_once(bench):
    bench.now = AT
    bench.host("h1", slots=4)
    job = bench.submit(3, retries=1)
    refs = [(job.id, index, 1) for index in range(3)]
    bench.assign(*refs)
    bench.start(*refs)
    bench.now += 4
    bench.finish(refs[0], outcome="failed", error="no luck")  # tried again by itself
    bench.finish(refs[1])
    bench.finish(refs[2])
    for number in (2, 3):  # fails for good, and then somebody has it tried again
        ref = (job.id, 0, number)
        bench.assign(ref)
        bench.start(ref)
        bench.now += 2
        bench.finish(ref, outcome="failed" if number == 2 else "succeeded")
        if number == 2:
            assert job.is_final
            bench.ok(c.RetryJobs("again", (job.id,), bench.now))
    assert job.is_final
    assert len(job.histories[0].attempts) == 2
    use = assert_told_alike(bench.state, job)
    assert (use.attempts, use.tasks, use.succeeded, use.failed) == (5, 3, 3, 0)
    assert use.attempt_s == pytest.approx(6 + 7 + 8 + 4 + 4, abs=0.001)


def finished(bench, spec: JobSpec, *, outcome: str = "succeeded", **report: object) -> Job:
    """A job whose tasks have all run on h1, for 10 s each."""
    bench.host("h1", slots=spec.count)
    number = bench.ok(c.SubmitJob("s", spec, bench.now))
    job = bench.state.jobs[number]
    refs = tuple((number, index, 1) for index in range(spec.count))
    bench.ok(c.AssignTasks(1, "h1", "h1-1", refs, bench.now))
    begin = bench.now + 1
    reports = tuple(
        Report(*ref, outcome, started_at=begin, finished_at=begin + 10, **report)  # type: ignore[arg-type]
        for ref in refs
    )
    bench.now += 11
    bench.ok(c.FinishTasks("h1", "h1-1", reports, bench.now))
    assert job.is_final
    return job


def test_secrets_arguments_results_and_outputs_are_not_kept(bench):
    bench.now = AT
    spec = JobSpec(kind="command", argv=("true",), env={"TOKEN": "very-secret"}, cwd="/data")
    job = finished(bench, spec, result=Payload(inline=b"the-result"), outputs=Payload(digest="a" * 64, size_bytes=5))
    raw = result_of(records.take(job))
    assert raw is not None
    packed = msgspec.msgpack.encode(raw.stored) + records.pack(raw).head
    back = records.unpack(records.pack(result_of(records.take(job))).detail)  # type: ignore[arg-type]
    record = back.outcome(0)
    assert record is not None
    assert record.result is None
    assert record.outputs is None
    assert back.spec.env == {}
    assert back.spec.cwd == "/data"
    assert b"very-secret" not in packed
    assert b"the-result" not in packed


def test_what_a_task_used_and_where_it_ran_are_kept(bench):
    bench.now = AT
    spec = JobSpec(kind="command", argv=("true",), submit_directory=SubmitDirectory("/project"))
    job = finished(bench, spec, usage=(1.5, 2**30), directory=DirectoryReport(True, 4096, 1, 5, ("model.txt",)))
    bench.check_snapshot()
    (task,) = task_views(ClusterState.empty(), records.unpack(archived(job).detail))
    assert (task.cpu_s, task.peak_memory_bytes, task.disk_bytes) == (1.5, 2**30, 4096)
    assert (task.folder, task.left_files) == ("/project", None)


def test_a_job_that_runs_again_while_it_is_taken_is_not_taken(bench):
    job = finished(bench, JobSpec(kind="command", argv=("false",)), outcome="failed", exit_code=1)
    taking = records.take(job)
    next(taking)
    bench.ok(c.RetryJobs("again", (job.id,), bench.now))
    assert result_of(taking) is None


def test_errors_of_many_tasks_are_cut_to_their_ends(bench):
    count = records.LONG_ERRORS + 5
    spec = JobSpec(kind="command", argv=("false",), count=count)
    job = finished(bench, spec, outcome="failed", error="x" * 5_000 + "\nValueError: the end")
    back = records.unpack(archived(job).detail)
    lengths = [len(back.outcome(index).error) for index in range(count)]  # type: ignore[union-attr]
    assert sum(length == records.ERROR_CHARACTERS for length in lengths) == records.LONG_ERRORS
    assert lengths.count(records.LINE_CHARACTERS) == 5
    assert all(back.outcome(index).error.endswith("ValueError: the end") for index in range(count))  # type: ignore[union-attr]


def test_a_warning_that_all_tasks_have_does_not_hide_that_of_one(bench):
    bench.host("h1", slots=20)
    number = bench.ok(c.SubmitJob("s", JobSpec(kind="command", argv=("true",), count=20), bench.now))
    refs = tuple((number, index, 1) for index in range(20))
    bench.ok(c.AssignTasks(1, "h1", "h1-1", refs, bench.now))
    warnings = [(f"task 7.{index} has resumed", *["a file is lost"] * (index == 1)) for index in range(20)]
    reports = tuple(Report(*ref, "succeeded", warnings=own) for ref, own in zip(refs, warnings, strict=True))
    bench.ok(c.FinishTasks("h1", "h1-1", reports, bench.now))
    job = bench.state.jobs[number]
    for shown in (job, records.unpack(archived(job).detail)):
        assert f"task {number}.1: a file is lost" in job_warnings(bench.state, shown)
        assert len(job_warnings(bench.state, shown)) == WARNED_TASKS + 1


def test_warnings_are_stored_until_their_tasks_run_again(bench):
    job = finished(bench, JobSpec(kind="command", argv=("false",), count=20), outcome="failed", warnings=("take care",))
    expected = tuple(f"task {job.id}.{index}: take care" for index in range(20 - WARNED_TASKS, 20))
    assert job_warnings(bench.state, job) == job_warnings(bench.state, records.unpack(archived(job).detail)) == expected
    bench.ok(c.RetryJobs("again", (job.id,), bench.now))
    assert job_warnings(bench.state, job) == ()


def test_the_warnings_of_retried_tasks_have_not_displaced_those_of_others(bench):
    bench.host("h1", slots=20)
    number = bench.ok(c.SubmitJob("s", JobSpec(kind="command", argv=("true",), count=20), bench.now))
    refs = tuple((number, index, 1) for index in range(20))
    bench.ok(c.AssignTasks(1, "h1", "h1-1", refs, bench.now))
    failures = (Report(*ref, "failed", exit_code=1, warnings=("take care",)) for ref in refs[1:])
    reports = (Report(*refs[0], "succeeded", exit_code=0, warnings=("take care",)), *failures)
    bench.ok(c.FinishTasks("h1", "h1-1", reports, bench.now))
    bench.ok(c.RetryJobs("again", (number,), bench.now))
    assert job_warnings(bench.state, bench.state.jobs[number]) == (f"task {number}.0: take care",)


def test_a_large_job_takes_some_bytes_a_task(bench):
    """A map of tasks that end in about the order of their index, at times that have nothing round."""
    job = Job(1, JobSpec(kind="command", argv=("true", "{}"), count=20_000), 0, AT)
    rng, at = random.Random(1), AT
    job.done = Completions(0)
    for index in range(20_000):
        at += rng.expovariate(50)
        note = (1, f"h{rng.randrange(20)}", 0, None, "", 3, "d" * 64, "a slot was free", "", None)
        job.done.add(index, note, at, at + rng.expovariate(0.1), None)
        job.states[index] = SUCCEEDED
    job.tally[SUCCEEDED] = 20_000
    job.end(at + 100)
    record = archived(job)
    assert (len(record.head) + len(record.detail)) / 20_000 < 10
    back = records.unpack(record.detail)
    for index in (0, 7_777, 19_999):
        told, was = back.outcome(index), job.outcome(index)
        assert told is not None
        assert was is not None
        assert told.host == was.host
        assert told.started_at == pytest.approx(was.started_at, abs=1e-4)
        assert told.finished_at == pytest.approx(was.finished_at, abs=1e-4)


def test_use_counts_slots_memory_and_gpus_over_the_time_of_attempts(bench):
    spec = JobSpec(kind="command", argv=("true",), count=3, cpus=1.5, memory_bytes=1000, tags=("a",))
    use = use_of(finished(bench, spec))
    assert (use.attempts, use.attempt_s, use.slot_s, use.memory_byte_s, use.gpu_s) == (3, 30.0, 45.0, 30_000.0, 0.0)
    assert (use.wait_s, use.run_s, use.succeeded) == (1.0, 10.0, 3)
    (host,) = use.hosts
    assert (host.host, host.attempts, host.succeeded) == ("h1", 3, 3)


def test_damaged_details_are_refused(bench):
    record = archived(finished(bench, JobSpec(kind="command", argv=("true",))))
    for bad in (b"", record.detail[:-3], record.detail[:10] + b"\0\0" + record.detail[12:]):
        with pytest.raises(BadRecord):
            records.unpack(bad)
    newer = zlib.compress(b"\x09" + zlib.decompress(record.detail)[1:])
    with pytest.raises(BadRecord, match="upgrade"):
        records.unpack(newer)


def test_a_detail_in_pieces_is_the_msgpack_that_every_release_reads_and_writes(bench, monkeypatch):
    bench.host()
    job = bench.submit(7, retries=1)
    for attempt in (1, 2):
        refs = [(job.id, index, attempt) for index in range(7)]
        bench.assign(*refs)
        bench.finish(*refs, outcome="failed", error="no", usage=(0.5, 4096))
    whole = archived(job).detail
    tasks = list(task_views(bench.state, records.unpack(whole)))
    monkeypatch.setattr(records, "_ROWS", 3)
    monkeypatch.setattr(details, "_PIECE_ENTRIES", 2)
    monkeypatch.setattr(details, "_PIECE_BYTES", 10)
    in_pieces = archived(job).detail

    expected = msgspec.msgpack.decode(zlib.decompress(whole)[1:], type=JobRecord)
    assert in_pieces != whole
    assert msgspec.msgpack.decode(zlib.decompress(in_pieces)[1:], type=JobRecord) == expected
    assert details.decode(whole) == details.decode(in_pieces) == expected
    assert list(task_views(bench.state, records.unpack(in_pieces))) == tasks
