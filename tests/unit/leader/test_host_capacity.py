"""What the leader makes of the loads that agents report, and of what else it knows of hosts."""

from __future__ import annotations

from dataclasses import dataclass, field

from aiohttp import web

from depalma import __version__
from depalma.master.blobs.data_locations import DataLocations
from depalma.master.leader.agent_session import AgentSession
from depalma.master.leader.host_capacity import GPU_REST_S, LOOK_S, HostCapacity
from depalma.master.state import commands as c
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.machine import ClusterStateMachine
from depalma.model import GpuLoad, HostFacts, Load


@dataclass
class StubLeader:
    """What capacity need of a leader."""

    machine: ClusterStateMachine = field(default_factory=ClusterStateMachine)
    sessions: list[AgentSession] = field(default_factory=list)
    now_s: float = 0.0
    data_locations: DataLocations = field(default_factory=DataLocations)
    step_s: float = LOOK_S
    capacity_version: int = 0

    @property
    def state(self) -> ClusterState:
        return self.machine.state

    @property
    def orders(self) -> StubLeader:
        return self

    def clock(self) -> float:
        self.now_s += self.step_s
        return self.now_s

    def connected(self) -> list[AgentSession]:
        return self.sessions

    def do(self, *commands: c.AnyLogCommand) -> None:
        for command in commands:
            assert isinstance(self.machine.apply(c.encode(command), 1), c.Applied)


def connect(leader: StubLeader, name: str, address: str) -> AgentSession:
    facts = HostFacts(4, 4, 8 << 30, 0, __version__, "3.11", address)
    leader.do(c.AddHost("", name, (), {}, 0, 4, 0, 1.0), c.HostUp(name, "i1", facts, 1.0))
    session = AgentSession(name, "i1", facts, web.WebSocketResponse())
    leader.sessions.append(session)
    return session


async def test_a_load_counts_once_and_not_all_at_once() -> None:
    """One measurement alone does not turn a host over; the same one is not counted twice."""
    leader = StubLeader()
    session = connect(leader, "h1", "10.0.0.11")
    capacity = HostCapacity(leader, leader)  # type: ignore[arg-type]
    assert capacity.now()["h1"].foreign == 0.0
    session.load = Load(cpu_percent=100.0, foreign_cpu_percent=80.0, tasks_cpu_percent=20.0)
    assert capacity.now()["h1"].foreign == 0.4
    assert capacity.now()["h1"].foreign == 0.4
    session.load = Load(cpu_percent=100.0, foreign_cpu_percent=80.0, tasks_cpu_percent=20.0)
    assert capacity.now()["h1"].foreign == 0.4 + 0.5 * 0.4
    leader.sessions.clear()
    assert capacity.now() == {}


async def test_agents_of_one_machine_are_not_foreign_to_each_other() -> None:
    """What the tasks of one use is no reason to give less to the other."""
    leader = StubLeader()
    first, second = connect(leader, "h1", "10.0.0.11"), connect(leader, "h2", "10.0.0.11")
    other = connect(leader, "h3", "10.0.0.12")
    first.load = Load(cpu_percent=100.0, tasks_cpu_percent=90.0, foreign_cpu_percent=10.0)
    second.load = other.load = Load(cpu_percent=100.0, tasks_cpu_percent=0.0, foreign_cpu_percent=100.0)
    shares = {name: round(room.foreign, 6) for name, room in HostCapacity(leader, leader).now().items()}  # type: ignore[arg-type]
    assert shares == {"h1": 0.1, "h2": 0.1, "h3": 1.0}


async def test_rooms_tell_what_hosts_hold() -> None:
    """As far as it was noted; only so much is remembered, and what was noted last stays."""
    leader = StubLeader()
    connect(leader, "h1", "10.0.0.11")
    leader.data_locations.note("h1", ["first", "second"])
    leader.data_locations.note("h2", ["other"])
    capacity = HostCapacity(leader, leader)  # type: ignore[arg-type]
    assert set(capacity.now()["h1"].holds) == {"first", "second"}
    leader.data_locations.note("h1", [*(str(number) for number in range(19_999)), "first"])
    held = capacity.now()["h1"].holds
    assert (len(held), "first" in held, "second" in held) == (20_000, True, False)


