"""`queue` and `why`: whose turn it is, what keeps a job waiting, and what would help."""

from __future__ import annotations

from typing import Any

import click

from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.commands.jobs import outage_text
from depalma.ctl.commands.search import LIMIT, show_jobs
from depalma.ctl.option_values import DURATION, GPUS, SIZE, Number
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import count, listed, moment
from depalma.ctl.session import CliSession
from depalma.ctl.time_options import MOMENT


@command("queue", examples=("depalmactl queue", "depalmactl queue --limit 500 -o wide"))
@LIMIT
@click.pass_obj
def queue(session: CliSession, limit: int) -> None:
    """List the jobs that wait for a host: by priority, then by their users' shares, then by age."""
    show_jobs(session, "/v1/queue", limit)


@command("why", examples=("depalmactl why 42", "depalmactl why 42 --memory 8G --group gpu    # what if"))
@click.option("--memory", "memory_bytes", type=SIZE, help="Try with so much memory.")
@click.option("--cpus", type=Number(min=0), metavar="N", help="Try with so many CPUs.")
@click.option("--gpus", type=GPUS, help="Try with so many GPUs.")
@click.option("--group", metavar="GROUP", help="Try with this group of hosts; empty: with any.")
@click.option("--priority", type=int, metavar="N", help="Try with this priority.")
@click.option("--timeout", "timeout_s", type=DURATION, help="Try with this time limit.")
@click.option("--at", "start_at", type=MOMENT, help="Try with this earliest start.")
@click.argument("job", type=ids.JOB, metavar="JOB")
@click.pass_obj
def why(session: CliSession, /, job: str, **what_if: Any) -> None:
    """Say why a job waits, with all hosts grouped by their first obstacle. Options are tried; nothing is changed."""
    found = session.get(f"/v1/jobs/{job}/why", **what_if)
    starts = f"about {moment(found['starts_about'])}" if found["starts_about"] else "unknown"
    lines: list[tuple[str, object]] = [
        ("State", ": ".join(filter(None, (found["state"], found["reason"])))),
        ("Waiting", count(found["waiting"], "task")),
    ]
    if found["waiting"]:
        ahead = listed(each["id"] for each in found["ahead"]) + ", …" * (found["ahead_total"] > len(found["ahead"]))
        at_once = f"{count(found['starting'], 'task')} at once"
        lines += [
            ("Needs", found["needs"]),
            ("Before it", ahead and f"{count(found['ahead_total'], 'job')}: {ahead}"),
            ("Start", at_once if found["starting"] else f"{starts} ({found['forecast']})"),
        ]
    lines += [("Outage", outage_text(outage, f"task {outage['task']}")) for outage in found.get("outages", ())]
    for group in found["obstacles"]:
        first = group["hosts"][0]
        lines.append(("Hosts", f"that {group['text']}: {group['count']:,} ({first['name']}: {first['detail']})"))
    show_value(session, found, lines, key="job")
