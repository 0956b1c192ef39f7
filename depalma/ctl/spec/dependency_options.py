"""`--after` and `--after-each`: what a job waits for."""

from __future__ import annotations

import re
from typing import Any

import click

from depalma.client.job_inputs import split_inputs
from depalma.ctl import ids
from depalma.ctl.option_values import AnyType
from depalma.ctl.session import CliSession

_AFTER = r"^(last|[1-9][0-9]{0,17})(?::(ok|fail|any))?$"


class DependencyType(AnyType):
    """`42`, `42:fail`, `last:any`: jobs, and how they have to end."""

    name = "after"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not isinstance(value, str):
            return value
        jobs, _, when = value.strip().rpartition(":")
        if ":" in jobs or when not in ("ok", "fail", "any"):  # else the end is for all of the list: `3,4:any`
            jobs, when = value, "ok"
        found = []
        for entry in ids.entries(jobs):
            match = re.match(_AFTER, entry)
            if not match:
                self.fail(f"{value!r} is not a job and its end (such as 42, 42:ok, 42:fail, last:any)", param, ctx)
            found.append((match[1], match[2] or when))
        return found


AFTER = DependencyType()
OPTIONS = (
    click.option(
        "--after",
        multiple=True,
        type=AFTER,
        metavar="JOB[:ok|fail|any]",
        help="Start when this job has succeeded (ok, the default), failed, or ended in any way. May be repeated.",
    ),
    click.option(
        "--after-each",
        multiple=True,
        type=AFTER,
        metavar="JOB[:ok|fail|any]",
        help="Each task waits for the task of this job with the same index. May be repeated.",
    ),
)


def put_after(session: CliSession, spec: dict[str, Any], options: dict[str, Any]) -> None:
    """Puts what the options say into the specification; `last` is asked of the cluster."""
    named = [(job, when, False) for listed in options.get("after") or () for job, when in listed]
    named += [(job, when, True) for listed in options.get("after_each") or () for job, when in listed]
    if named:
        spec["after"] = [{"job": ids.job_id(session, job), "when": when, "each": each} for job, when, each in named]
    for source in split_inputs(options.get("inputs")).jobs:
        if ":" in source.job or not re.match(_AFTER, source.job):
            raise click.BadParameter(
                f"job:{source.job} names no job (such as job:42, job:last)", param_hint="'--input'"
            )
        spec.setdefault("after", []).append({"job": ids.job_id(session, source.job), "files": source.directory})
