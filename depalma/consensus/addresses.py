"""Resolves host names that have several addresses, such as one of IPv4 and one of IPv6, of which not all may work."""

from __future__ import annotations

import asyncio
import errno
import logging
import socket

logger = logging.getLogger(__name__)


async def own_addresses(host: str) -> list[str]:
    """Returns the addresses of a host name that this machine can listen on; all addresses if it can listen on none.

    Errors: OSError.
    """
    found = await _addresses(host)
    own = [address for address in found if _is_own(address)] or found
    for address in set(found) - set(own):
        logger.warning("%s also has the address %s, which this machine lacks: nothing listens there", host, address)
    return own


async def address_to_dial(host: str, failures: int) -> str:
    """Returns the address for the next connection attempt, which is another one after each failure.

    An address that never answers would otherwise use up every attempt's timeout, and the host's other addresses would
    never be tried. Errors: OSError.
    """
    found = await _addresses(host) if failures else [host]
    return found[failures % len(found)]


async def _addresses(host: str) -> list[str]:
    """Resolves a host name to its distinct numeric addresses. A numeric address is returned without a look-up."""
    if ":" in host or host.replace(".", "").isdecimal():
        return [host]
    found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    # `getnameinfo` keeps the interface of a link-local address, as in `fe80::1%eth0`.
    numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
    return list(dict.fromkeys(socket.getnameinfo(entry[4], numeric)[0] for entry in found))


def _is_own(address: str) -> bool:
    """Returns whether an interface of this machine has the address, by trying to bind a socket to it."""
    try:
        family, kind, _, _, place = socket.getaddrinfo(address, 0, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(place)
    except OSError as error:
        return error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
    return True
