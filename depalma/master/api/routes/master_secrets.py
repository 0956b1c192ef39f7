"""/internal/secrets: a running master tells of its certificate, and takes new secrets (deploy/rotation.py)."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import logging
import tempfile
from pathlib import Path

import aiohttp
import msgspec
from aiohttp import web

from depalma.common.config import Secrets, load_secrets
from depalma.common.security import preissued_certificates, secret_files
from depalma.common.security.certificates import HOSTS_FILE, HOSTS_KEY_FILE, CertificateAuthority, CertificateFiles
from depalma.common.security.cross_signing import cas_in
from depalma.common.security.secret_files import NewSecrets
from depalma.common.security.tokens import master_token
from depalma.common.security.trust import verifying
from depalma.consensus import tls
from depalma.errors import ConfigError
from depalma.master.api.context import Api, now
from depalma.master.api.problems import Problem, bad_field
from depalma.master.api.request_parsing import BodyDecoder
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.schemas import Empty
from depalma.model import MasterAddress
from depalma.model.machines.hosts import MasterCertificate

log = logging.getLogger(__name__)

_PATH = "/internal/secrets"
_NEW = BodyDecoder(NewSecrets)
_TIMEOUT = aiohttp.ClientTimeout(total=1.0)


async def show(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns what is public of this master's certificate."""
    return api.reply(request, await asyncio.to_thread(_own_certificate, api))


async def certificate_of(api: Api, master: MasterAddress) -> MasterCertificate | None:
    """Returns what a master says of its certificate; None if it does not answer in time, or is too old."""
    services = api.services
    if master.id == services.master_id:
        return await asyncio.to_thread(_own_certificate, api)
    headers = {"Authorization": f"Bearer {master_token(services.secrets.raft_secret)}"}
    try:
        async with api.forwarder.http().get(
            services.config.url(master) + _PATH, headers=headers, timeout=_TIMEOUT, ssl=verifying(services.trust)
        ) as answer:
            return msgspec.json.decode(await answer.read(), type=MasterCertificate)
    except aiohttp.ClientError, TimeoutError, msgspec.MsgspecError:
        return None


def _own_certificate(api: Api) -> MasterCertificate:
    """Returns when this master's certificates expire, and the hashes of the CAs that it trusts. Blocks."""
    services = api.services
    files = CertificateFiles.of(services.secrets.folder, services.config.cluster, services.master_id)
    expires_at = now() + services.replica.certificate_seconds_left()
    try:
        until, cas = (
            preissued_certificates.lasts_until(files.member.read_bytes()),
            cas_in(files.ca_pem()),
        )
    except OSError, ValueError:
        until, cas = 0.0, []
    hashes = tuple(hashlib.sha256(each).hexdigest() for each in cas)
    return MasterCertificate(services.master_id, expires_at, max(until, expires_at), hashes)


async def replace(api: Api, request: web.Request) -> web.StreamResponse:
    """Replaces this master's secret files, and returns when the API uses the new certificates.

    The last step of a rotation also switches the tokens, and aborts the connections that the old secrets admitted.
    """
    services, listener = api.services, api.listener
    if request.scheme != "https" or listener is None:
        raise Problem("tls_needed", f"{request.path} needs https")
    new: NewSecrets = await api.parsed(request, _NEW)
    before = services.secrets
    if not hmac.compare_digest(NewSecrets.of(new.files, before.raft_secret).proof.encode(), new.proof.encode()):
        raise Problem("not_authorised", "the new secrets are not signed with this master's raft.secret")
    allowed = secret_files.files_of_master(services.master_id)
    if not new.files.keys() <= set(allowed):
        raise bad_field("files", sorted(new.files), ", ".join(allowed))
    try:
        after = await asyncio.to_thread(_install, new.files, before.folder, services.config.cluster, services.master_id)
        await listener.reload()
    except (ConfigError, OSError) as error:
        raise Problem("rejected", f"master {services.master_id} cannot use the new secrets: {error}") from error
    log.warning("%s replaced, at the request of %s", ", ".join(new.files), request.remote)
    if new.is_last:
        services.secrets = after
        services.blobs.set_token(master_token(after.raft_secret))
        api.authentication.disconnect_agents()  # so that they learn of it now
        if after != before:
            listener.disconnect_all(but=request.transport)
    return api.reply(request, Empty())


def _install(files: dict[str, bytes], directory: Path, cluster: str, master_id: str) -> Secrets:
    """Replaces secret files after a trial load in a temporary directory has shown that the master can start with them.

    Errors: ConfigError, OSError.
    """
    with tempfile.TemporaryDirectory(dir=directory, prefix=".trial-") as made:
        trial = Path(made)
        for name in secret_files.files_of_master(master_id):
            if name in files or (directory / name).exists():
                (trial / name).touch(0o600)
                (trial / name).write_bytes(files[name] if name in files else (directory / name).read_bytes())
        secrets = load_secrets(trial, master_id)
        tls.load(CertificateFiles.of(trial, cluster, master_id), master_id)
        if files.keys() & {HOSTS_FILE, HOSTS_KEY_FILE}:
            CertificateAuthority.load(trial, HOSTS_FILE, HOSTS_KEY_FILE)
    secret_files.replace_files(directory, files)
    return msgspec.structs.replace(secrets, folder=directory)


ROUTES = (
    Route(
        "GET", _PATH, Permission.MASTER, show, Mode.LOCAL, "Show this master's certificate", returns=MasterCertificate
    ),
    Route(
        "PUT", _PATH, Permission.MASTER, replace, Mode.LOCAL, "Replace secrets of this master", body=_NEW, returns=Empty
    ),
)
