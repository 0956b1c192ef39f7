"""Keeps what agents tell of their running attempts where views find it. A new leader has it again within seconds."""

from __future__ import annotations

from depalma.master.leader.agent_session import AgentSession
from depalma.master.state.cluster_state import ClusterState
from depalma.model import AttemptRef
from depalma.model.output.progress import TaskSample
from depalma.model.submission.pruning import Rungs


def replace_samples(state: ClusterState, session: AgentSession, samples: tuple[TaskSample, ...]) -> None:
    """Replaces the samples that came over an agent's connection. Samples of other hosts' attempts are ignored."""
    for old in session.samples:
        of_job = state.samples.get(old.job, {})
        if of_job.get(old.task) is old:  # another connection may have told of the task since
            del of_job[old.task]
            if not of_job:
                del state.samples[old.job]
    session.samples = samples
    host = state.hosts.get(session.host)
    for sample in samples:
        if host is not None and (sample.job, sample.task, sample.attempt) in host.attempts:
            state.samples.setdefault(sample.job, {})[sample.task] = sample


def new_rungs(session: AgentSession, samples: tuple[TaskSample, ...]) -> tuple[tuple[AttemptRef, Rungs], ...]:
    """Returns the rungs of the attempts that have reached a further one since the connection's last samples."""
    before = {(each.job, each.task, each.attempt): each.rungs for each in session.samples if each.rungs}
    now = {(each.job, each.task, each.attempt): each.rungs for each in samples if each.rungs}
    return tuple((ref, rungs) for ref, rungs in now.items() if rungs != before.get(ref))


def newly_awaiting_room(state: ClusterState, session: AgentSession) -> dict[AttemptRef, str]:
    """Returns the outcomes of the attempts that wait for room by a connection's samples, but not yet by the state."""
    host = state.hosts.get(session.host)
    if host is None:
        return {}
    ended = {(each.job, each.task, each.attempt): each.outcome for each in session.samples if each.awaits_room}
    return {ref: ended[ref] for ref in ended if ref in host.attempts and not host.attempts[ref].awaits_room}
