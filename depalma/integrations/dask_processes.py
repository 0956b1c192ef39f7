"""The scheduler and the workers of a `DepalmaCluster`, as they run on the hosts."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import socket
from ipaddress import ip_address
from typing import Any

from distributed import Scheduler, Security, Worker, rpc
from distributed.comm import Comm, unparse_host_port

#: The certificate and key that all parts share, as JSON. Unlike its arguments, a job's variables are shown to nobody.
CREDENTIALS = "DEPALMA_DASK_CREDENTIALS"
#: The arguments of `_work`, as JSON. The job without this variable is the scheduler.
WORKER = "DEPALMA_DASK_WORKER"
#: The scheduler answers this request with its addresses, and ends when that connection does.
HOLD = "depalma_hold"
_HOLD_WITHIN_S = 300.0
_CONNECT_S = 15.0


def security_of(certificate: str, key: str) -> Security:
    """Returns mutual TLS among all who have this key."""
    roles = ("client", "scheduler", "worker")
    fields = {f"tls_{role}_cert": certificate for role in roles} | {f"tls_{role}_key": key for role in roles}
    return Security(require_encryption=True, tls_ca_file=certificate, **fields)


def main(worker_options: dict[str, Any]) -> None:
    """Runs the scheduler or a worker until it is closed."""
    security = security_of(*json.loads(os.environ.pop(CREDENTIALS)))
    if WORKER in os.environ:
        asyncio.run(_work(security, worker_options, **json.loads(os.environ[WORKER])))
    else:
        asyncio.run(_schedule(security))


async def _schedule(security: Security) -> None:
    port = int(os.environ["DEPALMA_PORT_SCHEDULER"])
    # Dask's HTTP servers ask nobody who they are, so they stay on the loopback.
    dashboard = f"127.0.0.1:{os.environ['DEPALMA_PORT_DASHBOARD']}"
    scheduler = Scheduler(protocol="tls", port=port, security=security, dashboard_address=dashboard)
    abandoned = asyncio.Event()
    timer = asyncio.get_running_loop().call_later(_HOLD_WITHIN_S, abandoned.set)

    async def hold(comm: Comm) -> None:
        timer.cancel()
        with contextlib.suppress(OSError):
            await comm.write([f"tls://{unparse_host_port(address, port)}" for address in _addresses()])
            await comm.read()
        abandoned.set()

    scheduler.handlers[HOLD] = hold
    async with scheduler:
        await _until_closed(scheduler, abandoned)


def _addresses() -> list[str]:
    """Returns this host's addresses. The loopback is last, since a worker listens where it connects from."""
    import psutil  # comes with distributed, which is the package to name if both are missing

    entries = [entry for each in psutil.net_if_addrs().values() for entry in each]
    found = [os.environ["DEPALMA_GANG_ADDRESSES"], *(each.address for each in entries if each.family == socket.AF_INET)]
    return sorted(dict.fromkeys(found), key=lambda address: ip_address(address).is_loopback)


async def _work(security: Security, options: dict[str, Any], name: int, addresses: list[str]) -> None:
    address = await _find_scheduler(security, addresses, name)
    defaults = {"local_directory": os.environ["DEPALMA_SCRATCH"], "dashboard_address": "127.0.0.1:0"}
    evicted = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, evicted.set)
    async with Worker(address, name=name, security=security, **defaults | options) as worker:
        await _until_closed(worker, evicted)
        if evicted.is_set():
            await worker.close_gracefully()  # hands its results to the others


async def _find_scheduler(security: Security, addresses: list[str], name: int) -> str:
    """Returns the first address at which it answers. Errors: ConnectionError."""
    for address in addresses:
        with contextlib.suppress(OSError):
            async with rpc(address, connection_args=security.get_connection_args("worker"), timeout=_CONNECT_S) as peer:
                # An earlier attempt is dead, but if its host was lost, the scheduler keeps its name for minutes.
                for earlier, info in (await peer.identity(n_workers=-1))["workers"].items():
                    if info["name"] == name:
                        await peer.unregister(address=earlier, stimulus_id=f"depalma-restart-{name}")
                return address
    raise ConnectionError(f"{os.environ['DEPALMA_HOST']} cannot reach Dask's scheduler at {' or '.join(addresses)}")


async def _until_closed(server: Scheduler | Worker, stop: asyncio.Event) -> None:
    waits = [asyncio.create_task(server.finished()), asyncio.create_task(stop.wait())]
    await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
