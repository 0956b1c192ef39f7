"""Replaces the CA, and all other secrets if need be, on masters that keep running.

The masters authenticate each other by their certificates, and cannot all switch at the same instant. A master that
presented a new certificate to one that trusts only the old CA would be cut off.

So there are three steps, and each is done on all masters before the next begins: trust both CAs; present a new
certificate; trust only the new CA and take the new tokens. The plan is written to disk first and every step is
idempotent, so an interrupted run can be finished with the same secrets.
"""

from __future__ import annotations

import contextlib
import fcntl
import http.client
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from urllib.parse import urlsplit

import msgspec
from msgspec import Struct

from depalma.client.http.connections import FAILURES
from depalma.client.http.transport import Response
from depalma.common.config import ClusterConfig
from depalma.common.security import cross_signing, preissued_certificates, secret_files
from depalma.common.security.certificate_names import names_in
from depalma.common.security.certificates import CA_FILE, CA_KEY_FILE, CertificateAuthority, member_file, member_of
from depalma.common.security.pem_files import read_pem
from depalma.common.security.secret_files import NewSecrets
from depalma.common.security.tokens import master_token
from depalma.common.security.trust import context_from
from depalma.deploy.secret_upkeep import ROTATION_FILE, read_secret
from depalma.errors import ConfigError, DepalmaError

_ASK_S = 15.0


class MasterFailed(DepalmaError):
    """A master did not answer, or refused."""


class Rotation(Struct, frozen=True, kw_only=True):
    """The plan of one replacement."""

    cluster: str
    urls: dict[str, str]  #: of the masters that get the new secrets
    old_secret: bytes
    both: bytes  #: `ca.crt` with the new and the old CAs
    key: bytes
    certificates: dict[str, bytes]  #: by master
    last: dict[str, bytes]  #: the files of the third step

    def __repr__(self) -> str:
        """Leaves the secrets out."""
        return f"Rotation({self.cluster!r})"


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Locks a directory of secrets, so that only one rotation runs at a time. Errors: ConfigError."""
    try:
        descriptor = os.open(directory / ".lock", os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise ConfigError(f"{directory}: {error.strerror}; if it is lost, copy that of a master here") from error
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ConfigError(f"{directory}: another command is replacing these secrets; wait for it") from None
        yield
    finally:
        os.close(descriptor)


def plan(config: ClusterConfig, directory: Path, urls: Mapping[str, str], *, all_secrets: bool) -> Rotation:
    """Generates new secrets for the masters in `urls`, and returns them as a plan.

    It writes and sends nothing. Errors: ConfigError.
    """
    old, ca = read_pem(directory / CA_FILE), CertificateAuthority.make(config.cluster)
    new = secret_files.cross_signed_bundle(directory, ca)
    if not cross_signing.successor(old, new.decode()):
        raise ConfigError(f"{directory}: has no valid master-ID.pem to vouch for a new CA; copy a master's here")
    return Rotation(
        cluster=config.cluster,
        urls=dict(urls),
        old_secret=read_secret(directory / "raft.secret").encode(),
        both=new + old[old.index("-----BEGIN") :].encode(),
        key=ca.key_pem(),
        certificates={
            name: preissued_certificates.issue(ca, config.cluster, name, urlsplit(url).hostname or "")
            for name, url in urls.items()
        },
        last={CA_FILE: new, **(secret_files.new_shared_secrets(config.cluster) if all_secrets else {})},
    )


def interrupted(directory: Path, without: str = "") -> Rotation | None:
    """Returns the saved plan of an unfinished replacement of secrets; None if there is none.

    The master `without` is taken off the list of those that get the new secrets. Errors: ConfigError.
    """
    try:
        found = msgspec.msgpack.decode((directory / ROTATION_FILE).read_bytes(), type=Rotation)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.MsgspecError) as error:
        advice = "delete it, and copy the secrets of the leading master here"
        raise ConfigError(f"{directory / ROTATION_FILE}: cannot be read: {error}; {advice}") from error
    found.urls.pop(without, None)
    return found


def carry_out(rotation: Rotation, directory: Path, *, force: bool) -> list[str]:
    """Installs the new secrets on the masters in three steps, and then in the local directory.

    With `force`, a minority of the masters may be unreachable. Returns the ids of those. Errors: DepalmaError.
    """
    away = {}
    for master in rotation.urls:
        try:
            _ask(rotation, master, None)
        except MasterFailed as error:
            away[master] = str(error)
    present = [master for master in rotation.urls if master not in away]
    if len(present) <= len(away):
        raise DepalmaError(f"no secret was replaced, as a majority of masters is needed: {'; '.join(away.values())}")
    if away and not force:
        raise DepalmaError(f"no secret was replaced: {'; '.join(away.values())}. Mend that, or go on with --force")
    secret_files.replace_files(directory, {ROTATION_FILE: msgspec.msgpack.encode(rotation), CA_FILE: rotation.both})
    try:
        for master in present:
            _ask(rotation, master, {CA_FILE: rotation.both})
        for master in present:
            _ask(rotation, master, {member_file(master): rotation.certificates[master]})
        for master in present:
            _ask(rotation, master, rotation.last)
    except MasterFailed as error:
        raise DepalmaError(f"{error}. The replacement is not finished: run the same command again") from error
    members = {member_file(master): data for master, data in rotation.certificates.items()}
    secret_files.replace_files(directory, {CA_KEY_FILE: rotation.key, **members, **rotation.last})
    (directory / ROTATION_FILE).unlink()
    return list(away)


def _ask(rotation: Rotation, master: str, files: dict[str, bytes] | None) -> None:
    """Sends a master new files of secrets.

    Without files, it only checks that the master would accept them. Errors: MasterFailed.
    """
    # A master that has done the last step in an interrupted run accepts only the new secret.
    for secret in (rotation.old_secret, rotation.last.get("raft.secret", b"").strip()):
        body = msgspec.json.encode(NewSecrets.of(files, secret, is_last=files is rotation.last)) if files else None
        try:
            answer = _request(rotation, master, master_token(secret), body)
        except FAILURES as error:
            raise MasterFailed(f"master {master} does not answer by https ({error})") from error
        if answer.status != 401:
            break
    if answer.status != 200:
        known = {401: "its raft.secret is not the one here", 404: "its release is too old; upgrade it"}
        raise MasterFailed(f"master {master}: {known.get(answer.status) or answer.problem().get('detail')}")


def _request(rotation: Rotation, master: str, token: str, body: bytes | None) -> Response:
    """Sends one request to a master's route for secrets, after checking that its certificate names that master."""
    address, context = urlsplit(rotation.urls[master]).netloc, context_from(rotation.both.decode())
    with contextlib.closing(http.client.HTTPSConnection(address, timeout=_ASK_S, context=context)) as connection:
        connection.connect()
        # A valid certificate is not enough, because that of a stolen master is still valid.
        (name,) = names_in(connection.sock.getpeercert())
        if member_of(name, rotation.cluster) != master:
            raise MasterFailed(f"{name} answers at {address}, where master {master} should be")
        connection.request("PUT" if body else "GET", "/internal/secrets", body, {"Authorization": f"Bearer {token}"})
        response = connection.getresponse()
        return Response(response.status, {}, response.read())
