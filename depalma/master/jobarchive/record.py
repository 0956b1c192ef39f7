"""Packs a finished job into a record of the archive, and unpacks it. [pure]

A record has two byte strings: the head (what lists and accounting show, some 150 bytes) and the detail (the job as in a
snapshot, without what only running jobs and available results need). Times of tasks are kept to a tenth of a
millisecond, so that a task of a large job takes some 8 bytes.
"""

from __future__ import annotations

import zlib
from collections.abc import Generator, Iterable, Iterator
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from depalma.master.jobarchive import detail as details
from depalma.master.jobarchive.results import DAMAGE, JobResults, packed, results_in, results_of, with_results
from depalma.master.jobarchive.search import hidden_tags
from depalma.master.jobarchive.usage import StoredHostUse, asked_for, host_uses, tally_of, use_row
from depalma.master.state.attempt_history import AttemptHistory
from depalma.master.state.completions import Completions, CompletionsRecord, SharedOutcome
from depalma.master.state.job_record import NOTHING_DONE
from depalma.master.state.jobs import Job
from depalma.master.state.queries.task_results import task_results
from depalma.master.state.queries.views import command_of, job_cause, job_reason
from depalma.master.state.snapshot.records import JobRecord, job_of, job_record
from depalma.master.state.task_states import FINAL_CODES, WORDS
from depalma.model import JobView, TaskCounts
from depalma.model.api.accounting import JobUse
from depalma.model.api.quotes import ALL_QUOTES
from depalma.model.attempts.pilots import CallCounts
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.jobs import Alternative, GraphStep, fixed_gpus
from depalma.model.submission.job_changes import requests_of
from depalma.upgrades.job_variables import archived_with_fields
from depalma.upgrades.task_sentences import says_cancelled

#: The last characters of an error that are kept, for the first LONG_ERRORS tasks; the others keep LINE_CHARACTERS.
ERROR_CHARACTERS = 1_000
LONG_ERRORS = 100
LINE_CHARACTERS = 200
#: Jobs are written in batches; a batch ends when it has this many tasks.
TASKS_AT_ONCE = 100_000
_ROWS = 50_000
_HISTORIES = 1_000
#: The fields of a spec that the archive leaves out, since they may hold secrets or serve only to run the job.
_NOT_ARCHIVED: dict[str, Any] = {
    "arguments": None, "function_pickle": None, "inputs": None, "sources": (), "env": {}, "mail_type": (),
    "mail_user": (), "parent": None, "log_levels": None, "keep_state": False, "private_workers": "", "host_cwd": None,
    "outside_image": None, "slurm_script": None, "attachments": None, "client": "",
}  # fmt: skip


class BadRecord(ValueError):
    """The record is damaged, or from a newer release."""


class Head(Struct, frozen=True, array_like=True, gc=False):
    """What lists and accounting show besides the searchable columns. New fields go at the end."""

    kind: str
    priority: int
    tags: tuple[str, ...]
    group: str
    code_index: int
    tally: tuple[int, ...]  #: tasks that succeeded or were pruned, failed, timed out, were cancelled, were lost
    exit_code: int | None
    reason: str
    command: str
    cpus: float
    memory_bytes: int
    gpus: int | float
    hosts: tuple[StoredHostUse, ...]
    alternatives: tuple[Alternative, ...] = ()
    submitted_by: str = ""
    paused_s: float = 0.0
    cause: str = ""
    removed: bool = False
    is_cancelled: bool | None = None  #: None in the records of releases before 0.7
    readers: tuple[str, ...] = ()
    pruned: int = 0
    graph: GraphStep | None = None
    calls: CallCounts | None = None
    cancelled_for: int | None = None


class Record(Struct, frozen=True, array_like=True, gc=False):
    """A row of the archive, as masters send it to each other."""

    id: int
    name: str
    user: str
    state: str
    submitted_at: float
    started_at: float | None
    finished_at: float
    tasks: int
    tags: tuple[str, ...]
    head: bytes
    detail: bytes


class RawRecord(Struct, frozen=True, gc=False):
    """A job copied out of the state; another thread packs it."""

    id: int
    name: str
    user: str
    state: str
    finished_at: float
    head: Head
    stored: JobRecord  #: without `done`
    done: list[CompletionsRecord]
    hidden_tags: tuple[str, ...] = ()


_encode = msgspec.msgpack.Encoder().encode
_head = msgspec.msgpack.Decoder(Head)


