"""/v1/invitations, /v1/authority, /v1/join: a new machine joins the cluster; /v1/agent/certificate renews its
certificate."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
from aiohttp import WSMsgType, web

from depalma.common.config import ClusterConfig, HostConfig, MasterConfig
from depalma.common.joining import (
    CertificateAnswer,
    CertificateRequest,
    JoinAnswer,
    JoinRequest,
    ca_hash,
    hash_of,
)
from depalma.common.security.certificates import CA_FILE, HOSTS_FILE, HOSTS_KEY_FILE, CertificateAuthority, member_file
from depalma.common.security.pem_files import read_pem
from depalma.common.security.tls_tunnel import MESSAGE_BYTES, TlsTunnel, TunnelFailed
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import ConfigError, Rejected
from depalma.master.api.context import Api, now
from depalma.master.api.previews import PREVIEW_QUERY, digest_of, execute_as_shown, refuse_if
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key, read_body
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.schemas import InvitationToMake, Invited
from depalma.master.api.setting_previews import time_text
from depalma.master.leader.known_masters import known_masters, urls
from depalma.master.state.commands import InviteHost, JoinHost
from depalma.master.state.commands.base import Origin
from depalma.master.state.handlers.joining import invitation_problem
from depalma.model.api.previews import Preview

log = logging.getLogger(__name__)

_INVITE = BodyDecoder(InvitationToMake)
_RENEW = BodyDecoder(CertificateRequest)
#: The time limit for one machine to join. It is needed because anybody can begin to join, without a token.
JOIN_S = 15.0
MAX_JOINING = 32
#: What a decoder raises for malformed data; RecursionError for too deep nesting.
_UNREADABLE = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
_joining: set[object] = set()


async def invite(api: Api, request: web.Request) -> web.StreamResponse:
    """Makes an invitation with which one machine can join, once. The cluster gets only the hash of its secret."""
    wanted: InvitationToMake = await api.parsed(request, _INVITE)
    bundle = await ca_bundle(api)
    at = now()
    command = InviteHost(idempotency_key(request), wanted.secret_hash, wanted.host, at + wanted.valid_s, at, wanted.by)

    def preview() -> Preview:
        refuse_if(invitation_problem(api.state, command))
        host = api.state.hosts.get(wanted.host)
        will = [f"Within {time_text(wanted.valid_s)}, one machine that has the secret may join as {wanted.host}."]
        will += ["There is a host of this name already."] * (host is not None)
        return Preview(will=will, digest=digest_of(host and host.added_at))

    applied = await execute_as_shown(api, request, command, preview, "invite_host")
    config = api.services.config
    kept = api.state.invitations.get(wanted.secret_hash)
    return api.reply(
        request,
        Invited(
            host=wanted.host,
            expires_at=kept.expires_at if kept else at + wanted.valid_s,
            cluster=config.cluster,
            masters=list(urls(api.state, config).values()),
            authority_sha256=ca_hash(bundle),
        ),
        status=201,
        version=applied.version,
    )


async def authority(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the certificates of the cluster's CA, which are public."""
    return web.Response(body=await ca_bundle(api), content_type="application/x-pem-file")


async def ca_bundle(api: Api) -> bytes:
    """Returns the present contents of the CA file, which may be replaced while masters run."""
    file = api.services.secrets.folder / CA_FILE
    try:
        return (await asyncio.to_thread(read_pem, file)).encode()
    except OSError as error:
        raise Problem("no_authority", f"this master cannot read its {CA_FILE}: {error.strerror}") from error


async def join(api: Api, request: web.Request) -> web.StreamResponse:
    """Lets a machine with an invitation join the cluster, and sends it its credentials.

    The exchange runs over TLS inside a WebSocket, so it is encrypted even if the API is served by plain HTTP.
    """
    websocket = web.WebSocketResponse(max_msg_size=MESSAGE_BYTES, compress=False, timeout=1.0)
    if not websocket.can_prepare(request):
        raise Problem("bad_field", f"{request.path} is a WebSocket: send the headers of an upgrade")
    with _limited():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_cert_chain(api.services.secrets.folder / member_file(api.services.master_id))
        try:
            async with asyncio.timeout(JOIN_S):
                await websocket.prepare(request)
                tunnel = TlsTunnel(context, websocket.send_bytes, lambda: _receive(websocket), server_side=True)
                await tunnel.handshake()
                join_request = msgspec.json.decode(await tunnel.read(), type=JoinRequest)
                answer = await _answer(api, join_request, request.remote or "")
                await tunnel.write(msgspec.json.encode(answer))
        except (TimeoutError, TunnelFailed, ConnectionError, *_UNREADABLE) as error:
            # Not a joining machine, or it disconnected: then it tries again.
            log.debug("joining of %s failed: %s", request.remote, error)
        finally:
            await websocket.close()
    return websocket


@contextmanager
def _limited() -> Iterator[None]:
    """Limits how many machines can join at once. Errors: Problem crowded."""
    if len(_joining) >= MAX_JOINING:
        raise Problem("crowded", f"{MAX_JOINING} machines are joining at this moment; ask again", status=503)
    one = object()
    _joining.add(one)
    try:
        yield
    finally:
        _joining.discard(one)


async def join_by_tls(api: Api, request: web.Request) -> web.StreamResponse:
    """Lets a machine with an invitation join the cluster, and replies with its credentials. This needs https."""
    if request.scheme != "https":
        raise Problem("tls_needed", f"{request.path} needs https; over http, use the WebSocket of the same path")
    with _limited():
        try:
            join_request = msgspec.json.decode(await read_body(request, MESSAGE_BYTES), type=JoinRequest)
        except _UNREADABLE as error:
            raise Problem("bad_field", f"not a request to join: {error}") from None
    answer = await _answer(api, join_request, request.remote or "")
    return web.Response(body=msgspec.json.encode(answer), content_type="application/json")


