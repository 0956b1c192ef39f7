"""The events at which a job may ask for mail, and the addresses that it may name. [pure]"""

from __future__ import annotations

import re
from collections.abc import Iterable

from depalma.model.text.characters import ascii_lower

#: The webhook whose outbox holds the mail. Users cannot give such a name.
MAIL_WEBHOOK = "@mail"
MAX_RECIPIENTS = 10
#: Slurm's words. There is nothing to stage out here.
_OF_ALL = ("begin", "end", "fail", "requeue", "invalid_depend")
TYPES = (
    *_OF_ALL, "all", "none", "time_limit", "time_limit_50", "time_limit_80", "time_limit_90", "array_tasks",
    "stage_out",
)  # fmt: skip


def is_address(text: str) -> bool:
    """Returns whether a text is a mail address. The domain may be left out."""
    return bool(re.fullmatch(r"[\w+'-]+(\.[\w+'-]+)*(@[\w-]+(\.[\w-]+)*)?", text, re.ASCII))


def _words(mail_type: Iterable[str]) -> list[str]:
    return ascii_lower(" ".join(mail_type)).replace(",", " ").split()


def types_of(mail_type: Iterable[str]) -> frozenset[str]:
    """Returns the events of a job's `mail_type` in lower case, with those that `all` stands for."""
    words = frozenset(_words(mail_type))
    return words.union(_OF_ALL) if "all" in words else words


def checked_types(given: Iterable[str]) -> tuple[str, ...]:
    """Returns the `mail_type` for texts such as `END,fail`. The word `none` adds nothing. Errors: ValueError."""
    words = _words(given)
    if unknown := set(words).difference(TYPES):
        raise ValueError(f"{min(unknown)[:200]!r} given; allowed: {', '.join(TYPES)}")
    return tuple(word for word in dict.fromkeys(words) if word != "none")


def recipients_of(text: str) -> list[str]:
    """Parses a comma-separated list of mail addresses. Errors: ValueError."""
    found = [one.strip() for one in text.split(",")]
    if len(found) > MAX_RECIPIENTS or not all(len(one) < 255 and is_address(one) for one in found):
        raise ValueError(f"{text[:200]!r} given; allowed: up to {MAX_RECIPIENTS} addresses such as ann@example.org")
    return found


def server_of(text: str) -> tuple[str, int] | None:
    """Returns host and port of the setting `smtp`; None if it is malformed."""
    match = re.fullmatch(r"((?:[\w-]{1,63}\.)*[\w-]{1,63}|\[[0-9a-fA-F:.]+\])(?::([0-9]{1,5}))?", text, re.ASCII)
    return (match[1].strip("[]"), int(match[2] or 25)) if match and 0 < int(match[2] or 25) < 65536 else None
