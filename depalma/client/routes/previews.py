"""Turns the call of any write that has a preview into its dry run, or ties it to the preview that was shown."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Any

from depalma.errors import DepalmaError

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall

#: These requests only bring the files that a write is going to name. The masters free those that none has named.
_UPLOADS = ("/v1/blobs", "/v1/attachments", "/v1/storage/spare")


def dry_run(call: ApiCall[Any]) -> ApiCall[Any]:
    """Returns the `Preview` of the call's first write, as JSON. Files that it names are uploaded, and nothing else.

    Errors: those of the write; Rejected (bad_field) if it has no preview; ValueError if the call writes nothing.
    """
    return _with_first_write(call, None)


def as_shown(call: ApiCall[Any], digest: str) -> ApiCall[Any]:
    """Makes the call, whose first write must do what the preview with this digest has said.

    Errors: those of the call; Rejected (preview_changed), and nothing was changed.
    """
    return _with_first_write(call, digest)


def _with_first_write(call: ApiCall[Any], digest: str | None) -> ApiCall[Any]:
    """Passes on the requests of a call, and marks its first write. Without a digest, the call ends there."""
    mark = "dry_run=1" if digest is None else f"shown={digest}"
    with closing(call):
        try:
            request = next(call)
            while True:
                if mark and request.method != "GET" and not request.path.startswith(_UPLOADS):
                    request, mark = request._replace(path=request.path + "?&"["?" in request.path] + mark), ""
                    if digest is None:
                        return (yield request._replace(raw=False, carry=None)).json()
                try:
                    answer = yield request
                except DepalmaError as error:
                    request = call.throw(error)
                else:
                    request = call.send(answer)
        except StopIteration as done:
            if digest is None:
                raise ValueError("this call changes nothing, so it has no preview") from None
            return done.value
