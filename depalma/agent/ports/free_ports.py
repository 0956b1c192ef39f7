"""Finds free TCP ports for tasks.

A task binds its port itself, perhaps minutes after it got the number. So the numbers lie outside the range from which
the kernel serves outgoing connections, and none is handed out again before all others have had their turn.
"""

from __future__ import annotations

import errno
import itertools
import random
import socket
from collections.abc import Container, Iterator
from functools import cache
from pathlib import Path

#: Above the ports of common servers, and below those of torchrun (29400, 29500) and of Kubernetes.
_PORTS = range(20_000, 29_000)
_EPHEMERAL_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")
#: If the kernel's range leaves fewer of our ports than this, it cannot be avoided.
_ENOUGH = 1000


def free_port(taken: Container[int] = ()) -> int:
    """Returns a port that is bound on no address of this host, and is not `taken`. Errors: OSError."""
    for port in itertools.islice(_candidates(), len(_PORTS)):
        if port not in taken and _can_bind(port):
            return port
    raise OSError(errno.EADDRINUSE, f"no port from {_PORTS[0]} to {_PORTS[-1]} is free on this host")


@cache
def _candidates() -> Iterator[int]:
    """Returns the endless cycle of ports to try, shared by all calls, outside the kernel's ephemeral range."""
    try:
        low, high = map(int, _EPHEMERAL_RANGE.read_text().split())
    except OSError:  # Some containers hide it.
        low = high = 0
    ports = [port for port in _PORTS if not low <= port <= high]
    if len(ports) < _ENOUGH:
        ports = list(_PORTS)
    random.shuffle(ports)  # Several agents may share a machine.
    return itertools.cycle(ports)


def _can_bind(port: int) -> bool:
    family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET
    with socket.socket(family) as probe:
        if family == socket.AF_INET6:
            probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        try:
            probe.bind(("", port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return False
    return True
