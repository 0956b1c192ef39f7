"""Finds which servers of packages the user's settings trust, and tells uv. It needs no library that a task lacks.

uv reads none of pip's settings, and Depalma's own downloads read none of either.
"""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from typing import Any

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.indexes import Indexes, pip_setting, trusted_hosts
from depalma.client.project.uv_files import machine_settings, merged
from depalma.common.files.outside_tls import Trust, outside_context


def trust_of(settings: dict[str, Any], named: Indexes, watched: WatchedFiles) -> Trust:
    """Returns what a project's `settings` for uv, its other indexes, and this machine's uv and pip trust together.

    Errors: ConfigError.
    """
    of_uv = merged(settings, machine_settings(watched)).get("allow-insecure-host")
    hosts = [
        *(host for host in (of_uv if isinstance(of_uv, list) else ()) if isinstance(host, str)),
        *os.environ.get("UV_INSECURE_HOST", "").split(),
        *trusted_hosts(pip_setting("trusted-host", watched)),
        *named.trusted,
    ]
    cert = os.path.abspath(os.path.expanduser(pip_setting("cert", watched)))
    return Trust((cert,) if os.path.isfile(cert) else (), tuple(dict.fromkeys(hosts)))


def variables_for_uv(trust: Trust, directory: Path) -> dict[str, str]:
    """Returns the variables that make uv trust the same. They may name a new file in `directory`. Errors: OSError."""
    variables = {"UV_INSECURE_HOST": " ".join(trust.insecure_hosts)} if trust.insecure_hosts else {}
    own_file = os.environ.get("SSL_CERT_FILE", "")
    if set(trust.authorities) <= {own_file}:
        return variables
    # pip adds its `cert` to the system's authorities, but for uv this variable replaces them. So the file has both.
    texts = [Path(file).read_bytes() for file in (*trust.authorities, own_file) if os.path.isfile(file)]
    if not (own_file or os.environ.get("SSL_CERT_DIR")):
        texts += [ssl.DER_cert_to_PEM_cert(one).encode() for one in outside_context().get_ca_certs(binary_form=True)]
        if of_system := ssl.get_default_verify_paths().capath:  # `get_ca_certs` does not list those in a directory.
            variables["SSL_CERT_DIR"] = of_system
    bundle = directory / "authorities.pem"
    bundle.write_bytes(b"\n".join(texts))
    return variables | {"SSL_CERT_FILE": str(bundle)}
