"""The processes of one simulated host: the monitor, which enforces the lease, the workers, and the tasks of both.

An ExecutionChecker, which agents and masters do not see, records which attempts really run.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from random import Random

import msgspec

from depalma.agent.core import events as ev
from depalma.agent.monitor.messages import LEASE_OVER
from depalma.model import AttemptRef, Payload, Report
from depalma.model.machines.gpu_fractions import WHOLE, parts_of
from depalma.model.output.tail import OutputTail
from depalma.testing.clock import SkewedClock, Timeline
from depalma.testing.cluster import Violation
from tests.support.sim_checkpoints import CheckpointChecker

#: tasks that call this function never fail
SURE = "pkg:sure"
#: tasks with this tag run for several leases
LONG = "long"
#: a monitor kills the tasks at most this long after the end of the lease
KILLED_WITHIN_S = 0.02


def result_of(ref: AttemptRef) -> Payload:
    """The result of an attempt, which differs for each attempt."""
    return Payload(inline=b"%d.%d.%d" % ref)


class ExecutionChecker:
    """Records the attempts that run. Raises Violation for two live attempts of a task, or a repeated one (I3, I4)."""

    def __init__(self) -> None:
        self.live: dict[tuple[int, int], AttemptRef] = {}
        #: task → its newest attempt
        self.newest: dict[tuple[int, int], int] = {}
        self.succeeded: set[AttemptRef] = set()
        self.begun = 0
        self.checkpoints = CheckpointChecker()
        self.source_results: dict[AttemptRef, bytes] = {}  #: what each attempt began with

    def begin(self, ref: AttemptRef) -> None:
        """An attempt begins."""
        task = ref[:2]
        if task in self.live:
            raise Violation(f"I3: attempt {ref} begins while {self.live[task]} lives")
        if ref[2] <= self.newest.get(task, 0):
            raise Violation(f"I4: attempt {ref} begins after attempt {self.newest[task]}")
        self.live[task] = ref
        self.newest[task] = ref[2]
        self.begun += 1

    def end(self, ref: AttemptRef, *, succeeded: bool = False) -> None:
        """An attempt ends."""
        if self.live.pop(ref[:2], None) != ref:
            raise Violation(f"{ref} ends, but it does not live")
        if succeeded:
            self.succeeded.add(ref)


class SimProcesses:
    """The processes of one host. `tell` passes an event to the agent, whatever state that is in."""

    def __init__(
        self, timeline: Timeline, random: Random, clock: SkewedClock, executions: ExecutionChecker,
        tell: Callable[[ev.AnyEvent], None],
    ) -> None:  # fmt: skip
        self.clock = clock
        self.frozen = False  #: whether the monitor is frozen
        self.short_tasks = False  #: new tasks are short, so that all of them end before the run does
        self.live: dict[AttemptRef, ev.LocalAttempt] = {}
        self._timeline = timeline
        self._random = random
        self._executions = executions
        self._tell = tell
        self.outliving: dict[AttemptRef, ev.OutlivingCommand] = {}  #: for the next agent
        self.outliving_reports: dict[AttemptRef, Report] = {}  #: of those that have ended
        self.warned: set[AttemptRef] = set()  #: they have got their job's signal, and end soon
        self.lease_until = 0.0
        self._last_s = 0.0
        #: Deadlines after the host's. As for a real monitor they are of processes: commands, and workers by number.
        self._longer: dict[int | AttemptRef, float] = {}
        self._missed: list[Callable[[], None]] = []  #: orders that arrived while the monitor was frozen
        self._queues: dict[int, deque[ev.LocalAttempt]] = {}  #: slot → commands, the first of them running
        self._slots: dict[int, int] = {}  #: executor → slot
        self._workers: dict[int, deque[ev.LocalAttempt]] = {}  #: worker → tasks that it has not read yet
        self._started: set[int] = set()  #: workers that can read tasks
        self._current: dict[int, ev.LocalAttempt] = {}
        self._loaded: dict[int, ev.LocalAttempt] = {}  #: kept worker → its last call, whose GPUs it still fills
        self._suspended: set[int | AttemptRef] = set()  #: suspended workers and commands
        self._postponed: list[Callable[[], None]] = []  #: their actions, postponed until they are resumed

    # ------------------------------------------------------------ the monitor

    def monitor(self, order: Callable[[], None]) -> None:
        """Passes an order to the monitor, which runs it once it is not frozen."""
        if self.frozen:
            self._missed.append(order)
        else:
            order()

    def thaw(self) -> None:
        """Lets the monitor continue: it handles the waiting orders, then checks the lease."""
        self.frozen = False
        missed, self._missed = self._missed, []
        for order in missed:
            order()
        self._look()

    def renew(self, until_s: float, longer: dict[int | AttemptRef, float] | None = None) -> None:
        """Extends the leases until these times of the host's clock."""
        self.lease_until, self._longer = until_s, longer or {}
        self._last_s = max([until_s, *self._longer.values()])
        for deadline_s in sorted({until_s, *self._longer.values()}):
            late_s = self._random.uniform(0.0, KILLED_WITHIN_S)
            self._timeline.after(max(0.0, self.clock.true_s(deadline_s)) + late_s, self._look)

    def deadline_of(self, process: int | AttemptRef) -> float:
        """Returns until when a command or a worker may live."""
        return self._longer.get(process, self.lease_until)

    def let_outlive(self, command: ev.OutlivingCommand) -> None:
        """See Keep."""
        if command.ref in self.live:
            self.outliving[command.ref] = command

    def release(self, ref: AttemptRef) -> None:
        """See Release."""
        if self.outliving_reports.pop(ref, None):
            del self.outliving[ref]

    def detach(self) -> None:
        """Kills all but the outliving commands: the agent is gone."""
        self._slots.clear()
        for queue in self._queues.values():
            while len(queue) > 1:
                queue.pop()
        self._kill_some(lambda process: process not in self.outliving)
        self._suspended &= self.outliving.keys()

    def _kill_some(self, is_doomed: Callable[[int | AttemptRef], bool]) -> None:
        for worker, queue in list(self._workers.items()):
            if is_doomed(worker):
                self._worker_ended(worker, queue, "its lease is over", LEASE_OVER)
        for slot, queue in list(self._queues.items()):
            if queue and queue[0].ref in self.live and is_doomed(queue[0].ref):
                self._die(queue[0].ref)
                self._command_ended(slot, queue[0], "failed", LEASE_OVER)

    def kill_everything(self) -> None:
        """Kills all tasks and workers."""
        for ref in list(self.live):
            del self.live[ref]
            self._executions.end(ref)
        for known in (
            self._queues,
            self._slots,
            self._workers,
            self._started,
            self._current,
            self._loaded,
            self._suspended,
            self._postponed,
        ):
            known.clear()
        self._missed.clear()
        self.outliving.clear()
        self.outliving_reports.clear()
        self.lease_until = 0.0

    def _look(self) -> None:
        now = self.clock.monotonic()
        if self.frozen or not 0 < self.lease_until <= now:
            return
        if now >= self._last_s:
            self._expire()
        else:
            self._kill_some(lambda process: self.deadline_of(process) <= now)

    def _start_command(self, slot: int) -> None:
        """Starts the first command of a slot, or tells the agent that the lease is over before a renewal hides that."""
        attempt = self._queues[slot][0]
        if self.lease_until > self.clock.monotonic():
            self._start(attempt, partial(self._command_ended, slot))
        else:
            self._look()
            self._command_ended(slot, attempt, "failed", LEASE_OVER)

    def _expire(self) -> None:
        self.kill_everything()
        self._tell(ev.LeaseLost("the monitor saw the lease end"))

    # ------------------------------------------------------------ commands

    def launch(self, order: ev.Launch) -> None:
        """See the action."""
        self._look()
        if not self.lease_until:
            return
        self._slots[order.executor] = order.slot
        queue = self._queues.setdefault(order.slot, deque())
        idle = not queue
        queue.extend(order.attempts)
        if idle:
            self._start_command(order.slot)

    def recall_commands(self, executor: int) -> None:
        """See Recall."""
        queue = self._queues.get(self._slots.get(executor, -1), deque())
        back = [queue.pop() for _ in range(len(queue) - 1)]
        self._tell(ev.Recalled(executor, tuple(attempt.ref for attempt in reversed(back))))

    def stop_command(self, ref: AttemptRef) -> None:
        """See StopCommand: the command ends within its grace time, or is killed after it."""
        self._timeline.after(self._random.choice([0.0, 0.1]), lambda: self._stopped(ref))

    def _stopped(self, ref: AttemptRef) -> None:
        for slot, queue in self._queues.items():
            if queue and queue[0].ref == ref and ref in self.live:
                self._die(ref)
                self.monitor(partial(self._command_ended, slot, queue[0], "failed"))
                return

    def _command_ended(self, slot: int, attempt: ev.LocalAttempt, outcome: str, error_code: str = "") -> None:
        """The monitor reports the end of a slot's command and starts the next one."""
        queue = self._queues.get(slot)
        if not queue or queue[0] is not attempt:
            return  # killed with all others
        queue.popleft()
        if outcome == "failed" and attempt.job.spec.memory_max_bytes:
            error_code = error_code or "memory_limit"
        report = msgspec.structs.replace(self._report(attempt, outcome), error_code=error_code)
        if attempt.ref in self.outliving:
            self.outliving_reports[attempt.ref] = report
        self._tell(ev.AttemptsEnded((report,)))
        if queue:
            self._start_command(slot)

    # ------------------------------------------------------------ workers

    def start_worker(self, worker: int) -> None:
        """See StartWorker."""
        queue: deque[ev.LocalAttempt] = deque()
        self._workers[worker] = queue
        self._timeline.after(self._random.uniform(0.01, 0.1), lambda: self._ready(worker, queue))

    def send_tasks(self, order: ev.SendTasks) -> None:
        """See the action."""
        queue = self._workers.get(order.worker)
        if queue is None:
            return  # the worker has just died; the event for that includes these tasks
        room = self._random.choice([1, 50])
        queue.extend(order.attempts[:room])
        if order.attempts[room:]:
            self._tell(ev.Recalled(order.worker, tuple(attempt.ref for attempt in order.attempts[room:])))
        if order.worker in self._started:
            self._timeline.after(0.0005, lambda: self._read(order.worker, queue))

    def is_worker(self, executor: int) -> bool:
        """Whether an executor is a live worker process."""
        return executor in self._workers

    def recall_tasks(self, worker: int) -> None:
        """See Recall: tasks that the worker has not read yet are taken back."""
        queue = self._workers.get(worker, deque())
        unread = tuple(attempt.ref for attempt in queue)
        queue.clear()
        self._tell(ev.Recalled(worker, unread))

    def stop_worker(self, worker: int) -> None:
        """See StopWorker."""
        queue = self._workers.get(worker)
        self._timeline.after(self._random.choice([0.0, 0.05]), lambda: self._worker_ended(worker, queue, "stopped"))

    def _ready(self, worker: int, queue: deque[ev.LocalAttempt]) -> None:
        if self._workers.get(worker) is queue:
            self._started.add(worker)
            self._tell(ev.WorkerReady(worker))
            self._read(worker, queue)

    def _read(self, worker: int, queue: deque[ev.LocalAttempt]) -> None:
        """A worker reads one task at a time, and reports its end before it reads the next."""
        if worker in self._suspended:
            self._postponed.append(lambda: self._read(worker, queue))
        elif self._workers.get(worker) is queue and worker not in self._current and queue:
            self._current[worker] = queue.popleft()
            if self._current[worker].argument.worker is not None:
                self._loaded[worker] = self._current[worker]
            self._start(self._current[worker], partial(self._function_ended, worker, queue))

    def _function_ended(
        self, worker: int, queue: deque[ev.LocalAttempt], attempt: ev.LocalAttempt, outcome: str
    ) -> None:
        if self._workers.get(worker) is not queue or self._current.get(worker) is not attempt:
            return
        if outcome == "failed" and self._random.random() < 0.3:
            self._worker_ended(worker, queue, "it died")
            return
        del self._current[worker]
        self._tell(ev.AttemptsEnded((self._report(attempt, outcome),)))
        self._read(worker, queue)

    def _worker_ended(
        self, worker: int, queue: deque[ev.LocalAttempt] | None, reason: str, error_code: str = ""
    ) -> None:
        if queue is None or self._workers.get(worker) is not queue:
            return
        del self._workers[worker]
        self._started.discard(worker)
        self._loaded.pop(worker, None)
        current = self._current.pop(worker, None)
        if current is not None and current.ref in self.live:
            self._die(current.ref)
        self._tell(
            ev.WorkerEnded(
                worker, tuple(one.ref for one in queue), reason, None, 9, self._wall(), error_code=error_code
            )
        )

    # ------------------------------------------------------------ suspending

    def suspend(self, what: int | AttemptRef, suspended: bool) -> None:
        """Suspends a worker or a command, or resumes it with its postponed actions."""
        if suspended:
            self._suspended.add(what)
            return
        self._suspended.discard(what)
        postponed, self._postponed = self._postponed, []
        for action in postponed:
            self._timeline.after(0.001, action)

    def _is_suspended(self, attempt: ev.LocalAttempt) -> bool:
        suspended = [self._current.get(worker) for worker in self._workers if worker in self._suspended]
        return attempt.ref in self._suspended or attempt in suspended

    # ------------------------------------------------------------ tasks

    def _start(self, attempt: ev.LocalAttempt, ended: Callable[[ev.LocalAttempt, str], None]) -> None:
        self._executions.begin(attempt.ref)
        self._executions.checkpoints.begin(attempt.argument)
        self._executions.source_results[attempt.ref] = attempt.argument.source_results
        self.live[attempt.ref] = attempt
        self._look_at_gpus(attempt)
        weights = (5, 5, 5, 0, 0) if self.short_tasks else (5, 5, 5, 2, 2)
        lasts_s = self._random.choices((0.0, 0.02, 0.2, 0.6, 2.0), weights)[0]
        self._timeline.after(lasts_s, lambda: self._finish(attempt, ended))

    def _look_at_gpus(self, begun: ev.LocalAttempt) -> None:
        """Checks that an attempt has the GPUs that it asked for, and that none of them is overcommitted."""
        taken: Counter[int] = Counter()
        for attempt in {*self.live.values(), *self._loaded.values()}:
            taken.update(dict.fromkeys(attempt.argument.gpus, min(WHOLE, parts_of(attempt.job.spec.gpus))))
        given = sum(taken[gpu] > 0 for gpu in begun.argument.gpus)
        if given * WHOLE < parts_of(begun.job.spec.gpus) or max(taken.values(), default=0) > WHOLE:
            raise Violation(f"{begun.ref} begins with GPUs {begun.argument.gpus}, of which {dict(taken)} % are taken")

    def _finish(self, attempt: ev.LocalAttempt, ended: Callable[[ev.LocalAttempt, str], None]) -> None:
        if attempt.ref not in self.live:
            return  # killed
        if self._is_suspended(attempt):
            self._postponed.append(lambda: self._finish(attempt, ended))
            return
        spec = attempt.job.spec
        goes_on = LONG in spec.tags and not self.short_tasks and attempt.ref not in self.warned
        if goes_on and self._random.random() < 0.95:
            self._timeline.after(0.3, lambda: self._finish(attempt, ended))
            return
        sure = spec.function == SURE
        outcome = "succeeded" if sure else self._random.choice(["succeeded"] * 8 + ["failed"] * 2)
        self._die(attempt.ref, succeeded=outcome == "succeeded")
        if spec.kind == "command":
            self.monitor(partial(ended, attempt, outcome))
        else:
            ended(attempt, outcome)

    def _die(self, ref: AttemptRef, *, succeeded: bool = False) -> None:
        del self.live[ref]
        self._executions.end(ref, succeeded=succeeded)

    def _report(self, attempt: ev.LocalAttempt, outcome: str) -> Report:
        wall = self._wall()
        tail = OutputTail() if attempt.ref[1] % 4 == 3 else None  # one in four has more output than fits into a report
        result = result_of(attempt.ref)
        report = Report(*attempt.ref, outcome, 0, result=result, started_at=wall - 0.02, finished_at=wall)
        return msgspec.structs.replace(report, tail=tail)

    def _wall(self) -> float:
        return self._timeline.clock.time()
