"""What `doctor` says of certificates, revocations and the identities of hosts."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

from depalma.client.routes import trust as trust_routes
from depalma.ctl.commands.diagnosis.doctor_finding import Finding
from depalma.ctl.render.text_format import clean, listed, moment
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import MasterCertificateJson, TrustViewJson

_DAY_S = 86_400.0
#: A master renews its certificate when eleven months are left. If less than this is left, the renewal has failed.
_OVERDUE_S = 300 * _DAY_S
_ROTATE = "depalmactl cluster rotate -f FILE"


def trust_findings(session: CliSession) -> Iterator[Finding]:
    """Yields the findings about certificates and identities."""
    yield from findings_of(session.run(trust_routes.trust()), time.time())


def findings_of(view: TrustViewJson, now: float) -> Iterator[Finding]:
    """Yields findings about the masters' certificates, hosts of doubtful identity, and revocations."""
    yield from _certificates(view["certificates"], now)
    for host, address in view["clones"].items():
        advice = "it gets no work; stop it, or give it a name of its own (depalmactl host invite)"
        yield Finding("warn", "identity", f"a second agent at {clean(address)} claims to be {host}: {advice}")
    for names in view["doubled"]:
        advice = "remove all but one, or divide it (depalmactl host set HOST --slots N)"
        yield Finding("warn", "identity", f"{listed(names)} are one machine and offer it more than once: {advice}")
    if names := view["turned_away"]:
        text = (
            f"agents were turned away, since the cluster has no host {clean(listed(names, limit=10))}; if the masters "
            "were restored or have begun empty, these may have newer data: `depalmactl host add` them, and start them"
        )
        yield Finding("warn", "identity", text)
    if names := view["without_key"]:
        advice = "delete a revoked host.key in its directory and restart it"
        yield Finding("warn", "identity", f"{listed(names, limit=10)} cannot follow a change of secrets: {advice}")
    if names := view["revoked"]:
        yield Finding("ok", "revoked", f"shut out: {listed(names, limit=10)}")


def _certificates(masters: list[MasterCertificateJson], now: float) -> Iterator[Finding]:
    """Yields a finding for each master whose certificate is not renewed, and one if an old CA is still trusted."""
    found = []
    for master in masters:
        left_s = master["expires_at"] - now
        if master["renews_until"] < master["expires_at"] + _DAY_S:
            advice = f"will not renew itself; run: {_ROTATE}"
        elif left_s < _OVERDUE_S:
            advice = "was not renewed; see that master's log"
        else:
            continue
        text = f"that of {master['master']} is valid until {moment(master['expires_at'])} and {advice}"
        found.append(Finding("fail" if left_s < 30 * _DAY_S else "warn", "certificates", text))
    if len({ca for master in masters for ca in master["authorities"]}) > 1:
        found.append(Finding("warn", "certificates", f"an old CA is still trusted; finish with: {_ROTATE}"))
    if masters and not found:
        until = moment(min(master["renews_until"] for master in masters))
        found.append(Finding("ok", "certificates", f"renew by themselves until {until}"))
    yield from found
