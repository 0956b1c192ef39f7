"""Stores the files of a job as the tree of a data set, within the quota of the user who asks for that."""

from __future__ import annotations

from depalma.api.caller import Caller
from depalma.api.polling import within_one_poll
from depalma.blob_files.errors import BadBlob
from depalma.blobs.service import BlobService
from depalma.leader.job_outputs import JobFiles
from depalma.leader.job_packing import pack_tree, upload_tree
from depalma.model.blob_protocol import HOST_AWAY, NOT_PACKED, Packed

_PENDING = Packed(pending=True)


async def store_data_set(blobs: BlobService, files: JobFiles, caller: Caller) -> Packed:
    """Packs a job's files into a tree, and stores that as if the caller had uploaded it.

    Callers repeat the call while its result is pending. Errors: BadBlob, with FILES_GONE if a later try cannot help.
    """
    try:
        packed = await pack_tree(blobs.hosts, files)
        if packed is None:
            return _PENDING
        tree = packed.tree
        if not await blobs.admission.admit_upload(caller, tree.digest, tree.size_bytes):
            await within_one_poll(blobs.copies.ensure(tree.digest, tree.size_bytes))  # The masters' share is used up.
        elif not await upload_tree(blobs.hosts, packed):
            return _PENDING
    except TimeoutError:
        return _PENDING
    except BadBlob as error:
        if error.code == HOST_AWAY:
            raise BadBlob(str(error), code=NOT_PACKED) from error
        raise
    await blobs.readers.note_upload(caller, tree.digest)
    return tree
