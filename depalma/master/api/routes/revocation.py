"""Revoking a host, new credentials for the others, and /v1/trust, which `doctor` reads."""

from __future__ import annotations

import asyncio
import hmac

from aiohttp import web

from depalma.common.joining import CredentialsAnswer, CredentialsRequest
from depalma.common.security.tokens import token_hash
from depalma.master.api import host_previews
from depalma.master.api.context import Api, now
from depalma.master.api.previews import PREVIEW_QUERY, execute_as_shown, refuse_if
from depalma.master.api.problems import Problem, shown
from depalma.master.api.request_parsing import PUBLIC_BODY_BYTES, BodyDecoder, idempotency_key, query_flag, read_body
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.joining import ca_bundle, host_certificate
from depalma.master.api.routes.master_secrets import certificate_of
from depalma.master.leader.known_masters import known_masters
from depalma.master.leader.renamed_hosts import doubled
from depalma.master.state.commands import RevokeHost
from depalma.master.state.handlers.joining import revocation_problem
from depalma.master.state.hosts import Host
from depalma.model.api.previews import Preview
from depalma.model.machines.hosts import HostRevoked, TrustView

_CREDENTIALS = BodyDecoder(CredentialsRequest)
_LATELY_S = 7 * 86_400.0


async def revoke(api: Api, request: web.Request) -> web.StreamResponse:
    """Revokes a host, and replaces the agents' common token unless it is certain that the host never had it.

    With `force=1`, it may be a host that was removed before.
    """
    name, state = request.match_info["host"], api.state
    host, force = state.hosts.get(name), query_flag(request, "force")
    is_known = host is not None or name in state.removed or name in state.revocations.hosts
    if not (is_known or force):
        raise Problem("unknown_host", f"there is no host {shown(name)}; if it was removed before, force")
    keys = host.facts.isolation.keys if host is not None and host.facts is not None else ()
    jobs = sorted(host.by_job) if host is not None else []
    has_own = host is not None and host.identity.joined and not host.from_file
    token = "" if has_own else token_hash(api.authentication.common_token())
    command = RevokeHost(idempotency_key(request), name, token, now())

    def left_behind() -> list[str]:
        """Returns the other hosts that have the common token, and cannot fetch a new one."""
        return [
            each.name for each in _hosts(api) if each.name != name and not (each.identity.joined or _has_key(api, each))
        ]

    def preview() -> Preview:
        refuse_if(revocation_problem(state, command))
        return host_previews.of_revocation(state, name, left_behind() if token else None)

    applied = await execute_as_shown(api, request, command, preview, "revoke_host")
    others = [each for each in _hosts(api) if applied.value and not each.identity.joined]
    answer = HostRevoked(
        host=name,
        token_replaced=bool(applied.value),
        left_behind=left_behind() if applied.value else [],
        changed_lately=[each.name for each in others if each.identity.key_changed_at > now() - _LATELY_S],
        keys=list(keys),
        jobs=jobs,
    )
    return api.reply(request, answer, version=applied.version)


async def credentials(api: Api, request: web.Request) -> web.StreamResponse:
    """Gives a host its current token, the CA and perhaps a new certificate, if it proves itself by its host key."""
    asked: CredentialsRequest = _CREDENTIALS.decode(request, await read_body(request, PUBLIC_BODY_BYTES))
    await api.services.barrier()  # again: the host may have been revoked while its body arrived
    certificate = ""
    if _proven(api, asked).identity.joined and asked.certificate_request:
        certificate = await host_certificate(api, asked.host, asked.certificate_request)
    ca = (await ca_bundle(api)).decode()
    joined = _proven(api, asked).identity.joined  # again: it may have been revoked meanwhile
    token = api.authentication.token_of(asked.host) if joined else api.authentication.common_token()
    return api.reply(request, CredentialsAnswer(token, ca, certificate))


def _proven(api: Api, asked: CredentialsRequest) -> Host:
    """Returns the host that the request names, if the request has its host key and that key is not revoked."""
    hashed, host = token_hash(asked.key), api.state.hosts.get(asked.host)
    if hashed in api.state.revocations.keys:
        raise Problem("not_authorised", f"host {shown(asked.host)} was revoked")
    if host is None or host.removing or not hmac.compare_digest(host.identity.key_hash.encode(), hashed.encode()):
        advice = "bring it the present agent.token (depalmactl cluster up), or invite it again"
        raise Problem("not_authenticated", f"the cluster does not know this machine as {shown(asked.host)}; {advice}")
    return host


async def trust(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns certificates, revocations, and hosts whose identity needs attention."""
    masters = known_masters(api.state, api.services.config)
    certificates = await asyncio.gather(*(certificate_of(api, master) for master in masters))
    hosts, revocations = _hosts(api), api.state.revocations
    view = TrustView(
        certificates=[each for each in certificates if each is not None],
        revoked=sorted(set(revocations.hosts) - {host.name for host in hosts}),
        revoked_tokens=list(revocations.tokens),
        without_key=[host.name for host in hosts if host.facts is not None and not _has_key(api, host)],
        clones=api.services.sessions.clones(),
        doubled=doubled(hosts),
        turned_away=api.services.sessions.turned_away(),
    )
    return api.reply(request, view)


def _hosts(api: Api) -> list[Host]:
    """Returns the hosts that are not being removed, sorted by name."""
    return [host for _, host in sorted(api.state.hosts.items()) if not host.removing]


def _has_key(api: Api, host: Host) -> bool:
    """Returns whether a host has a key that is not revoked, with which it can fetch a new token by itself."""
    return bool(host.identity.key_hash) and host.identity.key_hash not in api.state.revocations.keys


ROUTES = (
    Route("GET", "/v1/trust", Permission.VIEW, trust, Mode.READ, "Show certificates, revoked hosts and clones",
          query=READ_QUERY, returns=TrustView),
    Route("POST", "/v1/hosts/{host}/revoke", Permission.ADMIN, revoke, Mode.WRITE, "Revoke a stolen host",
          query=PREVIEW_QUERY | {"force"}, returns=HostRevoked),
    Route("POST", "/v1/agent/credentials", Permission.ANYBODY, credentials, Mode.READ,
          "Fetch the credentials of a host with its host key", body=_CREDENTIALS, returns=CredentialsAnswer),
)  # fmt: skip
