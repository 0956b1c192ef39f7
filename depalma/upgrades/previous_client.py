"""What a client of the previous release needs. Programs and tasks that run through an upgrade contain one. [pure]"""

from __future__ import annotations

from collections.abc import Mapping


def is_previous_client(headers: Mapping[str, str]) -> bool:
    """Returns whether a request comes from a client of the previous release, which names no version."""
    return headers.get("User-Agent") == "depalma"
