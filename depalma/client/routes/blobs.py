"""The routes that store blobs, and the way to post a body that names blobs.

No upload is safe for any period: `rm` of an earlier job with the same bytes frees them at once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from depalma.client.api_call import ApiCall
from depalma.client.http.transport import BYTES, UNKNOWN_BLOB, RepeatRejected, Request, Response
from depalma.client.routes.plain import send
from depalma.errors import Rejected

if TYPE_CHECKING:
    from depalma.client.routes.json_types import AttachmentsMissingJson

PATH = "/v1/blobs"

#: The missing blob may be one that the client cannot send, such as a lost data set.
_MOST_REPEATS = 2


class Body(NamedTuple):
    """The encoded body of a request."""

    data: bytes
    content_type: str
    headers: tuple[tuple[str, str], ...] = ()


#: Uploads the blobs that a request names, and returns the request's body. The argument is true if the master has
#: missed one of the blobs, so that no earlier upload can be relied on.
MakeBody = Callable[[bool], ApiCall[Body]]


def post_with_blobs(path: str, make_body: MakeBody) -> ApiCall[Response]:
    """Posts a body that names blobs, and uploads the blobs again if the cluster has freed them meanwhile."""

    def make_request(is_repeat: bool) -> ApiCall[Request]:
        body = yield from make_body(is_repeat)
        return Request("POST", path, body.data, body.content_type, headers=body.headers)

    return send_with_blobs(make_request)


def blob_path(digest: str) -> str:
    """Returns the path of a blob, below which its manifest and its chunks are found."""
    return f"{PATH}/{digest}"


def put(digest: str, data: bytes) -> ApiCall[None]:
    """Stores a blob in one piece on a majority of masters. `digest` is its SHA-256."""
    yield Request("PUT", blob_path(digest), data, BYTES)


def missing(digests: Sequence[str] = (), *, extra_time_s: float = 0.0) -> ApiCall[AttachmentsMissingJson]:
    """Returns which of these blobs the cluster lacks.

    The master first makes the blobs that it has durable, which for large ones needs `extra_time_s`.
    """
    return send("POST", "/v1/attachments", {"digests": list(digests)}, extra_time_s=extra_time_s)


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