async def renew_certificate(api: Api, request: web.Request) -> web.StreamResponse:
    """Issues a new certificate to a host that proves itself by the old one, or by its token if that has expired."""
    host = api.authentication.authenticated_host(request)
    if not host or request.scheme != "https":
        raise Problem("tls_needed", f"{request.path} needs https, and is for hosts that joined with a string")
    if host not in api.state.hosts:
        raise Problem("not_authorised", f"host {host} was removed from the cluster")
    asked: CertificateRequest = await api.parsed(request, _RENEW)
    made = await host_certificate(api, host, asked.certificate_request)
    ca_now = (await ca_bundle(api)).decode()
    return api.reply(request, CertificateAnswer(certificate=made, authority=ca_now))


async def host_certificate(api: Api, host: str, request: str) -> str:
    """Returns a new certificate for a host, signed in another thread. Errors: Problem."""
    directory, cluster = api.services.secrets.folder, api.services.config.cluster

    def sign() -> str:
        return (
            CertificateAuthority.load(directory, HOSTS_FILE, HOSTS_KEY_FILE)
            .sign_host(cluster, host, request.encode())
            .decode()
        )

    try:
        return await asyncio.to_thread(sign)
    except ConfigError as error:
        raise Problem("no_authority", f"this master cannot issue certificates to hosts: {error}") from error
    except (ValueError, UnicodeEncodeError) as error:
        raise Problem("bad_field", f"certificate_request: {error}") from error


async def _receive(websocket: web.WebSocketResponse) -> bytes:
    """Returns the next bytes of the TLS stream inside a WebSocket; empty (EOF) for a message that is not binary."""
    message = await websocket.receive()
    return message.data if message.type is WSMsgType.BINARY else b""


async def _answer(api: Api, join_request: JoinRequest, address: str) -> JoinAnswer:
    """Redeems an invitation, and returns the cluster file and credentials that the new agent needs, or a problem.

    Anybody can call this, so nothing is proposed to the log for an unknown secret.
    """
    secret_hash = hash_of(join_request.secret)
    try:
        await api.services.barrier()
        if secret_hash not in api.state.invitations:
            return JoinAnswer(problem="the cluster has no such invitation; make another: depalmactl host invite")
        bundle = await ca_bundle(api)
        host, certificate = api.state.invitations[secret_hash].host, ""
        # Made before the invitation is used up, so that a failure does not spend it. Older clusters have no CA
        # for hosts.
        if join_request.certificate_request and (api.services.secrets.folder / HOSTS_KEY_FILE).exists():
            certificate = await host_certificate(api, host, join_request.certificate_request)
        origin = Origin("", False, "invitation", address, "host.join", host)
        await api.services.execute(JoinHost(join_request.id, secret_hash, address, now()), origin)
    except (Rejected, Problem) as error:
        return JoinAnswer(problem=str(error))
    except (NotLeader, OutcomeUnknown) as error:
        return JoinAnswer(problem=str(error), again=True)
    if secret_hash not in api.state.invitations:
        return JoinAnswer(problem=f"host {host} has just been revoked")
    own_token = api.authentication.token_of(host)
    return JoinAnswer(
        cluster_file=_as_file(_config_for(api, host)),
        agent_token=own_token if join_request.certificate_request else api.authentication.common_token(),
        authority=bundle.decode(),
        certificate=certificate,
    )


def _as_file(config: ClusterConfig) -> str:
    """Returns a cluster file as YAML, with only the settings that were stated."""
    raw = msgspec.to_builtins(config) | {"settings": config.settings.stated()}
    return msgspec.yaml.encode(raw).decode()


def _config_for(api: Api, host: str) -> ClusterConfig:
    """Returns a cluster file for one agent: the present masters, and the host's own entry."""
    config = api.services.config
    masters = [
        MasterConfig(id=m.id, host=m.host, port=m.port, raft_port=m.raft_port, dir=f"~/.local/state/depalma/{m.id}")
        for m in known_masters(api.state, config)
    ]
    # A cluster file names 1, 3 or 5 masters, and there may be 2 or 4 during a change. Agents learn of the others.
    some = next(count for count in (5, 3, 1) if count <= len(masters))
    hosts = tuple(each for each in config.hosts if each.name == host) or (HostConfig(name=host),)
    return ClusterConfig(cluster=config.cluster, masters=tuple(masters[:some]), hosts=hosts, settings=config.settings)


ROUTES = (
    Route("POST", "/v1/invitations", Permission.ADMIN, invite, Mode.WRITE, "Invite a machine to join as a host, once",
          query=PREVIEW_QUERY, body=_INVITE, returns=Invited, status=201),
    Route("GET", "/v1/authority", Permission.ANYBODY, authority, Mode.LOCAL,
          "Show the certificates of the cluster's CA (PEM)", media="application/x-pem-file"),
    Route("GET", "/v1/join", Permission.ANYBODY, join, Mode.LEADER, "Join with an invitation (TLS inside a WebSocket)",
          other_statuses=(101,)),
    Route("POST", "/v1/join", Permission.ANYBODY, join_by_tls, Mode.LEADER, "Join with an invitation, by https",
          media="application/json"),
    Route("POST", "/v1/agent/certificate", Permission.AGENT, renew_certificate, Mode.LOCAL,
          "Renew the certificate of an agent", body=_RENEW, returns=CertificateAnswer),
)  # fmt: skip
