"""Reads the name of a cluster in the certificates that release 0.1 has issued. [pure]"""

from __future__ import annotations

from urllib.parse import quote


def first_uri_host(cluster: str) -> str:
    """Returns the host part of the URIs in those certificates, which need not be a domain name."""
    return quote(cluster, safe="")
