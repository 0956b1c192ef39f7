"""How a job asks for mail. [pure]

It does so by variables and not by fields of its spec: masters and agents of every release can read those.
"""

from __future__ import annotations

import re

from depalma.model.characters import ascii_lower

MAIL_TYPE, MAIL_USER = "DEPALMA_MAIL_TYPE", "DEPALMA_MAIL_USER"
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


def types_of(text: str) -> frozenset[str]:
    """Parses a value of `--mail-type` into its words in lower case, and adds those that `all` stands for."""
    words = frozenset(ascii_lower(text).replace(",", " ").split())
    return words.union(_OF_ALL) if "all" in words else words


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
