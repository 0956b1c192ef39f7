"""Creates, renews and replaces the files in a cluster's directory of secrets: tokens, keys and certificates.

Every file has mode 0600 and is written under a temporary name and then renamed, so that a running master never reads a
partial one. Only the functions that renew or replace something overwrite existing files.
"""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING

from msgspec import Struct

from depalma.common.files.durable import replace_file, sync_to_disk, synced_temporary
from depalma.common.security import certificates, cross_signing, preissued_certificates
from depalma.common.security.certificates import (
    CA_FILE,
    CA_KEY_FILE,
    CA_WANTS_TLS,
    HOSTS_FILE,
    HOSTS_KEY_FILE,
    CertificateAuthority,
    CertificateFiles,
    member_file,
)
from depalma.common.security.pem_files import read_pem
from depalma.common.security.tokens import proof
from depalma.errors import ConfigError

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


class NewSecrets(Struct, frozen=True):
    """New secret files for a running master.

    They come with a proof of their own, because the masters' bearer token may have crossed plain HTTP.
    """

    files: dict[str, bytes]
    proof: str
    is_last: bool = False  #: of a replacement: tokens count from now on, and connections end

    @classmethod
    def of(cls, files: dict[str, bytes], raft_secret: bytes, *, is_last: bool = False) -> NewSecrets:
        """Returns the message for these files, with an HMAC that proves that the sender has the present Raft secret."""
        text = " ".join(f"{name}={data.hex()}" for name, data in sorted(files.items()))
        return cls(files, proof(raft_secret, f"secrets {text}"), is_last)

    def __repr__(self) -> str:
        """Leaves the secrets out."""
        return f"NewSecrets({sorted(self.files)})"


def files_of_master(master_id: str) -> tuple[str, ...]:
    """Returns the names of the secrets that a master has."""
    return (*TOKEN_FILES, CA_FILE, HOSTS_FILE, HOSTS_KEY_FILE, member_file(master_id))


def prepare(
    directory: Path,
    cluster: str,
    master_ids: Iterable[str],
    *,
    renew_within_days: float | None = None,
    addresses: Mapping[str, str] = _NO_ADDRESSES,
    api_tls: bool = False,
) -> list[FileChange]:
    """Creates missing files: tokens, the CAs, and a certificate for each master, with its address.

    `api_tls`: marks a new CA to say that the API uses TLS.
    `renew_within_days`: also renews certificates that expire within this time, or that masters would refuse.
    Errors: ConfigError, if a certificate is needed and the CA's key is not here.
    """
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if directory.stat().st_mode & 0o077:
        raise ConfigError(f"{directory}: others may look into it; run: chmod 700 {directory}")
    changes = [_prepare_token(directory / name) for name in TOKEN_FILES]
    changes += _prepare_ca(directory, cluster, api_tls=api_tls)
    changes += _prepare_hosts(directory, cluster)
    for master_id in master_ids:
        changes.append(_prepare_member(directory, cluster, master_id, renew_within_days, addresses.get(master_id, "")))
    return changes


def renew(
    directory: Path, cluster: str, master_ids: Iterable[str], addresses: Mapping[str, str] = _NO_ADDRESSES
) -> list[FileChange]:
    """Issues every master a new certificate and key. Errors: ConfigError."""
    ca = _ca(directory)
    return [_issue(directory, ca, cluster, name, addresses.get(name, "")) for name in master_ids]


def keep_renewed(files: CertificateFiles, master_id: str) -> None:
    """Switches a master's file to the next of its pre-issued certificates (its reserve) when that is due.

    A file without a reserve is issued anew with one if the CA's key is here. Errors:
    ConfigError, OSError.
    """
    directory, data = files.member.parent, files.member.read_bytes()
    if (due := preissued_certificates.advanced(data, time.time())) != data:
        if not _is_whole(due, files):
            raise ConfigError(f"{files.member}: its reserve is damaged; run: depalmactl cluster init -f FILE --renew")
        replace_file(files.member, due)
    elif not preissued_certificates.lasts_until(data) and (directory / CA_KEY_FILE).exists():
        ca, (present, *_) = CertificateAuthority.load(directory), certificates.load_certificates(files.member)
        # An expired certificate is renewed. Any other fault is left for a user to look at.
        begin = present.not_valid_before_utc
        if not certificates.problem_of(present, [ca.certificate], files.cluster, master_id, now=begin):
            _issue(directory, ca, files.cluster, master_id, files.renew_for)


