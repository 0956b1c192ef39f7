"""`host gpus`, and what `doctor` says about GPUs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

import click

from depalma.client.routes import gpus as gpu_routes
from depalma.client.routes import hosts as host_routes
from depalma.ctl.command import command
from depalma.ctl.commands.diagnosis.doctor_finding import Finding
from depalma.ctl.commands.machines.load import percent
from depalma.ctl.render.gpus import free_text, holders_text, states_text
from depalma.ctl.render.output import Column, show_rows
from depalma.ctl.render.text_format import size
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import GpuViewJson, HostViewJson

_SLOW_READING_S = 1.0
_COLUMNS: Sequence[Column[GpuViewJson]] = (
    Column("HOST", lambda gpu: gpu["host"]),
    Column("GPU", lambda gpu: gpu["number"], right=True),
    Column("MODEL", lambda gpu: gpu["model"].removeprefix("NVIDIA "), cut=True, narrowest=16),
    Column("MEMORY", lambda gpu: size(gpu["memory_bytes"] or None), right=True, optional=True),
    Column("STATE", lambda gpu: gpu["state"]),
    Column("FREE", free_text, right=True),
    Column(
        "BUSY",
        lambda gpu: None if gpu["busy_percent"] is None else percent(gpu["busy_percent"]),
        right=True,
        optional=True,
    ),
    Column("UUID", lambda gpu: gpu["uuid"], wide=True),
    Column("HELD BY", holders_text, cut=True, narrowest=24),
)


@command("gpus", examples=("depalmactl host gpus", "depalmactl host gpus --state free --model a100"))
@click.option("--model", metavar="MODEL", help="List only the GPUs that --gpu-model MODEL would accept.")
@click.option("--state", metavar="STATE", help="List only those that are free, shared, taken, busy, kept or away.")
@click.argument("host", metavar="[HOST]", required=False)
@click.pass_obj
def host_gpus(session: CliSession, /, **filters: str | None) -> None:
    """List the GPUs: which are free, and who has the others."""
    show_rows(session, session.run(gpu_routes.gpus(**filters)), _COLUMNS, key="uuid")


def gpu_findings(session: CliSession) -> Iterator[Finding]:
    """Yields whether GPUs are hidden from tasks that ask for none, and which hosts have a slow GPU driver.

    A cluster without GPUs yields nothing.
    """
    page = session.run(gpu_routes.first_page())
    if not page["total"]:
        return
    if page["hides_gpus"]:
        yield Finding("ok", "gpus", f"{states_text(page['states'])}; tasks that ask for none see none (hide_gpus)")
    else:
        advice = "to hide them, put `hide_gpus: true` under `settings` and run: depalmactl cluster up"
        yield Finding("warn", "gpus", f"tasks that ask for no GPU can use those of other tasks; {advice}")
    hosts = session.run(host_routes.hosts())
    if slow := [host["name"] for host in hosts if _answers_slowly(host)]:
        advice = "enable the service nvidia-persistenced there, which keeps idle cards started"
        yield Finding("warn", "gpus", f"the driver answers slowly on {', '.join(slow)}; {advice}")


def _answers_slowly(host: HostViewJson) -> bool:
    """Returns whether the driver of one of the host's GPUs took at least `_SLOW_READING_S` to report its load."""
    return any(gpu["reading_s"] >= _SLOW_READING_S for gpu in (host["load"] or {}).get("gpus", ()))
