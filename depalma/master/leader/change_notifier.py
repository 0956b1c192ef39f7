"""Notifies subscribers of changes of the state: blocking queries, result streams, the dispatch loop.

Subscribers name keys, and each batch of applied log commands publishes the keys that changed. A notification is only a
hint to read the state, so a spurious one is harmless. None is missed, because subscribers register before they read.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable

from depalma.master.state.machine import ClusterStateMachine

#: ("job", id), ("hosts",), ("code",), ("leader",), or ("any",) for every change.
Key = tuple[str] | tuple[str, int]

ANY: Key = ("any",)
HOSTS: Key = ("hosts",)
CODE: Key = ("code",)
LEADER: Key = ("leader",)
#: Signals no change, but that a long computation has released the state.
AT_REST: Key = ("at rest",)


class ChangeNotifier:
    """Calls subscribers by key, on the event loop's thread."""

    def __init__(self) -> None:
        self._callbacks: dict[Key, dict[int, Callable[[], None]]] = {}
        self._watchers: list[Callable[[Collection[Key]], None]] = []
        self._next = 0

    def watch(self, callback: Callable[[Collection[Key]], None]) -> None:
        """Calls `callback` with the changed keys after every change."""
        self._watchers.append(callback)

    def subscribe(self, key: Key, callback: Callable[[], None]) -> Callable[[], None]:
        """Calls `callback` after each change of `key` until the returned function is called."""
        self._next += 1
        number = self._next
        self._callbacks.setdefault(key, {})[number] = callback

        def unsubscribe() -> None:
            waiting = self._callbacks.get(key)
            if waiting is not None and waiting.pop(number, None) is not None and not waiting:
                del self._callbacks[key]

        return unsubscribe

    def publish(self, keys: Iterable[Key]) -> None:
        """Notifies the subscribers of `keys`, and those of ANY."""
        keys = tuple(keys)
        for watcher in self._watchers:
            watcher(keys)
        for key in (*keys, ANY):
            if key in self._callbacks:
                self.wake(key)

    def wake(self, key: Key) -> None:
        """Notifies the subscribers of this key alone."""
        for callback in tuple(self._callbacks.get(key, {}).values()):
            callback()

    async def wait(self, keys: Collection[Key], timeout_s: float) -> bool:
        """Returns True at the next change of one of `keys`, False after the timeout."""
        woken = asyncio.Event()
        unsubscribers = [self.subscribe(key, woken.set) for key in keys]
        try:
            async with asyncio.timeout(timeout_s):
                await woken.wait()
            return True
        except TimeoutError:
            return False
        finally:
            for unsubscribe in unsubscribers:
                unsubscribe()

    async def wait_until(self, ready: Callable[[], bool], keys: Collection[Key], timeout_s: float) -> bool:
        """Returns True once `ready()`, checked at every change of `keys`; False after the timeout."""
        changed = asyncio.Event()
        unsubscribers = [self.subscribe(key, changed.set) for key in keys]
        try:
            async with asyncio.timeout(timeout_s):
                while not ready():
                    changed.clear()
                    await changed.wait()
            return True
        except TimeoutError:
            return False
        finally:
            for unsubscribe in unsubscribers:
                unsubscribe()


async def state_at_rest(machine: ClusterStateMachine, notifier: ChangeNotifier) -> None:
    """Returns when no long log command or computation is using the state; that holds until the caller's next await."""
    while machine.state.is_in_use:
        await notifier.wait((ANY, AT_REST), timeout_s=60.0)
