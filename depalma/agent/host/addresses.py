"""The network addresses of this host."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from ipaddress import ip_address

import psutil

#: Each address that fails may cost the whole time limit of a probe.
_MOST_OFFERED = 6


def interfaces() -> dict[str, str]:
    """Returns the interface of each address."""
    return {
        entry.address: name
        for name, entries in psutil.net_if_addrs().items()
        for entry in entries
        if entry.family in (socket.AF_INET, socket.AF_INET6)
    }


def offered_addresses(preferred: Sequence[str]) -> list[str]:
    """Returns where other hosts may reach this one: those of `preferred` that it has, then IPv4, then IPv6."""
    own = interfaces()
    others = [each for each in own if not (ip_address(each).is_loopback or ip_address(each).is_link_local)]
    ordered = [each for each in preferred if each in own] + sorted(others, key=lambda each: ip_address(each).version)
    return list(dict.fromkeys(ordered))[:_MOST_OFFERED]
