"""Sends a request that names uploaded blobs, and uploads them again if the cluster has freed them meanwhile.

No upload is safe for any period: `rm` of an earlier job with the same bytes frees them at once.
"""

from __future__ import annotations

from collections.abc import Callable

from depalma.client.api_call import ApiCall
from depalma.client.http.transport import UNKNOWN_BLOB, RepeatRejected, Request, Response
from depalma.errors import Rejected

#: The missing blob may be one that the client cannot send, such as a lost data set.
_MOST_REPEATS = 2


def send_with_blobs(upload: Callable[[bool], ApiCall[Request]]) -> ApiCall[Response]:
    """Returns the answer to the request that `upload` returns after it has stored the blobs. Errors: Rejected.

    The argument of `upload` says whether the master has missed a blob. Then it must not rely on any earlier upload.
    """
    request = yield from upload(False)
    for _ in range(_MOST_REPEATS):
        try:
            return (yield request)
        except RepeatRejected as error:
            request = error.request  # Its idempotency key keeps the write from being done twice.
        except Rejected as error:
            if error.code != UNKNOWN_BLOB:
                raise
        request = request._replace(body=(yield from upload(True)).body)
    return (yield request)
