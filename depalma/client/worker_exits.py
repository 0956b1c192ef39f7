"""Waits for the exit of the workers that an initializer or a `setup` has prepared, and warns of those that fail in it.

Such a worker may write its files only as it exits. An executor's `shutdown` waits for its own. All others are awaited
when their client is closed, their local cluster stops or the program ends. The list of these belongs to the process
and refers to no client, since a client that is dropped must still be collected.
"""

from __future__ import annotations

import logging
import os
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing

from depalma.client import api_call
from depalma.client.background import in_background
from depalma.client.ctrl_c import is_ctrl_c
from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import Endpoints
from depalma.client.routes import submissions
from depalma.errors import DepalmaError, NoLeader, Rejected
from depalma.model import JobSpec
from depalma.model.kept_state import END_SPARE_S, private_name
from depalma.model.wire import TaskResult

log = logging.getLogger("depalma")

#: Each job costs a request at the end.
_REMEMBERED_JOBS = 100
#: A program that leaves looks for a master only for so long.
_LEAVING_S = 3.0


class PrivateWorkers:
    """Where the private workers of one job are, and whether they still have tasks."""

    def __init__(self, connections: ConnectionPool, job: int, spec: JobSpec) -> None:
        self.connections = connections
        self.job = job
        self.name = private_name(spec.env)
        self.wait_s = spec.grace_s + END_SPARE_S
        self.task_count = spec.count
        self.is_job_over = False
        self.was_awaited = False
        self._result_count = 0
        self._hosts: set[str] = set()

    def note(self, results: Sequence[TaskResult]) -> None:
        """Takes in results of the job."""
        self._hosts.update(result.host for result in results if result.host)
        self._result_count += len(results)

    @property
    def have_tasks(self) -> bool:
        """Whether results are still to come."""
        return not self.is_job_over and self._result_count < self.task_count

    def shut_down(self) -> None:
        """Waits until the workers have exited. Those that exceed their grace time are killed."""
        try:
            self.warn(self.end(self.connections.deadline_s, kill_late=True))
        except DepalmaError as error:  # Masters before 0.6 lack the route.
            self.warn([str(error)])

    def end(self, deadline_s: float, *, kill_late: bool) -> list[str]:
        """Has the workers exit, and returns a line for each problem with that. Errors: NoLeader, Rejected."""
        self.was_awaited = True
        known = self.connections  # They may be closed by now.
        with closing(ConnectionPool(known.endpoints, known.token, deadline_s=deadline_s, trust=known.trust)) as pool:
            call = submissions.end_workers(self.job, sorted(self._hosts), self.wait_s, kill_late=kill_late)
            return api_call.run(call, pool.call)

    def warn(self, problems: Iterable[str]) -> None:
        """Tells the user of each problem once."""
        for problem in dict.fromkeys(problems):
            log.warning("depalma: workers of job %d may not have run their exit handlers: %s", self.job, problem)


_remembered: deque[PrivateWorkers] = deque(maxlen=_REMEMBERED_JOBS)


def remember(connections: ConnectionPool, job: int, spec: JobSpec) -> PrivateWorkers | None:
    """Notes a job that was just submitted, if it has private workers."""
    if not private_name(spec.env):
        return None
    workers = PrivateWorkers(connections, job, spec)
    _remembered.append(workers)
    return workers


def forget_all() -> None:
    """Has nothing wait for the workers of the jobs so far."""
    _remembered.clear()


def wait_on_leaving(is_left: Callable[[Endpoints], bool] = lambda _: True) -> None:
    """Waits for the idle workers of the chosen clients. Those that exceed their grace time are named, and go on."""
    left = [each for each in reversed(_remembered.copy()) if is_left(each.connections.endpoints)]
    # The executors of `with_options` have jobs of their own, and share their workers.
    busy_names = {each.name for each in left if each.have_tasks}
    idle = [each for each in left if not each.was_awaited and each.name not in busy_names]
    for workers in left:
        workers.was_awaited = True
    if idle and not (in_background() or is_ctrl_c(sys.exception())):
        _wait_for(idle)


def _wait_for(jobs: list[PrivateWorkers]) -> None:
    """Asks about one job after the other. A host that hangs delays the program once, and not for each job."""
    until_s = time.monotonic() + max(workers.wait_s for workers in jobs)
    told: set[str] = set()
    for workers in jobs:
        try:
            problems = workers.end(_LEAVING_S, kill_late=False)
        except Rejected:  # The job is forgotten, or the masters are older than 0.6 and let workers live on.
            continue
        except DepalmaError as error:
            workers.warn(["no master answers" if isinstance(error, NoLeader) else str(error)])
            return
        workers.warn(problem for problem in problems if problem not in told)
        told.update(problems)
        if told and time.monotonic() > until_s:
            return


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=forget_all)
