"""Explains why the tasks of a job failed. Tasks that failed with the same error are described once."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from depalma.client.routes import job_reports
from depalma.client.routes import jobs as job_routes
from depalma.ctl.render.eta import tasks_failed
from depalma.ctl.render.text_format import clean, count, listed
from depalma.ctl.session import CliSession
from depalma.model.output.advice import retry_with_higher_limit

if TYPE_CHECKING:
    from depalma.client.routes.json_types import FailedTaskJson, FailureGroupJson, JobViewJson, TaskFailureJson


_KINDS_TOLD = 5
#: How often the masters are asked while they are still grouping failures. Those left then count as other failures.
_LOOKS = 10


def with_failure_groups(session: CliSession, job: JobViewJson) -> Mapping[str, object]:
    """Returns a job for `-o json`. If tasks have failed, the key `failures` has them in groups by their error."""
    groups = _failure_groups(session, job)
    return job if groups is None else {**job, "failures": groups}


def _failure_groups(session: CliSession, job: JobViewJson) -> list[FailureGroupJson] | None:
    """Returns the failed tasks of a job in groups by their error; None if none has failed, or the masters refuse."""
    groups = None
    for _ in range(_LOOKS if job["failure"] else 0):
        found = session.run(job_reports.failures_unless_refused(job["id"]))
        if found is None:  # The job's own `failure` still describes the first failed task.
            break
        groups = found["groups"]
        if not found["pending"]:
            break
    return groups


def failure_report(session: CliSession, job: JobViewJson) -> list[str]:
    """Returns the lines that explain the failures of a job; none if it has none."""
    first_failure = job["failure"]
    if not first_failure:
        return []
    untold = tasks_failed(job)
    groups = (_failure_groups(session, job) or []) if untold > 1 else []
    lines: list[str] = []
    for group in groups[:_KINDS_TOLD]:
        first, *others = group["examples"]
        if failure := session.run(job_routes.task(first["task"]))["failure"]:
            lines += _told(failure)
            untold -= group["count"]
            if others:
                examples = listed(_example(session, one) for one in others)
                more = ", …" if group["count"] > len(group["examples"]) else ""
                lines.append(
                    f"  same in   {count(group['count'], 'task')} on {listed(group['hosts'])}; also {examples}{more}"
                )
    if not lines:
        lines, untold = _told(first_failure), untold - 1
    if untold > 0:
        lines.append(f"and {count(untold, 'other failure')}; see: depalmactl show {job['id']} --tasks failed")
    return [*lines, *advice_on_limit(session, job)]


def _example(session: CliSession, example: FailedTaskJson) -> str:
    """Returns the id and argument of a failed task.

    A group calls the values of a map `_1`, `_2` and so on. Their real names are only in the task's own failure.
    """
    argument = example["argument"] or ""
    if argument.startswith("_") and (failure := session.run(job_routes.task(example["task"]))["failure"]):
        argument = failure.get("named_argument") or argument
    return f"{example['task']} {clean(argument)[:60]}".strip()


def advice_on_limit(session: CliSession, job: JobViewJson) -> list[str]:
    """Returns how to run a job again with twice the limit, if it ran out of memory or time."""
    failure = job["failure"]
    if not failure or not (failure["state"] == "timed_out" or failure["error_code"] == "memory_limit"):
        return []
    advice = retry_with_higher_limit(job if job["asked"] else session.run(job_routes.job(job["id"])))
    return [f"{advice.purpose}: {advice.command}"] if advice else []


def _told(failure: TaskFailureJson) -> list[str]:
    """Returns a heading for one failed task, followed by its details as indented lines."""
    host = f" on {failure['host']}" if failure["host"] else ""
    heading = clean(f"task {failure['task']} {failure['state']}{host}: {failure['cause']}")
    return [heading, *(f"  {name.lower():<8}  {clean(text)}" for name, text in failure_details(failure))]


def failure_details(failure: TaskFailureJson) -> list[tuple[str, str]]:
    """Returns headings and texts: what the task ran, and the end of its stderr."""
    command, *rest = failure["command"].split("\n", 1)
    details = [("Command", command + " …" * len(rest))]
    if failure["argument"] is not None:
        details.append(("Argument", _argument(failure) or "''"))
    stderr = failure["stderr"]
    if failure["stderr_file"]:
        stderr = f"(in {failure['stderr_file']} on its host)"
    elif stderr is None:
        stderr = f"(not available here; see: depalmactl logs --stderr {failure['task']})"
    lines = [line.expandtabs() for line in stderr.split("\n") if line]
    return details + [("" if place else "Stderr", line) for place, line in enumerate(lines)]


def _argument(failure: TaskFailureJson) -> str:
    """Returns the failed task's argument, with the names of its values if they have any."""
    return str(failure.get("named_argument") or failure["argument"])


def failure_line(failure: TaskFailureJson) -> str:
    """Returns a failure in one line: cause, argument, and the last line of stderr."""
    argument = f" for {_argument(failure)}" if failure["argument"] else ""
    last = (failure["stderr"] or "").rpartition("\n")[2].strip()
    return f"{failure['cause']}{argument}" + (f": {last}" if last and last not in failure["cause"] else "")
