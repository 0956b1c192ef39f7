"""What a write will do, as a master tells it before it is done."""

from __future__ import annotations

from msgspec import Struct


class Preview(Struct, frozen=True, kw_only=True):
    """The answer to a write with `?dry_run=1`, in whole sentences. Without `will` and `loses`, nothing would happen."""

    will: list[str] = []  #: what will happen, to whose work, and what follows from it
    loses: list[str] = []  #: what will be lost for good
    will_not: list[str] = []  #: what was asked for and will not happen, each with its reason
    line: str = ""  #: the exact line that will run, if the write runs one
    jobs: list[int] = []  #: all jobs that will be affected, named or not
    affects_others: bool = False  #: some of those are not the caller's own
    digest: str  #: With `?shown=DIGEST`, the write is refused if what matters in this answer has changed.
