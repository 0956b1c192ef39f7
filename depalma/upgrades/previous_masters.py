"""What a client says when masters of an earlier release cannot serve it. [pure]

Those masters name no version and refuse no client, so the client notices them only by what they do not know.
"""

from __future__ import annotations

from collections.abc import Mapping

from depalma import __version__
from depalma.model.protocols.http_headers import VERSION_HEADER

#: The codes with which a master refuses a field, a query parameter or a route that it does not know.
_UNKNOWN = frozenset({"bad_field", "not_found", "method_not_allowed"})
VERSIONS_DIFFER = (
    f"this client is Depalma {__version__}, and the masters run 0.6 or older; "
    "upgrade the cluster with `depalmactl cluster up`, or install its release where the client runs"
)


def is_earlier_master(headers: Mapping[str, str]) -> bool:
    """Returns whether a response is from a master of an earlier release. The names of `headers` are in lower case."""
    return "depalma-master" in headers and VERSION_HEADER.lower() not in headers


def with_versions(detail: str, code: str, headers: Mapping[str, str]) -> str:
    """Returns the detail of a master's refusal, with advice if its release may be the reason."""
    if code in _UNKNOWN and is_earlier_master(headers):
        return f"{VERSIONS_DIFFER}. That may be why they answer: {detail}"
    return detail
