"""Adds and fetches data sets, for the command line and for both clients. These calls read and write files."""

from __future__ import annotations

import contextlib
from pathlib import Path

import msgspec

from depalma.client.api_call import ApiCall
from depalma.client.decoding import decoded
from depalma.client.http.transport import JSON
from depalma.client.jobs.calls import wait_job
from depalma.client.output.progress_bar import TransferBar
from depalma.client.routes import data_sets
from depalma.client.routes.blobs import Body
from depalma.client.transfers.trees import download_tree, upload_packed
from depalma.common.files import links
from depalma.common.files.tree_packing import TreePacker, scan
from depalma.errors import ArchiveError, Rejected
from depalma.model import Payload
from depalma.model.data.data_sets import DataSetAdded, DataSetView

#: How often the master is asked whether one task has ended for good, which for a member of a gang only it can tell.
_ASK_FOR_TASK_S = 1.0


def add(name: str, directory: Path, progress: bool | None, *, force: bool = False) -> ApiCall[DataSetAdded]:
    """Stores a directory as the next version of a data set, and sends only what the former version lacks.

    Errors: ArchiveError, OSError, Rejected.
    """
    former = yield from _version_to_replace(name, force=force)
    packer = TreePacker(directory, compact=True)
    with TransferBar("reading", progress) as bar:
        for found in scan(directory):
            if found.link and links.target_of(found.name, found.link) is None:
                raise ArchiveError(
                    f"{found.path}: the link leads to {found.link}, which is neither a file nor part of the data set"
                )
            packer.add(found, bar)
    tree, sent_bytes = Payload(), 0

    def upload_all(_is_repeat: bool) -> ApiCall[Body]:
        nonlocal tree, sent_bytes
        with TransferBar(f"sending {name}", progress) as bar:
            tree, sent_bytes = yield from upload_packed(packer, former.tree.digest if former else "", bar)
        body = {"name": name, "tree": {"digest": tree.digest}, "files": packer.files, "size_bytes": packer.size_bytes}
        return Body(msgspec.json.encode(body | {"force": force}), JSON)

    answer = yield from data_sets.add(upload_all)
    return DataSetAdded(
        name=name,
        version=answer["version"],
        files=packer.files,
        size_bytes=packer.size_bytes,
        sent_bytes=sent_bytes,
        changed=former is None or former.tree != tree,
    )


def add_from_job(name: str, job: int, task: int | None, *, force: bool) -> ApiCall[DataSetAdded]:
    """Waits for a job or a task, and has its files stored as the next version of a data set. Errors: Rejected."""
    former = yield from _version_to_replace(name, force=force)
    while True:
        try:
            answer = yield from data_sets.add_from_job(name, job, task, force=force)
        except Rejected as error:
            if error.code != "not_finished":
                raise
            with contextlib.suppress(TimeoutError):
                yield from wait_job(job, timeout_s=None if task is None else _ASK_FOR_TASK_S)
        else:
            if not answer["pending"]:
                break
    return DataSetAdded(
        name=name,
        version=answer["version"],
        files=answer["files"],
        size_bytes=answer["size_bytes"],
        sent_bytes=0,
        changed=former is None or former.version != answer["version"],
    )


def _version_to_replace(name: str, *, force: bool) -> ApiCall[DataSetView | None]:
    """Returns the newest version, if there is one. A bad or foreign name is refused here, before a long upload."""
    if not name:
        raise Rejected("name: none given; allowed: letters, digits, '.', '_', '-'", code="bad_field")
    try:
        return decoded((yield from data_sets.data_set(name, to_replace=True, force=force)), DataSetView)
    except Rejected as error:
        if error.code == "unknown_data":
            return None
        raise


def get(name: str, directory: Path, progress: bool | None) -> ApiCall[DataSetView]:
    """Writes `NAME` or `NAME@2` into a new or empty directory. Errors: ArchiveError, OSError, Rejected."""
    data_set = decoded((yield from data_sets.data_set(name)), DataSetView)
    with TransferBar(f"fetching {name}", progress) as bar:
        yield from download_tree(data_set.tree, directory, bar)
    return data_set