def parts(jobs: Iterable[Job], at_most: int) -> Iterator[list[Job]]:
    """Yields batches of at most `at_most` jobs, fewer if they have many tasks."""
    part: list[Job] = []
    tasks = 0
    for job in jobs:
        part.append(job)
        tasks += job.total
        if len(part) >= at_most or tasks >= TASKS_AT_ONCE:
            yield part
            part, tasks = [], 0
    if part:
        yield part


def take(job: Job) -> Generator[None, None, RawRecord | None]:
    """Copies a finished job out of the state, in slices; yields between them. Returns None if the job runs again."""
    finished_at = job.finished_at
    if finished_at is None:
        return None
    done = []
    if job.done is not NOTHING_DONE:
        for part in job.done.records(_ROWS):
            done.append(replace(part, results=[], tails=[]))  # their blobs are deleted with the job
            yield
    histories: list[tuple[int, AttemptHistory]] = []
    for number, position in enumerate(list(job.histories), 1):
        history = job.histories[position]
        attempts = [replace(past, reason=past.reason[-LINE_CHARACTERS:], tail=None) for past in history.attempts]
        histories.append((position, replace(history, attempts=attempts)))
        if number % _HISTORIES == 0:
            yield
    hosts = yield from host_uses(job, finished_at)
    if job.finished_at != finished_at:
        return None
    spec = job.spec
    first, *others = job.earlier_requests + requests_of(spec)
    head = Head(
        spec.kind, spec.priority, spec.tags, spec.group, job.code_index, tally_of(job),
        job.exit_code, job_reason(job, ALL_QUOTES)[:ERROR_CHARACTERS], command_of(spec)[:ERROR_CHARACTERS],
        first.cpus, first.memory_bytes, fixed_gpus(first), hosts, tuple(others), job.submitted_by,
        job.paused_s, job_cause(job), job.removed, job.cancelled, spec.readers, job.counts().pruned, spec.graph,
        job.calls, job.cancelled_for,
    )  # fmt: skip
    stored = job_record(job, None, histories, [])
    stored.spec = replace(spec, script=bool(spec.script), **_NOT_ARCHIVED)
    stored.masks, stored.requeued = b"", []
    stored.sources = None
    stored.resumption = None  # checkpoints are deleted with the job
    return RawRecord(job.id, spec.name, spec.user, job.state(), finished_at, head, stored, done, hidden_tags(spec))


def pack(raw: RawRecord, results: JobResults | None = None) -> Record:
    """Compresses a copied job into its record, and empties `raw`. This may take long, so call it in a thread."""
    stored = raw.stored
    if raw.done:
        stored.done = replace(
            raw.done[0],
            tasks=_shuffled([part.tasks for part in raw.done], 8),
            started=_shuffled([part.started for part in raw.done], 8, drop=1),
            finished=_shuffled([part.finished for part in raw.done], 8, drop=1),
            outcomes=_shuffled([part.outcomes for part in raw.done], 4),
            table=_shortened([outcome for part in raw.done for outcome in part.table]),
            usage=b"".join(part.usage for part in raw.done),
        )
    detail = details.encode(stored)
    if results is not None:
        detail = with_results(detail, results)
    for copies in (stored.histories, stored.done.table if stored.done else []):
        while copies:  # Freeing millions of objects at once would hold the GIL, and stall the event loop.
            del copies[-_HISTORIES:]
    return Record(
        raw.id, raw.name, raw.user, raw.state, stored.submitted_at, stored.started_at, raw.finished_at,
        len(stored.states), raw.head.tags + raw.hidden_tags, _encode(raw.head), detail,
    )  # fmt: skip


def _shortened(table: list[SharedOutcome]) -> list[SharedOutcome]:
    """Removes outputs, which are deleted with the job, and shortens long errors."""
    made, long = [], 0
    for note in table:
        error = note.error
        if len(error) > LINE_CHARACTERS:
            long += 1
            error = error[-ERROR_CHARACTERS:] if long <= LONG_ERRORS else error.strip()[-LINE_CHARACTERS:]
        directory = note.directory and DirectoryReport(note.directory.in_submit_dir, note.directory.disk_bytes)
        exception = note.exception and note.exception[: len(error)]
        made.append(replace(note, error=error, exception=exception, outputs=None, directory=directory))
    return made


