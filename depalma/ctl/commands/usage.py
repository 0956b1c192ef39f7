"""`usage`: what past jobs of a name have used, and what to ask for next time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import ceil
from typing import Any

import click

from depalma.ctl.command import command
from depalma.ctl.failures import Failure
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import Column, show_rows
from depalma.ctl.render.text_format import clean, duration, size
from depalma.ctl.session import CliSession

Row = Mapping[str, Any]
_MIB = 1024 * 1024
#: Option → the figure that it limits, the code of tasks that it ended, the limit, the margin, and the step.
_LIMITS = {
    "memory": ("peak_memory_bytes", "memory_limit", "memory_bytes", 1.25, 64 * _MIB),
    "timeout": ("run_s", "time_limit", "timeout_s", 1.5, 60),
    "scratch": ("disk_bytes", "scratch_limit", "scratch_bytes", 1.25, 64 * _MIB),
}
_NAMES = 20
_COLUMNS = (
    Column("NAME", lambda row: row["name"], cut=True),
    Column("JOBS", lambda row: len(row["jobs"]), right=True),
    Column("TIME", lambda row: duration(row["run_s"]), right=True),
    Column("CPU TIME", lambda row: duration(row["cpu_s"]), right=True),
    Column("MEMORY", lambda row: size(row["peak_memory_bytes"]), right=True),
    Column("DISK", lambda row: size(row["disk_bytes"]), right=True),
    Column("ASK FOR", lambda row: " ".join(f"--{name} {value}" for name, value in row["ask_for"].items())),
)


@command("usage", examples=("depalmactl usage", "depalmactl usage train.sh", "depalmactl usage last --runs 3"))
@click.option("--user", metavar="USER", help="Only jobs of this user.")
@click.option("--runs", type=Whole(1, 1000), default=10, metavar="N", help="The newest N jobs of each name (10).")
@click.argument("name", required=False, metavar="[NAME | JOB]")
@click.pass_obj
def usage(session: CliSession, name: str | None, user: str | None, runs: int) -> None:
    """Show the most that a task of past jobs has used, by name, and what to ask for next time.

    NAME may have * and ?; a job stands for its name. Without one: the 20 names that ran last. Archived jobs count too.
    """

    def ended(pattern: str | None) -> list[Row]:
        states = "succeeded,failed,timed_out"
        return list(session.get("/v1/jobs", all="1", name=pattern, user=user, state=states, limit=1000)["jobs"])

    jobs = ended(name)
    if not jobs and name and (name == "last" or name.isdecimal()):
        name = str(session.get(f"/v1/jobs/{name}")["name"])
        jobs = [job for job in ended(name.replace("[", "[[]")) if job["name"] == name]
    if not jobs and name:
        raise Failure(f"no job named {clean(name)} has run to its end; see: depalmactl jobs --all", code="unknown_job")
    by_name: dict[str, list[int]] = {}
    for job in jobs:
        by_name.setdefault(job["name"], []).append(job["id"])
    rows = [
        {"name": one, "jobs": ids[:runs], **advice([session.get(f"/v1/jobs/{job}/usage") for job in ids[:runs]])}
        for one, ids in list(by_name.items())[: None if name else _NAMES]
    ]
    show_rows(session, rows, _COLUMNS, key="name")
    for row in rows:
        for option in row["too_low"]:
            session.narrate(f"{clean(row['name'])}: --{option} ended a task of the last job; twice as much is a guess")
    if len(by_name) > len(rows):
        session.narrate(f"the last {_NAMES} names; for more: depalmactl usage '*'")


def advice(runs: Sequence[Row]) -> dict[str, Any]:
    """Returns the largest figures of jobs, which come newest first, and options that leave room above them."""
    figures = ("run_s", "cpu_s", "peak_memory_bytes", "disk_bytes")
    most = {name: max((run[name]["max"] for run in runs if run[name]), default=None) for name in figures}
    busy = [run["cpu_s"]["total"] / max(1.0, run["run_s"]["total"]) for run in runs if run["cpu_s"] and run["run_s"]]
    ask_for = {"cpus": str(max(1, ceil(max(busy) - 0.2)))} if busy else {}
    too_low = []
    for option, (figure, code, limit, margin, step) in _LIMITS.items():
        need = max([most[figure] or 0, *(run[limit] for run in runs if code in run["error_codes"])]) * margin
        if code in runs[0]["error_codes"]:
            too_low.append(option)
            need = max(need, 2 * runs[0][limit])
        if need:
            amount = ceil(need / step) * step
            ask_for[option] = f"{amount // 60}m" if option == "timeout" else f"{amount // _MIB}M"
    return {**most, "ask_for": ask_for, "too_low": too_low}
