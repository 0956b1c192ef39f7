"""Gives orders to on_machine.py on the machines of masters."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import msgspec

from depalma.deploy import secret_upkeep
from depalma.deploy.cluster import Deployment
from depalma.deploy.masters import on_machine
from depalma.deploy.masters.on_machine import Action, Order, Report
from depalma.errors import DepalmaError, Rejected
from depalma.master.backup.choice import Choice

_TIMEOUT_S = 120.0
#: A backup or a state may be of any size, and ssh notices a dead machine by itself.
_RESTORE_TIMEOUT_S = 86_400.0


def install_for(deployment: Deployment, ids: Sequence[str]) -> None:
    """Installs this release on the machines of these masters, and refuses a master that was revoked.

    Errors: Rejected, HostFailed.
    """
    revoked = secret_upkeep.revoked(deployment.config, deployment.secrets)
    if names := ", ".join(name for name in ids if ("master", name) in revoked):
        raise Rejected(f"{names} was revoked; put another master in its place in the cluster file", code="conflict")
    deployment.install_for(ids)


def order_all(
    deployment: Deployment, action: Action, ids: Sequence[str], choice: Choice | None = None
) -> dict[str, Report]:
    """Has on_machine.py carry out an action for each of these masters in parallel.

    Returns the reports by id. Errors: DepalmaError, OSError.
    """
    with ThreadPoolExecutor() as pool:
        reports = pool.map(lambda name: _order(deployment, Order(action, deployment.config, name), choice), ids)
        return dict(zip(ids, reports, strict=True))


def _order(deployment: Deployment, order: Order, choice: Choice | None) -> Report:
    """Runs on_machine.py on one master's machine, and returns its report.

    A thread streams the order and the backup through a pipe, so that the backup need not fit into memory.
    """
    reading, writing = os.pipe()
    is_long = order.action in ("find last job", "restore")

    def send() -> None:
        # If the pipe breaks, the remote side reports the reason.
        with contextlib.suppress(BrokenPipeError), os.fdopen(writing, "wb") as stream:
            on_machine.send(order, choice, stream)

    with ThreadPoolExecutor(1) as pool, os.fdopen(reading, "rb") as stdin:
        sending = pool.submit(send)
        done = deployment.run_for(
            order.master, on_machine.__name__, stdin, _RESTORE_TIMEOUT_S if is_long else _TIMEOUT_S
        )
    sending.result()
    _, found, rest = done.output.rpartition(on_machine.MARK)
    if not found:
        raise DepalmaError(f"{order.master}: {done.last_error()}")
    report = msgspec.json.decode(rest.partition(b"\n")[0], type=Report)
    if report.problem:
        raise DepalmaError(f"{order.master}: {report.problem}")
    return report
