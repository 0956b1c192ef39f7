"""The arguments and last values of an archived job, in a form that can be ranked without unpacking the job. [pure]

They follow the compressed stream of the detail.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator

import msgspec
from msgspec import Struct

from depalma.master.state.jobs import Job
from depalma.master.state.queries.progress import has_stored_values
from depalma.master.state.queries.task_results import TaskResult
from depalma.model import JobSpec
from depalma.model.jobs import data_parameters
from depalma.upgrades.commands import command_of_results

#: A detail that has results ends with their length and this mark.
_MARK = b"results1"
_LENGTH_BYTES = 4
_MARK_AT = -len(_MARK)
_LENGTH_AT = _MARK_AT - _LENGTH_BYTES
#: Shorter pieces are not compressed, which would save nothing and slow the ranking of many small jobs.
_SHORT_BYTES = 200
#: The first byte of zlib's output. No list or map in msgpack starts with it.
_COMPRESSED = b"\x78"
#: What reading damaged results may raise.
DAMAGE = (zlib.error, msgspec.MsgspecError, ValueError)


class JobResults(Struct, frozen=True, array_like=True, gc=False):
    """A job's owner and command, and its tasks' results in packed batches. New fields go at the end, with a default."""

    name: str
    user: str
    submitted_by: str
    kind: str
    first_index: int
    has_values: bool
    packed_command: bytes
    packed_tasks: list[bytes]
    readers: tuple[str, ...] = ()
    finished_at: float | None = None
    data_parameters: dict[str, str] = {}

    def command(self) -> JobSpec:
        """Returns a specification that has only the command, which names the parameters. Errors: DAMAGE."""
        return command_of_results(_unpacked(self.packed_command))

    def tasks(self, skipped: int = 0) -> Iterator[list[TaskResult]]:
        """Yields the tasks after the `skipped` first ones, in steps, each a batch or nothing. Errors: DAMAGE."""
        for batch in map(_unpacked, self.packed_tasks):
            if skipped and skipped >= (count := len(_undecoded_tasks.decode(batch))):
                skipped -= count
                yield []
            else:
                yield _tasks.decode(batch)[skipped:]
                skipped = 0


_tasks = msgspec.msgpack.Decoder(list[TaskResult])
_undecoded_tasks = msgspec.msgpack.Decoder(list[msgspec.Raw])
_results = msgspec.msgpack.Decoder(JobResults)


def results_of(job: Job, packed_tasks: list[bytes]) -> JobResults:
    """Returns the results of a job, given its `packed` batches of tasks."""
    spec = job.spec
    command = JobSpec(
        kind=spec.kind, argv=spec.argv, line=spec.line, script=bool(spec.script), columns=spec.columns,
        option_places=spec.option_places,
    )  # fmt: skip
    return JobResults(
        spec.name, spec.user, job.submitted_by, spec.kind, job.first, has_stored_values(job), packed(command),
        packed_tasks, spec.readers, job.finished_at, data_parameters(spec),
    )  # fmt: skip


def packed(piece: list[TaskResult] | JobSpec) -> bytes:
    """Returns a batch of tasks, or a command, as it is stored."""
    data = msgspec.msgpack.encode(piece)
    return data if len(data) < _SHORT_BYTES else zlib.compress(data, 2)


def _unpacked(piece: bytes) -> bytes:
    """Reverses the compression of `packed`, which leaves short pieces uncompressed."""
    return zlib.decompress(piece) if piece.startswith(_COMPRESSED) else piece


def with_results(detail: bytes, results: JobResults) -> bytes:
    """Appends the results, their length and a mark to the compressed detail of a job."""
    data = msgspec.msgpack.encode(results)
    return b"".join((detail, data, len(data).to_bytes(_LENGTH_BYTES), _MARK))


def results_in(detail: bytes) -> JobResults | None:
    """Returns the results behind a detail; None if a release before 0.6 has written it. Errors: DAMAGE."""
    if not detail.endswith(_MARK):
        return None
    length = int.from_bytes(detail[_LENGTH_AT:_MARK_AT])
    return _results.decode(detail[_LENGTH_AT - length : _LENGTH_AT])
