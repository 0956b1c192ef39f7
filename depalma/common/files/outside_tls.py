"""The TLS context for every server that is not Depalma's own: indexes, registries, proxies, webhooks and mail."""

from __future__ import annotations

import re
import ssl
from typing import NamedTuple

#: For a server of packages whose certificate was rejected.
CERTIFICATE_ADVICE = "To trust this server, name a file with the certificate of its authority in SSL_CERT_FILE"


class Trust(NamedTuple):
    """What a user's settings trust beside the system's authorities."""

    authorities: tuple[str, ...] = ()  #: files with certificates
    #: The servers whose certificates are not checked, as uv's `allow-insecure-host` names them: `*`, or
    #: `[https://]HOST[:PORT][/PATH]`, whose path means nothing.
    insecure_hosts: tuple[str, ...] = ()

    def is_insecure(self, host: str, port: int | None) -> bool:
        """Returns whether the certificate of an https server is not checked. `port` is the one in its URL, if any."""
        names = {re.sub(r"^https://", "", one).partition("/")[0] for one in self.insecure_hosts}
        return "*" in self.insecure_hosts or not names.isdisjoint({host, f"{host}:{port}"})


def outside_context(only_cas: str | None = None) -> ssl.SSLContext:
    """Returns a context that checks a server's name, and trusts the system's CAs or those of `SSL_CERT_FILE`.

    With `only_cas`, a PEM text, it trusts these instead. Errors: ssl.SSLError.
    """
    context = ssl.create_default_context(cadata=only_cas)
    # Every Python is to accept what curl and Docker accept. From 3.13 on, the default refuses an authority without a
    # key usage, as `openssl req -x509` makes it. Before 3.13, it refuses a trusted authority that is not a root.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context