def _is_whole(member: bytes, files: CertificateFiles) -> bool:
    """Returns whether the key in a master's file fits its certificate, and a trusted CA has issued that."""
    try:
        master, signature = certificates.sign_as_master(member, b"")
        cas = cross_signing.cas_in(files.ca_pem())
    except ValueError:
        return False
    return any(certificates.is_signed_by_master(b"", signature, master, each) for each in cas)


def cross_signed_bundle(directory: Path, ca: CertificateAuthority) -> bytes:
    """Returns the `ca.crt` for a new CA, cross-signed with the masters' present keys in the directory."""
    new, members = ca.certificate_pem(), (file.read_bytes() for file in sorted(directory.glob(member_file("*"))))
    lines = cross_signing.cross_sign(new.decode(), read_pem(directory / CA_FILE), members)
    return _comments(directory) + lines.encode() + new


def new_shared_secrets(cluster: str) -> dict[str, bytes]:
    """Returns new contents for the secret files that all masters have."""
    hosts = CertificateAuthority.make(cluster)
    tokens = {name: _new_token() for name in TOKEN_FILES}
    return {HOSTS_KEY_FILE: hosts.key_pem(), HOSTS_FILE: hosts.certificate_pem(), **tokens}


def add_new_ca(directory: Path, cluster: str, *, endorsed: bool = False) -> list[FileChange]:
    """Creates another CA; certificates of the old one stay valid until `drop_old_cas`.

    `endorsed`: agents and clients of the old one follow by themselves.
    Errors: ConfigError, if there is no CA yet, or there are two already.
    """
    known = certificates.load_certificates(directory / CA_FILE)
    if len(known) > 1:
        raise ConfigError(f"{directory / CA_FILE}: holds two CAs already; first drop the old one")
    ca = CertificateAuthority.make(cluster)
    # The key first: it is useless without its certificate, while a certificate without its key would stay for ever.
    replace_file(directory / CA_KEY_FILE, ca.key_pem())
    new = cross_signed_bundle(directory, ca) if endorsed else _comments(directory) + ca.certificate_pem()
    bundle = new + certificates.certificate_pem(known[0])
    replace_file(directory / CA_FILE, bundle)
    return [
        FileChange(file=CA_KEY_FILE, action="replaced"),
        FileChange(file=CA_FILE, action="replaced", expires_at=_end(ca.certificate)),
    ]


def drop_old_cas(directory: Path, cluster: str, master_ids: Iterable[str]) -> list[FileChange]:
    """Removes all CAs but the one whose key is here. Errors: ConfigError, if a master still needs another."""
    ca = _ca(directory)
    for master_id in master_ids:
        file = directory / member_file(master_id)
        (certificate, *_) = certificates.load_certificates(file)
        if problem := certificates.problem_of(certificate, [ca.certificate], cluster, master_id):
            raise ConfigError(f"{file}: {problem}; renew the certificates first")
    replace_file(directory / CA_FILE, _comments(directory) + ca.certificate_pem())
    return [FileChange(file=CA_FILE, action="replaced", expires_at=_end(ca.certificate))]


def sync(directory: Path) -> None:
    """Syncs all files of the directory, and the directory itself, to disk."""
    for path in [*directory.iterdir(), directory]:
        sync_to_disk(path)


def _prepare_token(file: Path) -> FileChange:
    """Creates a file with a new random token unless the file exists, and reports which was the case."""
    if file.exists():
        return FileChange(file=file.name, action="kept")
    _create(file, _new_token())
    return FileChange(file=file.name, action="made")


def _new_token() -> bytes:
    return secrets.token_urlsafe(32).encode() + b"\n"


def _comments(directory: Path) -> bytes:
    """Returns the lines of the CA's file that a new one keeps: whether the API uses TLS, and cross-signatures."""
    return cross_signing.comments_of(read_pem(directory / CA_FILE)).encode()


