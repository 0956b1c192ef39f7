"""Adds code to the code log, for both Python clients and for `depalmactl`."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable
from pathlib import Path

import msgspec

from depalma.client.api_call import ApiCall
from depalma.client.connecting.login import login_name
from depalma.client.http.transport import JSON
from depalma.client.routes import code
from depalma.client.routes.blobs import Body, put
from depalma.client.transfers import blobs
from depalma.common.files import whole_files
from depalma.common.files.archive import pack
from depalma.model import Payload
from depalma.model.software.code_tree import CodeEntry, CodeLock, code_tree_at, requirements_of
from depalma.model.software.requirements import as_sent


def packed(
    path: str | os.PathLike[str], name: str | None, requirements: str | os.PathLike[str] | None
) -> tuple[str, str, bytes, bytes]:
    """Returns the name, the kind, the archive and the checked requirements of code, for `add`.

    Errors: ArchiveError, BadRequirements.
    """
    needs = b"" if requirements is None else as_sent(whole_files.read(requirements), str(requirements))
    return *pack(Path(path), name), needs


def add(
    name: str, kind: str, archive: bytes, requirements: bytes, tell: Callable[[str], None] = lambda _: None
) -> ApiCall[int]:
    """Adds code to the code log, the numbered list of changes that every host applies. Returns the entry's index.

    It blocks while it locks the requirements, if there are any. `tell` takes lines for the user. Errors:
    BadRequirements.
    """

    def make_body(_is_repeat: bool) -> ApiCall[Body]:
        body: dict[str, object] = {"name": name, "kind": kind, "size_bytes": len(archive), "by": login_name()}
        if requirements:
            body["requirements"] = digest = hashlib.sha256(requirements).hexdigest()
            body["lock"] = yield from _lock(name, digest, requirements, tell)
            yield from put(digest, requirements)
        body["digest"] = (yield from blobs.upload(archive, for_masters=True)).digest
        return Body(msgspec.json.encode(body), JSON)

    return code.add(make_body)


def _lock(name: str, digest: str, requirements: bytes, tell: Callable[[str], None]) -> ApiCall[CodeLock | None]:
    """Locks the requirements of `name` together with those of all other names, since tasks get one environment.

    Returns None if `name` has these requirements already, so that the packages stay as they are.
    """
    entries = [msgspec.convert({**row, "size_bytes": row["size"]}, CodeEntry) for row in (yield from code.entries())]
    tree = code_tree_at(entries, len(entries))
    if (replaced := tree.pop(name, None)) and replaced.requirements == digest:
        return None
    files = {digest: requirements}
    for other in requirements_of(tree):
        files[other] = bytes((yield from blobs.download_whole(Payload(digest=other))))

    from depalma.client.project.code_requirements import store_lock  # loads the code that drives uv

    names = {entry.requirements: other for other, entry in tree.items() if entry.requirements} | {digest: name}
    return (yield from store_lock(files, names, tell))
