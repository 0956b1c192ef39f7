"""Warns each attempt whose card has an older driver than the CUDA of its image."""

from __future__ import annotations

from collections.abc import Callable

from depalma.agent.attempt_listener import AttemptListener
from depalma.agent.core import events as ev
from depalma.model.driver_requirements import compatibility_warning

_TOPIC = "older driver"


class ImageWarnings(AttemptListener):
    """`deliver` takes events for the core."""

    def __init__(self, deliver: Callable[[ev.AnyEvent], None]) -> None:
        self._deliver = deliver

    async def started(self, attempt: ev.LocalAttempt) -> None:
        """Shows the warning while the attempt runs."""
        if text := _warning(attempt):
            self._deliver(ev.WarnUser(attempt.ref, _TOPIC, text))

    def ended(self, attempts: dict[ev.LocalAttempt, float]) -> None:
        """Adds the warning to attempts that ended too soon for `started`, as on a failing import."""
        for attempt in attempts:
            if text := _warning(attempt):
                attempt.warnings[_TOPIC] = text


def _warning(attempt: ev.LocalAttempt) -> str:
    spec = attempt.job.spec
    if spec.image is None or not (cards := attempt.argument.cards) or cards[0].driver is None:
        return ""
    return compatibility_warning(spec.image, spec.env, cards[0].driver)
