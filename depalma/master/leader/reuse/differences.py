"""Says in sentences which tasks of a job are reused, and in what the others differ from earlier tasks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from heapq import nsmallest
from itertools import islice

from depalma.common.event_loop import Slices
from depalma.master.leader.reuse.comparison import Comparer
from depalma.master.leader.reuse.contents import UNREADABLE, Listing, Stored
from depalma.master.leader.reuse.given import PROJECT, Given, Part, Parts, digests_of
from depalma.master.state.jobs import Job
from depalma.master.state.printable_text import shown
from depalma.master.state.task_states import SUCCEEDED
from depalma.model.submission.reuse import ReuseForecast
from depalma.model.submission.sources import source_jobs
from depalma.model.text.amounts import counted

#: Earlier jobs of the same name that are searched for a task with the same name or argument.
_EARLIER_JOBS = 5
#: Of a larger job, only so many tasks are explained.
_MOST_TASKS = 20_000
_NAMED = 5
#: Tasks with the same cause: the job that they are compared with, and the parts that differ.
_Cause = tuple[int, tuple[str, ...]]
_NEW: _Cause = (0, ())


def _listed(names: Sequence[str], total: int = 0) -> str:
    """Returns the first names, and how many more there are of them, or of a `total`."""
    more = (total or len(names)) - _NAMED
    return ", ".join(names[:_NAMED]) + (f" and {more:,} more" if more > 0 else "")


def _differing(now: Parts, before: Parts) -> tuple[str, ...]:
    digests, earlier = digests_of(now), digests_of(before)
    return tuple(name for name in digests | earlier if digests.get(name) != earlier.get(name))


def _differing_paths(now: Listing, before: Listing) -> list[str]:
    return sorted(path for path in now | before if now.get(path) != before.get(path))


def _graph_of(job: Job) -> str | None:
    return job.spec.graph.name if job.spec.graph else None


class Explainer:
    """Explains one job with `reuse`. It compares with the user's last jobs of the same name, which is only a hint."""

    def __init__(self, comparer: Comparer, jobs: Mapping[int, Job], earlier: Iterable[Job], job: Job) -> None:
        """`earlier` has other jobs, the newest first. Those of a graph of the same name are preferred."""
        self._comparer = comparer
        self._jobs = jobs
        self._job = job
        self._given = comparer.given_to(jobs, job)
        who = job.spec.name, job.spec.user, job.submitted_by
        alike = (one for one in earlier if one.spec.reuse and (one.spec.name, one.spec.user, one.submitted_by) == who)
        with_results = (one for one in alike if one.id < job.id and one.tally[SUCCEEDED])
        nearest = nsmallest(_EARLIER_JOBS, with_results, key=lambda one: _graph_of(one) != _graph_of(job))
        self._earlier = [comparer.given_to(jobs, one) for one in nearest]
        self._by_identity: dict[int, dict[object, int]] = {}
        #: By earlier job, one whose files a comparison with it would need, but which are gone; 0 if there is none.
        self._lacking = {one.id: self._gone_job(one) for one in nearest}
        self._is_of_one = job.total == 1

    def _gone_job(self, earlier: Job) -> int:
        """Returns the first whose files are gone among an earlier job and the sources of both jobs; else 0."""
        needed = [earlier.id]
        for spec in (earlier.spec, self._job.spec):
            needed += (*(one.job for one in spec.after if one.files), *source_jobs(spec.sources))
        return next((one for one in needed if one not in self._jobs or self._jobs[one].removed), 0)

    async def forecast(self, only: int | None = None) -> ReuseForecast:
        """Explains all tasks, or `only` one."""
        job, keys = self._job, self._job.keys
        assert keys is not None
        self._is_of_one = job.total == 1 or only is not None
        indices = range(job.first, job.first + job.total)[:_MOST_TASKS] if only is None else [only]
        compared = [index for index in indices if keys.has_key(index - job.first)]
        running = [index for index in compared if not job.origin_of(index)]
        origins = sorted({origin[0] for index in compared if (origin := job.origin_of(index))})
        lines = []
        if origins and only is None:
            jobs = f"job{'s' * (len(origins) > 1)} {_listed([*map(str, origins)])}"
            lines.append(f"{self._subject(keys.reused)} reused from {jobs}.")
        waiting = [one for one in indices if not keys.has_key(one - job.first) and job.outcome(one) is None]
        try:
            repeated = await self._repeated(running) if job.spec.no_reuse else {}
            lines += await self._lines_of_repeated(repeated)
            lines += await self._lines_of_running([index for index in running if index not in repeated])
            lines += [await self._line_of_waiting(len(waiting))] if waiting else []
        except UNREADABLE as error:
            lines.append(f"What differs cannot be said now: {error}")
        not_reused = keys.not_reused if only is None else len(running)
        if only is None and job.total > _MOST_TASKS:
            lines.append(
                f"Only the first {_MOST_TASKS:,} tasks are explained. "
                f"Of all {job.total:,}, {keys.reused:,} are reused and {not_reused:,} are not."
            )
        tasks = None if job.awaits_tasks else job.total
        return ReuseForecast(name=job.spec.name, tasks=tasks, reused=keys.reused, running=not_reused, lines=lines)

    def _subject(self, tasks: int) -> str:
        if self._job.awaits_tasks:
            return "Its tasks are"
        return "It is" if self._is_of_one else f"{counted(tasks, 'task')} {'is' if tasks == 1 else 'are'}"

    async def _line_of_waiting(self, tasks: int) -> str:
        """Explains tasks that still wait for other jobs. A change of their own is known already."""
        if last := next((one for one in self._earlier if self._lacking[one.job.id] != one.job.id), None):
            now, before = await self._given.from_submission(), await last.from_submission()
            if names := _differing(now, before):
                changes = await self._changes(names, now, before)
                return f"{self._subject(tasks)} not going to be reused from job {last.job.id}: {changes}."
        return f"{self._subject(tasks)} compared with earlier tasks once the wait for other jobs is over."

    async def _lines_of_running(self, indices: list[int]) -> list[str]:
        """Returns a line for each cause, with the files that differ in the first task that has it."""
        groups: dict[_Cause, list[int]] = {}
        examples: dict[_Cause, tuple[Parts, Parts]] = {}
        slices = Slices()
        for index in indices:
            cause, example = await self._compared(index)
            examples.setdefault(cause, example)
            groups.setdefault(cause, []).append(index)
            await slices.pause_if_due()
        return [await self._line(cause, tasks, examples[cause]) for cause, tasks in groups.items()]

    async def cause_of(self, index: int) -> str:
        """Returns a clause that says why a task was not reused. Errors: contents.UNREADABLE."""
        return await self._clause(*await self._compared(index))

    async def _compared(self, index: int) -> tuple[_Cause, tuple[Parts, Parts]]:
        """Returns why a task was not reused, and what it and its counterpart were given, as far as that is known."""
        if (counterpart := await self._counterpart(index)) is None:
            return _NEW, ({}, {})
        earlier, other = counterpart
        if self._lacking[earlier.job.id]:
            return (earlier.job.id, ()), ({}, {})
        now = await self._given.shared() | await self._given.own(index)
        before = await earlier.shared() | await earlier.own(other)
        return (earlier.job.id, _differing(now, before)), (now, before)

    async def _repeated(self, indices: list[int]) -> dict[int, tuple[Job, int]]:
        """Returns for the tasks of a job with `no_reuse` the earlier tasks whose results they would have taken."""
        job, by_key, repeated, slices = self._job, await self._comparer.index(), {}, Slices()
        assert job.keys is not None
        for index in indices:
            equal = by_key.find(self._jobs, job.keys.key_of(index - job.first))
            if found := next((one for one in equal if one[0] < job.id), None):
                repeated[index] = self._jobs[found[0]], found[1]
            await slices.pause_if_due()
        return repeated

    async def _lines_of_repeated(self, repeated: Mapping[int, tuple[Job, int]]) -> list[str]:
        """Says whether tasks that were computed anew have made the same as the earlier ones, or what differs."""
        same: dict[str, list[int]] = {}
        changed: list[tuple[int, int, Parts, Parts]] = []
        slices = Slices()
        for index, (earlier, other) in repeated.items():
            origin, _ = earlier.origin_of(other) or (earlier.id, other)
            finding = f"instead of being reused from job {origin}"
            if self._job.states[index - self._job.first] == SUCCEEDED:
                now = await self._given.made_by(index)
                before = await self._comparer.given_to(self._jobs, earlier).made_by(other)
                if _differing(now, before):
                    changed.append((index, origin, now, before))
                    continue
                finding = f"all results are the same as in job {origin}" if now else "there is no file to compare"
                finding = f"and {finding}"
            same.setdefault(finding, []).append(index)
            await slices.pause_if_due()
        lines = [f"{self._subject(len(tasks))} computed anew, {finding}." for finding, tasks in same.items()]
        for index, origin, now, before in changed[:_NAMED]:
            who = "It" if self._is_of_one else f"Task {self._job.id}.{index} ({await self._name_of(index)})"
            changes = await self._changes(_differing(now, before), now, before)
            lines.append(f"{who} differs from job {origin}, though it was given the same: {changes}.")
        if others := [f"{self._job.id}.{index}" for index, *_ in changed[_NAMED:]]:
            lines.append(f"The results of {counted(len(others), 'further task')} differ too: {_listed(others)}.")
        return lines

    async def _counterpart(self, index: int) -> tuple[Given, int] | None:
        """Returns the newest task that has succeeded with the same name, argument or index.

        A job whose files are gone no longer tells which tasks it had. An older one would give a false reason.
        """
        identity = await self._given.identity_of(index)
        for earlier in self._earlier:
            job = earlier.job
            if self._lacking[job.id] == job.id:
                return earlier, job.first
            if job.id not in self._by_identity:
                tasks, slices = self._by_identity.setdefault(job.id, {}), Slices()
                for position in islice(job.positions_of(SUCCEEDED), _MOST_TASKS):
                    tasks[await earlier.identity_of(job.first + position)] = job.first + position
                    await slices.pause_if_due()
            if (other := self._by_identity[job.id].get(identity)) is not None:
                return earlier, other
        return None

    async def _line(self, cause: _Cause, tasks: list[int], example: tuple[Parts, Parts]) -> str:
        subject = f"{self._subject(len(tasks))} not reused"
        if self._job.total > len(tasks) and not self._is_of_one:
            subject += f" ({_listed([await self._name_of(task) for task in tasks[:_NAMED]], len(tasks))})"
        return f"{subject}: {await self._clause(cause, example)}."

    async def _clause(self, cause: _Cause, example: tuple[Parts, Parts]) -> str:
        (earlier, names), name = cause, shown(self._job.spec.name)
        if names:
            return f"since job {earlier}, {await self._changes(names, *example)}"
        if gone := self._lacking.get(earlier):
            other = "it" if gone == earlier else f"job {earlier}"
            return f"the files of job {gone} are gone, so what differs from {other} is no longer known"
        if earlier:
            return f"the result of job {earlier} is gone, was cut short, or came too late"
        if not self._earlier:
            return f"no earlier job {name} with --reuse has a result"
        return f"no earlier job {name} has succeeded with the same argument or index"

    async def _name_of(self, index: int) -> str:
        argument = (await self._given.identity_of(index))[0] if self._job.spec.kind == "command" else None
        return f"task {index}" if argument is None else shown(argument.decode(errors="replace")[:80])

    async def _changes(self, names: Sequence[str], now: Parts, before: Parts) -> str:
        """Returns a clause such as `there are changes in the command, and in the project (train.py)`."""
        changes = []
        for name in names:
            paths = await self._paths(now.get(name, Part(b"")), before.get(name, Part(b"")))
            changes.append(f"{name} ({_listed(paths)})" if paths else name)
        is_whole = (project := self._job.spec.project) is not None and not project.is_partial
        hint = "; --uses names the files that a job needs" if names == (PROJECT,) and is_whole else ""
        return f"there are changes in {'; in '.join(changes)}{hint}"

    async def _paths(self, now: Part, before: Part) -> list[str]:
        """Returns the paths that differ. A lot that is new, gone or cannot be listed is named by its directory."""
        if now.listing is not None and before.listing is not None:
            return _differing_paths(now.listing, before.listing)
        new, old = ({(place, digest): lot for place, lot, digest in part.files} for part in (now, before))
        pairs: dict[str, list[Stored | None]] = {}
        for side, (lots, others) in enumerate(((new, old), (old, new))):
            for place, digest in lots.keys() - others.keys():
                pairs.setdefault(place, [None, None])[side] = lots[place, digest]
        paths: list[str] = []
        for place, (one, other) in sorted(pairs.items()):
            found = None
            if one and other and len(paths) <= _NAMED:
                first, second = [await self._comparer.contents.listing_of(lot) for lot in (one, other)]
                if first is not None and second is not None:
                    found = _differing_paths(first, second)
            prefix = "" if place in ("", ".") else f"{place}/"
            paths += [prefix + path for path in found] if found else filter(None, [prefix])
        return paths
