"""Puts the checkpoints that agents have uploaded into the log, and has hosts note them."""

from __future__ import annotations

import asyncio
import logging

from msgspec.structs import replace

from depalma.common.event_loop import in_slices
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.errors import CheckpointFailed, Rejected
from depalma.master.blobs.commit_notes import note_on_hosts
from depalma.master.blobs.service import BadBlob, NoMajority, UnknownBlob
from depalma.master.leader.agent_queries import AgentQueries
from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.context import LeaderContext
from depalma.master.state.commands import CommitCheckpoint
from depalma.master.state.handlers.rank_files import ranks_to_ask
from depalma.master.state.queries.noted_versions import is_inherited, note_of, notes_of_ranks, whole_versions
from depalma.master.state.queue.gangs import checkpoint_owner
from depalma.master.state.steps import Steps
from depalma.model.data.checkpoints import Checkpoint, CommitNote
from depalma.model.data.digests import is_chunked
from depalma.model.protocols.agents import CheckpointAnswer, CheckpointStored

log = logging.getLogger(__name__)

_RESUMED_EVERY_S = 3.0
#: The agent of rank 0 repeats its frame after this time, and the other ranks are then asked again.
_ASK_RANKS_S = 1.0


async def commit_checkpoint(
    context: LeaderContext, queries: AgentQueries, session: AgentSession, frame: CheckpointStored
) -> None:
    """Commits a checkpoint that an agent has uploaded, and tells the agent whether it was accepted.

    If the outcome is unknown there is no answer, and the agent asks again.
    """
    problem, upload_again = "", False
    try:
        checkpoint = await _with_other_ranks(context, queries, frame)
        if checkpoint is None:
            return
        # An outage may lie between the upload and this frame, and blobs that nothing refers to are deleted.
        for files in checkpoint.archives:
            if files.digest:
                await context.blobs.ensure_majority(files.digest)
        command = CommitCheckpoint(session.host, frame.attempt, frame.fence, checkpoint, context.wall(), frame.warnings)
        await context.execute(command)
        if not checkpoint.at_exit:  # A program that is told of its commit relies on it, also after a restore.
            await _note_version(context, command)
        # The answer waits for this, so that the next version does not find a superseded one in its way.
        await context.blobs.freeing.note_checkpoint(frame.checkpoint.digest)
    except (UnknownBlob, BadBlob, NoMajority, OSError) as error:
        problem, upload_again = str(error), True
    except (NotLeader, OutcomeUnknown) as error:
        log.info("a checkpoint of host %s is not recorded: %s", session.host, error)
        return
    except (Rejected, CheckpointFailed) as refusal:
        problem = str(refusal)
    session.send(CheckpointAnswer(frame.attempt, frame.checkpoint.taken_ns, problem, upload_again))
    if frame.checkpoint.at_exit and not problem:
        await _note_version(context, command)


async def _with_other_ranks(
    context: LeaderContext, queries: AgentQueries, frame: CheckpointStored
) -> Checkpoint | None:
    """Adds to a checkpoint of rank 0 the files of the ranks that send none themselves. Errors: CheckpointFailed.

    Returns None while an answer is missing. Rank 0 waits meanwhile, and so do its peers if they need it to go on.
    """
    job_id, first, _ = frame.attempt
    job, checkpoint = context.state.jobs.get(job_id), replace(frame.checkpoint, ranks=())
    if job is None or checkpoint_owner(job, first) != first:
        return checkpoint
    ranks = ranks_to_ask(job, first, checkpoint, frame.fence)
    attempts = [(rank, job.running[first + rank]) for rank in ranks]
    answers = await asyncio.gather(
        *(
            queries.rank_files(attempt.host, (job_id, first + rank, attempt.number), rank, checkpoint, _ASK_RANKS_S)
            for rank, attempt in attempts
        )
    )
    for rank, answer in zip(ranks, answers, strict=True):
        if answer is not None and answer.problem:
            raise CheckpointFailed(f"in rank {rank}, {answer.problem}")
    # A rank that has ended meanwhile is accounted for by the state.
    awaited = ranks_to_ask(job, first, checkpoint, frame.fence)
    if any(answer is None and rank in awaited for rank, answer in zip(ranks, answers, strict=True)):
        return None
    return replace(checkpoint, ranks=tuple(answer.files for answer in answers if answer and answer.files))


async def _note_version(context: LeaderContext, command: CommitCheckpoint) -> None:
    """Has hosts note a checkpoint's version, so that a restored cluster can find it.

    A gang's version is noted only by the commit of its last member, and then for all members.
    """
    job, index = context.state.jobs.get(command.attempt[0]), command.attempt[1]
    if job is None:
        return
    newest = next(iter(whole_versions(job, index, ())), ())
    notes = [one for note in newest if not is_inherited(job, note) for one in (note, *notes_of_ranks(job, note))]
    # The last of several ranks may complete a version without having files of its own.
    if job.spec.hosts or any(note.task == index and note.digest == command.checkpoint.digest for note in notes):
        hosts = {note: job.running[note.task].host if note.task in job.running else command.host for note in notes}
        await asyncio.gather(*(note_on_hosts(context.blobs, note, hosts[note]) for note in notes))


async def note_resumed_versions(context: LeaderContext) -> None:
    """Has the new host of each moved task note the checkpoint that it resumed from, until cancelled.

    A restored cluster finds checkpoints by such notes, and the task's former host may never come back.
    """
    noted: set[tuple[CommitNote, str]] = set()
    while True:
        await asyncio.sleep(_RESUMED_EVERY_S)
        resumed = await in_slices(_resumed_versions(context))
        for note, host in resumed - noted:
            await note_on_hosts(context.blobs, note, host)
        noted = resumed


def _resumed_versions(context: LeaderContext) -> Steps[set[tuple[CommitNote, str]]]:
    """Returns a commit note for each checkpoint that a live attempt has resumed from, with the attempt's host.

    A commit note says which version of which task an archive is. A chunked archive counts only once the host has it.
    """
    resumed = set()
    for link in context.blobs.hosts.connected():
        host = context.state.hosts.get(link.host)
        for (job_id, index, number), attempt in host.attempts.items() if host else ():
            job = context.state.jobs.get(job_id) if number > 1 else None
            kept = job.resumption.checkpoints.get(index) if job and job.resumption else None
            version = kept.current if kept else None
            if job is None or version is None or version.fence == attempt.fence:
                continue
            note = note_of(job, index, version)
            if (note.digest in link.blobs or not is_chunked(note.digest)) and not is_inherited(job, note):
                resumed.add((note, link.host))
        yield
    return resumed
