"""What becomes of tasks: given to hosts, started, reused, held for storage, ended, entered. [pure]"""

from __future__ import annotations

import msgspec

from depalma.master.state.commands.base import LogCommand
from depalma.model import AttemptRef, Payload, Report
from depalma.model.data.checkpoints import Checkpoint, CommitNote, CommitWarning
from depalma.model.submission.pruning import Rungs


class AssignTasks(LogCommand, frozen=True, tag="task.assign"):
    """Gives queued tasks to a host. Answers Applied(AssignOutcome). `term` is the proposing leader's."""

    term: int
    host: str
    incarnation: str
    tasks: tuple[AttemptRef, ...]
    at: float
    reason: str = ""
    avoid: tuple[int, ...] = ()  #: GPUs there that something else uses
    gpus: tuple[tuple[int, ...], ...] = ()  #: those of each task, where parts of some are given; else the state chooses
    alternative: int = 0  #: as which of their alternatives the tasks are to run
    worker: AttemptRef | None = None  #: the kept worker that is to run them
    nested: bool = False  #: limits and quotas of slots do not count the tasks that wait for their own tasks


class AssignGang(LogCommand, frozen=True, tag="task.assign_gang"):
    """Gives all members of a gang to hosts, or none. `parts`: host, its incarnation, and what it gets. Answers
    Applied(AssignOutcome). `term` is the proposing leader's."""

    term: int
    parts: tuple[tuple[str, str, tuple[AttemptRef, ...]], ...]
    at: float
    reason: str = ""
    avoid: dict[str, tuple[int, ...]] = msgspec.field(default_factory=dict)  #: GPUs that something else uses, by host
    #: by host, those of each member there, where parts of some are given; else the state chooses
    gpus: dict[str, tuple[tuple[int, ...], ...]] = msgspec.field(default_factory=dict)
    nested: bool = False  #: as in `AssignTasks`


class StartTasks(LogCommand, frozen=True, tag="task.start"):
    """Records that attempts run (proposed only for those that run longer than a moment)."""

    host: str
    incarnation: str
    tasks: tuple[tuple[int, int, int, float], ...]  #: attempt ref and started_at
    at: float


class FinishTasks(LogCommand, frozen=True, tag="task.finish"):
    """Records outcomes. Answers Applied(FinishOutcome)."""

    host: str
    incarnation: str
    reports: tuple[Report, ...]
    at: float


class ExecTask(LogCommand, frozen=True, tag="task.visit"):
    """A user enters the running task `task` of a job (None: the only one that runs) with a command, or (no words) a
    shell. Nothing of the task changes: this is the record of it. Refused unless the task runs. Answers Applied(its
    attempt)."""

    request: str
    job: int
    task: int | None
    argv: tuple[str, ...]
    at: float
    by: str = ""
    tty: bool = False


class CommitCheckpoint(LogCommand, frozen=True, tag="task.checkpoint"):
    """Records a checkpoint whose archive a majority has. Refused unless the attempt with this fence lives on the host.
    Repeating it changes only the warnings."""

    host: str
    attempt: AttemptRef
    fence: int
    checkpoint: Checkpoint
    at: float
    warnings: tuple[CommitWarning, ...] = ()  #: about its files


class AdoptCheckpoints(LogCommand, frozen=True, tag="task.adopt_checkpoints"):
    """Gives a task and its gang the versions that were found after a restore."""

    job: int
    task: int
    replaces: int  #: refused unless this is still the number of the task's newest version; 0 = it has none
    versions: tuple[tuple[CommitNote, ...], ...]  #: the highest first, each with a note of every member that commits
    at: float


class RequeueTasks(LogCommand, frozen=True, tag="task.requeue"):
    """These tasks of a job (None: all) are to be ended and queued again if they are on a host, at no cost in retries.
    Answers Applied(how many are)."""

    request: str
    job: int
    indices: tuple[int, ...] | None
    at: float
    by: str = ""


class ReachRungs(LogCommand, frozen=True, tag="task.reach_rungs"):
    """Records the values of a host's live attempts at the rungs of `--prune`, and marks those that have fallen behind.
    Repeating it changes nothing."""

    host: str
    attempts: tuple[tuple[AttemptRef, Rungs], ...]
    at: float


class PruneTasks(LogCommand, frozen=True, tag="task.prune"):
    """These tasks are to be warned and ended as pruned if they are on a host. Answers Applied(the places of the
    others)."""

    request: str
    tasks: tuple[tuple[int, int], ...]  #: job and index
    at: float
    by: str = ""


class RetireWorkers(LogCommand, frozen=True, tag="worker.retire"):
    """Those of these kept workers that are idle get no more calls. They keep what they hold until they are released."""

    host: str
    workers: tuple[AttemptRef, ...]
    at: float


class ReleaseWorkers(LogCommand, frozen=True, tag="worker.release"):
    """The agent has confirmed that no process of these retired workers is left."""

    host: str
    workers: tuple[AttemptRef, ...]
    at: float


class ReuseTasks(LogCommand, frozen=True, tag="task.reuse"):
    """Gives queued tasks of a job their keys, and ends those that equal an earlier task with its result.

    It is refused as a whole if anything has changed, and the leader then compares again.
    """

    job: int
    indices: tuple[int, ...]  #: of its tasks, ascending
    keys: bytes  #: of these tasks, one after the other
    equal: tuple[tuple[int, int, int], ...]  #: a task, and the job and the index of the earlier one
    at: float
    stamps: bytes = b""  #: of these tasks' `read_paths`, one after the other; none if no host has looked


class StoreLeftFiles(LogCommand, frozen=True, tag="task.store_left_files"):
    """Makes a stored archive of the files that a task's last attempt has left its outputs, since its job is kept."""

    attempt: AttemptRef
    archive: Payload | None  #: None notes that there can be none, since files are gone
    at: float


class AwaitRoom(LogCommand, frozen=True, tag="task.await_room"):
    """These attempts have ended, and wait on their host for room in the store. They take nothing else any more."""

    host: str
    incarnation: str
    tasks: tuple[AttemptRef, ...]
    at: float
    outcomes: tuple[str, ...] = ()  #: how each of the `tasks` has ended


class SetStorageHolds(LogCommand, frozen=True, tag="order.hold_for_storage"):
    """Replaces all holds. Each has the fields of a `StorageHold`."""

    holds: tuple[tuple[str, str, str], ...]
    at: float
