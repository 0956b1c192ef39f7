"""`load`: the load of the hosts, now and over time."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Literal

import click

from depalma.client.routes import load as load_routes
from depalma.ctl.command import command
from depalma.ctl.option_values import DURATION
from depalma.ctl.render.output import Column, Row, show_rows
from depalma.ctl.render.text_format import clean, listed, size, slots
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import HostLoadJson, LoadPointJson

#: The keys of `LoadFiguresJson` that are shown over time.
Figure = Literal[
    "load1", "cpu_percent", "tasks_cpu_percent", "foreign_cpu_percent", "memory_percent", "swap_used_bytes",
    "disk_read_bytes_per_s", "disk_written_bytes_per_s", "network_received_bytes_per_s", "network_sent_bytes_per_s",
    "folder_free_bytes", "gpu_busy_percent", "gpu_memory_used_bytes",
]  # fmt: skip

_BARS = "▁▂▃▄▅▆▇█"
_GAP = " "
_WIDTH = 60  # the most characters of a sparkline


def percent(value: float) -> str:
    """Formats a percentage, such as `37%`."""
    return f"{value:.0f}%"


def rate(bytes_per_s: float) -> str:
    """Formats a data rate, such as `1.5 MiB/s`."""
    return f"{size(bytes_per_s)}/s"


def _plain(value: float) -> str:
    return f"{value:.2f}"


def _gpus(row: HostLoadJson) -> str:
    """Returns how busy each GPU of a host is, as a list of percentages."""
    gpus = row["load"]["gpus"]
    return listed(percent(gpu["busy_percent"]) for gpu in gpus)


def _free(free_bytes: int, total_bytes: int) -> str:
    return f"{size(free_bytes)} of {size(total_bytes)}"


_COLUMNS: Sequence[Column[HostLoadJson]] = (
    Column("HOST", lambda row: row["host"]),
    Column("STATE", lambda row: row["state"]),
    Column("SLOTS", lambda row: slots(row["running"], row["slots"])),
    Column("LOAD1", lambda row: _plain(row["load"]["load1"]), right=True),
    Column("LOAD5", lambda row: _plain(row["load"]["load5"]), right=True),
    Column("LOAD15", lambda row: _plain(row["load"]["load15"]), right=True),
    Column("CPU", lambda row: percent(row["load"]["cpu_percent"]), right=True),
    Column("FOREIGN", lambda row: percent(row["load"]["foreign_cpu_percent"]), right=True),
    Column("MEMORY", lambda row: percent(row["load"]["memory_percent"]), right=True),
    Column("FREE", lambda row: size(row["load"]["folder_free_bytes"]), right=True),
    Column("GPUS", lambda row: _gpus(row), cut=True),
    Column("TASKS", lambda row: percent(row["load"]["tasks_cpu_percent"]), right=True, wide=True),
    Column("USED", lambda row: size(row["load"]["memory_used_bytes"]), right=True, wide=True),
    Column("AVAILABLE", lambda row: size(row["load"]["memory_available_bytes"]), right=True, wide=True),
    Column("SWAP", lambda row: size(row["load"]["swap_used_bytes"]), right=True, wide=True),
    Column(
        "DIRECTORY",
        lambda row: _free(row["load"]["folder_free_bytes"], row["load"]["folder_total_bytes"]),
        right=True,
        wide=True,
    ),
    Column(
        "ROOT",
        lambda row: _free(row["load"]["root_free_bytes"], row["load"]["root_total_bytes"]),
        right=True,
        wide=True,
    ),
    Column("READ", lambda row: rate(row["load"]["disk_read_bytes_per_s"]), right=True, wide=True),
    Column("WRITTEN", lambda row: rate(row["load"]["disk_written_bytes_per_s"]), right=True, wide=True),
    Column("RECEIVED", lambda row: rate(row["load"]["network_received_bytes_per_s"]), right=True, wide=True),
    Column("SENT", lambda row: rate(row["load"]["network_sent_bytes_per_s"]), right=True, wide=True),
)
#: The rows of --history: the figure, its heading, its formatter, and the value of a full bar (0: the highest mean).
_OVER_TIME: Sequence[tuple[Figure, str, Callable[[float], str], float]] = (
    ("load1", "load", _plain, 0.0),
    ("cpu_percent", "CPU", percent, 100.0),
    ("tasks_cpu_percent", "CPU of tasks", percent, 100.0),
    ("foreign_cpu_percent", "foreign CPU", percent, 100.0),
    ("memory_percent", "memory", percent, 100.0),
    ("swap_used_bytes", "swap used", size, 0.0),
    ("disk_read_bytes_per_s", "disk read", rate, 0.0),
    ("disk_written_bytes_per_s", "disk written", rate, 0.0),
    ("network_received_bytes_per_s", "received", rate, 0.0),
    ("network_sent_bytes_per_s", "sent", rate, 0.0),
    ("folder_free_bytes", "disk free", size, 0.0),
    ("gpu_busy_percent", "GPUs", percent, 100.0),
    ("gpu_memory_used_bytes", "GPU memory", size, 0.0),
)
_HISTORY_COLUMNS: Sequence[Column[Row]] = (
    Column("HOST", lambda row: row["host"]),
    Column("WHAT", lambda row: row["what"]),
    Column("NOW", lambda row: row["now"], right=True),
    Column("MEAN", lambda row: row["mean"], right=True),
    Column("MAX", lambda row: row["max"], right=True),
    Column("OVER TIME", lambda row: row["line"]),
)


@command(
    "load",
    examples=(
        "depalmactl load",
        "depalmactl load h1 -o wide",
        "depalmactl load h1 --history              # the last hour",
        "depalmactl load --history 5m",
        "depalmactl load h1 --history -o json | jq '.[].history.points[] | [.at, .max.cpu_percent]'",
    ),
)
@click.argument("name", metavar="[HOST]", required=False)
@click.option(
    "--history", "last_s", metavar="[DURATION]", type=DURATION, is_flag=False, flag_value="1h",
    help="Also show the load over this period (default and maximum: 1h). It reaches back only to the agent's start.",
)  # fmt: skip
@click.pass_obj
def load(session: CliSession, name: str | None, last_s: float | None) -> None:
    """Show the load of the hosts, including programs that are not tasks.

    CPU is 100% when all cores are busy. FOREIGN is the part of it that other programs use. FREE is the free space on
    the agent's disk.
    """
    answer = session.run(load_routes.load(name, last_s))
    rows = answer["hosts"]
    if last_s is None or session.structured or session.output == "name":
        show_rows(session, rows, _COLUMNS, key="host")
    else:
        show_rows(session, list(over_time(rows)), _HISTORY_COLUMNS, key="host")
    if answer["missing"]:
        session.warn(f"no history: {clean(listed(answer['missing']))} did not answer in time")


def over_time(rows: Sequence[HostLoadJson]) -> Iterator[Row]:
    """Yields a table row with a sparkline for each figure of each host that has reported its history.

    Figures that were always zero are left out, except for the CPU and the load.
    """
    for row in rows:
        history = row["history"] or {}
        points = history.get("points", [])
        for field, what, format_value, full in _OVER_TIME if points else ():
            highest = max(point["max"][field] for point in points)
            if highest <= 0 and field not in ("cpu_percent", "load1"):
                continue
            samples = sum(point["samples"] for point in points)
            mean = sum(point["mean"][field] * point["samples"] for point in points) / samples
            yield {
                "host": row["host"],
                "what": what,
                "now": format_value(points[-1]["mean"][field]),
                "mean": format_value(mean),
                "max": format_value(highest),
                "line": sparkline(points, field, history["step_s"], full),
            }


def sparkline(points: Sequence[LoadPointJson], field: Figure, step_s: float, full: float) -> str:
    """Returns a bar chart of a figure with one character for each `step_s`, and blanks where no point exists.

    The newest point is last. `full` is the value of the highest bar, and 0 scales the chart to the highest mean.
    """
    newest = points[-1]["at"]
    full = full or max(point["mean"][field] for point in points) or 1.0
    cells = [_GAP] * (round((newest - points[0]["at"]) / step_s) + 1)
    for point in points:
        height = int(min(1.0, point["mean"][field] / full) * (len(_BARS) - 1) + 0.5)
        cells[-1 - round((newest - point["at"]) / step_s)] = _BARS[height]
    return "".join(cells[-_WIDTH:])
