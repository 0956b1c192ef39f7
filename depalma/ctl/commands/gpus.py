"""`host gpus`, and what `top` and `doctor` know of GPUs."""

from __future__ import annotations

from collections.abc import Iterator

import click

from depalma.ctl.command import command
from depalma.ctl.commands.doctor_finding import Finding
from depalma.ctl.commands.load import percent
from depalma.ctl.render.gpus import free_text, holders_text, states_text
from depalma.ctl.render.output import Column, Row, show_rows
from depalma.ctl.render.text_format import size
from depalma.ctl.session import CliSession
from depalma.errors import Rejected

_SLOW_READING_S = 1.0
_COLUMNS = (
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
    import msgspec

    from depalma.client.methods.hosts import all_gpus

    show_rows(session, msgspec.to_builtins(session.run(all_gpus(**filters))), _COLUMNS, key="uuid")


def first_gpus(session: CliSession, **params: str) -> Row | None:
    """Returns the first page of GPUs; None from masters before 0.4."""
    try:
        page: Row = session.get("/v1/gpus", **params)
    except Rejected as error:
        if error.code in ("not_found", "old_masters"):
            return None
        raise
    return page


def gpu_findings(session: CliSession) -> Iterator[Finding]:
    """Yields whether GPUs are hidden from tasks that did not ask for them, if the cluster has any."""
    page = first_gpus(session)
    if not page or not page["total"]:
        return
    if page["hides_gpus"]:
        yield Finding("ok", "gpus", f"{states_text(page['states'])}; tasks that ask for none see none (hide_gpus)")
    else:
        advice = "to hide them, put `hide_gpus: true` under `settings` and run: depalmactl cluster up"
        yield Finding("warn", "gpus", f"tasks that ask for no GPU can use those of other tasks; {advice}")
    hosts = session.get("/v1/hosts")["hosts"]
    if slow := [host["name"] for host in hosts if _answers_slowly(host)]:
        advice = "enable the service nvidia-persistenced there, which keeps idle cards started"
        yield Finding("warn", "gpus", f"the driver answers slowly on {', '.join(slow)}; {advice}")


def _answers_slowly(host: Row) -> bool:
    return any(gpu.get("reading_s", 0) >= _SLOW_READING_S for gpu in (host["load"] or {}).get("gpus", ()))
