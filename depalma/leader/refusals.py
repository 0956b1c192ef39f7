"""The exception for a log command that the state has refused."""

from __future__ import annotations

from depalma.errors import Rejected
from depalma.state.commands import LogCommandRejected


class CommandRefused(Rejected):
    """`job` is the job that the state does not have, if that is the cause; else 0."""

    def __init__(self, outcome: LogCommandRejected) -> None:
        super().__init__(outcome.message, code=outcome.code)
        self.job = outcome.job
