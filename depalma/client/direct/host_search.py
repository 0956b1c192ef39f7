"""Keeps asking the leader where a program's pilots are. That is also how the cluster knows that the program lives."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from depalma.client import api_call
from depalma.client.http.connections import ConnectionPool
from depalma.client.process.background import start_thread
from depalma.client.routes import pilots
from depalma.errors import DepalmaError
from depalma.model.protocols.direct_calls import HostsWanted, PilotHosts

log = logging.getLogger("depalma")

#: The leader makes a program with an open job wait for news. These pauses are for the others, and after errors.
_BUSY_PAUSE_S, _IDLE_PAUSE_S = 0.05, 1.0


class HostSearch:
    """A thread. `question` gives None while there is nothing to ask for, and says whether calls are waiting."""

    def __init__(
        self,
        connections: ConnectionPool,
        question: Callable[[], tuple[HostsWanted | None, bool]],
        take: Callable[[PilotHosts], None],
    ) -> None:
        self._connections = connections
        self._question = question
        self._take = take
        self._has_news = threading.Event()
        self._is_stopped = False
        self._thread = start_thread(self._run, "depalma-pilots")

    def hurry(self) -> None:
        """Ends the pause before the next question."""
        self._has_news.set()

    def stop(self) -> None:
        """Ends the thread, and waits for the request that it may be making."""
        self._is_stopped = True
        self._has_news.set()
        if self._thread is not None:
            self._thread.join(2 * _IDLE_PAUSE_S)

    def _run(self) -> None:
        while not (self._is_stopped or self._connections.is_closed):
            self._has_news.clear()
            pause_s = _IDLE_PAUSE_S
            try:
                wanted, is_busy = self._question()
                if wanted is not None:
                    answer = api_call.run(pilots.hosts(wanted), self._connections.call)
                    self._take(answer)
                    pause_s = 0.0 if answer.hosts or answer.moved else _BUSY_PAUSE_S if is_busy else _IDLE_PAUSE_S
            except DepalmaError as error:  # If that lasts, the results of the pilots end too, and the calls fail.
                log.debug("depalma: the leader has not said where the workers are: %s", error)
            self._has_news.wait(pause_s)
