"""Reads the state as release 0.1 wrote it, in one piece. [pure]"""

from __future__ import annotations

from collections import deque

import msgspec
from msgspec import Struct

from depalma.model import Payload
from depalma.model.code_tree import CodeEntry
from depalma.state.cluster_state import ClusterState
from depalma.state.event_log import EventRecord
from depalma.state.request_dedup import Answer
from depalma.state.snapshot.records import HostRecord, JobRecord, host_of, job_of


class StateV1(Struct, array_like=True, gc=False):
    """A whole state of format 1."""

    format: int
    version: int
    state_hash: str
    term: int
    next_job: int
    code: list[CodeEntry]
    hosts: list[HostRecord]
    jobs: list[JobRecord]
    younger: dict[str, Answer]
    older: dict[str, Answer]
    since: float
    next_event: int
    events: list[EventRecord]


_decoder = msgspec.msgpack.Decoder(StateV1)


def decode(data: bytes) -> tuple[ClusterState, str]:
    """Returns the state, without what is derived, and the state hash. Errors: msgspec.MsgspecError."""
    stored = _decoder.decode(data)
    state = ClusterState.empty()
    state.version, state.term, state.next_job, state.code = stored.version, stored.term, stored.next_job, stored.code
    state.dedup.younger, state.dedup.older, state.dedup.since = stored.younger, stored.older, stored.since
    state.events.next_index, state.events.records = stored.next_event, deque(stored.events)
    state.hosts.update({each.name: host_of(each) for each in stored.hosts})
    seen: dict[Payload, Payload] = {}
    state.jobs = {each.id: job_of(each, seen) for each in stored.jobs}
    return state, stored.state_hash
