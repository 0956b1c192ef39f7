"""Tells the leader which kind of error has kept the data of a task from this host."""

from __future__ import annotations

import errno

from depalma.agent.blobs.blob_transfer import BlobLost
from depalma.agent.scratch.left_file_fetcher import HostAway
from depalma.common.blob_files.errors import NoRoom
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault


def fault_of(error: BaseException, digest: str) -> Fault:
    """Returns the fault by the type of an error, or of the errors from which it was raised."""
    if isinstance(error, BlobLost) and digest:
        return Fault(faults.MISSING_BLOB, digest)
    if isinstance(error, HostAway):
        return Fault(faults.SOURCE_AWAY)
    if isinstance(error, NoRoom) or (isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)):
        return Fault(faults.NO_ROOM, digest)
    return fault_of(error.__cause__, digest) if error.__cause__ else Fault(faults.UNPREPARED, digest)
