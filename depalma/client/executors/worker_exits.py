"""Waits for the exit of a program's workers, and tells of those that fail in it.

A worker may write its files only as it exits. An executor's `shutdown` waits for its own, and a thread for those of a
copied job that has ended. All are awaited when their client is closed, their local cluster stops or the program
ends. The lists for that belong to the process and refer to no client, since a dropped one must still be collected.

An exit that had to be cut short is an error. A worker that was lost with its host is only warned of, because its calls
have succeeded or have run again, and a program must outlive a host.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence, Sized
from contextlib import suppress
from typing import TYPE_CHECKING

from depalma.client import api_call
from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import Endpoints
from depalma.client.jobs import calls
from depalma.client.process.background import in_background, start_thread
from depalma.client.process.ctrl_c import is_ctrl_c
from depalma.client.routes import submissions
from depalma.errors import DepalmaError, NoLeader, Rejected
from depalma.model import JobSpec
from depalma.model.attempts.kept_workers import END_SPARE_S
from depalma.model.protocols.results import TaskResult

if TYPE_CHECKING:
    from depalma.client.routes.json_types import FunctionJobJson

log = logging.getLogger("depalma")

_REMEMBERED_JOBS = 100
#: A program that leaves looks for a master only for so long, which is enough for an election.
_LEAVING_S = 10.0


class PrivateWorkers:
    """Where the private workers of one job are, and whether they still have tasks."""

    def __init__(self, connections: ConnectionPool, job: int, name: str, grace_s: float, task_count: int) -> None:
        self.connections = connections
        self.job = job
        self.name = name  #: Jobs with the same name share their workers.
        self.wait_s = grace_s + END_SPARE_S
        self.task_count = task_count
        self.futures: Sized | None = None  #: the pending ones, if the job is an executor's
        self.is_cancelled = False
        self.is_settled = False  #: nothing is to be asked about them any more
        self._asking = threading.Lock()
        self._results_changed = threading.Condition()
        self._result_count = 0
        self._is_job_over = False
        self._is_watched = True
        self._was_retried = False
        self._hosts: set[str] = set()
        self._told: set[str] = set()

    def take_over(self, earlier: PrivateWorkers) -> None:
        """Replaces the record from before a retry. The results that were retried will not name their hosts again."""
        earlier.is_settled = earlier._was_retried = True
        self.name, self.futures = earlier.name, earlier.futures
        with earlier._results_changed:
            self._hosts.update(earlier._hosts)

    def note(self, results: Sequence[TaskResult]) -> None:
        """Takes in results of the job."""
        with self._results_changed:
            self._hosts.update(result.host for result in results if result.host)
            self._result_count += len(results)
            self._results_changed.notify_all()

    def note_last_result(self, *, is_job_over: bool) -> None:
        """Notes that no more results will come. A copy's hosts are asked at once, since they may be off later."""
        with self._results_changed:
            self._is_job_over, self._is_watched = is_job_over, False
            self._results_changed.notify_all()
        if is_job_over and self.futures is None:
            start_thread(self._observe_quietly, "depalma-worker-exits")

    @property
    def have_tasks(self) -> bool:
        """Whether tasks are left that are not known to be cancelled."""
        if self._is_job_over or self.is_cancelled or self._result_count >= self.task_count:
            return False
        # Futures are done without a result if they are cancelled, but also if their job is no longer watched.
        return self.futures is None or len(self.futures) > 0 or not self._is_watched

    def shut_down(self) -> list[str]:
        """Waits until the workers have exited, or are killed after their grace time. Returns what `fail_for` takes."""
        self.is_settled = True
        try:
            return self._end(self.connections.deadline_s, kill_late=True)
        except Rejected:  # The job is forgotten.
            return []
        except DepalmaError as error:
            self.warn(str(error))
            return []

    def await_exit(self, *, kill_late: bool) -> list[str]:
        """Like `shut_down`, unless the workers are known to have exited. Errors: DepalmaError.

        Without `kill_late`, those that exceed their grace time are named, and go on.
        """
        with self._asking, suppress(Rejected):  # The job is forgotten.
            if not self.is_settled:
                return self._end(_LEAVING_S, kill_late=kill_late)
        return []

    def _observe_quietly(self) -> None:
        with suppress(DepalmaError):  # The program tries again when it leaves.
            self.await_exit(kill_late=False)

    def _end(self, deadline_s: float, *, kill_late: bool) -> list[str]:
        """Has the workers exit. Returns the problems if `kill_late` is given and work was killed, or warns of them."""
        with self.connections.temporary(deadline_s) as pool:

            def reach_master() -> None:
                api_call.run(calls.job(self.job), pool.call)

            if not (hosts := self._all_hosts(reach_master)):
                return []
            reach_master()  # The long request would wait as long for a dead master.
            call = submissions.end_workers(self.job, hosts, self.wait_s, kill_late=kill_late)
            answer = api_call.run(call, pool.call)
        self.is_settled |= not answer["lines"]
        if kill_late and answer["has_killed"]:
            return [f"{self._subject} have not finished their work: {problem}" for problem in answer["lines"]]
        # The busy workers of a retry would count as late. True problems are reported again when that ends.
        if kill_late or not self._was_retried:
            for problem in answer["lines"]:
                self.warn(problem)
        return []

    def _all_hosts(self, reach_master: Callable[[], None]) -> list[str]:
        """Returns where tasks have run. A cancelled call or a pilot tells that only when it has ended."""
        until_s = time.monotonic() + self.wait_s
        while not self._await_last_result() and time.monotonic() < until_s:
            reach_master()  # Without one, no result will come.
        with self._results_changed:
            if self._result_count < self.task_count and not self._is_job_over:
                self.warn("the end of some of their calls is not known")
            return sorted(self._hosts)

    def _await_last_result(self) -> bool:
        with self._results_changed:
            return self._results_changed.wait_for(
                lambda: self._result_count >= self.task_count or not self._is_watched, 1.0
            )

    @property
    def _subject(self) -> str:
        return f"workers of job {self.job}"

    def warn(self, problem: str) -> None:
        """Tells the user once of a problem with the exit of the workers."""
        if problem not in self._told:
            self._told.add(problem)
            log.warning("depalma: %s may not have run their exit handlers: %s", self._subject, problem)


