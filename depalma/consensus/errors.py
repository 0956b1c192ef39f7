"""The errors of consensus. Each message says what happened and what to do next."""

from __future__ import annotations


class ConsensusError(Exception):
    """Base of all errors of this package."""


class NotLeader(ConsensusError):
    """This replica does not lead, and the log command was not appended: send it to `leader_id`."""

    def __init__(self, leader_id: str | None) -> None:
        hint = f"the leader is {leader_id}" if leader_id else "no leader is known"
        super().__init__(f"this replica is not the leader; {hint}")
        self.leader_id = leader_id


class OutcomeUnknown(ConsensusError):
    """The log command may or may not be committed: repeat it with the same request id."""


class LogCommandTooLarge(ConsensusError):
    """The log command exceeds the size limit and was not appended."""

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        super().__init__(
            f"command of {size_bytes} bytes exceeds the limit of {limit_bytes}; put the payload into a blob"
        )
        self.size_bytes = size_bytes
        self.limit_bytes = limit_bytes


class OperatorError(ConsensusError):
    """An error that an operator can fix, not a defect: it is logged without a traceback, which would hide the
    message."""


class DiskFailed(OperatorError):
    """A disk operation failed. The replica stops, since it must not acknowledge what it could not store."""

    def __init__(self, action: str, path: str, cause: OSError) -> None:
        super().__init__(
            f"{action} {path} failed: {cause.strerror or cause}; nothing more was acknowledged. "
            "Free or repair the disk, then start this replica again"
        )
        self.path = path
        self.errno = cause.errno


_REBUILD = (
    "If the other masters are healthy, move this replica's directory away and start it again: "
    "it fetches everything from them. Do that on one replica at a time, never on a majority"
)


class JournalDamaged(OperatorError):
    """The journal is damaged before its last write, so acknowledged entries may be missing."""

    def __init__(self, path: str, what: str) -> None:
        super().__init__(f"journal {path} is damaged: {what}. {_REBUILD}")
        self.path = path


class SnapshotDamaged(OperatorError):
    """A snapshot fails its checksum or cannot be restored."""

    def __init__(self, path: str, what: str) -> None:
        super().__init__(f"snapshot {path} is damaged: {what}. {_REBUILD}")
        self.path = path
        self.what = what


class SnapshotTooNew(SnapshotDamaged):
    """A newer release wrote the snapshot in a format that this release cannot read."""

    def __init__(self, path: str, found: int, known: int) -> None:
        ConsensusError.__init__(
            self,
            f"snapshot {path} has format {found}, which a newer release wrote; this release reads formats up to "
            f"{known}. Start this replica with that release again; nothing was changed",
        )
        self.path = path
        self.what = f"format {found}"
        self.found = found
        self.known = known


class SnapshotFailed(ConsensusError):
    """A requested snapshot could not be written; the replica continues."""

    def __init__(self, directory: str) -> None:
        super().__init__(f"the snapshot could not be written to {directory}; the log of this master says why")


class WrongDirectory(OperatorError):
    """The directory belongs to another replica or another cluster."""

    def __init__(self, path: str, found: str, wanted: str) -> None:
        super().__init__(
            f"{path} says that this directory is that of {found}, not of {wanted}. "
            "Check --id, and `cluster` and `dir` in the cluster file; nothing was changed"
        )
        self.path = path


class DirectoryInUse(OperatorError):
    """Another process has the replica's directory open."""

    def __init__(self, path: str) -> None:
        super().__init__(f"{path} is in use by another process; stop that one first")
        self.path = path


class InvariantBroken(ConsensusError):
    """An invariant of Raft does not hold; the replica stops."""


class ApplyFailed(ConsensusError):
    """The state machine raised while applying a committed log command; the replica stops rather than skip it."""

    def __init__(self, index: int, cause: BaseException) -> None:
        super().__init__(f"applying command {index} raised {type(cause).__name__}: {cause}")
        self.index = index


class MembershipRefused(ConsensusError):
    """The membership change is not allowed, or not now; nothing was changed. `code` says why in one word."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


class TransferFailed(ConsensusError):
    """The leadership transfer failed; this replica still leads."""


class Removed(OperatorError):
    """The cluster has removed this member, so it stops, and cannot be restarted on its old directory."""

    def __init__(self, member: str) -> None:
        super().__init__(
            f"{member} was removed from the cluster. Its directory is no longer needed; to bring it back, "
            "add it again and start it with --join"
        )


class ReplicaStopped(ConsensusError):
    """The replica is not running."""
