"""Attaches a program to the terminal of a task, through a pair of sockets."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor

from depalma.client.api_call import ApiCall
from depalma.client.forwarding.target import id_of_name
from depalma.client.http.connections import ConnectionPool
from depalma.client.methods.jobs import HasId, ids_of
from depalma.client.sessions.exec import ask_attach
from depalma.client.sessions.exec_session import Source, converse
from depalma.errors import DepalmaError
from depalma.model.api.views import ExecGranted
from depalma.model.protocols.exec_sessions import CHUNK_BYTES, STDIN, Data
from depalma.model.protocols.terminals import DETACH, DISPLACED


def ask(job: int | str | HasId, task: int | None) -> ApiCall[ExecGranted]:
    """Asks for the terminal of a job, which may be given by its name. Errors: Rejected."""
    job_id = (yield from id_of_name(job)) if isinstance(job, str) else ids_of([job])[0]
    return (yield from ask_attach(job_id, task))


@contextlib.contextmanager
def attached(connections: ConnectionPool, granted: ExecGranted) -> Iterator[socket.socket]:
    """Yields a socket that is connected to a task's terminal, and detaches afterwards.

    Errors: DepalmaError on leaving the block, if the session broke or was taken over.
    """
    near, far = socket.socketpair()
    with ThreadPoolExecutor(1, "depalma-attach") as pool, near:
        carrying = pool.submit(asyncio.run, _carry(connections, granted, far))
        yield near
    carrying.result()


@contextlib.asynccontextmanager
async def attached_async(
    connections: ConnectionPool, granted: ExecGranted
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Yields a reader and a writer that are connected to a task's terminal, and detaches afterwards."""
    near, far = socket.socketpair()
    reader, writer = await asyncio.open_connection(sock=near)
    carrying = asyncio.create_task(_carry(connections, granted, far))
    try:
        yield reader, writer
    except BaseException:
        carrying.cancel()
        raise
    finally:
        writer.close()
        await asyncio.gather(carrying, return_exceptions=True)
    carrying.result()


async def _carry(connections: ConnectionPool, granted: ExecGranted, far: socket.socket) -> None:
    """Relays bytes between the caller's socket pair and the task's terminal.

    When the caller closes its end, this detaches.
    """
    loop = asyncio.get_running_loop()

    async def source() -> Source:
        with contextlib.suppress(ConnectionError):  # The caller has closed its socket with output unread.
            while data := await loop.sock_recv(far, CHUNK_BYTES):
                yield Data(STDIN, data)
        yield Data(STDIN, DETACH)

    async def sink(_: int, data: bytes) -> None:
        with contextlib.suppress(ConnectionError):
            await loop.sock_sendall(far, data)

    with far:
        far.setblocking(False)
        exited = await converse(connections, granted, source(), sink)
    if exited.exit_code is None:
        raise DepalmaError(exited.error)
    if exited.exit_code == DISPLACED:
        raise DepalmaError(f"task {granted.task} was attached from elsewhere")
