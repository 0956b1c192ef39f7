"""How `Client` and `AsyncClient` get their methods from one definition each.

What is asked of the cluster is written as a generator, an `ApiCall`: it yields requests, is sent their answers, and
returns a value. A class of such generators, each marked with `api_method`, is a base of both clients: a subclass of
`Caller` gets them as methods that return the value, a subclass of `AsyncCaller` as coroutines.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Generator
from functools import partial, wraps
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, overload

from depalma.client.http.transport import Request, Response
from depalma.errors import DepalmaError

P = ParamSpec("P")
T = TypeVar("T")
ApiCall = Generator[Request, Response, T]


def run(call: ApiCall[T], send: Callable[[Request], Response]) -> T:
    """Drives an `ApiCall` to its end, passing each request to `send`, and returns its value.

    An error of `send` is thrown into the generator, which may catch it. Errors: those that it does not catch.
    """
    try:
        request = next(call)
        while True:
            try:
                answer = send(request)
            except DepalmaError as error:
                request = call.throw(error)
            else:
                request = call.send(answer)
    except StopIteration as done:
        value: T = done.value
        return value
    finally:
        call.close()  # An interrupted call may hold files or connections.


async def run_async(call: ApiCall[T], send: Callable[[Request], Awaitable[Response]]) -> T:
    """Drives an `ApiCall` to its end as `run` does, but awaits each response."""
    try:
        request = next(call)
        while True:
            try:
                answer = await send(request)
            except DepalmaError as error:
                request = call.throw(error)
            else:
                request = call.send(answer)
    except StopIteration as done:
        value: T = done.value
        return value
    finally:
        call.close()  # An interrupted call may hold files or connections.


class api_method(Generic[P, T]):
    """Marks a generator of which `Caller` and `AsyncCaller` make a method.

    The overloads of `__get__` are how type checkers and editors know its signature in either client. Asked of the class
    that defines it, it is the generator function without `self`: `session.run(MasterMethods.transfer("m2"))`.
    """

    def __init__(self, generator: Callable[Concatenate[Any, P], ApiCall[T]]) -> None:
        self.generator = generator
        # The methods return what the generator does: `ApiCall[bool]` is `bool` in `help` and `inspect.signature`.
        returned = generator.__annotations__["return"]
        generator.__annotations__["return"] = returned.removeprefix("ApiCall[").removesuffix("]")

    @overload
    def __get__(self, client: None, owner: type) -> Callable[P, ApiCall[T]]: ...
    @overload
    def __get__(self, client: Caller, owner: type) -> Callable[P, T]: ...
    @overload
    def __get__(self, client: AsyncCaller, owner: type) -> Callable[P, Coroutine[Any, Any, T]]: ...
    def __get__(self, client: object, owner: type) -> Any:
        return partial(self.generator, client)


class file_method(api_method[P, T]):
    """Marks an `api_method` that reads or writes files between its requests, so `AsyncCaller` runs it in a thread."""


class Caller:
    """The base of synchronous classes.

    Each inherited `api_method` becomes a method that blocks until it has its value.
    """

    def _run(self, call: ApiCall[T]) -> T:
        """Sends the requests of an `ApiCall` over the subclass's connections, and returns the call's value."""
        raise NotImplementedError

    def __init_subclass__(cls) -> None:
        """Gives a new subclass a blocking method for each `api_method` generator that it inherits."""
        super().__init_subclass__()

        def method_of(marked: api_method[..., T]) -> Callable[..., T]:
            @wraps(marked.generator)
            def method(self: Caller, *args: Any, **kwargs: Any) -> T:
                return self._run(marked.generator(self, *args, **kwargs))

            return method

        _add_methods(cls, method_of)


class AsyncCaller:
    """The base of asynchronous classes. Each inherited `api_method` becomes a coroutine function."""

    async def _run(self, call: ApiCall[T]) -> T:
        """Sends the requests of an `ApiCall` on the event loop, and returns the call's value."""
        raise NotImplementedError

    async def _run_in_thread(self, call: ApiCall[T]) -> T:
        """Runs an `ApiCall` in a thread, because it would block the event loop between its requests."""
        raise NotImplementedError

    def __init_subclass__(cls) -> None:
        """Gives a new subclass a coroutine function for each `api_method` generator that it inherits."""
        super().__init_subclass__()

        def method_of(marked: api_method[..., T]) -> Callable[..., Coroutine[Any, Any, T]]:
            @wraps(marked.generator)
            async def method(self: AsyncCaller, *args: Any, **kwargs: Any) -> T:
                run = self._run_in_thread if isinstance(marked, file_method) else self._run
                return await run(marked.generator(self, *args, **kwargs))

            return method

        _add_methods(cls, method_of)


def _add_methods(cls: type, method_of: Callable[[api_method[..., Any]], Callable[..., Any]]) -> None:
    """Replaces each `api_method` that a class inherits by the ordinary method that `method_of` makes of it."""
    attributes = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
    for name, value in attributes.items():
        if isinstance(value, api_method):
            method = method_of(value)
            # From Python 3.14 on, `wraps` copies the annotations as written, without the edit by `api_method`.
            method.__annotations__ = value.generator.__annotations__
            setattr(cls, name, method)
