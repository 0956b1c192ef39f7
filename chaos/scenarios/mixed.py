"""F17 to F19: clocks that jump, clients that repeat their requests, and all faults at random."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any

from chaos import shifted_clock
from chaos.load import Caller
from chaos.scenarios.crash import rejoined
from chaos.scenarios.registry import scenario
from chaos.slow import slowed
from chaos.strace import injected
from chaos.trial import Trial
from chaos.waiting import wait_until


def _trial_with_lease(sizes: Mapping[str, Any], *arguments: Any, **options: Any) -> Trial:
    return Trial(*arguments, settings={"lease_s": sizes["lease_s"]}, **options)


# The short form shares its machine with other tests. Its lease is longer than any stall and far shorter than a jump,
# so that only a clock can cost a host.
@scenario("F17", "wall clocks jump by an hour", short={"jumps": 4, "each_s": 2.0, "lease_s": 300.0},
          whole={"jumps": 20, "each_s": 5.0, "lease_s": 3.0}, needs=("cc",), trial=_trial_with_lease)  # fmt: skip
def jump_clocks(trial: Trial, jumps: int, each_s: float, lease_s: float) -> None:
    """The wall clocks of two masters and an agent jump by an hour, on which nothing may depend."""
    shifts = {name: trial.directory / f"clock-{name}" for name in ("m1", "m2", "h1")}
    for name, shift in shifts.items():
        trial.cluster.environ[name] = {"LD_PRELOAD": str(shifted_clock.build(shift.with_suffix(".so"), shift))}
    trial.begin()
    began_s = time.monotonic()
    for i in range(jumps):
        for shift in shifts.values():
            seconds = trial.random.choice([-3600, 0, 3600]) if i < jumps - 1 else 0
            shifted_clock.set_shift(shift, seconds)
        trial.run_for(each_s)
    trial.expect("leader changes", trial.watch.changes(began_s), 2, "")
    trial.require("lost" not in _host_states(trial), f"a clock that jumped cost a host: {_host_states(trial)}")


def _host_states(trial: Trial) -> list[str]:
    with trial.cluster.client() as client:
        states: list[str] = [host.state for host in client.hosts()]
        return states + ["lost" for event in client.events() if event.kind == "host.lost"]


@scenario("F18", "submits with idempotency keys while leaders die", short={"submits": 240, "seconds": 12.0},
          whole={"submits": 1000, "seconds": 60.0})  # fmt: skip
def repeat_submits(trial: Trial, submits: int, seconds: float) -> None:
    """Clients repeat each submit until it is answered, while a leader is killed every 5 s. Each key must have one
    job."""
    trial.begin()
    clients = RepeatingClients(trial, submits, clients=8, pause_s=8 * seconds / submits)
    clients.start()
    while clients.busy():
        trial.run_for(2.5)
        leader = trial.cluster.leader()
        trial.cluster.kill(leader)
        trial.run_for(1.0)
        trial.cluster.start(leader)
        rejoined(trial, leader)
        trial.run_for(1.5)
    clients.join()
    names = [job.name for job in trial.read_jobs() if job.name.startswith("once-")]
    trial.require(len(clients.ids) == submits, f"{submits - len(clients.ids)} keys were never answered")
    trial.require(sorted(names) == sorted(clients.ids), f"{submits} keys made {len(names)} jobs")
    trial.require(len(set(clients.ids.values())) == submits, "two keys were given one job")
    trial.expect("a client's call, beyond its deadline", clients.overdue_s, 1.0)
    trial.expect_many("keyed submits", submits, submits)
    trial.note(f"{submits} keys, {len(names)} jobs, {clients.again} calls were repeated after their deadline")


class RepeatingClients:
    """Clients that submit jobs with idempotency keys, and repeat each submit until they get the job's id."""

    DEADLINE_S = 4.0

    def __init__(self, trial: Trial, submits: int, *, clients: int, pause_s: float) -> None:
        self._trial = trial
        self._pause_s = pause_s
        self._keys = [f"once-{i}" for i in range(submits)]
        self._lock = threading.Lock()
        self.ids: dict[str, int] = {}
        self.overdue_s = 0.0
        self.again = 0
        self._threads = [
            threading.Thread(target=self._run, args=(f"k{i}",), name="chaos-insist") for i in range(clients)
        ]

    def start(self) -> None:
        """Returns at once."""
        for thread in self._threads:
            thread.start()

    def busy(self) -> bool:
        """Returns whether there are keys left."""
        return any(thread.is_alive() for thread in self._threads)

    def join(self) -> None:
        """Returns when all keys are answered."""
        for thread in self._threads:
            thread.join()

    def _run(self, name: str) -> None:
        with self._trial.cluster.client() as client:
            caller = Caller(name, client, self._trial.history, self.DEADLINE_S)
            while key := self._next():
                while (job_id := self._submit(caller, key)) is None:
                    self.again += 1
                self.ids[key] = job_id
                time.sleep(self._trial.random.uniform(0, 2 * self._pause_s))

    def _next(self) -> str:
        with self._lock:
            return self._keys.pop() if self._keys else ""

    def _submit(self, caller: Caller, key: str) -> int | None:
        began_s = time.monotonic()
        job_id = caller.submit(key, None)
        self.overdue_s = max(self.overdue_s, time.monotonic() - began_s - self.DEADLINE_S)
        return job_id


# ---------------------------------------------------------------- F19


@scenario("F19", "all faults at random", short={"seconds": 25.0, "operations": 1000},
          whole={"seconds": 600.0, "operations": 10_000}, needs=("strace",))  # fmt: skip
