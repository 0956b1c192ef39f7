"""Runs `gpu_probe.py` on each free card, and compares what the task sees with what it was given."""

from __future__ import annotations

import contextlib
import json
import shlex
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from depalma.client.job import JobHandle
from depalma.ctl.selftest.context import Result, Selftest
from depalma.model import HostView
from depalma.model.card_views import GpuView


def each_card(test: Selftest) -> Iterator[tuple[str, Result]]:
    """Yields the name and the result of a check for each card that an agent has found."""
    hosts = {host.name: host for host in test.client.hosts() if host.load and any(gpu.uuid for gpu in host.load.gpus)}
    cards = {name: test.client.gpus(host=name) for name in hosts}
    jobs = {name: _submit(test, host, cards[name]) for name, host in hosts.items()}
    has_sandbox = bool(hosts) and test.client.whoami().proven
    where = "in a user's sandbox" if has_sandbox else "without a sandbox (repeat this with a personal token)"
    deadline = time.monotonic() + test.wait_s
    for name, job in jobs.items():
        reports, failure = _reports(job, deadline) if job is not None else ({}, "")
        for card in cards[name]:
            if card.number in reports:
                result = _judged(card, reports[card.number])
            elif card.state != "free":
                result = Result("skip", f"it is {card.state}")
            else:
                result = Result("fail", failure) if failure else Result("skip", "its host had no free slot for it")
            detail = f"{card.model} ({card.uuid}): {result.detail}; Depalma {hosts[name].version}, {where}"
            yield f"gpu {name}:{card.number}", result._replace(detail=detail)


def _submit(test: Selftest, host: HostView, cards: list[GpuView]) -> JobHandle | None:
    """Submits one probe for each free GPU of a host, as far as it has free slots. Returns None if there is none.

    A job cannot ask for a particular GPU, but the members of a gang run at once, so each gets a different one.
    """
    size = min(sum(card.state == "free" for card in cards), host.slots - host.running)
    if size <= 0:
        return None
    program = Path(__file__).with_name("gpu_probe.py").read_text()
    script = f'exec "$DEPALMA_PYTHON" -I -c {shlex.quote(program)}'
    return test.submit("gpu", script, on_host=host.name, gpus=1, array=size, gang=size if size > 1 else 0)


def _reports(job: JobHandle, deadline: float) -> tuple[dict[int, dict[str, Any]], str]:
    """Waits for the probes. Returns their reports by GPU number, and a message if a started task gave no report."""
    with contextlib.suppress(TimeoutError):
        job.wait(max(0.1, deadline - time.monotonic()))
    reports, failure = {}, ""
    for task in job.tasks():
        # A driver may print lines of its own.
        lines = job.logs(task.index).splitlines() if task.state == "succeeded" else []
        if printed := [json.loads(line) for line in lines if line.startswith('{"number"')]:
            reports[printed[0]["number"]] = printed[0]
        elif task.attempt:
            failure = f"task {task.id} gave no report ({task.error or task.state})"
    return reports, failure


def _judged(card: GpuView, report: dict[str, Any]) -> Result:
    """Returns the result of the check for one GPU, given the report of the probe that ran on it."""
    if "untested" in report:
        return Result("skip", report["untested"])
    problem = report.get("error") or _mismatch(card, report["seen"])
    facts = f"{report['variables']}; {report.get('driver', 'no driver')} on {report['system']}"
    return Result("fail" if problem else "ok", f"{problem or 'the task saw only this card, and computed'}; {facts}")


def _mismatch(card: GpuView, seen: list[dict[str, Any]]) -> str:
    """Returns what is wrong with the GPUs that a probe saw, or "" if it saw only its own and computed correctly."""
    if len(seen) != 1:
        return f"the task was given one card, but saw {len(seen)}"
    has_uuid = not card.uuid.isdecimal()  # some of AMD's cards have only an index
    if has_uuid and card.uuid.removeprefix("GPU-").removeprefix("MIG-") != seen[0]["uuid"]:
        return f"the task saw another card, {seen[0]['uuid']}"
    return "" if seen[0]["is_right"] else "the card computed wrong numbers"
