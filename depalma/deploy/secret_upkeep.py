"""Keeps the administrator's directory of secrets in step with the cluster.

Otherwise `cluster up` could send outdated secrets, or send secrets to a stolen machine.
"""

from __future__ import annotations

import contextlib
from functools import partial
from pathlib import Path

from depalma.client import api_call
from depalma.client.decoding import decoded
from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import Endpoints
from depalma.client.routes import trust as trust_routes
from depalma.common.config import ClusterConfig, MasterConfig
from depalma.common.files import whole_files
from depalma.common.files.durable import replace_file
from depalma.common.joining import common_tokens
from depalma.common.security import secret_files
from depalma.common.security.certificates import CA_FILE, CertificateFiles
from depalma.common.security.trust import BadCA, Trust
from depalma.errors import ConfigError, DepalmaError
from depalma.model.machines.hosts import TrustView
from depalma.model.protocols.http_headers import UPGRADER
from depalma.model.text import saved_text

#: The plan of a replacement of secrets that has not ended.
ROTATION_FILE = ".rotation"
#: A line for each machine: `agent NAME`, as the masters last said, or `master ID ADDRESS`.
REVOKED_FILE = "revoked"
_ASK_S = 5.0


def read_secret(file: Path) -> str:
    """Returns the token in a file. Errors: ConfigError."""
    try:
        return saved_text.secret_of(whole_files.read(file), file)
    except OSError as error:
        raise ConfigError(f"{file}: cannot be read: {error.strerror}; if it is lost, copy a master's here") from error


def refresh(config: ClusterConfig, directory: Path) -> None:
    """Renews the masters' certificates in the administrator's directory of secrets, where that is due.

    If a leader answers, it also updates the agents' token and the list of revoked hosts there. Errors: ConfigError.
    """
    if (directory / ROTATION_FILE).exists():
        raise ConfigError(
            f"{directory}: a replacement of secrets was interrupted; finish it: depalmactl cluster rotate"
        )
    for master in config.masters:
        with contextlib.suppress(ConfigError, OSError):  # A bad file is reported later, where it is needed.
            files = CertificateFiles.of(directory, config.cluster, master.id, renew_for=master.host)
            secret_files.keep_renewed(files, master.id)
    view = _ask(config, directory)
    if view is None:
        return
    secret, token = read_secret(directory / "raft.secret").encode(), read_secret(directory / "agent.token")
    present = common_tokens(secret, token, view.revoked_tokens)[-1]
    if present != token:
        replace_file(directory / "agent.token", f"{present}\n".encode())
    masters = [line for line in _lines(directory) if line.startswith("master ")]
    _write(directory, [*masters, *(f"agent {name}" for name in view.revoked)])


def revoked(config: ClusterConfig, directory: Path) -> set[tuple[str, str]]:
    """Returns the role and name of each revoked master or agent that the cluster file still lists."""
    lines = _lines(directory)
    masters = {("master", master.id) for master in config.masters if _line(master) in lines}
    return masters | {("agent", host.name) for host in config.hosts if f"agent {host.name}" in lines}


def note_revoked(directory: Path, master: MasterConfig) -> None:
    """Notes that the machine of a master must get no secrets any more."""
    _write(directory, sorted({*_lines(directory), _line(master)}))


def _ask(config: ClusterConfig, directory: Path) -> TrustView | None:
    """Returns the cluster's view of certificates and revocations, or None if it cannot be had."""
    try:
        endpoints = Endpoints([config.url(master) for master in config.masters], UPGRADER)
        trust = Trust(directory / CA_FILE)
        pool = ConnectionPool(endpoints, read_secret(directory / "token"), deadline_s=_ASK_S, trust=trust)
        with contextlib.closing(pool):
            answer = api_call.run(trust_routes.trust(), partial(pool.call_once, deadline_s=_ASK_S))
    except DepalmaError, BadCA:  # The cluster does not run yet, or has an older release.
        return None
    return decoded(answer, TrustView)


def _line(master: MasterConfig) -> str:
    """Returns the line for a master in the file of revoked machines."""
    return f"master {master.id} {master.host}"


def _lines(directory: Path) -> list[str]:
    """Returns the lines of the file of revoked machines."""
    file = directory / REVOKED_FILE
    return file.read_text(errors="replace").splitlines() if file.exists() else []


def _write(directory: Path, lines: list[str]) -> None:
    """Replaces the file of revoked machines, if its lines differ."""
    if lines != _lines(directory):
        replace_file(directory / REVOKED_FILE, "".join(line + "\n" for line in lines).encode())
