"""Holds attempts back until their needs are on this host, and knows which code is here. [pure]"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from depalma.agent.core import events as ev
from depalma.agent.core.attempt_book import AttemptBook
from depalma.agent.core.events import Action, LocalAttempt
from depalma.agent.core.needs import CodeNeed, Need, needs_of_attempt
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault


class Preparation:
    """Has each need prepared once. `on_ready` gets every attempt that lacks nothing but a slot."""

    def __init__(self, book: AttemptBook, on_ready: Callable[[LocalAttempt], None], actions: list[Action]) -> None:
        self._book = book
        self._on_ready = on_ready
        self._actions = actions
        self.needs: dict[Need, list[LocalAttempt] | None] = {}  #: who waits for each; None = it is prepared
        self.code_index = 0
        self._code_digests: dict[int, str] = {0: ""}

    def forget_waiting(self) -> None:
        """Keeps only what is prepared, at the end of an incarnation."""
        self.needs = {need: None for need, waiting in self.needs.items() if waiting is None}

    def await_needs(self, attempt: LocalAttempt) -> None:
        """Makes an attempt wait for its needs: the code, blobs and the like that must be on this host first."""
        for need in needs_of_attempt(attempt.argument, attempt.job.needs):
            self._await_need(need, attempt)
        if not attempt.missing_needs:
            self._ready(attempt)

    def _await_need(self, need: Need, attempt: LocalAttempt) -> None:
        """Makes an attempt wait for one prerequisite, such as a blob, unless it is already there.

        The first attempt that waits has the driver prepare it.
        """
        if need not in self.needs:
            self.needs[need] = []
            self._actions.append(ev.Prepare(need))
        waiting = self.needs[need]
        if waiting is not None:
            waiting.append(attempt)
            attempt.missing_needs += 1

    def on_prepared(self, event: ev.Prepared) -> None:
        """Notes that a prerequisite such as a blob is ready, and queues the attempts that lacked only that."""
        if isinstance(event.need, CodeNeed):
            self._code_digests[event.need.index] = event.digest
        waiting = self.needs.pop(event.need, None) or []
        if event.need.stays_prepared:
            self.needs[event.need] = None
        for attempt in waiting:
            attempt.missing_needs -= 1
            if event.roster:
                attempt.argument = msgspec.structs.replace(attempt.argument, roster=event.roster)
        for attempt in waiting:
            if not attempt.missing_needs and attempt.state == "preparing":
                self._ready(attempt)

    def on_unprepared(self, event: ev.Unprepared) -> None:
        """Returns the attempts that wait for a failed need to the leader, or fails them if no host could prepare it."""
        for attempt in self.needs.pop(event.need, None) or []:
            if attempt.state == "preparing":
                attempt.state = "dropped"
                outcome, code = ("failed", event.error_code) if event.for_good else ("returned", "")
                self._book.report_unstarted(attempt, outcome, event.error, code, event.fault)

    def on_evicted(self, event: ev.Evicted) -> None:
        """Forgets that a prerequisite such as a blob is on this host, so that it is prepared again when needed."""
        if self.needs.get(event.need, ()) is None:
            del self.needs[event.need]

    def _ready(self, attempt: LocalAttempt) -> None:
        """Queues an attempt whose needs are prepared, unless the host's code differs or its gang has yet to meet."""
        job = attempt.job
        expected = job.template.tree_digest
        if expected and self._code_digests.get(job.code_index, expected) != expected:
            text = (
                f"the code at index {job.code_index} is that of another log ({self._code_digests[job.code_index][:12]})"
            )
            self._book.report_unstarted(
                attempt, "returned", f"{text}, expected {expected[:12]}", fault=Fault(faults.NOT_READY)
            )
            self.reset_code(text)
            return
        # The rendezvous comes last, so that no member's program waits while another member fetches files.
        if job.spec.hosts and attempt.argument.roster is None:
            self._await_need(attempt.rendezvous_need, attempt)
            return
        attempt.state = "waiting"
        self._on_ready(attempt)

    def reset_code(self, reason: str) -> None:
        """Begins at code index 0 again: the code directory was filled from another cluster's log."""
        if self.code_index:
            self.code_index = 0
            self._code_digests = {0: ""}
            self.needs = {
                need: who for need, who in self.needs.items() if who is not None or not isinstance(need, CodeNeed)
            }
            self._actions += [ev.ResetCode(), ev.Reconnect(reason)]
