"""What masters tell each other about themselves."""

from __future__ import annotations

import asyncio

import aiohttp
import msgspec

import depalma
from depalma.common.security.trust import verifying
from depalma.master.api.context import Api
from depalma.master.api.schemas import MasterStatus
from depalma.master.blobs.service import master_token
from depalma.master.leader.known_masters import known_masters
from depalma.model import MasterAddress, MasterView

ASK_MASTER_S = 0.5
_status = msgspec.json.Decoder(MasterStatus)


def own_view(api: Api) -> MasterView:
    """Returns this master as it sees itself."""
    services = api.services
    replica = services.replica
    if replica.is_leader:
        role = "leader"
    elif replica.leader_id is not None:
        role = "follower"
    else:
        role = "candidate"
    return MasterView(
        id=services.master_id,
        url=services.config.url(services.config.master(services.master_id)),
        role=role,  # type: ignore[arg-type]
        term=replica.term,
        commit_index=replica.commit_index,
        applied_index=replica.applied_index,
        state_hash=services.machine.state_hash,
        last_contact_s=0.0,
        version=depalma.__version__,
        backup=services.backup_view(),
    )


def own_status(api: Api) -> MasterStatus:
    """Returns what this master reports to the others."""
    replica, masters = api.services.replica, known_masters(api.state, api.services.config)
    return MasterStatus(own_view(api), dict(replica.contacts()), api.authentication.used_at, masters)


async def master_statuses(api: Api) -> list[MasterStatus]:
    """Returns the status of the masters that answer in time."""
    answers = await asyncio.gather(
        *(ask_status(api, master) for master in known_masters(api.state, api.services.config))
    )
    return [answer for answer in answers if answer is not None]


async def ask_status(api: Api, master: MasterAddress, within_s: float = ASK_MASTER_S) -> MasterStatus | None:
    """Returns the status of a master; None if it does not answer in time."""
    if master.id == api.services.master_id:
        return own_status(api)
    headers = {"Authorization": f"Bearer {master_token(api.services.secrets.raft_secret)}"}
    timeout = aiohttp.ClientTimeout(total=within_s)
    try:
        url = f"{api.services.config.url(master)}/internal/status"
        async with api.forwarder.http().get(
            url, headers=headers, timeout=timeout, allow_redirects=False, ssl=verifying(api.services.trust)
        ) as answer:
            return _status.decode(await answer.read()) if answer.status == 200 else None
    except aiohttp.ClientError, TimeoutError, msgspec.MsgspecError:
        return None