def _prepare_ca(directory: Path, cluster: str, *, api_tls: bool) -> list[FileChange]:
    """Creates the cluster's CA unless it exists, and reports its files. Errors: ConfigError if only its key exists."""
    file, key_file = directory / CA_FILE, directory / CA_KEY_FILE
    if not file.exists():
        if key_file.exists():
            raise ConfigError(
                f"{file}: is missing, though its key {key_file} is there; bring it back, or remove the key"
            )
        ca = CertificateAuthority.make(cluster)
        _create(key_file, ca.key_pem())
        _create(file, (CA_WANTS_TLS if api_tls else b"") + ca.certificate_pem())
        action = "made"
    else:
        action = "kept"
    end = _end(certificates.load_certificates(file)[0])
    changes = [FileChange(file=CA_FILE, action=action, expires_at=end)]
    return [*changes, FileChange(file=CA_KEY_FILE, action=action)] if key_file.exists() else changes


def _prepare_hosts(directory: Path, cluster: str) -> list[FileChange]:
    """Creates the CA for hosts. Running masters issue certificates with it, so they need its key."""
    file, key_file = directory / HOSTS_FILE, directory / HOSTS_KEY_FILE
    action = "kept" if file.exists() else "made"
    if action == "made":
        ca = CertificateAuthority.make(cluster)
        replace_file(key_file, ca.key_pem())  # A key left without a certificate has issued nothing.
        _create(file, ca.certificate_pem())
    end = _end(certificates.load_certificates(file)[0])
    changes = [FileChange(file=HOSTS_FILE, action=action, expires_at=end)]
    return [*changes, FileChange(file=HOSTS_KEY_FILE, action=action)] if key_file.exists() else changes


def _prepare_member(
    directory: Path, cluster: str, master_id: str, renew_within_days: float | None, address: str
) -> FileChange:
    """Creates a master's certificate if it is missing, and otherwise reports whether masters would refuse it.

    With `renew_within_days`, a certificate that is invalid or expires within that time is renewed.
    """
    file = directory / member_file(master_id)
    if not file.exists():
        return _issue(directory, _ca(directory), cluster, master_id, address)
    (certificate, *_) = certificates.load_certificates(file)
    cas = certificates.load_certificates(directory / CA_FILE)
    problem = certificates.problem_of(certificate, cas, cluster, master_id)
    if renew_within_days is not None:
        ends = certificate.not_valid_after_utc
        if problem or ends < datetime.now(UTC) + timedelta(days=renew_within_days):
            return _issue(directory, _ca(directory), cluster, master_id, address)
    return FileChange(file=file.name, action="kept", expires_at=_end(certificate), problem=problem)


def _issue(directory: Path, ca: CertificateAuthority, cluster: str, master_id: str, address: str) -> FileChange:
    """Writes a master's file anew, with a new key, a certificate, and pre-issued ones for the years to come."""
    file = directory / member_file(master_id)
    action = "renewed" if file.exists() else "made"
    replace_file(file, preissued_certificates.issue(ca, cluster, master_id, address))
    return FileChange(file=file.name, action=action, expires_at=_end(certificates.load_certificates(file)[0]))


def _ca(directory: Path) -> CertificateAuthority:
    """Loads the CA with its key. Errors: ConfigError, which says how to recover from a lost key."""
    if not (directory / CA_KEY_FILE).exists():
        raise ConfigError(
            f"{directory / CA_KEY_FILE}: is missing, and without it no certificate can be made; "
            "if it is lost, replace the CA: depalmactl cluster rotate -f FILE"
        )
    return CertificateAuthority.load(directory)


def _end(certificate: x509.Certificate) -> float:
    """Returns when a certificate expires, in seconds since the epoch."""
    return certificate.not_valid_after_utc.timestamp()


def replace_files(directory: Path, files: Mapping[str, bytes]) -> None:
    """Replaces files one after the other; returns when all are on disk. Errors: OSError."""
    for name, data in files.items():
        replace_file(directory / name, data)
    sync_to_disk(directory)


def _create(file: Path, data: bytes) -> None:
    """Creates a file atomically, by a hard link, which unlike a rename never replaces an existing file.

    Errors: ConfigError if another process has just created it.
    """
    with synced_temporary(file, data) as temporary:
        try:
            os.link(temporary, file)
        except FileExistsError as error:
            raise ConfigError(f"{file}: another process is creating it at this moment; try again") from error