def _shuffled(column: list[bytes], size: int, *, drop: int = 0) -> bytes:
    """Transposes a column of values of `size` bytes: all first bytes, then all second bytes, and so on.

    Similar bytes compress better together. The lowest `drop` bytes of each value are set to 0. In a float of seconds
    since 1970, the lowest byte is below 0.1 ms.
    """
    planes = [
        bytes(len(part) // size) if place < drop else part[place::size] for place in range(size) for part in column
    ]
    return b"".join(planes)


def _in_order(data: bytes, size: int, rows: range) -> bytes:
    """Returns some rows of a column that `_shuffled` has transposed, as consecutive values of `size` bytes again."""
    count, rest = divmod(len(data), size)
    if rest:
        raise BadRecord("a column has a wrong length")
    made = bytearray(size * len(rows))
    for place in range(size):
        made[place::size] = data[place * count + rows.start : place * count + rows.stop]
    return bytes(made)


def _completions(done: CompletionsRecord, first_index: int) -> Completions:
    """Unpacks the columns of a job's finished tasks part by part, so that no single copy holds the GIL for long."""
    made, count = Completions(first_index), len(done.tasks) // 8
    for start in range(0, max(1, count), _ROWS):
        rows = range(start, min(start + _ROWS, count))
        part = replace(
            done,
            tasks=_in_order(done.tasks, 8, rows),
            started=_in_order(done.started, 8, rows),
            finished=_in_order(done.finished, 8, rows),
            outcomes=_in_order(done.outcomes, 4, rows),
            results=[None] * len(rows),
            table=done.table[rows.start : rows.stop if rows.stop < count else None],
            usage=done.usage[8 * rows.start : 8 * rows.stop],
        )
        made.extend(part, {})
    return made


def unpack(detail: bytes) -> Job:
    """Returns the job for the views of the state, without its arguments and results. Errors: BadRecord."""
    try:
        stored = details.decode(detail)
        job = job_of(replace(stored, spec=archived_with_fields(stored.spec), done=None), {})
        if stored.done is not None:
            job.done = _completions(stored.done, job.first)
        if len(job.done) != sum(job.tally):
            job.done.recount(lambda index: job.states[index - job.first] in FINAL_CODES)
    except (zlib.error, msgspec.MsgspecError, ValueError, TypeError, IndexError, KeyError) as error:
        raise BadRecord(f"{type(error).__name__}: {error}") from error
    return job


def read_results(detail: bytes) -> JobResults:
    """Returns the last values and the arguments of an archived job's tasks. Records from before 0.6 have no arguments.

    Errors: BadRecord.
    """
    try:
        results = results_in(detail)
    except DAMAGE as error:
        raise BadRecord(f"{type(error).__name__}: {error}") from error
    if results is not None:
        return results
    job = unpack(detail)
    spec = job.spec
    had_arguments = spec.kind == "function" or spec.columns is not None or any("{}" in word for word in spec.argv)
    argument = None if had_arguments else ""
    batches = ([replace(task, argument=argument) for task in tasks] for tasks in task_results(job))
    return results_of(job, list(map(packed, batches)))


def read_head(data: bytes) -> Head:
    """Decodes the head of a record. Errors: BadRecord."""
    try:
        return _head.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise BadRecord(f"{type(error).__name__}: {error}") from error


def view(record: Record) -> JobView:
    """Returns the job as lists show it. Errors: BadRecord."""
    head = read_head(record.head)
    if record.state not in WORDS:
        raise BadRecord(f"its state is {record.state!r}")
    succeeded, failed, timed_out, cancelled, lost = head.tally
    return JobView(
        id=record.id,
        name=record.name,
        user=record.user,
        kind=head.kind,
        state=WORDS[WORDS.index(record.state)],
        priority=head.priority,
        tags=head.tags,
        group=head.group,
        submitted_at=record.submitted_at,
        started_at=record.started_at,
        finished_at=record.finished_at,
        code_index=head.code_index,
        tasks=TaskCounts(record.tasks, 0, 0, succeeded - head.pruned, failed + timed_out, cancelled, lost, head.pruned),
        exit_code=head.exit_code,
        reason=head.reason,
        command=head.command,
        archived=True,
        submitted_by=head.submitted_by,
        paused_s=head.paused_s,
        cause=head.cause,
        removed=head.removed,
        is_cancelled=says_cancelled(head.reason) if head.is_cancelled is None else head.is_cancelled,
        readers=head.readers,
        graph=head.graph,
        calls=head.calls,
        cancelled_for=head.cancelled_for,
    )


def use(record: Record) -> JobUse:
    """Returns the job's accounting row. Errors: BadRecord."""
    head = read_head(record.head)
    return use_row(
        record.id, record.name, record.user, head.tags, head.group, record.state,
        (record.submitted_at, record.started_at, record.finished_at), (record.tasks, *head.tally),
        asked_for(head.cpus, head.memory_bytes, head.gpus, head.alternatives), head.hosts, record.finished_at,
        head.paused_s,
    )  # fmt: skip
