"""Creates, renews and replaces the files in a cluster's folder of secrets: tokens, keys and certificates.

Every file has mode 0600 and is written under a temporary name and then renamed, so that a running master never reads a
partial one. Only the functions that renew or replace something overwrite existing files.
"""

from __future__ import annotations

import os
import secrets
import tempfile
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING

from msgspec import Struct

from depalma.errors import ConfigError
from depalma.security import certificates
from depalma.security.certificates import (
    AUTHORITY_FILE,
    AUTHORITY_KEY_FILE,
    AUTHORITY_WANTS_TLS,
    HOSTS_FILE,
    HOSTS_KEY_FILE,
    Authority,
    member_file,
)
from depalma.security.pem_files import read_pem

if TYPE_CHECKING:
    from cryptography import x509

_NO_ADDRESSES: Mapping[str, str] = MappingProxyType({})
TOKEN_FILES = ("token", "agent.token", "raft.secret")


class FileChange(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What was done to one file."""

    file: str
    action: str  #: made, kept, renewed, replaced
    expires_at: float | None = None  #: of a certificate; seconds since 1970
    problem: str = ""  #: why masters will refuse a certificate that was kept


def prepare(
    folder: Path,
    cluster: str,
    master_ids: Iterable[str],
    *,
    renew_within_days: float | None = None,
    addresses: Mapping[str, str] = _NO_ADDRESSES,
    api_tls: bool = False,
) -> list[FileChange]:
    """Creates missing files: tokens, the authorities, and a certificate for each master, with its address.

    `api_tls`: marks a new authority to say that the API uses TLS.
    `renew_within_days`: also renews certificates that expire within this time, or that masters would refuse.
    Errors: ConfigError, if a certificate is needed and the authority's key is not here.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if folder.stat().st_mode & 0o077:
        raise ConfigError(f"{folder}: others may look into it; run: chmod 700 {folder}")
    changes = [_prepare_token(folder / name) for name in TOKEN_FILES]
    changes += _prepare_authority(folder, cluster, api_tls=api_tls)
    changes += _prepare_hosts(folder, cluster)
    for master_id in master_ids:
        changes.append(_prepare_member(folder, cluster, master_id, renew_within_days, addresses.get(master_id, "")))
    return changes


def renew(
    folder: Path, cluster: str, master_ids: Iterable[str], addresses: Mapping[str, str] = _NO_ADDRESSES
) -> list[FileChange]:
    """Issues every master a new certificate and key. Errors: ConfigError."""
    authority = _authority(folder)
    return [_issue(folder, authority, cluster, name, addresses.get(name, "")) for name in master_ids]


def add_new_authority(folder: Path, cluster: str) -> list[FileChange]:
    """Creates another authority; certificates of the old one stay valid until `drop_old_authorities`.

    Errors: ConfigError, if there is no authority yet, or there are two already.
    """
    known = certificates.load_certificates(folder / AUTHORITY_FILE)
    if len(known) > 1:
        raise ConfigError(f"{folder / AUTHORITY_FILE}: holds two authorities already; first drop the old one")
    authority = Authority.make(cluster)
    # The key first: it is useless without its certificate, while a certificate without its key would stay for ever.
    _replace(folder / AUTHORITY_KEY_FILE, authority.key_pem())
    bundle = _mark(folder) + authority.certificate_pem() + certificates.certificate_pem(known[0])
    _replace(folder / AUTHORITY_FILE, bundle)
    return [
        FileChange(file=AUTHORITY_KEY_FILE, action="replaced"),
        FileChange(file=AUTHORITY_FILE, action="replaced", expires_at=_end(authority.certificate)),
    ]


def drop_old_authorities(folder: Path, cluster: str, master_ids: Iterable[str]) -> list[FileChange]:
    """Removes all authorities but the one whose key is here. Errors: ConfigError, if a master still needs another."""
    authority = _authority(folder)
    for master_id in master_ids:
        file = folder / member_file(master_id)
        (certificate, *_) = certificates.load_certificates(file)
        if problem := certificates.problem_of(certificate, [authority.certificate], cluster, master_id):
            raise ConfigError(f"{file}: {problem}; renew the certificates first")
    _replace(folder / AUTHORITY_FILE, _mark(folder) + authority.certificate_pem())
    return [FileChange(file=AUTHORITY_FILE, action="replaced", expires_at=_end(authority.certificate))]


def sync(folder: Path) -> None:
    """Writes everything in the folder to disk (fsync)."""
    for path in [*folder.iterdir(), folder]:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _prepare_token(file: Path) -> FileChange:
    if file.exists():
        return FileChange(file=file.name, action="kept")
    _create(file, secrets.token_urlsafe(32).encode() + b"\n")
    return FileChange(file=file.name, action="made")


def _mark(folder: Path) -> bytes:
    """Returns the line in the authority's file that says whether the API uses TLS: a new authority keeps it."""
    return AUTHORITY_WANTS_TLS if AUTHORITY_WANTS_TLS in read_pem(folder / AUTHORITY_FILE).encode() else b""


def _prepare_authority(folder: Path, cluster: str, *, api_tls: bool) -> list[FileChange]:
    file, key_file = folder / AUTHORITY_FILE, folder / AUTHORITY_KEY_FILE
    if not file.exists():
        if key_file.exists():
            raise ConfigError(
                f"{file}: is missing, though its key {key_file} is there; bring it back, or remove the key"
            )
        authority = Authority.make(cluster)
        _create(key_file, authority.key_pem())
        _create(file, (AUTHORITY_WANTS_TLS if api_tls else b"") + authority.certificate_pem())
        action = "made"
    else:
        action = "kept"
    end = _end(certificates.load_certificates(file)[0])
    changes = [FileChange(file=AUTHORITY_FILE, action=action, expires_at=end)]
    return [*changes, FileChange(file=AUTHORITY_KEY_FILE, action=action)] if key_file.exists() else changes


def _prepare_hosts(folder: Path, cluster: str) -> list[FileChange]:
    """Creates the authority for hosts. Running masters issue certificates with it, so they need its key."""
    file, key_file = folder / HOSTS_FILE, folder / HOSTS_KEY_FILE
    action = "kept" if file.exists() else "made"
    if action == "made":
        authority = Authority.make(cluster)
        _replace(key_file, authority.key_pem())  # one without its certificate has issued nothing yet
        _create(file, authority.certificate_pem())
    end = _end(certificates.load_certificates(file)[0])
    changes = [FileChange(file=HOSTS_FILE, action=action, expires_at=end)]
    return [*changes, FileChange(file=HOSTS_KEY_FILE, action=action)] if key_file.exists() else changes


def _prepare_member(
    folder: Path, cluster: str, master_id: str, renew_within_days: float | None, address: str
) -> FileChange:
    file = folder / member_file(master_id)
    if not file.exists():
        return _issue(folder, _authority(folder), cluster, master_id, address)
    (certificate, *_) = certificates.load_certificates(file)
    authorities = certificates.load_certificates(folder / AUTHORITY_FILE)
    problem = certificates.problem_of(certificate, authorities, cluster, master_id)
    if renew_within_days is not None:
        ends = certificate.not_valid_after_utc
        if problem or ends < datetime.now(UTC) + timedelta(days=renew_within_days):
            return _issue(folder, _authority(folder), cluster, master_id, address)
    return FileChange(file=file.name, action="kept", expires_at=_end(certificate), problem=problem)


def _issue(folder: Path, authority: Authority, cluster: str, master_id: str, address: str) -> FileChange:
    file = folder / member_file(master_id)
    action = "renewed" if file.exists() else "made"
    _replace(file, authority.issue(cluster, master_id, address=address))
    return FileChange(file=file.name, action=action, expires_at=_end(certificates.load_certificates(file)[0]))


def _authority(folder: Path) -> Authority:
    if not (folder / AUTHORITY_KEY_FILE).exists():
        raise ConfigError(f"{folder / AUTHORITY_KEY_FILE}: is missing, and without it no certificate can be made")
    return Authority.load(folder)


def _end(certificate: x509.Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


def _replace(file: Path, data: bytes) -> None:
    temporary = _temporary(file, data)
    try:
        os.replace(temporary, file)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def _create(file: Path, data: bytes) -> None:
    """Writes a new file. Errors: ConfigError if another process has just created it."""
    temporary = _temporary(file, data)
    try:
        os.link(temporary, file)
    except FileExistsError as error:
        raise ConfigError(f"{file}: another process is creating it at this moment; try again") from error
    finally:
        temporary.unlink(missing_ok=True)


def _temporary(file: Path, data: bytes) -> Path:
    descriptor, name = tempfile.mkstemp(dir=file.parent, prefix=f".{file.name}-")
    with os.fdopen(descriptor, "wb") as stream:
        stream.write(data)
        stream.flush()
        os.fsync(descriptor)  # before the rename, so that a power failure leaves the old or the new file, no empty one
    return Path(name)
