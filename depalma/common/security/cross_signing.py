"""How agents and clients that trust an old CA come to trust the next one, even if the old one's key is lost.

A master with a certificate of the old CA signs the new CA. The signature is a comment line of `ca.crt`, which masters
hand to anybody: `# endorsed AUTHORITY MASTER SIGNATURE`, each in Base64. The lines of all replacements stay, oldest
first.
"""

from __future__ import annotations

import base64
import contextlib
import re
import socket
import ssl
from collections.abc import Iterable
from urllib.parse import urlsplit

from depalma.common.security.certificates import is_signed_by_master, sign_as_master

#: With this protocol a master sends its `ca.crt` unasked, so a client sends nothing to a server that it cannot verify.
ALPN = "depalma-authority/1"
_LINE = re.compile(r"^# endorsed (\S+) (\S+) (\S+)$", re.M)
_PEM = re.compile(r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----")
_PURPOSE = b"depalma: the next authority\0"
_ASK_S = 3.0
_MAX_BYTES = 1 << 20


def cas_in(bundle: str) -> list[bytes]:
    """Returns the certificates of a PEM text as DER. Errors: ValueError."""
    return [ssl.PEM_cert_to_DER_cert(pem) for pem in _PEM.findall(bundle)]


def comments_of(bundle: str) -> str:
    """Returns the comment lines of `ca.crt`, which are kept when its CAs are replaced."""
    return "".join(line + "\n" for line in bundle.splitlines() if line.startswith("#"))


def cross_sign(new: str, bundle: str, master_files: Iterable[bytes]) -> str:
    """Signs the `new` CA with the keys of masters, and returns the `# endorsed` lines for `ca.crt`.

    There is one line for each CA of `bundle` that has issued the certificate in one of the `master_files`.
    """
    (ca,) = cas_in(new)
    lines = {}
    for data in master_files:
        with contextlib.suppress(ValueError):  # a damaged file; another one will do
            master, signature = sign_as_master(data, _PURPOSE + ca)
            words = b" ".join(map(base64.b64encode, (ca, master, signature))).decode()
            for old in cas_in(bundle):
                if is_signed_by_master(_PURPOSE + ca, signature, master, old):
                    lines[old] = f"# endorsed {words}\n"
    return "".join(lines.values())


def successor(trusted: str, offered: str) -> str:
    """Returns the `ca.crt` to use instead of `trusted`; empty if `offered` proves no new CA.

    `offered` may come from anybody. Only those of its CAs are taken to which a chain of cross-signatures leads from a
    trusted one.
    """
    try:
        before, wanted = cas_in(trusted), cas_in(offered)
        reached, comments = list(before), comments_of(trusted)
        for line in _LINE.finditer(offered):
            ca, master, signature = map(base64.b64decode, line.groups())
            message = _PURPOSE + ca
            if ca not in reached and any(is_signed_by_master(message, signature, master, a) for a in reached):
                reached.append(ca)
                comments += line[0] + "\n"
    except ValueError:
        return ""
    kept = [ca for ca in wanted if ca in reached]
    return "" if set(kept) <= set(before) else comments + "".join(map(ssl.DER_cert_to_PEM_cert, kept))


def offered_at(url: str) -> str:
    """Fetches the `ca.crt` of the server at a base URL, unverified; empty if it offers none (blocking).

    Nothing is sent but the TLS handshake, so an impostor learns no secret.
    """
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
    unverified.set_alpn_protocols([ALPN])
    parts = urlsplit(url)
    with (
        contextlib.suppress(OSError),
        socket.create_connection((parts.hostname, parts.port or 443), _ASK_S) as plain,
        unverified.wrap_socket(plain) as secured,
        secured.makefile("rb") as stream,
    ):
        if secured.selected_alpn_protocol() == ALPN:
            return stream.read(_MAX_BYTES).decode("ascii", "ignore")
    return ""
