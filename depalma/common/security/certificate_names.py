"""Whom a certificate names: one URI, `depalma://CLUSTER/ROLE/NAME` (docs/adr/0007, 0011).

It needs the standard library only, as an agent's monitor uses it too.
"""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import unquote

from depalma.upgrades.certificate_names import first_uri_host

MASTER, HOST = "master", "host"
#: How the common name of a cluster's CA begins, in every release.
CA_NAME_PREFIX = "Depalma "
_PREFIX = "depalma://"


def names_in(certificate: Any) -> list[str]:
    """Returns the URIs in a certificate, as `getpeercert` returns it."""
    found = certificate.get("subjectAltName", ()) if isinstance(certificate, dict) else ()
    return [value for kind, value in found if kind == "URI"]


def is_cluster_ca(certificate: Any) -> bool:
    """Returns whether Depalma has made a CA's certificate, as `get_ca_certs` returns it."""
    attributes = [attribute for part in certificate["subject"] for attribute in part]
    return any(key == "commonName" and value.startswith(CA_NAME_PREFIX) for key, value in attributes)


def role_of(certificate: Any) -> str:
    """Returns the role of a certificate's owner, master or host; empty unless it has exactly one URI of ours."""
    names = names_in(certificate)
    parts = names[0].removeprefix(_PREFIX).split("/") if len(names) == 1 and names[0].startswith(_PREFIX) else []
    return parts[1] if len(parts) == 3 and all(parts) else ""


def uri_hosts(cluster: str) -> tuple[str, str]:
    """Returns the host part of a cluster's certificate URIs, and the other form of it that certificates may have.

    Go's TLS library refuses a whole certificate if that part is no domain name, so other names are written in hex.
    """
    is_domain = re.fullmatch(r"[\w~-]+(\.[\w~-]+)*", cluster, re.ASCII)
    labels = [cluster] if is_domain else [*re.findall(".{1,62}", cluster.encode().hex()), "hex"]
    return ".".join(labels), first_uri_host(cluster)


def host_in(certificate: Any, cluster: str) -> str:
    """Returns the host of the cluster that a certificate is for; empty if it is for none."""
    if role_of(certificate) != HOST:
        return ""
    its_cluster, _, name = names_in(certificate)[0].removeprefix(_PREFIX).split("/")
    return unquote(name) if its_cluster in uri_hosts(cluster) else ""
