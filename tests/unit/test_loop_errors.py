"""What the event loop reports stops a daemon only if it is an error."""

import asyncio

from depalma.loop_errors import error_in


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
