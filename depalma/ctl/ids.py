"""How jobs and tasks are named on the command line: `42`, `42.7`, `40-45`, `3,4,5`, `last`, `train.py`, `graph:42`.

Subcommands never see names or `last`: `CliCommand.invoke` has `with_ids` replace them first.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from depalma.client.jobs.graph_steps import Action, chosen_for
from depalma.client.routes import jobs as job_routes
from depalma.ctl.option_values import AnyType
from depalma.model.submission.job_names import is_job_name
from depalma.model.text.id_lists import parse_ids

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

    from depalma.client.routes.json_types import JobViewJson, TaskViewJson
    from depalma.ctl.session import CliSession

_JOB = r"^(?:last|[1-9][0-9]{0,17})$"
_TASK = r"^(last|[1-9][0-9]{0,17})\.([0-9]{1,9})$"

#: A job (`42` or `last`) and perhaps the index of one task.
Target = tuple[str, int | None]


class _Named(NamedTuple):
    """An argument with the name of a job in it. It is parsed later, when the cluster can resolve the name."""

    text: str


class Graph(list[Any]):
    """What a list of jobs is parsed to if it was the name of one graph."""

    def __init__(self, parsed: list[Any], name: str, steps: list[JobViewJson]) -> None:
        super().__init__(parsed)
        self.name, self.steps = name, steps


class JobType(AnyType):
    """One job: `42`, `last` or a name."""

    name = "job"
    is_list = False
    takes_graph = False  #: although it is no list; the value is then a `Graph`

    def __init__(self, action: Action = "read") -> None:
        self._action = action

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Parses ids at once. A value with a job's name is only wrapped, for `with_ids` to resolve once connected."""
        if not isinstance(value, str):
            return value
        if any(map(is_job_name, re.split(r"[\s,;]+", value))):
            return _Named(value.strip())
        return self.parse(value.strip(), param, ctx)

    def with_ids(self, session: CliSession, value: Any) -> Any:
        """Returns a converted value as if ids had been typed for names and `last`. Errors: Rejected."""
        if not isinstance(value, _Named):
            return _without_last(session, value)
        from depalma.client.jobs.named_jobs import find_graph

        # A name may have blanks, so only commas separate the entries of a list with names.
        parts = value.text.split(",") if self.is_list else [value.text]
        numbers = []
        for part in map(str.strip, parts):
            steps = session.run(find_graph(part, session.narrate)) if self.is_list or self.takes_graph else None
            if steps is None:
                numbers.append(_as_number(session, part))
                continue
            # As ranges, by which `rm` spares kept jobs.
            ranges = ",".join(f"{job}-{job}" for job in chosen_for(self._action, steps, session.warn))
            if len(parts) == 1:
                return Graph(self.parse(ranges, None, None) if self.is_list else [], part, steps)
            numbers.append(ranges)
        return _without_last(session, self.parse(",".join(numbers), None, None))

    def parse(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Reads an argument without names. Errors: click.BadParameter."""
        if not re.match(_JOB, value):
            self.fail(f"{value!r} is not a job (such as 42, or last)", param, ctx)
        return str(value)

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        from depalma.ctl.job_completion import job_ids

        return job_ids(ctx, incomplete)


class TargetType(JobType):
    """One job or one task: `42`, `42.7`, `last`, `last.0`."""

    name = "job[.task]"

    def parse(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if re.match(_JOB, value):
            return value, None
        match = re.match(_TASK, value)
        if not match:
            self.fail(f"{value!r} is not a job or a task (such as 42, 42.7, or last)", param, ctx)
        return match.group(1), int(match.group(2))


class _TargetOrGraphType(TargetType):
    takes_graph = True


class TargetsType(TargetType):
    """A list of jobs, ranges of jobs, and tasks."""

    is_list = True

    def parse(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return [TARGET.parse(entry, param, ctx) for entry in entries(value)]


class JobsType(JobType):
    """A list of jobs and ranges; `resolve` makes a flat list of several such arguments."""

    is_list = True

    def parse(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        names = entries(value)
        for name in names:
            if re.match(_TASK, name):
                self.fail(f"{name!r} is a task, but this command takes whole jobs", param, ctx)
            if not re.match(_JOB, name):
                self.fail(f"{name!r} is not a job (such as 42, 40-45, 3,4,5 or last)", param, ctx)
        return names


JOB = JobType()
TARGET = TargetType()
TARGET_OR_GRAPH = _TargetOrGraphType()
JOBS = JobsType()


def _without_last(session: CliSession, parsed: Any) -> Any:
    """Replaces `last` by its id in a job, a `Target`, or a list of these."""
    if isinstance(parsed, list | tuple):
        return type(parsed)(_without_last(session, part) for part in parsed)
    if parsed != "last":
        return parsed
    from depalma.client.jobs.named_jobs import find_job

    return str(session.run(find_job(parsed)))


def _as_number(session: CliSession, text: str) -> str:
    """Returns `42` or `42.7` for the name of a job or task, and any other text unchanged."""
    from depalma.client.jobs.named_jobs import find_task

    if not is_job_name(text):
        return text
    job, task = session.run(find_task(text))
    return str(job) if task is None else f"{job}.{task}"


def entries(text: str) -> list[str]:
    """Returns the entries of a list of ids. Errors: click.BadParameter."""
    try:
        return parse_ids(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


def resolve(session: CliSession, arguments: tuple[list[str], ...]) -> list[int]:
    """Returns the job ids named, each once, in order; `last` is asked of the cluster."""
    ids: dict[int, None] = {}
    for argument in arguments:
        for name in argument:
            ids[job_id(session, name)] = None
    return list(ids)


def job_id(session: CliSession, name: str) -> int:
    """Returns the number of a job given as `42`, as `last` or by its name."""
    return int(JOB.with_ids(session, JOB.convert(name, None, None)))


def only_task(session: CliSession, job: int, index: int | None, option: str) -> str:
    """Returns the id of the task for an option: the named one, or the job's only one. Errors: click.UsageError."""
    if index is not None:
        return f"{job}.{index}"
    tasks = session.run(job_routes.task_page(job, {"limit": 2}))["tasks"]
    if len(tasks) != 1:
        raise click.UsageError(f"job {job} has several tasks: {option} takes one, such as {job}.0")
    return tasks[0]["id"]


def tasks(
    session: CliSession, job: int, index: int | None, *, state: str | None = None, page_size: int = job_routes.PAGE
) -> Iterator[TaskViewJson]:
    """Yields one task of a job, or all of them (no `index`), or all in a state, in order."""
    if index is not None:
        yield session.run(job_routes.task(f"{job}.{index}"))
        return
    after: int | None = -1
    while after is not None:
        filters = {"state": state, "after": after, "limit": min(page_size, job_routes.PAGE)}
        page = session.run(job_routes.task_page(job, filters))
        yield from page["tasks"]
        after = job_routes.next_after(page)
