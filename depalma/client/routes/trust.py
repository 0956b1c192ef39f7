"""The routes that say which machines the cluster trusts: invitations, revocations and certificates."""

from __future__ import annotations

from typing import TYPE_CHECKING

from depalma.client.connecting.login import login_name
from depalma.client.http.transport import segment
from depalma.client.routes.plain import get, send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import HostRevokedJson, InvitedJson, TrustViewJson


def trust() -> ApiCall[TrustViewJson]:
    """Returns the masters' certificates, what is revoked, and the hosts whose identity is in doubt."""
    return get("/v1/trust")


def invite(host: str, secret_hash: str, valid_s: float) -> ApiCall[InvitedJson]:
    """Lets whoever has the secret with this hash join as `host`, once and within `valid_s` seconds."""
    body = {"host": host, "secret_hash": secret_hash, "valid_s": valid_s, "by": login_name()}
    return send("POST", "/v1/invitations", body)


def revoke_host(name: str, *, force: bool) -> ApiCall[HostRevokedJson]:
    """Removes a host and invalidates its credentials. With `force`, the cluster need not know the name."""
    return send("POST", f"/v1/hosts/{segment(name)}/revoke", params={"force": force})