async def test_what_a_host_is_told_to_fetch_shows_in_rooms_that_are_kept() -> None:
    leader = StubLeader(step_s=0.0, now_s=1.0)
    connect(leader, "h1", "10.0.0.11")
    capacity = HostCapacity(leader, leader)  # type: ignore[arg-type]
    before = capacity.now()
    assert list(before["h1"].holds) == []
    leader.data_locations.note("h1", ["first"])
    assert capacity.now() is before
    assert list(before["h1"].holds) == ["first"]


async def test_a_gpu_is_not_busy_for_a_task_that_was_over_before_rooms_were_made_again() -> None:
    """Rooms are kept for a while; what its host still measures then is our own task."""
    leader = StubLeader(step_s=0.0, now_s=1.0)
    session = connect(leader, "h1", "10.0.0.11")
    session.load = Load(gpus=(GpuLoad("A", 1.0),))
    capacity = HostCapacity(leader, leader)  # type: ignore[arg-type]
    capacity.now()
    leader.now_s += GPU_REST_S
    capacity.now()
    taken = leader.state.hosts["h1"].taken
    taken[0] = 100
    capacity.note_assigned(session)
    taken.clear()
    session.load = Load(gpus=(GpuLoad("A", 99.0),))
    leader.now_s += LOOK_S
    assert (capacity.now()["h1"].busy_gpus, capacity.busy) == ((), False)
    leader.now_s += GPU_REST_S
    assert (capacity.now()["h1"].busy_gpus, capacity.busy) == ((0,), True)


async def test_gpus_that_something_else_uses() -> None:
    """Only once no task of ours has had them for as long as a measurement may be old."""
    leader = StubLeader()
    session = connect(leader, "h1", "10.0.0.11")
    capacity = HostCapacity(leader, leader)  # type: ignore[arg-type]
    taken = leader.state.hosts["h1"].taken
    taken[1] = 50  # a task of ours has half of it
    session.load = Load(gpus=(GpuLoad("A", 99.0), GpuLoad("B", 99.0), GpuLoad("C", 1.0)))
    assert capacity.now()["h1"].busy_gpus == ()
    leader.now_s += GPU_REST_S
    assert capacity.now()["h1"].busy_gpus == (0,)
    taken.clear()
    assert capacity.now()["h1"].busy_gpus == (0,)
    leader.now_s += GPU_REST_S
    assert capacity.now()["h1"].busy_gpus == (0, 1)
    session.load = Load(gpus=(GpuLoad("A", 3.0), GpuLoad("B", 99.0), GpuLoad("C", 1.0)))
    assert capacity.now()["h1"].busy_gpus == (1,)


async def test_rooms_are_kept_until_something_changes() -> None:
    """A round costs nothing for each host as long as no host, no session and no load is another one."""
    leader = StubLeader()
    first = connect(leader, "h1", "10.0.0.11")
    capacity = HostCapacity(leader, leader)  # type: ignore[arg-type]
    leader.step_s = 0.0
    leader.now_s = 1.0
    before = capacity.now()
    assert capacity.now() is before

    leader.do(c.SetHost("", "h1", 9.0, slots=7))
    assert capacity.now()["h1"].slots == 7, "the state has changed"
    connect(leader, "h2", "10.0.0.12")
    leader.capacity_version += 1
    assert capacity.now().keys() == {"h1", "h2"}, "an agent has come"
    first.no_ahead_until = 2.0
    leader.capacity_version += 1
    assert capacity.now()["h1"].ahead == 0, "it gave tasks back"
    assert capacity.now() is capacity.now()
    first.load = Load(cpu_percent=50.0)
    leader.now_s += LOOK_S
    after = capacity.now()
    assert after["h1"].load.cpu_percent == 50.0, "loads may have changed"
    assert after["h1"].ahead == 0
    leader.now_s = 3.0
    assert capacity.now()["h1"].ahead > 0, "it may have tasks ahead again"
