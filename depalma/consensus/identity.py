"""Records which replica owns a directory.

A replica that ran on another's directory would forget what it acknowledged.
"""

from __future__ import annotations

import msgspec

from depalma.consensus.disk import Disk
from depalma.consensus.errors import JournalDamaged, WrongDirectory

NAME = "identity"
_TEMPORARY = "identity.tmp"


class ReplicaIdentity(msgspec.Struct, frozen=True):
    """The replica that owns a directory."""

    member: str
    cluster: str = ""
    #: it was started to join an existing cluster, and takes no part in elections until that cluster's log reaches it
    joining: bool = False

    def __str__(self) -> str:
        return f"{self.member} of cluster {self.cluster!r}"


def claim(disk: Disk, identity: ReplicaIdentity) -> ReplicaIdentity:
    """Return the directory's identity; record this one, durably, if there is none.

    Raises WrongDirectory, JournalDamaged if the identity cannot be read, OSError.
    """
    if NAME in disk.names():
        found = _read(disk)
        if (found.member, found.cluster) != (identity.member, identity.cluster):
            raise WrongDirectory(disk.path(NAME), str(found), str(identity))
        return found
    file = disk.create(_TEMPORARY)
    try:
        file.write(msgspec.json.encode(identity) + b"\n")
        file.sync()
    finally:
        file.close()
    disk.rename(_TEMPORARY, NAME)
    disk.sync_dir()
    return identity


def _read(disk: Disk) -> ReplicaIdentity:
    try:
        return msgspec.json.decode(disk.read(NAME), type=ReplicaIdentity)
    except msgspec.MsgspecError as error:
        raise JournalDamaged(disk.path(NAME), f"it does not say whose directory it is: {error}") from error
