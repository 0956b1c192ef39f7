"""The route by which a program whose calls skip the log finds its hosts. Only Python programs use it, with structs."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from depalma.client.http.transport import JSON, Request
from depalma.model.protocols.direct_calls import HostsWanted, PilotHosts

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall


def hosts(wanted: HostsWanted) -> ApiCall[PilotHosts]:
    """Shows that a program lives, and returns the news of its pilots, for which the leader may wait a second."""
    answer = yield Request("POST", "/v1/pilots", msgspec.json.encode(wanted), JSON, wait_s=1.0)
    return msgspec.json.decode(answer.body, type=PilotHosts)
