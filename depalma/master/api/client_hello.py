"""Recognises browsers by the beginning of their TLS ClientHello. [pure]

A browser that is asked for a client certificate makes its user choose one, so the listener does not ask browsers. The
guess grants no rights: a client that is taken for a browser only loses the chance to show a certificate.
"""

from __future__ import annotations

HELLO_BYTES = 1024
#: The offset of the session id: after the headers of record and handshake, the version and the random bytes.
_SESSION_AT = 5 + 4 + 2 + 32
_DELEGATED_CREDENTIALS = b"\x00\x22"


def is_of_browser(hello: bytes) -> bool:
    """Returns whether a TLS ClientHello comes from a browser.

    Chromium and Safari list a reserved (GREASE) cipher suite first, and Firefox offers delegated credentials. OpenSSL,
    which agents use, does neither. Both signs come early, so the first packet is enough.
    """
    suites = _after(hello, _SESSION_AT, 1)
    first = hello[suites + 2 : suites + 4]
    if len(first) == 2 and first[0] == first[1] and first[0] & 0x0F == 0x0A:
        return True
    extension = _after(hello, _after(hello, suites, 2), 1) + 2
    while extension < len(hello):
        if hello.startswith(_DELEGATED_CREDENTIALS, extension):
            return True
        extension = _after(hello, extension + 2, 2)
    return False


def _after(data: bytes, place: int, length_bytes: int) -> int:
    """Returns the offset after the field at `place`, which begins with a length prefix of `length_bytes`."""
    return place + length_bytes + int.from_bytes(data[place : place + length_bytes])
