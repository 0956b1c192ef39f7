"""What a client says when masters of an earlier release refuse a request. [pure]

Those masters name no version and refuse no client, so the client notices them only by what they do not know.
"""

from __future__ import annotations

from collections.abc import Mapping

from depalma import __version__
from depalma.model.version_headers import VERSION_HEADER

#: The codes with which a master refuses a field, a query parameter or a route that it does not know.
_UNKNOWN = frozenset({"bad_field", "not_found", "method_not_allowed"})


def with_versions(detail: str, code: str, headers: Mapping[str, str]) -> str:
    """Returns the detail of a master's refusal, with advice if its release may be the reason.

    `headers` are those of the response, with names in lower case.
    """
    if code not in _UNKNOWN or VERSION_HEADER.lower() in headers:
        return detail
    return (
        f"{detail}. The reason may be that this client is Depalma {__version__}, and the masters run 0.6 or older; "
        "upgrade the cluster with `depalmactl cluster up`, or install its release where the client runs"
    )
