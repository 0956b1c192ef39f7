"""Works out the tasks of followers and the partners of named tasks, from arguments that the state cannot read."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

from depalma import items
from depalma.master.blobs.service import BlobService
from depalma.master.state.jobs import Job
from depalma.master.state.pairs import Pairing, PairTable
from depalma.model import JobSpec, Payload
from depalma.model.data.each_file import giver_of, lacks_tasks
from depalma.model.jobs import Columns
from depalma.model.submission.followers import Items, items_of_follower, partners
from depalma.model.submission.item_names import namer
from depalma.model.submission.map_rows import NamedRow, argument_of, row_in


class NoPartners(Exception):
    """The items of a job do not fit those that it follows, and a later try cannot help."""


class Pairer:
    """Pairs jobs, and remembers their items. `spec_of` and `label_of` take the id by which a dependency names a job.

    Errors: NoPartners; BadBlob, UnknownBlob and OSError, which may pass.
    """

    def __init__(self, blobs: BlobService, spec_of: Callable[[int], JobSpec], label_of: Callable[[int], str]) -> None:
        self._blobs = blobs
        self._spec_of = spec_of
        self._label_of = label_of
        self._items: dict[int, Items] = {}

    def can_pair(self, job: int) -> bool:
        """Returns whether the names of a job's own items, and those of the jobs that it follows, are known."""
        spec = self._spec_of(job)
        followed = [one.job for one in spec.after if one.by_name]
        needed = followed if (giver := giver_of(spec)) and giver.each else [job, *followed]
        return bool(followed) and all(map(self.knows_items, needed))

    def knows_items(self, job: int) -> bool:
        """Returns whether `items_of` can answer for a job."""
        return job in self._items or not lacks_tasks(self._spec_of(job))

    async def tables(self, job: int) -> tuple[PairTable, ...]:
        """Returns the partners of a job's tasks."""
        spec = self._spec_of(job)
        others = {one.job: await self.items_of(one.job) for one in spec.after if one.by_name}
        giver = giver_of(spec) if lacks_tasks(spec) else None
        try:
            if giver is not None:
                self._items[job] = await asyncio.to_thread(
                    items_of_follower, self._label_of(job), spec, others[giver.job]
                )
            return await asyncio.to_thread(_tables, await self.items_of(job), others, takes_all=giver is not None)
        except ValueError as error:
            raise NoPartners(str(error)) from None

    async def items_of(self, job: int) -> Items:
        """Returns the items of a job. Those of a follower without tasks are known after `tables`."""
        if job not in self._items:
            spec, label = self._spec_of(job), self._label_of(job)
            stored = spec.arguments or Payload()
            packed = await self._blobs.read(stored.digest) if stored.digest else stored.inline
            self._items[job] = Items(label, spec, await asyncio.to_thread(_named_rows, spec, packed))
        return self._items[job]


async def pairing_of(blobs: BlobService, jobs: Mapping[int, Job], job: Job) -> Pairing:
    """Returns the pairing of a job that `seeks_partners`, with inline arguments. Errors: those of `Pairer`."""
    specs = {job.id: job.spec} | {one.job: jobs[one.job].spec for one in job.spec.after if one.by_name}
    pairer = Pairer(blobs, specs.__getitem__, lambda one: _label(one, specs[one]))
    tables = await pairer.tables(job.id)
    if not lacks_tasks(specs[job.id]):
        return Pairing(tables)
    own = await pairer.items_of(job.id)
    packed = await asyncio.to_thread(_packed, own)
    return Pairing(tables, Payload(inline=packed, size_bytes=len(packed)), len(own.rows), own.columns.mixed)


def _label(job: int, spec: JobSpec) -> str:
    return spec.graph.step if spec.graph else f"job {job}"


def _named_rows(spec: JobSpec, packed: bytes) -> list[NamedRow]:
    """Returns the cells and the name of each task of a job that `has_names`."""
    columns = spec.columns or Columns()
    name_of = namer(spec.by, columns)
    arguments = (items.read(packed, position).decode(errors="surrogateescape") for position in range(spec.count))
    return [NamedRow(row, name_of(row)) for row, _ in (row_in(columns, argument) for argument in arguments)]


def _packed(own: Items) -> bytes:
    return items.pack([argument_of(own.columns, row).encode(errors="surrogateescape") for row in own.rows])


def _tables(own: Items, others: dict[int, Items], *, takes_all: bool) -> tuple[PairTable, ...]:
    """Returns a table for each followed job in which the partners are not simply the tasks of equal index."""
    tables = []
    for job, other in others.items():
        positions, is_shared = partners(own, other, takes_all=takes_all)
        has_same_indices = (own.spec.first_index, len(own.rows)) == (other.spec.first_index, len(other.rows))
        if not has_same_indices or positions != list(range(len(positions))):
            tables.append(PairTable(job, tuple(positions), is_shared))
    return tuple(tables)
