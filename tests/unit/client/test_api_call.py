"""Both clients have each method, from one definition."""

from __future__ import annotations

import inspect

import msgspec
import pytest

from depalma.client.api_call import ApiCall, AsyncCaller, Caller, api_method, run, run_async
from depalma.client.http.transport import Request, Response
from depalma.errors import DepalmaError, Rejected


class Greetings:
    prefix = "/"

    @api_method
    def greet(self, name: str, *, loudly: bool = False) -> ApiCall[str]:
        """Greets."""
        answer = yield Request("GET", self.prefix + name)
        try:
            yield Request("GET", "/refused")
        except Rejected as error:
            return f"{answer.json()}{'!' if loudly else ''} {error.code}"
        return ""


def answer(request: Request) -> Response:
    if request.path == "/refused":
        raise Rejected("no", code="refused")
    if request.path == "/broken":
        raise DepalmaError("broken")
    return Response(200, {}, msgspec.json.encode(f"hello {request.path}"))


class Threads(Greetings, Caller):
    def _run(self, call):
        return run(call, answer)


class Loop(Greetings, AsyncCaller):
    async def _run(self, call):
        async def later(request: Request) -> Response:
            return answer(request)

        return await run_async(call, later)


class Renamed(Threads):
    prefix = "/mr-"

    def shout(self) -> str:
        return self.greet("x", loudly=True)


async def test_a_method_returns_in_threads_what_it_returns_when_awaited():
    assert Threads().greet("ann") == await Loop().greet("ann") == "hello /ann refused"
    assert Renamed().shout() == "hello /mr-x! refused"
    with pytest.raises(DepalmaError, match="broken"):
        Threads().greet("broken")
    with pytest.raises(DepalmaError, match="broken"):
        await Loop().greet("broken")


@pytest.mark.parametrize("client", [Threads, Loop])
def test_help_shows_the_method_as_it_was_written(client):
    assert inspect.isfunction(client.greet)
    assert inspect.iscoroutinefunction(client.greet) == (client is Loop)
    assert str(inspect.signature(client.greet)) == "(self, name: 'str', *, loudly: 'bool' = False) -> 'str'"
    assert client.greet.__doc__ == "Greets."


def test_the_class_that_defines_a_method_gives_the_call_alone():
    class Fixed(Greetings):
        @api_method
        def twice(self, name: str) -> ApiCall[str]:
            yield Request("GET", f"/{name}/{name}")
            return name

    assert next(Fixed.twice("a")).path == "/a/a"
