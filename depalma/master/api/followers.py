"""Marks the submitted jobs that follow others by name, and refuses what can be known of their items by then."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from graphlib import CycleError, TopologicalSorter

from msgspec.structs import replace

from depalma.common.event_loop import Slices
from depalma.master.api.permissions import check_job
from depalma.master.api.problems import Problem
from depalma.master.api.route_permissions import Permission
from depalma.master.api.services import RequestContext
from depalma.master.leader.pairing import NoPartners, Pairer
from depalma.model.jobs import JobSpec, checkpoint_dependency
from depalma.model.submission.arrays import indices_of
from depalma.model.submission.cells import is_map
from depalma.model.submission.followers import FOLLOWS, as_follower, partners
from depalma.model.submission.item_names import has_names


class Followers:
    """The jobs of one submission, which have the ids -1, -2 and so on here. Errors: Problem."""

    def __init__(self, api: RequestContext, specs: Sequence[JobSpec], *, is_graph: bool) -> None:
        self._api = api
        self._is_graph = is_graph
        self._specs = {-1 - place: spec for place, spec in enumerate(specs)}
        self._earlier: dict[int, JobSpec] = {}
        followed = {job: [one.job for one in spec.after if one.each] for job, spec in self._specs.items()}
        try:
            self._order = [job for job in TopologicalSorter(followed).static_order() if followed.get(job)]
        except CycleError:  # It is refused later, with the jobs that it consists of.
            self._order = []

    async def marked(self) -> list[JobSpec]:
        """Returns the specs with their `by_name`. A command that states no tasks becomes a follower if it can."""
        slices = Slices()
        for job in self._order:
            try:
                self._specs[job] = self._marked(self._specs[job])
            except ValueError as error:
                raise self._refusal(job, error) from None
            await slices.pause_if_due()
        return list(self._specs.values())

    async def check_items(self) -> None:
        """Refuses jobs that the leader would fail or mix up for their items. Their arguments must have been checked."""
        pairer = Pairer(self._api.services.blobs, self._spec_of, self._label_of)
        try:
            for job in filter(pairer.can_pair, self._order):
                await pairer.tables(job)
            for job in self._specs:
                await self._check_checkpoints(pairer, job)
        except (NoPartners, ValueError) as error:
            raise self._refusal(job, error) from None

    async def _check_checkpoints(self, pairer: Pairer, job: int) -> None:
        """Refuses a task that would get the checkpoint of another item, since the state pairs these by index."""
        spec, taken = self._specs[job], checkpoint_dependency(self._specs[job])
        if taken is None or taken.checkpoint_task is not None or taken.best is not None:
            return
        if not (is_map(spec) and self._is_map(taken.job)):
            return
        if not (has_names(spec) and has_names(self._spec_of(taken.job))):
            if (saver := self._spec_of(taken.job)).count > 1 or saver.open or saver.each_file:
                self._check_same_items(spec, taken.job)
            return
        if source := self._api.state.jobs.get(taken.job):
            check_job(self._api.caller, Permission.OUTPUT, source)
        label = self._label_of(taken.job)
        if not pairer.knows_items(taken.job):
            raise NoPartners(f"checkpoint: the items of {label} are not known yet; submit this job when they are")
        own, other = await pairer.items_of(job), await pairer.items_of(taken.job)
        saved = dict(zip(indices_of(other.spec), other.rows, strict=True)) if len(other.rows) > 1 else {}
        for index, row in zip(indices_of(spec), own.rows, strict=True):
            if (name := saved.get(index, row).name) != row.name:
                advice = "give the items in the same order, or name the task to start from"
                raise NoPartners(f"{row.name!r} would start from the checkpoint of {name!r} in {label}; {advice}")
        if saved:
            await asyncio.to_thread(partners, own, other, takes_all=False)  # Equal names may be mere row numbers.

    def _check_same_items(self, spec: JobSpec, job: int) -> None:
        """Refuses to pair two maps by index, unless they have the same items. Errors: ValueError."""
        other = self._spec_of(job)
        if source := self._api.state.jobs.get(job):
            check_job(self._api.caller, Permission.OUTPUT, source)  # The answer would confirm a guess of its items.
        if other.open or spec.arguments is None or spec.arguments != other.arguments:
            label = "this job" if has_names(other) else self._label_of(job)
            raise ValueError(f"the tasks of {label} have no names by which to pair them; give it --by, or use arrays")

    def _marked(self, spec: JobSpec) -> JobSpec:
        """Marks a spec after those that it follows. Errors: ValueError."""
        is_array = spec.count != 1 or spec.is_array or spec.first_index or spec.indices
        has_source = spec.arguments is not None or spec.each_file not in (None, FOLLOWS)
        lacks_source = spec.kind == "command" and not (has_source or is_array or spec.open)
        named = []
        for job in (one.job for one in spec.after if one.each and self._is_map(one.job)):
            if (lacks_source or has_names(spec)) and has_names(self._spec_of(job)):
                named.append(job)
            elif is_map(spec) or (lacks_source and not self._spec_of(job).open):
                self._check_same_items(spec, job)
        for source in filter(None, map(self._api.state.jobs.get, named)):
            check_job(self._api.caller, Permission.OUTPUT, source)  # Messages would tell its columns and names.
            if source.removed:
                raise Problem("job_removed", f"after_each: the items of job {source.id} were removed")
        after = tuple(replace(one, by_name=one.each and one.job in named) for one in spec.after)
        if not (named and lacks_source):
            for path in (path for path in spec.reads if path.startswith("{") and not (has_source or spec.open)):
                raise ValueError(f"reads: {path} has no value, since this job has no items and follows no map")
            return replace(spec, after=after)
        after = tuple(replace(one, gives_tasks=one.by_name and one.job == named[0]) for one in after)
        return as_follower(replace(spec, after=after), self._spec_of(named[0]))

    def _is_map(self, job: int) -> bool:
        """Returns whether a job has a task for each item. An unknown one is refused later."""
        if source := self._api.state.jobs.get(job):
            self._earlier[job] = source.spec
        return (job in self._earlier or (self._is_graph and job in self._specs)) and is_map(self._spec_of(job))

    def _spec_of(self, job: int) -> JobSpec:
        return self._specs[job] if job < 0 else self._earlier[job]

    def _label_of(self, job: int) -> str:
        return (self._specs[job].name or f"jobs.{-1 - job}") if job < 0 else f"job {job}"

    def _refusal(self, job: int, why: Exception) -> Problem:
        return Problem("bad_field", f"{self._label_of(job)}: {why}" if self._is_graph else str(why))


async def count_of_follower(api: RequestContext, spec: JobSpec) -> int | None:
    """Returns how many tasks a checked job without any would get from another; None if that is not known yet."""
    specs = {one.job: job.spec for one in spec.after if (job := api.state.jobs.get(one.job))} | {-1: spec}
    pairer = Pairer(api.services.blobs, specs.__getitem__, str)
    if not (all(one.job in specs for one in spec.after) and pairer.can_pair(-1)):
        return None
    await pairer.tables(-1)
    return len((await pairer.items_of(-1)).rows)
