"""Makes requests idempotent: a retry with the same id changes nothing, and gets the same answer. [pure]

A client whose request times out cannot tell whether it was applied, so it retries. The answers cannot be kept for ever,
yet a request whose answer was evicted must not be applied a second time. So an id may carry the state version that its
sender had seen before the first attempt (`with_seen`). The request can only have been applied at a later version. If
all answers since that version are still cached, an unknown id is certainly new; otherwise the request is refused. A
timestamp would not do, because clients have clocks of their own.

The cache has two generations, so that eviction costs nothing per request. Answers go into the younger one. When that is
an hour old by the times of the log commands, or has half of `LIMIT` answers, it replaces the older one.
"""

from __future__ import annotations

from msgspec import Struct

from depalma.errors import Rejected
from depalma.model.text.characters import ascii_int, is_ascii_digits

KEEP_S = 3600.0
#: Most answers kept, both generations together.
LIMIT = 200_000
#: Between an id and the version that its sender had seen; ids are printable.
_SEEN = "\0"

Answer = int | tuple[int, ...] | None


class ForgottenAnswer(Rejected):
    """An answer may have been given and is not kept any more."""

    def __init__(self) -> None:
        super().__init__(
            "whether this request was done before is not remembered any more: it is too long ago, or too many came"
            " since. Look, and send it as a new one if it was not",
            code="request_forgotten",
        )


class KnownAnswer(Struct, frozen=True, gc=False, array_like=True):
    """The answer that was given."""

    value: Answer


def with_seen(request: str, version: int) -> str:
    """Returns a request id that also carries the state version which its sender had seen before the first attempt."""
    return f"{request}{_SEEN}{version}"


class RequestDedup:
    """Answers by request; a request is named by its kind and its id."""

    __slots__ = ("complete_from", "now", "older", "repeated", "since", "younger", "younger_from")

    def __init__(self) -> None:
        self.younger: dict[str, Answer] = {}
        self.older: dict[str, Answer] = {}
        self.since = 0.0  #: the time at which the younger generation began
        self.now = 0  #: the state version (not a time) of the log command being applied
        self.repeated = 0  #: the last version at which a request turned out to be a retry
        self.younger_from = 0  #: version with which the younger generation began
        self.complete_from = 0  #: all answers of this version and later ones are here

    def find(self, kind: str, request: str) -> KnownAnswer | None:
        """Returns the cached answer if the request is a retry; None if it is new or has no id.

        Call it before changing anything. Errors: ForgottenAnswer if the request may have been answered and evicted.
        """
        if not request:
            return None
        known = self.peek(kind, request)
        if known is not None:
            self.repeated = self.now
        elif self._may_be_forgotten(request):
            raise ForgottenAnswer
        return known

    def peek(self, kind: str, request: str) -> KnownAnswer | None:
        """Returns a request's cached answer, if any. Unlike `find` it changes nothing, so it is safe outside a log
        command.
        """
        key = f"{kind}:{request}"
        for generation in (self.younger, self.older):
            if key in generation:
                return KnownAnswer(generation[key])
        return None

    def _may_be_forgotten(self, request: str) -> bool:
        """Returns whether answers have been evicted since the version that the request's sender had seen."""
        _, says, seen = request.rpartition(_SEEN)
        return bool(says) and is_ascii_digits(seen) and ascii_int(seen) + 1 < self.complete_from

    def keep(self, kind: str, request: str, value: Answer, at: float) -> None:
        """Caches the answer to a request that has an id, first rotating the generations if the younger is
        old or full."""
        if not request:
            return
        if not self.younger:
            self.since, self.younger_from = at, self.now
        elif at - self.since >= KEEP_S or len(self.younger) >= LIMIT // 2:
            self.older, self.younger, self.since = self.younger, {}, at
            self.complete_from, self.younger_from = self.younger_from, self.now
        self.younger[f"{kind}:{request}"] = value
