"""Simulated clients that submit, extend, close, cancel and read jobs, and record a history of all answers.

A client repeats a request with the same id if the outcome is unknown, or if it has waited for too long. Then two
requests with one id are in progress, and both must get the same answer. If the client gives up, the operation stays
open, since it may still take effect.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from random import Random
from typing import Literal

import msgspec

from depalma import items
from depalma.consensus.errors import NotLeader
from depalma.master.state import commands as c
from depalma.master.state.invariants import check_invariants
from depalma.master.state.machine import ClusterStateMachine, digest_of
from depalma.master.state.queries.views import job_view
from depalma.model import JobSpec, Payload
from depalma.model.jobs import Alternative
from depalma.testing.cluster import Answer, SimCluster, Violation
from tests.support import client_promises
from tests.support.history import History, Operation
from tests.support.job_model import REFUSED, KnownJob, seen
from tests.support.sim_hosts import SimHosts
from tests.support.sim_processes import SURE, result_of

CLIENTS = 5
ADDED = 3
#: clients use the latest jobs, up to this number
RECENT_JOBS = 8
#: a client repeats its request after this time, and gives up after one of the deadlines
RETRY_S = 0.4
DEADLINES_S = (0.3, 4.0, 4.0)
_ARGUMENTS = Payload(inline=items.pack([b"x"] * ADDED), size_bytes=len(items.pack([b"x"] * ADDED)))

#: makes a command from a master's time of day; None for a read
Make = Callable[[float], c.AnyLogCommand] | None


class JobLoad:
    """The clients and agents of one cluster, and the checks of their history."""

    def __init__(self, cluster: SimCluster[ClusterStateMachine], random: Random) -> None:
        self.cluster = cluster
        self.random = random
        self.history = History(now=cluster.clock.monotonic)
        self.hosts = SimHosts(cluster, random)
        self.active = True
        #: request → its first answer
        self.first_answers: dict[str, object] = {}
        self.jobs: deque[KnownJob] = deque(maxlen=RECENT_JOBS)
        self.clients = [JobClient(self, f"c{number}") for number in range(CLIENTS)]
        #: number of jobs whose tasks may fail; these are not in the history
        self.others = 0
        #: number of repeated requests
        self.asked_again = 0
        self._names = 0

    @property
    def acknowledged(self) -> int:
        """The number of answered commands."""
        return sum(one.known and one.kind != "read" for one in self.history.operations)

    @property
    def unknown(self) -> int:
        """The number of commands without an answer."""
        return sum(not one.known and one.kind != "read" for one in self.history.operations)

    @property
    def reads(self) -> int:
        """The number of answered reads."""
        return sum(one.known and one.kind == "read" for one in self.history.operations)

    @property
    def jobs_left(self) -> int:
        """The number of jobs that can end and have not, as the leader knows them; 0 without a leader."""
        leader = self.cluster.leader()
        machine = self.cluster.nodes[leader].machine if leader else None
        return sum(not (job.is_final or job.spec.hold) for job in machine.state.jobs.values()) if machine else 0

    def begin(self) -> None:
        """Start."""
        self.hosts.begin()
        for client in self.clients:
            client.begin()

    def end(self) -> None:
        """Start no new operations; those in progress continue."""
        self.active = False
        self.hosts.end()

    def finished(self) -> bool:
        """Whether no client waits, and every job that can end has ended (I9)."""
        if self.cluster.leader() is None or any(client.is_waiting for client in self.clients):
            return False
        return self.hosts.idle and not self.jobs_left

    def probe(self, leader: str) -> Answer:
        """Propose a command that changes nothing."""
        return self.cluster.propose(leader, c.encode(c.ForgetJobs((), self.cluster.nodes[leader].clock.time())))

    def name_of_next_job(self) -> str:
        """Return an unused job name."""
        self._names += 1
        return f"job-{self._names}"

    def judge(self) -> None:
        """Raise Violation if a guarantee does not hold (I1 to I10, chaos/README.md)."""
        digests = set()
        for node in self.cluster.nodes.values():
            assert node.machine is not None
            check_invariants(node.machine.state)
            digests.add(digest_of(node.machine.state))
        if len(digests) != 1:
            raise Violation(f"I8: equal hashes of commands, but different states: {sorted(digests)}")
        machine = self.cluster.nodes[self.cluster.names[0]].machine
        assert machine is not None
        operations = self.history.operations
        named = [job_view(machine.state, job) for job in machine.state.jobs.values() if job.spec.name]
        submitted = {one.key for one in operations if one.kind == "submit"}
        broken = [
            *client_promises.lost(operations, named),
            *client_promises.doubled(named),
            *client_promises.unfinished(operations, named),
            *client_promises.index_goes_back(operations),
            *client_promises.contradictions(operations),
            *(f"I10: job {job.id} has a name that nobody gave" for job in named if job.name not in submitted),
            *self._wrong_results(machine),
        ]
        if broken:
            raise Violation("\n".join(broken))

    def _wrong_results(self, machine: ClusterStateMachine) -> list[str]:
        """I2: every recorded result must come from an attempt that ran to its end, and from the newest."""
        executions, found = self.hosts.executions, []
        for job in machine.state.jobs.values():
            for index in range(job.total):
                record = job.outcome(index)
                if record is None or record.state != "succeeded":
                    continue
                ref = (job.id, index, record.attempt)
                if ref not in executions.succeeded or record.result != result_of(ref):
                    found.append(f"I2: {ref} is recorded as succeeded with {record.result}, but did not")
                elif executions.newest[ref[:2]] != record.attempt:
                    found.append(f"I4: {ref} is recorded, but attempt {executions.newest[ref[:2]]} ran after it")
        return found


class JobClient:
    """A client that does one operation at a time."""

    pause_s = 0.05  #: between two of them, on average

    def __init__(self, load: JobLoad, name: str) -> None:
        self.name = name
        self.is_waiting = False
        self._load = load
        self._random = load.random
        self._cluster = load.cluster
        self._master = self._random.choice(self._cluster.names)
        self._operation: Operation | None = None
        self._job: KnownJob | None = None
        self._requests = 0
        self._deadline_s = 0.0
        self._asked = False
        self._make: Make = None
        self._request = ""

    def begin(self) -> None:
        """Start."""
        self._cluster.timeline.after(self._random.expovariate(1 / self.pause_s), self._next)

    def _next(self) -> None:
        self.is_waiting = False
        self._operation = None
        if not self._load.active:
            return
        self._requests += 1
        self._choose()

    def _choose(self) -> None:
        load = self._load
        kind = self._random.choices(("submit", "other", "add", "read", "cancel", "close"), (14, 4, 28, 40, 5, 5))[0]
        self._job = self._random.choice(load.jobs) if load.jobs else None
        if kind == "other":
            self._submit_beside()
        elif kind == "submit" or self._job is None:
            self._submit()
        elif kind == "read" or (self._job.work and kind in ("add", "close")):
            self._begin("read", None, None)
        else:
            self._change(kind, self._job)

    def _submit(self) -> None:
        name = self._load.name_of_next_job()
        self._job = None
        work = self._random.random() < 0.3
        count = self._random.randint(1, 4) if work else 1
        if work:
            spec = JobSpec(kind="function", function=SURE, name=name, count=count)
        else:
            spec = JobSpec(kind="command", argv=("/bin/true",), name=name, hold=True, open=True)
        self._begin("submit", (count, work), lambda at: c.SubmitJob(name, spec, at), name)

    def _submit_beside(self) -> None:
        """Submit a job whose tasks may fail or be retried; only the checks that hold for every job apply to it."""
        random, load = self._random, self._load
        load.others += 1
        kind: Literal["function", "command"] = random.choice(["function", "command"])
        spec = JobSpec(
            kind=kind,
            function="pkg:f" if kind == "function" else "",
            argv=("/bin/true",) if kind == "command" else (),
            timeout_s=random.choice([0.0, 0.0, 0.3]),
            grace_s=0.1,
            count=random.randint(1, 6),
            retries=random.choice([0, 1, 5]),
            priority=random.randint(-1, 1),
            cpus=random.choice([1, 1, 2]),
            max_running=random.choice([0, 0, 2]),
            restartable=random.random() < 0.8,
        )
        if load.others % 3 == 0 and spec.count % 2 == 0:
            spec = msgspec.structs.replace(spec, gang=2)  # drawn without `random`, which keeps earlier runs equal
        if load.others % 4 < 3:
            spec = msgspec.structs.replace(spec, gpus=(0.5, 0.4, 1)[load.others % 4])
        if load.others % 4 == 1 and not spec.gang:
            spec = msgspec.structs.replace(spec, alternatives=(Alternative(gpus=0.3), Alternative(cpus=2)))
        at = self._cluster.nodes[self._master].clock.time()
        load.hosts.masters.propose(self._master, c.SubmitJob(f"other-{load.others}", spec, at))
        self._cluster.timeline.after(self.pause_s, self._next)

    def _change(self, kind: str, job: KnownJob) -> None:
        request = f"{self.name}-{self._requests}"
        if kind == "add":
            self._begin(kind, ADDED, lambda at: c.AddTasks(request, job.id, _ARGUMENTS, ADDED, at))
        elif kind == "close":
            self._begin(kind, None, lambda at: c.CloseJob(request, job.id, at))
        else:
            self._begin(kind, None, lambda at: c.CancelJobs(request, (job.id,), at))

    def _begin(self, kind: str, given: object, make: Make, name: str = "") -> None:
        self.is_waiting, self._asked = True, False
        self._deadline_s = self._random.choice(DEADLINES_S)
        key = self._job.key if self._job is not None else name
        operation = self._load.history.invoke(self.name, kind, key, given)
        self._operation = operation
        self._make = make
        self._request = f"{kind} {name or f'{self.name}-{self._requests}'}"
        self._ask(operation)

    # -- requests ------------------------------------------------------------------------------------------------

    def _ask(self, operation: Operation) -> None:
        if operation is not self._operation:
            return
        if self._cluster.clock.monotonic() - operation.invoked_s > self._deadline_s:
            self._next()  # the operation stays open
            return
        self._load.asked_again += self._asked
        self._asked = True
        answer, request, job = self._send(), self._request, self._job
        answer.listen(lambda: self._on_answer(operation, request, job, answer))
        if not answer.done:
            self._cluster.timeline.after(RETRY_S, lambda: self._ask_elsewhere(operation, answer))

    def _send(self) -> Answer:
        if self._make is not None:
            command = self._make(self._cluster.nodes[self._master].clock.time())
            return self._load.hosts.masters.propose(self._master, command)
        job = self._job
        assert job is not None

        def look(machine: ClusterStateMachine) -> object:
            return seen(job_view(machine.state, machine.state.jobs[job.id])), machine.state.version

        return self._cluster.read(self._master, look)

    def _ask_elsewhere(self, operation: Operation, answer: Answer) -> None:
        if not answer.done and operation is self._operation:
            self._master = self._random.choice(self._cluster.names)
            self._ask(operation)

    def _on_answer(self, operation: Operation, request: str, job: KnownJob | None, answer: Answer) -> None:
        if answer.error is None:
            output, index = _output(operation.kind, job, answer.value)
            if operation.kind != "read":
                self._compare(request, answer.value)
            if operation is self._operation:
                self._complete(operation, output, index, answer.value)
        elif operation is self._operation:
            leader = answer.error.leader_id if isinstance(answer.error, NotLeader) else None
            self._master = leader or self._random.choice(self._cluster.names)
            self._cluster.timeline.after(self._random.uniform(0.005, 0.1), lambda: self._ask(operation))

    def _compare(self, request: str, answer: object) -> None:
        value = answer.value if isinstance(answer, c.Applied) else answer
        first = self._load.first_answers.setdefault(request, value)
        if first != value:
            raise Violation(f"I10: {request} was answered with {first}, then with {value}")

    def _complete(self, operation: Operation, output: object, index: int, answer: object) -> None:
        self._load.history.complete(operation, output, master=self._master, index=index)
        if operation.kind == "submit":
            assert isinstance(answer, c.Applied)
            assert isinstance(answer.value, int)
            self._load.jobs.append(KnownJob(operation.key, answer.value, operation.input[1]))
        self._operation = None
        self._cluster.timeline.after(self._random.expovariate(1 / self.pause_s), self._next)


def _output(kind: str, job: KnownJob | None, answer: object) -> tuple[object, int]:
    """The output that the history records for an answer, and the answer's index."""
    if isinstance(answer, c.LogCommandRejected):
        return (REFUSED, answer.code), -1
    if not isinstance(answer, c.Applied):
        assert isinstance(answer, tuple)
        return answer
    match kind:
        case "add":
            return answer.value, answer.version
        case "cancel":
            assert job is not None
            assert isinstance(answer.value, tuple)
            return job.id in answer.value, answer.version
    return True, answer.version
