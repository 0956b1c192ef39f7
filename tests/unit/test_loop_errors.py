"""What the event loop reports stops a daemon only if it is an error."""

import asyncio
import gc
import socket

import pytest

from depalma.common.loop_errors import error_in


def test_an_exception_is_an_error_and_a_remark_is_none():
    error = KeyError("x")
    assert error_in({"message": "a task failed", "exception": error}) is error
    assert error_in({"message": "Unclosed connection"}) is None
    assert error_in({"message": "Unclosed connection", "exception": None}) is None


async def test_a_cancelled_gather_is_no_error():
    loop = asyncio.get_running_loop()
    reported = loop.create_future()
    loop.set_exception_handler(lambda _, context: reported.set_result(error_in(context)))
    asyncio.gather(loop.create_future(), return_exceptions=True).cancel()
    assert await reported is None


def errors_of_the_loop():
    """Returns a list that gets each error at which a daemon would stop."""
    errors = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _, context: errors.extend(filter(None, [error_in(context)]))
    )
    return errors


class BreaksWhenItMayWriteAgain(asyncio.Protocol):
    """So it goes with TLS, which writes more at that moment, and may find that the other side has gone."""

    def __init__(self):
        self.lost = asyncio.Event()

    def connection_made(self, transport):
        self.transport = transport
        transport.set_write_buffer_limits(0)
        transport.write(bytes(10_000_000))

    def resume_writing(self):
        self.transport.abort()

    def connection_lost(self, error):
        self.lost.set()


class FailsAtTheEnd(BreaksWhenItMayWriteAgain):
    def connection_lost(self, error):
        super().connection_lost(error)
        raise AttributeError("ours")


@pytest.mark.parametrize(("protocol", "expected"), [(BreaksWhenItMayWriteAgain, []), (FailsAtTheEnd, ["ours"])])
async def test_a_connection_that_breaks_in_a_large_write_is_no_error_unless_our_code_fails(protocol, expected):
    loop, errors = asyncio.get_running_loop(), errors_of_the_loop()
    ours, theirs = socket.socketpair()
    theirs.setblocking(False)
    _, sender = await loop.connect_accepted_socket(protocol, ours)

    with theirs:
        while await loop.sock_recv(theirs, 1_000_000):
            pass
    await sender.lost.wait()
    await asyncio.sleep(0)  # The second closing has been scheduled by now.

    assert list(map(str, errors)) == expected


async def test_a_lost_connection_that_nobody_waits_for_is_no_error_unless_it_ends_a_task():
    async def fail():
        raise ConnectionError("of a task")

    errors = errors_of_the_loop()
    asyncio.get_running_loop().create_future().set_exception(ConnectionError("of a future"))
    asyncio.get_running_loop().create_future().set_exception(BrokenPipeError("of a thread"))
    await asyncio.wait([asyncio.create_task(fail())])
    await asyncio.sleep(0)  # The loop lets go of the task in its next round.
    gc.collect()

    assert sorted(map(str, errors)) == ["of a task", "of a thread"]