class ClientWorkers(PrivateWorkers):
    """The workers that the maps and single calls of a client share. Hosts end only those that are idle."""

    def __init__(self, connections: ConnectionPool, job: int, name: str, grace_s: float) -> None:
        super().__init__(connections, job, name, grace_s, 0)
        self.recent_jobs: deque[int] = deque(maxlen=_REMEMBERED_JOBS)

    def add_job(self, job: int, grace_s: float) -> None:
        """Notes a further job. The request names the newest of those with the longest grace time, and waits so long."""
        self.recent_jobs.append(job)
        if grace_s + END_SPARE_S >= self.wait_s:
            self.job, self.wait_s = job, grace_s + END_SPARE_S

    def note_last_result(self, *, is_job_over: bool) -> None:
        """Does nothing, since the workers stay for the next job."""

    @property
    def _subject(self) -> str:
        return "workers of maps and single calls"


_remembered: deque[PrivateWorkers] = deque(maxlen=_REMEMBERED_JOBS)
#: By the client's name and the user, oldest first.
_of_clients: dict[tuple[str, str], ClientWorkers] = {}


def remember(connections: ConnectionPool, job: int, spec: JobSpec) -> PrivateWorkers:
    """Notes a function job that was just submitted, and returns the record of its workers."""
    if spec.private_workers:
        workers = PrivateWorkers(connections, job, spec.private_workers, spec.grace_s, spec.count)
        _remembered.append(workers)
        return workers
    key = spec.client, spec.user
    shared = _of_clients.get(key)
    if shared is None or shared.is_settled:
        shared = _of_clients[key] = ClientWorkers(connections, job, spec.client, spec.grace_s)
        for old in list(_of_clients)[:-_REMEMBERED_JOBS]:
            _of_clients.pop(old, None)
    shared.add_job(job, spec.grace_s)
    return shared


def remember_rerun(connections: ConnectionPool, job: FunctionJobJson) -> PrivateWorkers | None:
    """Notes a job that was just retried or copied, if it has private workers or those of a client of this program."""
    if not job["has_private_workers"]:
        masters = set(connections.endpoints.urls)
        known = (each for each in _of_clients.copy().values() if job["id"] in each.recent_jobs)
        return next((each for each in known if masters.intersection(each.connections.endpoints.urls)), None)
    workers = PrivateWorkers(connections, job["id"], f"job {job['id']}", job["grace_s"], job["task_count"])
    for earlier in _remembered.copy():
        if earlier.connections is connections and earlier.job == workers.job and not earlier.is_settled:
            workers.take_over(earlier)
    _remembered.append(workers)
    return workers


def forget_all() -> None:
    """Has nothing wait for the workers of the jobs so far."""
    _remembered.clear()
    _of_clients.clear()


def fail_for(kills: Sequence[str]) -> None:
    """Raises DepalmaError if workers were killed in their exit. It only logs that if it would hide an exception."""
    if kills and sys.exception() is None:
        raise DepalmaError("; ".join(kills))
    for kill in kills:
        log.error("depalma: %s", kill)


def wait_on_leaving(
    is_left: Callable[[Endpoints], bool] = lambda _: True, *, cluster_stops: bool = False, kill_late: bool = False
) -> list[str]:
    """Waits for the idle workers of the chosen clients. Busy ones go on, unless their cluster stops.

    With `kill_late`, it returns what `fail_for` takes.
    """
    unsettled = (each for each in reversed([*_remembered.copy(), *_of_clients.copy().values()]) if not each.is_settled)
    left = [each for each in unsettled if is_left(each.connections.endpoints)]
    # The executors of `with_options` have jobs of their own, and share their workers.
    busy = {each.name: each for each in left if each.have_tasks}
    idle = [each for each in left if each.name not in busy]
    try:
        if in_background() or is_ctrl_c(sys.exception()):
            return []
        for workers in busy.values() if cluster_stops else ():
            workers.warn("their cluster is stopped before the job has ended")
        return _await_all(idle, kill_late=kill_late)
    finally:
        for workers in left if cluster_stops else idle:
            workers.is_settled = True


def _await_all(jobs: list[PrivateWorkers], *, kill_late: bool) -> list[str]:
    """Asks about one job after the other. A host or a master that hangs does not delay the program for each job."""
    until_s = time.monotonic() + max((workers.wait_s for workers in jobs), default=0.0)
    kills: list[str] = []
    for workers in jobs:
        if time.monotonic() > until_s and not workers.is_settled:
            workers.warn("the time to wait for them, and for those of earlier jobs, is over")
            break
        try:
            kills += workers.await_exit(kill_late=kill_late)
        except DepalmaError as error:
            workers.warn("no master answers" if isinstance(error, NoLeader) else str(error))
            break
    return kills


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=forget_all)
