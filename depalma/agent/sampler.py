"""Tells the agent's features which attempts run, and asks the monitor for their processes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple

from depalma.agent.attempt_listener import AttemptListener, Running
from depalma.agent.core import events as ev
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor.clock import boottime
from depalma.agent.pace import until_wakeup_s
from depalma.agent.runner import Runner
from depalma.model import AttemptRef

_MONITOR_S = 30.0


class AttemptPids(NamedTuple):
    """The processes of a running attempt."""

    own: list[int]  #: the main process comes first
    all: list[int]  #: with those of its exec sessions


class Sampler:
    """Calls the `listeners`, and answers whoever needs the processes of attempts."""

    def __init__(self, core: AgentCore, runner: Runner) -> None:
        self.listeners: tuple[AttemptListener, ...] = ()
        self._core = core
        self._runner = runner
        self._next_question = 1
        self._waiting: dict[asyncio.Future[msg.ProcessList], int] = {}  #: each with the number of its question

    def running(self) -> list[Running]:
        """Returns the attempts that run now."""
        now = boottime()
        return [
            Running(each.queue[0], each, (each.suspended_since_s if each.suspended else now) - each.head_since_s)
            for each in self._core.executors.by_id.values()
            if each.queue and each.ready
        ]

    async def watch(self, listener: AttemptListener, spawn: Callable[[Coroutine[Any, Any, None]], object]) -> None:
        """Tells one listener of starts and samples until cancelled."""
        # With its executor, since an attempt starts anew if a worker declines it, or dies before it has read it.
        seen: set[tuple[ev.LocalAttempt, int]] = set()
        while True:
            await asyncio.sleep(until_wakeup_s())
            running = self.running()
            before, seen = seen, {(each.attempt, each.executor.id) for each in running}
            for attempt, _ in seen - before:
                spawn(listener.started(attempt))
            with contextlib.suppress(TimeoutError):  # The driver replaces a monitor that does not answer.
                await listener.sampled(running)

    def tell_ends(self, event: ev.AnyEvent) -> None:
        """Tells the listeners of the attempts that have ended by an event of the runner."""
        if isinstance(event, ev.AttemptsEnded):
            ended = {
                attempt: (report.finished_at or 0.0) - (report.started_at or 0.0)
                for report in event.reports
                if (attempt := self._core.attempts.get((report.job, report.task, report.attempt)))
            }
        elif isinstance(event, ev.WorkerEnded) and (worker := self._core.executors.by_id.get(event.worker)):
            ended = {each: boottime() - worker.head_since_s for each in worker.queue if each.ref not in event.unread}
        else:
            return
        for listener in self.listeners:
            listener.ended(ended)

    async def processes(self) -> dict[AttemptRef, AttemptPids]:
        """Returns the processes of all running attempts, as listed by the monitor after this call began.

        Errors: TimeoutError if the monitor does not answer.
        """
        loop, runner = asyncio.get_running_loop(), self._runner
        if self._next_question not in self._waiting.values():
            loop.call_soon(self.ask_monitor)  # All who ask in this turn of the loop share one question.
        answer: asyncio.Future[msg.ProcessList] = loop.create_future()
        self._waiting[answer] = self._next_question
        answer.add_done_callback(self._waiting.pop)
        async with asyncio.timeout(_MONITOR_S):
            await answer
        for worker in list(runner.workers.values()):
            runner.read_answers(worker)  # The worker may have gone on to a task of another job.
        found: dict[AttemptRef, AttemptPids] = {}
        for key, pids in answer.result().pids_by_key:
            if ref := runner.attempt_of(key):
                found.setdefault(ref, AttemptPids(pids, [])).all.extend(pids)
        return found

    def ask_monitor(self) -> None:
        """Asks the monitor to list the processes. Call it again for a new monitor, which knows no open question."""
        self._runner.link.send(msg.ListProcesses(self._next_question))
        self._next_question += 1
        self._runner.link.flush()

    def take_answer(self, answer: msg.ProcessList) -> None:
        """Takes the monitor's answer, which also serves for all earlier questions."""
        for waiting, question in self._waiting.items():
            if question <= answer.number and not waiting.done():
                waiting.set_result(answer)
