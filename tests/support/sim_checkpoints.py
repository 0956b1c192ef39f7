"""Checkpoints of simulated tasks. A digest spells out who took it and when, so there are no archives."""

from __future__ import annotations

from depalma.master.blobs.data_locations import DataLocations
from depalma.master.blobs.host_copies import HostCopies
from depalma.master.blobs.host_links import HostLinks
from depalma.master.state.cluster_state import ClusterState
from depalma.model import AttemptRef
from depalma.model.data.checkpoints import Checkpoint
from depalma.model.protocols.agents import Assignment
from depalma.testing.cluster import Violation


def checkpoint_of(ref: AttemptRef, taken_ns: int) -> Checkpoint:
    """Returns a checkpoint whose digest sorts after those of earlier attempts and times."""
    return Checkpoint(f"{ref[2]:032d}{taken_ns:032d}", 1, taken_ns)


class _SimFreeing:
    async def note_checkpoint(self, digest: str) -> None:
        """There are no archives to free."""


class _SimAdmission:
    def over_quota(self) -> list[tuple[str, str]]:
        return []


class SimBlobs:
    """The masters have every archive, and no host has one."""

    freeing = _SimFreeing()
    admission = _SimAdmission()
    state = ClusterState
    hosts = HostLinks(state, DataLocations())
    copies = HostCopies(hosts, wanted=2)

    async def ensure_majority(self, digest: str) -> None:
        """See BlobService."""


class CheckpointChecker:
    """Raises Violation if an attempt has not begun from the last acknowledged commit of an earlier one."""

    def __init__(self) -> None:
        self._acknowledged: dict[tuple[int, int], str] = {}  #: by task, the newest digest
        self._begun: dict[tuple[int, int], Assignment] = {}  #: by task, the newest attempt

    def begin(self, assignment: Assignment) -> None:
        """An attempt begins."""
        task = assignment.job, assignment.task
        self._begun[task] = assignment
        if assignment.checkpoint < self._acknowledged.get(task, ""):
            raise Violation(f"attempt {assignment.attempt} of {task} resumes from before an acknowledged checkpoint")

    def committed(self, ref: AttemptRef, digest: str) -> None:
        """A leader acknowledges a commit. If it was frozen, the next attempt may have begun from it already."""
        task = ref[:2]
        self._acknowledged[task] = max(digest, self._acknowledged.get(task, ""))
        newest = self._begun[task]
        if newest.attempt > ref[2] and newest.checkpoint < digest:
            raise Violation(f"a checkpoint of {ref} was accepted after attempt {newest.attempt} was assigned")
