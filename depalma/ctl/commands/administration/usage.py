"""`usage`: what jobs and users have used, and what to ask for next time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import ceil
from typing import TYPE_CHECKING, Any, Literal, get_args

import click

from depalma.client.routes import job_reports
from depalma.client.routes import jobs as job_routes
from depalma.ctl.command import command, refuse_other_options, refuse_without
from depalma.ctl.commands.administration import accounting
from depalma.ctl.commands.administration.usage_of_users import show_users, tell_next_to_go
from depalma.ctl.failures import Failure
from depalma.ctl.ids import job_id
from depalma.ctl.option_values import Whole
from depalma.ctl.render.csv_output import OUTPUT_WITH_CSV, refuse_csv
from depalma.ctl.render.output import Column, Row, is_read_at_terminal, show_rows
from depalma.ctl.render.text_format import clean, duration, size
from depalma.ctl.session import CliSession
from depalma.model.task_states import OWN_ENDS

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobUsageJson, JobViewJson


_Figure = Literal["run_s", "cpu_s", "peak_memory_bytes", "disk_bytes", "gpu_busy_s", "peak_gpu_memory_bytes"]
_Limit = Literal["memory_bytes", "timeout_s", "scratch_bytes", "gpu_memory_bytes"]
_MIB = 1024 * 1024
#: Option → the figure that it limits, the error code of tasks that hit the limit, the limit's field,
#: the factor of safety, and the multiple to which the advice is rounded up.
_LIMITS: Mapping[str, tuple[_Figure, str, _Limit, float, int]] = {
    "memory": ("peak_memory_bytes", "memory_limit", "memory_bytes", 1.25, 64 * _MIB),
    "timeout": ("run_s", "time_limit", "timeout_s", 1.5, 60),
    "scratch": ("disk_bytes", "scratch_limit", "scratch_bytes", 1.25, 64 * _MIB),
    "gpu-memory": ("peak_gpu_memory_bytes", "gpu_memory_limit", "gpu_memory_bytes", 1.25, 256 * _MIB),
}
_NAMES = 20
_COLUMNS: Sequence[Column[Row]] = (
    Column("NAME", lambda row: row["name"], cut=True),
    Column("JOBS", lambda row: len(row["jobs"]), right=True, optional=True),
    Column("TIME", lambda row: duration(row["run_s"]), right=True),
    Column("CPU TIME", lambda row: duration(row["cpu_s"]), right=True, optional=True),
    Column("MEMORY", lambda row: size(row["peak_memory_bytes"]), right=True),
    Column("DISK", lambda row: size(row["disk_bytes"]), right=True, optional=True),
    Column("ASK FOR", lambda row: " ".join(f"--{name} {value}" for name, value in row["ask_for"].items())),
)
_GPU_COLUMNS: Sequence[Column[Row]] = (
    Column("GPU BUSY", lambda row: duration(row["gpu_busy_s"]), right=True, optional=True),
    Column("GPU MEMORY", lambda row: size(row["peak_gpu_memory_bytes"]), right=True),
)


@command(
    "usage",
    option_groups={
        "Options": ("--users", "--by", "--user", "--runs"),
        "With --by": ("--since", "--until", "--tag", "--unfinished", "--output"),
    },
    examples=(
        "depalmactl usage train.sh  # what to ask for next time",
        "depalmactl usage --users  # who uses the cluster and its disks now",
        "depalmactl usage --by user --since 30d  # who has used it",
        "depalmactl usage --by job --since 30d -o csv > november.csv",
    ),
)
@click.option("--users", "of_users", is_flag=True, help="Show who uses the cluster and its disks now.")
@click.option(
    "--by", type=click.Choice(accounting.GROUPS), metavar="WHAT", help="Add up past use by job, user, tag, host or day."
)
@accounting.USER
@click.option(
    "--runs", type=Whole(1, 1000), default=10, show_default=True, metavar="N", help="Base the advice on N jobs."
)
@accounting.SINCE
@accounting.UNTIL
@accounting.TAG
@accounting.UNFINISHED
@OUTPUT_WITH_CSV
@click.argument("name", required=False, metavar="[NAME | JOB]")
@click.pass_context
def usage(ctx: click.Context, /, of_users: bool, by: str | None, runs: int, **filters: Any) -> None:
    """Show what jobs and users have used, and what to ask for next time.

    By default, each line is one job name, with the most that any of its tasks has used. NAME may contain * and ?.
    """
    if by:
        refuse_other_options(ctx, "--by", "--user", "--since", "--until", "--tag", "--unfinished", "--output")
        accounting.show_use(ctx.obj, by, filters)
        return
    refuse_csv(ctx.obj, "--by")
    refuse_without(ctx, "--by, for example --by user", "--since", "--until", "--tag", "--unfinished")
    if not of_users:
        _show_advice(ctx.obj, filters["name"], filters["user"], runs)
        if not filters["name"]:
            tell_next_to_go(ctx.obj)
    elif filters["name"]:
        raise click.UsageError("--users lists all users and takes no name")
    else:
        refuse_other_options(ctx, "--users", "--output")
        show_users(ctx.obj)


def _show_advice(session: CliSession, name: str | None, user: str | None, runs: int) -> None:
    """Prints for each job name what its last `runs` ended jobs have used, and which limits to ask for next time."""

    def ended(pattern: str | None) -> list[JobViewJson]:
        states = ",".join((*OWN_ENDS, "timed_out"))  # Only these ends say what a job needs.
        filters = {"all": "1", "name": pattern, "user": user, "state": states, "limit": 1000}
        return session.run(job_routes.job_page(filters))["jobs"]

    jobs = ended(name)
    # A job may be named `42` or `last`. Only if none is, the word stands for a job whose name is then looked up.
    if not jobs and name and (name == "last" or name.isdecimal()):
        name = session.run(job_routes.job(job_id(session, name)))["name"]
        jobs = [job for job in ended(name.replace("[", "[[]")) if job["name"] == name]
    if not jobs and name:
        raise Failure(f"no job named {clean(name)} has finished yet; see: depalmactl jobs --all", code="unknown_job")
    by_name: dict[str, list[int]] = {}
    for job in jobs:
        by_name.setdefault(job["name"], []).append(job["id"])
    rows = [
        {"name": one, "jobs": ids[:runs], **advice([session.run(job_reports.usage(job)) for job in ids[:runs]])}
        for one, ids in list(by_name.items())[: None if name else _NAMES]
    ]
    has_gpus = any(row["gpu_busy_s"] is not None or row["peak_gpu_memory_bytes"] for row in rows)
    show_rows(session, rows, (*_COLUMNS[:-1], *(_GPU_COLUMNS if has_gpus else ()), _COLUMNS[-1]), key="name")
    for row in rows:
        for option in row["too_low"]:
            session.narrate(f"{clean(row['name'])}: the last job hit its --{option}; twice as much is a guess")
    if len(rows) == 1 and is_read_at_terminal(session):
        options = _COLUMNS[-1].cell(rows[0])
        session.narrate(f"to use this advice: depalmactl submit --like {rows[0]['jobs'][0]} {options}")
    if len(by_name) > len(rows):
        session.narrate(f"these are the last {_NAMES} names; to see more: depalmactl usage '*'")


def advice(runs: Sequence[JobUsageJson]) -> dict[str, Any]:
    """Returns the most that any task of these jobs has used, and the limits to ask for next time.

    `runs` are jobs of one name, newest first. `ask_for` maps each option to a value with a safety margin, rounded up.
    `too_low` names the options whose limit the newest job has hit; their advice is at least twice that limit.
    """
    figures: Sequence[_Figure] = get_args(_Figure)
    most: dict[str, float | None] = {
        name: max((one["max"] for run in runs if (one := run.get(name))), default=None) for name in figures
    }
    # The average number of busy CPUs in each job. Up to 0.2 above a whole number asks for no further CPU.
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
