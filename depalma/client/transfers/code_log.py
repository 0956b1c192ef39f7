"""Adds code to the code log, for both Python clients and for `depalmactl`."""

from __future__ import annotations

import hashlib

import msgspec

from depalma.client.api_call import ApiCall
from depalma.client.connecting.login import login_name
from depalma.client.http.transport import JSON
from depalma.client.routes import code
from depalma.client.routes.blobs import Body, put
from depalma.client.transfers import blobs


def add(name: str, kind: str, archive: bytes, requirements: bytes) -> ApiCall[int]:
    """Adds code to the code log, the numbered list of changes that every host applies. Returns the entry's index.

    The archive and its requirements, if there are any, are uploaded first.
    """

    def make_body(_is_repeat: bool) -> ApiCall[Body]:
        stored = yield from blobs.upload(archive, for_masters=True)
        body = {"name": name, "kind": kind, "digest": stored.digest, "size_bytes": len(archive), "by": login_name()}
        if requirements:
            body["requirements"] = digest = hashlib.sha256(requirements).hexdigest()
            yield from put(digest, requirements)
        return Body(msgspec.json.encode(body), JSON)

    return code.add(make_body)
