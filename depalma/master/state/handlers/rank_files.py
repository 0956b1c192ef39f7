"""Joins what the ranks of a job over several hosts have saved into one version. [pure]

Rank 0 makes the versions. The leader brings the files of each running rank that does not send its own
(leader/checkpoints.py). What a rank does send is paired by its turn: the n-th commits of all ranks go together, and so
do their exits. So a checkpoint of rank 0 is pending until each other rank is accounted for.
"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.state.commands import LogCommandRejected
from depalma.master.state.jobs import Job
from depalma.master.state.resumption import RankSaves, TaskCheckpoints, Version, with_files
from depalma.master.state.task_states import SUCCEEDED
from depalma.model.data.checkpoints import COMMIT, MAX_PENDING, SIGNAL, Checkpoint, RankFiles

#: The turn of a commit is its number within its attempt. What a rank leaves at a bad end goes with no commit.
_BAD_END_TURN, _EXIT_TURN, _INTERVAL_TURN = -2, -1, 0


def ranks_to_ask(job: Job, first: int, checkpoint: Checkpoint, fence: int) -> list[int]:
    """Returns the running ranks whose files the leader has to bring with a checkpoint of rank 0, the task `first`."""
    kept = job.resumption.checkpoints.get(first) if job.resumption else None
    sent = kept.ranks if kept and kept.fence == fence else {}

    def sends_own(rank: int) -> bool:
        return rank in sent and (checkpoint.origin == COMMIT or min(sent[rank].by_turn, default=0) < 0)

    return [rank for rank in range(1, job.spec.hosts) if first + rank in job.running and not sends_own(rank)]


def note_turn(kept: TaskCheckpoints, checkpoint: Checkpoint) -> None:
    """Notes the turn of a new checkpoint of rank 0."""
    kept.commits += checkpoint.origin == COMMIT
    kept.turns[checkpoint.taken_ns] = _turn(checkpoint, kept.commits)


def take(kept: TaskCheckpoints, rank: int, checkpoint: Checkpoint) -> LogCommandRejected | None:
    """Takes what a rank other than 0 has committed, or left at its exit."""
    saves = kept.ranks.setdefault(rank, RankSaves())
    if checkpoint.taken_ns <= saves.last_taken_ns:
        return None  # a repeat
    if len(saves.by_turn) >= MAX_PENDING and not checkpoint.at_exit:
        why = f"its last {MAX_PENDING} commits do not count yet: rank 0 has to commit as often as the other ranks"
        return LogCommandRejected("too_many", why)
    saves.last_taken_ns, saves.commits = checkpoint.taken_ns, saves.commits + (checkpoint.origin == COMMIT)
    turn, files = _turn(checkpoint, saves.commits), RankFiles(rank, checkpoint.digest, checkpoint.size_bytes)
    if turn == _EXIT_TURN or turn > kept.commits or turn in kept.turns.values():
        saves.by_turn[_BAD_END_TURN if checkpoint.origin == SIGNAL else turn] = files
    # Rank 0 may have been ahead, so that its version has this rank's files from before the save.
    versions = [_with_rank(one, files) if one.number == kept.made.get(turn) else one for one in kept.versions]
    kept.keep(next((one for one in versions if kept.current and one.number == kept.current.number), None), versions)
    return None


def _with_rank(version: Version, files: RankFiles) -> Version:
    return replace(version, ranks=with_files([files, *(one for one in version.ranks if one.rank != files.rank)]))


def make_versions(job: Job, first: int, at: float, attempt: int) -> None:
    """Makes a version of each pending checkpoint of rank 0 that is complete. Older ones then have no chance left."""
    kept = job.ensure_resumption().checkpoints[first]
    for checkpoint in list(kept.pending):
        turn = kept.turns.get(checkpoint.taken_ns, _INTERVAL_TURN)
        found = [_files_of(job, first, rank, checkpoint, turn) for rank in range(1, job.spec.hosts)]
        if None in found:
            continue
        if checkpoint.is_empty and not with_files(filter(None, found)):
            continue  # A rank that had no files when it was asked may still save some.
        whole = replace(checkpoint, ranks=with_files(filter(None, found)))
        if whole.origin == SIGNAL and kept.current and kept.current.digests == [one.digest for one in whole.archives]:
            kept.pending.remove(checkpoint)  # A copy of a bad version would displace the good one before it.
            continue
        kept.add(whole, at, attempt if checkpoint.at_exit else 0)
        numbers = [version.number for version in kept.versions]
        kept.made = {one: number for one, number in kept.made.items() if number in numbers} | {turn: numbers[0]}
        kept.pending = [later for later in kept.pending if later.taken_ns > checkpoint.taken_ns]
        kept.turns = {taken_ns: one for taken_ns, one in kept.turns.items() if taken_ns > checkpoint.taken_ns}
        for saves in kept.ranks.values():
            saves.by_turn = {one: files for one, files in saves.by_turn.items() if one < 0 or one > turn}


def _turn(checkpoint: Checkpoint, commits: int) -> int:
    if checkpoint.at_exit:
        return _EXIT_TURN
    return commits if checkpoint.origin == COMMIT else _INTERVAL_TURN


def _files_of(job: Job, first: int, rank: int, checkpoint: Checkpoint, turn: int) -> RankFiles | None:
    """Returns the files of a rank that go with a checkpoint of rank 0; None if they are still missing."""
    kept = job.ensure_resumption().checkpoints[first]
    sent = kept.ranks[rank].by_turn if rank in kept.ranks else {}
    brought = next((files for files in checkpoint.ranks if files.rank == rank), None)
    if found := sent.get(turn) or brought or sent.get(_EXIT_TURN):
        return found
    if _BAD_END_TURN in sent:
        return None if checkpoint.origin == COMMIT else sent[_BAD_END_TURN]
    if first + rank in job.running:
        return None
    # The rank has ended without sending files. They are lost with it, unless the last version shows that it saves none.
    saves_none = kept.current is not None and kept.current.of_rank(rank) is None
    return RankFiles(rank) if saves_none or job.states[first + rank - job.first] == SUCCEEDED else None
