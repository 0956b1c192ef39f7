"""Finds a listening socket in the kernel's tables, which its server does not notice."""

from __future__ import annotations

import contextlib
import ipaddress
import struct

_LISTEN = "0A"


def is_listening(port: int) -> bool:
    """Returns whether the tables show a server on this port of localhost. Only a connection can prove that none is."""
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with contextlib.suppress(OSError), open(table, encoding="ascii") as lines:
            next(lines, None)
            for line in lines:
                _, local, _, state, *_ = line.split()
                if state != _LISTEN:  # Listeners come first, and a busy host has many more lines.
                    break
                address, _, number = local.partition(":")
                if int(number, 16) == port and _takes_localhost(address):
                    return True
    return False


def _takes_localhost(digits: str) -> bool:
    """Returns whether an address in the hexadecimal form of /proc/net/tcp is localhost or the wildcard."""
    words = (int(digits[start : start + 8], 16) for start in range(0, len(digits), 8))
    address = ipaddress.ip_address(b"".join(struct.pack("=I", word) for word in words))
    return address.is_unspecified or str(address) in ("127.0.0.1", "::1")
