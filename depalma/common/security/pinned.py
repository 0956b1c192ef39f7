"""TLS to a host whose own certificate the leader has named (ADR 0055)."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ssl import SSLContext


@lru_cache(maxsize=32)
def context_trusting(certificate: str) -> SSLContext:
    """Returns a client's context that accepts only this certificate, given as PEM."""
    import ssl  # It is slow to import, and many commands need none.

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.load_verify_locations(cadata=certificate)
    return context
