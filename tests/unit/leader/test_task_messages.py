"""Orders: what an agent is told to run, and what becomes of it when the argument is not there."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from pathlib import Path

import pytest
from aiohttp import web

from depalma import __version__, items
from depalma.agent.workers.argument_files import read_item
from depalma.common.config import Secrets
from depalma.master.blobs.service import BlobService, BlobStore
from depalma.master.leader.agent_session import QUEUED_BYTES, AgentSession
from depalma.master.leader.task_messages import MAX_SENT_JOBS, TaskMessages, frames_of
from depalma.master.scheduler.data_locality import LEAST_BYTES
from depalma.master.state import commands as c
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.machine import ClusterStateMachine
from depalma.model import HostFacts, JobSpec, Payload
from depalma.model.protocols import agents as protocol
from depalma.model.protocols.agents import Assign
from depalma.model.software.code_tree import CodeEntry

FACTS = HostFacts(4, 4, 8 << 30, 0, __version__, "3.11", "10.0.0.11")
LOST = "ab" * 32


@dataclass
class StubLeader:
    """What orders need of a leader."""

    machine: ClusterStateMachine
    blobs: BlobService
    term: int = 1
    secrets = Secrets(token="", agent_token="", raft_secret=b"", folder=Path())

    @property
    def state(self) -> ClusterState:
        return self.machine.state


def assigned(leader: StubLeader, spec: JobSpec) -> tuple[int, int, int]:
    for command in (
        c.AddHost("", "h1", (), {}, 0, 4, 0, 1.0),
        c.HostUp("h1", "i1", FACTS, 1.0),
        c.SubmitJob("", spec, 1.0),
        c.AssignTasks(1, "h1", "i1", ((1, 0, 1),), 1.0),
    ):
        outcome = leader.machine.apply(c.encode(command), 1)
        assert isinstance(outcome, c.Applied), outcome
    return (1, 0, 1)


async def test_a_long_connection_does_not_remember_every_job(tmp_path: Path) -> None:
    """What is no longer remembered is told again."""
    leader = StubLeader(ClusterStateMachine(), BlobService(BlobStore(tmp_path / "blobs"), {}, "token"))
    session = AgentSession("h1", "i1", FACTS, web.WebSocketResponse())
    ref = assigned(leader, JobSpec(kind="command", argv=("/bin/true",)))
    orders = TaskMessages(leader)  # type: ignore[arg-type]

    await orders.assign(session, [ref])
    session.sent_jobs.update(dict.fromkeys(range(10, MAX_SENT_JOBS + 10), 0))
    await orders.assign(session, [ref])
    await orders.assign(session, [ref])

    frames = [protocol.decode_to_agent(data) for data in session._outbox]
    assert [len(frame.jobs) for frame in frames if isinstance(frame, Assign)] == [1, 0, 1]
    assert session.sent_jobs == {1: 0}


async def test_a_lost_blob_is_the_task_s_trouble_and_not_the_leader_s(tmp_path: Path) -> None:
    """Its agent looks for it and reports the attempt as failed; an error here would end one leader after the other."""
    store = BlobStore(tmp_path / "blobs")
    leader = StubLeader(ClusterStateMachine(), BlobService(store, {}, "token"))
    session = AgentSession("h1", "i1", FACTS, web.WebSocketResponse())
    argument = Payload(digest=LOST, size_bytes=100_000)
    ref = assigned(leader, JobSpec(kind="command", argv=("/bin/true",), arguments=argument, count=1))

    await TaskMessages(leader).assign(session, [ref])  # type: ignore[arg-type]

    (frame,) = [protocol.decode_to_agent(data) for data in session._outbox]
    assert isinstance(frame, Assign)
    assert [(task.argument, task.argument_blob) for task in frame.tasks] == [(None, LOST)]


async def test_large_files_of_a_job_are_noted_for_its_host(tmp_path: Path) -> None:
    """What is small, or nowhere yet, is not worth knowing."""
    leader = StubLeader(ClusterStateMachine(), BlobService(BlobStore(tmp_path / "blobs"), {}, "token"))
    session = AgentSession("h1", "i1", FACTS, web.WebSocketResponse())
    large, small = Payload(digest=LOST, size_bytes=LEAST_BYTES), Payload(digest="cd" * 32, size_bytes=9)
    spec = JobSpec(kind="function", inputs=large, function_pickle=small, arguments=None)
    orders = TaskMessages(leader)  # type: ignore[arg-type]
    await orders.assign(session, [assigned(leader, spec)])
    assert (list(orders.data_locations.of("h1")), list(orders.data_locations.of("h2"))) == ([LOST], [])


async def test_damaged_arguments_are_the_task_s_trouble_too(tmp_path: Path) -> None:
    """A client may have made them so, whose blob was taken before anybody looked: no leader may end of it."""
    store = BlobStore(tmp_path / "blobs")
    blobs = BlobService(store, {}, "token")
    leader = StubLeader(ClusterStateMachine(), blobs)
    good = items.pack([b"ab" * 5000, b"cd"])
    digest = await blobs.put_bytes(good[:16] + bytes(7) + b"\x80" + good[24:])
    session = AgentSession("h1", "i1", FACTS, web.WebSocketResponse())
    spec = JobSpec(kind="command", argv=("/bin/true",), arguments=Payload(digest=digest, size_bytes=len(good)), count=2)
    ref = assigned(leader, spec)

    await TaskMessages(leader).assign(session, [ref])  # type: ignore[arg-type]

    (frame,) = [protocol.decode_to_agent(data) for data in session._outbox]
    assert isinstance(frame, Assign)
    assert [(task.argument, task.argument_blob, task.argument_item) for task in frame.tasks] == [(None, digest, 0)]
    with pytest.raises(RuntimeError, match="argument 0 is damaged in its blob"):
        read_item(str(store.path(digest)), 0)
    await blobs.close()


async def test_frames_are_no_larger_than_agents_take(tmp_path: Path) -> None:
    """Small tasks of jobs with large environments, all for one host, which was cut off again and again; and a code log
    with large commands for a host that begins anew."""
    leader = StubLeader(ClusterStateMachine(), BlobService(BlobStore(tmp_path / "blobs"), {}, "token"))
    session = AgentSession("h1", "i1", FACTS, web.WebSocketResponse())
    spec = JobSpec(kind="command", argv=("true", "x" * 130_000), env={"A": "x" * 130_000}, cpus=1 / 64)
    assigned(leader, spec)
    for job in range(2, 101):
        for command in (c.SubmitJob("", spec, 1.0), c.AssignTasks(1, "h1", "i1", ((job, 0, 1),), 1.0)):
            assert isinstance(leader.machine.apply(c.encode(command), 1), c.Applied)
    sending = asyncio.create_task(TaskMessages(leader).assign(session, [(job, 0, 1) for job in range(1, 101)]))  # type: ignore[arg-type]
    told: list[int] = []
    while not sending.done():
        await asyncio.sleep(0)
        assert session._outbox_bytes <= QUEUED_BYTES + 2 * 1024 * 1024
        for data in session._outbox:  # the writer's work
            assert len(data) < protocol.MAX_FRAME_BYTES / 4
            frame = protocol.decode_to_agent(data)
            assert isinstance(frame, Assign)
            told += [task.job for task in frame.tasks]
        session._outbox, session._outbox_bytes = [], 0
        session._outbox_taken.set()
    for data in session._outbox:
        frame = protocol.decode_to_agent(data)
        assert isinstance(frame, Assign)
        told += [task.job for task in frame.tasks]
    assert told == list(range(1, 101))

    entry = CodeEntry(
        index=1, name="x", kind="command", digest="", size_bytes=0, added_at=1.0, added_by="", argv=("x" * 65_000,)
    )
    frames = list(frames_of([entry] * 300))
    assert sum(map(len, frames)) == 300
    assert max(sum(len(each.argv[0]) for each in frame) for frame in frames) < protocol.MAX_FRAME_BYTES / 4
    assert list(frames_of([])) == []


async def test_nobody_waits_for_a_connection_that_is_gone() -> None:
    session = AgentSession("h1", "i1", FACTS, web.WebSocketResponse())
    session._outbox_bytes = QUEUED_BYTES + 1
    waiting = asyncio.create_task(session.has_written())
    await asyncio.sleep(0)
    assert not waiting.done()
    session.abandon()
    async with asyncio.timeout(30):
        await waiting
