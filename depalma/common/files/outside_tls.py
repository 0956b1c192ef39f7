"""The TLS context for every server that is not Depalma's own: indexes, registries, proxies, webhooks and mail."""

from __future__ import annotations

import ssl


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
