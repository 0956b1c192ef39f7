"""Keeps the arguments of `exec` and the paths of webhooks out of events, from the first user on. [pure]

Until then all who read events are administrators, and events must be those that masters of release 0.1 make.
"""

from __future__ import annotations

import re
from collections import deque
from typing import Final

from msgspec.structs import replace

from depalma.master.state.event_log import EventLog, EventRecord

SHELL: Final = "a shell"
_URL = re.compile(r"(https?://[^/?\s]*)[/?]\S*")


def program_of(command: str) -> str:
    """Returns the first word of a command line; of `NAME=VALUE` the name."""
    return command if command == SHELL else command.partition(" ")[0].partition("=")[0]


def without_paths(text: str) -> str:
    """Returns a text with each URL cut after its port: for many services the path is the key."""
    return _URL.sub(r"\1", text)


_CUTS: Final = {
    "task.visited": ("command", program_of),
    "webhook.added": ("url", without_paths),
    "webhook.failing": ("error", without_paths),
}


def cut_earlier_events(events: EventLog) -> None:
    """Redacts command arguments and URL paths, which may hold secrets, in the events from before the first user."""
    events.records = deque(_cut(record) if record.kind in _CUTS else record for record in events.records)


def _cut(record: EventRecord) -> EventRecord:
    """Returns a copy of an event record in which the one detail that may hold a secret is redacted."""
    (key, cut), detail = _CUTS[record.kind], record.detail or {}
    return replace(record, detail={**detail, key: cut(str(detail.get(key, "")))})