def everything(trial: Trial, seconds: float, operations: int) -> None:
    """Injects random faults one after the other, mostly with a repair in between."""
    trial.begin()
    nemesis = Nemesis(trial)
    until_s = time.monotonic() + seconds
    while time.monotonic() < until_s:
        nemesis.strike()
        trial.run_for(trial.random.uniform(0.5, 3.0))
        if trial.random.random() < 0.8:
            nemesis.heal()
            trial.run_for(trial.random.uniform(0.2, 1.5))
    nemesis.heal()
    healed_s = time.monotonic()
    wait_until(trial.cluster.no_one_missing, within_s=30, what="all masters after the last fault")
    trial.expect("all masters back after the last fault", time.monotonic() - healed_s, 15.0)
    trial.note(f"faults: {', '.join(nemesis.struck)}")
    trial.expect_many("operations", len(trial.history.operations), operations)


class Nemesis:
    """Injects random faults and repairs them."""

    def __init__(self, trial: Trial) -> None:
        self._trial = trial
        self._healers: list[Callable[[], None]] = []
        #: processes that are frozen, slowed or traced; each has only one such fault at a time
        self._busy: set[str] = set()
        self.struck: list[str] = []

    def strike(self) -> None:
        """Injects a random fault."""
        faults = {
            "kill the leader": self._kill_leader,
            "kill a master": self._kill_one,
            "kill all masters": self._kill_all,
            "freeze the leader": self._freeze,
            "cut one off": self._cut,
            "cut one way": self._cut_one_way,
            "lose packets": self._lose,
            "pull a cable": self._pull,
            "slow one down": self._slow,
            "slow its disk": self._slow_disk,
            "fail its syncs": self._fail_syncs,
            "kill an agent": self._kill_agent,
            "freeze an agent": self._freeze_agent,
        }
        name = self._trial.random.choice(list(faults))
        self.struck.append(name)
        faults[name]()

    def heal(self) -> None:
        """Repairs all faults and restarts dead processes."""
        while self._healers:
            self._healers.pop()()
        self._trial.network.heal()

    def _any(self) -> str:
        return self._trial.random.choice(self._trial.cluster.masters)

    def _likely_leader(self) -> str:
        leaders = [view.id for view in self._trial.cluster.statuses() if view.role == "leader"]
        return leaders[0] if leaders else self._any()

    def _kill(self, *names: str) -> None:
        cluster = self._trial.cluster
        alive = [name for name in names if cluster.running(name)]
        cluster.kill(*alive)
        for name in alive:
            self._healers.append(lambda at=name: cluster.start(at))  # type: ignore[misc]

    def _kill_leader(self) -> None:
        self._kill(self._likely_leader())

    def _kill_one(self) -> None:
        self._kill(self._any())

    def _kill_all(self) -> None:
        self._kill(*self._trial.cluster.masters)

    def _kill_agent(self) -> None:
        self._kill(self._trial.random.choice(self._trial.cluster.agents))

    def _hold(self, name: str, hold: Callable[[], AbstractContextManager[object]]) -> bool:
        """Applies a fault to a running process until `heal`; returns False if it already has one."""
        if not self._trial.cluster.running(name) or name in self._busy:
            return False
        stack = ExitStack()
        stack.enter_context(hold())
        self._busy.add(name)
        stack.callback(self._busy.discard, name)
        self._healers.append(stack.close)
        return True

    def _stop(self, name: str) -> None:
        self._hold(name, lambda: self._stopped(name))

    @contextmanager
    def _stopped(self, name: str) -> Iterator[None]:
        self._trial.cluster.signal(signal.SIGSTOP, name)
        yield
        self._trial.cluster.signal(signal.SIGCONT, name)

    def _freeze(self) -> None:
        self._stop(self._likely_leader())

    def _freeze_agent(self) -> None:
        self._stop(self._trial.random.choice(self._trial.cluster.agents))

    def _cut(self) -> None:
        name = self._likely_leader() if self._trial.random.random() < 0.6 else self._any()
        others = self._trial.cluster.masters + (self._trial.cluster.agents if self._trial.random.random() < 0.5 else [])
        self._trial.network.cut(name, others)

    def _cut_one_way(self) -> None:
        one, other = self._trial.random.sample(self._trial.cluster.masters, 2)
        self._trial.network.block([one], other)

    def _lose(self) -> None:
        self._trial.network.lose(self._any(), self._trial.random.choice([5, 20, 50]))

    def _pull(self) -> None:
        name = self._trial.random.choice(self._trial.network.names)
        self._trial.network.link(name, up=False)
        self._healers.append(lambda: self._trial.network.link(name, up=True))

    def _slow(self) -> None:
        name = self._any()
        self._hold(name, lambda: slowed(self._trial.cluster.pid(name), 0.1))

    def _slow_disk(self) -> None:
        self._inject(self._any(), "delay_enter=200000")

    def _fail_syncs(self) -> None:
        """Makes the syncs of a master fail, so that it stops; `heal` restarts it."""
        name = self._any()
        if self._inject(name, "error=EIO"):
            self._healers.append(lambda: self._start(name))

    def _start(self, name: str) -> None:
        """Restarts a process, even if the fault has not stopped it yet."""
        if self._trial.cluster.running(name):
            self._trial.cluster.kill(name)
        self._trial.cluster.start(name)

    def _inject(self, name: str, injection: str) -> bool:
        log = self._trial.directory / f"strace-{len(self.struck)}"
        return self._hold(name, lambda: injected(self._trial.cluster.pid(name), injection, log))
