"""The tickets with which clients read and write blobs on this host. The leader issues them (docs/adr/0055)."""

from __future__ import annotations

import time
from dataclasses import dataclass, field

from depalma.common.blob_files.chunked_files import RESUMABLE_S
from depalma.model.protocols.blobs import TICKET_S, Admit


@dataclass
class _Ticket:
    digest: str
    is_for_writing: bool
    until_s: float = 0.0
    gives_way: bool = False
    written: set[int] = field(default_factory=set)


class Tickets:
    """Each ticket is good for one blob and one direction. Only the leader can prolong it; using it does not."""

    def __init__(self) -> None:
        self._tickets: dict[str, _Ticket] = {}

    def admit(self, order: Admit) -> None:
        """Accepts a new ticket, or prolongs one."""
        now_s = time.monotonic()
        # The leader asks what was written with a ticket for as long as the upload can be resumed.
        self._tickets = {
            secret: ticket
            for secret, ticket in self._tickets.items()
            if now_s < ticket.until_s + (RESUMABLE_S if ticket.is_for_writing else 0.0)
        }
        ticket = self._tickets.setdefault(order.ticket, _Ticket(order.digest, order.is_for_writing))
        ticket.until_s, ticket.gives_way = now_s + TICKET_S, order.gives_way

    def gives_way(self, secret: str) -> bool:
        """Returns whether a ticket is for background reads, which yield to all other transfers."""
        return secret in self._tickets and self._tickets[secret].gives_way

    def allows(self, secret: str, digest: str, *, writing: bool) -> bool:
        """Returns whether a ticket is unexpired, and was issued for this blob and this direction."""
        ticket = self._tickets.get(secret)
        if ticket is None or ticket.until_s < time.monotonic():
            return False
        return ticket.digest == digest and ticket.is_for_writing == writing

    def note_written(self, secret: str, numbers: list[int]) -> None:
        """Records that these chunks came with a ticket and were verified."""
        if secret in self._tickets:
            self._tickets[secret].written.update(numbers)

    def written(self, secret: str) -> list[int]:
        """Returns the chunks that have come with a ticket."""
        return sorted(self._tickets[secret].written) if secret in self._tickets else []
