"""Runs `gpu_probe.py` on each host with GPUs, and compares what each task sees with what it was given."""

from __future__ import annotations

import contextlib
import json
import shlex
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from depalma.client.jobs.handles import JobHandle
from depalma.ctl.selftest.context import Result, Selftest
from depalma.model import HostView
from depalma.model.machines.gpus import GpuView

#: What a probe has printed.
Report = dict[str, Any]
#: The free cards of each host that has GPUs.
Free = dict[str, list[GpuView]]


def each_host(test: Selftest) -> Iterator[tuple[str, Result]]:
    """Yields the names and results of the checks. Every host and every card is named, also if it was not tested."""
    hosts = {host.name: host for host in test.client.hosts()}
    cards = defaultdict(list)
    for card in test.client.gpus():
        cards[card.host].append(card)
    failing = {name: each.text for name, host in hosts.items() for each in host.problems if each.check == "gpu"}
    if without := [name for name in hosts if name not in cards and name not in failing]:
        yield "gpus", Result("skip", f"no card was found on {', '.join(without)}")
    free = {name: [card for card in cards[name] if card.state == "free"] for name in hosts if name in cards}
    results = _single_cards(test, hosts, free) | _no_card(test, free) | _all_cards(test, free)
    is_proven = bool(free) and test.client.whoami().proven
    where = "with a personal token" if is_proven else "without a sandbox (repeat this with a personal token)"
    for name, host in hosts.items():
        rows = {"": Result("fail", failing[name])} if name in failing else {}
        for card in cards[name]:
            result = results.get((name, f":{card.number}")) or Result("skip", _why_untested(card))
            label = f"{card.model} ({card.uuid})" if card.uuid else "a card that its agent has not found"
            rows[f":{card.number}"] = result._replace(detail=f"{label}: {result.detail}")
        rows |= {part: results[name, part] for part in (":all", ":none") if (name, part) in results}
        for part, result in rows.items():
            yield f"gpu {name}{part}", result._replace(detail=f"{result.detail}; Depalma {host.version}, {where}")


def _why_untested(card: GpuView) -> str:
    if card.state == "free":
        return "its host had no free slot for it"
    return f"it is {card.state} ({card.reason or 'other tasks have it'})"


def _single_cards(test: Selftest, hosts: dict[str, HostView], free: Free) -> dict[tuple[str, str], Result]:
    """Tests each free card by a task of its own, as far as its host has free slots.

    A job cannot ask for a particular GPU, but the members of a gang run at once, so each gets a different one.
    """
    sizes = {name: min(len(cards), hosts[name].slots - hosts[name].running) for name, cards in free.items()}
    options = {name: {"gpus": 1, "array": n, "gang": n if n > 1 else 0} for name, n in sizes.items() if n > 0}
    results: dict[tuple[str, str], Result] = {}
    for name, (reports, otherwise) in _probe(test, options).items():
        by_number = {report["numbers"][0]: _judged(report) for report in reports}
        if otherwise is not None:
            by_number = dict.fromkeys((card.number for card in free[name]), otherwise) | by_number
        results |= {(name, f":{number}"): result for number, result in by_number.items()}
    return results


def _no_card(test: Selftest, free: Free) -> dict[tuple[str, str], Result]:
    """Tests that a task which asks for no card sees none."""
    return _one_task_each(test, ":none", {name: {} for name, cards in free.items() if cards})


def _all_cards(test: Selftest, free: Free) -> dict[tuple[str, str], Result]:
    """Tests the free cards of each host together. A task gets at most one MIG instance, so these are left out."""
    counts = {name: sum(not card.uuid.startswith("MIG-") for card in cards) for name, cards in free.items()}
    return _one_task_each(test, ":all", {name: {"gpus": n} for name, n in counts.items() if n > 1})


def _one_task_each(test: Selftest, part: str, options: dict[str, dict[str, int]]) -> dict[tuple[str, str], Result]:
    """Runs one probe on each of these hosts that has a free slot."""
    probed = _probe(test, {name: asked for name, asked in options.items() if test.has_room(name)})
    return {(name, part): otherwise or _judged(reports[0]) for name, (reports, otherwise) in probed.items()}


def _probe(test: Selftest, options: dict[str, dict[str, int]]) -> dict[str, tuple[list[Report], Result | None]]:
    """Runs the probe on these hosts at once. Returns the reports of each, and the result for tasks that gave none."""
    program = Path(__file__).with_name("gpu_probe.py").read_text()
    script = f'exec "$DEPALMA_PYTHON" -I -c {shlex.quote(program)}'
    jobs = {name: test.submit("gpu", script, on_host=name, **asked) for name, asked in options.items()}
    deadline = time.monotonic() + test.wait_s
    probed = {name: _reports(job, deadline) for name, job in jobs.items()}
    test.clear()  # A probe that hangs holds cards which the next one asks for.
    return probed


def _reports(job: JobHandle, deadline: float) -> tuple[list[Report], Result | None]:
    """Waits for a job of probes. Returns their reports, and a result that says why some gave none."""
    with contextlib.suppress(TimeoutError):
        job.wait(max(0.1, deadline - time.monotonic()))
    reports, otherwise = [], None
    for task in job.tasks():
        # A driver may print lines of its own.
        lines = job.logs(task.index).splitlines() if task.state == "succeeded" else []
        if printed := [json.loads(line) for line in lines if line.startswith('{"numbers"')]:
            reports.append(printed[0])
        elif task.attempt:
            otherwise = Result("fail", f"task {task.id} gave no report ({task.error or task.state})")
        elif otherwise is None:
            otherwise = Result("skip", f"task {task.id} did not start: {'; '.join(job.explain())}")
    return reports, otherwise


def _judged(report: Report) -> Result:
    """Returns whether a probe saw exactly the cards that it was given, and could use them."""
    if "untested" in report:
        return Result("skip", report["untested"])
    given = len(report["numbers"])
    fine = f"the task saw only {'this card' if given == 1 else f'its {given} cards'}, and allocated and computed"
    problem = report.get("error") or _mismatch(report)
    facts = f"{report['variables']}; {report.get('driver', 'no driver')} on {report['system']}"
    return Result("fail" if problem else "ok", f"{problem or (fine if given else 'the task saw no card')}; {facts}")


def _mismatch(report: Report) -> str:
    """Returns what is wrong with the GPUs that a probe saw, or "" if it saw only its own and computed correctly."""
    seen = [card["uuid"] for card in report["seen"]]
    if len(seen) != len(report["numbers"]):
        return f"the task was given {len(report['numbers'])} of the cards, but saw {len(seen)}"
    # Some of AMD's cards have only an index, and a host that only counts its GPUs names none.
    given = [uuid.removeprefix("GPU-").removeprefix("MIG-") for uuid in report["uuids"] if not uuid.isdecimal()]
    if not set(given) <= set(seen):
        return f"the task saw another card, {', '.join(uuid for uuid in seen if uuid not in given)}"
    return "" if all(card["is_right"] for card in report["seen"]) else "the card computed wrong numbers"
