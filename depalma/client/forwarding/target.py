"""Finds the job, the task and the ports that a user means."""

from __future__ import annotations

import os
from typing import NamedTuple

from depalma.client.api_call import ApiCall
from depalma.client.connecting.login import login_name
from depalma.client.decoding import decoded
from depalma.client.jobs import calls
from depalma.client.methods.users import UsersMethods
from depalma.client.routes import jobs as job_routes
from depalma.client.sessions.exec import ask_tunnel
from depalma.errors import Rejected
from depalma.model import FINAL_STATES, JobView, TaskView
from depalma.model.api.views import ExecGranted
from depalma.model.attempts.in_task import JOB_USER
from depalma.model.attempts.ports import port_number

#: The code of the refusal for a job or task that will not run again.
ENDED = "job_ended"
#: So many of the newest jobs with a name are considered.
_NAMESAKES = 100
#: So many jobs of other users are named in an error.
_HINTED = 3


class Target(NamedTuple):
    """A job by its id or its name, and perhaps one of its tasks."""

    job: int | str
    task: int | None = None

    def find(self) -> ApiCall[JobView]:
        """Returns the job that the id or name refers to at present, if it has not ended.

        Errors: Rejected (unknown_job, unknown_task, job_ended).
        """
        view = yield from calls.job(self.job if isinstance(self.job, int) else (yield from id_of_name(self.job)))
        if view.state in FINAL_STATES:
            raise Rejected(f"job {view.id} has ended ({view.state}), so its ports are closed", code=ENDED)
        if self.task is not None:
            task = decoded((yield from job_routes.task(f"{view.id}.{self.task}")), TaskView)
            if task.state in FINAL_STATES:
                raise Rejected(f"task {task.id} has ended ({task.state}), so its ports are closed", code=ENDED)
        return view

    def ask_tunnel(self) -> ApiCall[ExecGranted]:
        """Asks the leader for a tunnel to the target's task.

        For a gang, the default is its first member. Errors: Rejected.
        """
        view = yield from self.find()
        task = self.task
        if task is None and view.asked is not None and view.asked.gang in (-1, view.tasks.total):
            task = view.asked.first_index
        return (yield from ask_tunnel(view.id, task))

    def ports(self, wanted: str = "") -> ApiCall[tuple[str, ...]]:
        """Returns the port `wanted` after checking it, or without one the names of all of the job's ports.

        Errors: Rejected (unknown_port, and those of `find`).
        """
        view = yield from self.find()
        names = view.asked.ports if view.asked else ()
        if wanted in names or port_number(wanted):
            return (wanted,)
        if not names:
            advice = "submit it with --port NAME, or give the number on which its server listens"
            raise Rejected(f"job {view.id} has no ports; {advice}", code="unknown_port")
        if wanted:
            raise Rejected(f"job {view.id} has no port {wanted!r}; it has: {', '.join(names)}", code="unknown_port")
        return names


def id_of_name(name: str) -> ApiCall[int]:
    """Returns the caller's newest job with this name that runs, or else waits, or else has just ended.

    Jobs of others do not count, or anybody could take over a URL by submitting a namesake. Errors: Rejected.
    """
    user = (yield from UsersMethods.whoami()).name or os.environ.get(JOB_USER, login_name())
    matches = yield from calls.jobs({"name": name, "user": user, "limit": _NAMESAKES})
    if not name or not matches:
        hint = (yield from _hint_at_colleagues(name)) if name else ""
        raise Rejected(f"you have no job named {name!r} that runs or waits{hint}", code="unknown_job")
    return max(matches, key=lambda job: (job.state == "running", job.state not in FINAL_STATES, job.id)).id


def _hint_at_colleagues(name: str) -> ApiCall[str]:
    """Returns the end of an error message that lists other users' running jobs of this name; empty if there are
    none."""
    running = yield from calls.jobs({"name": name, "state": "running", "limit": _HINTED})
    jobs = ", ".join(f"{job.id} (of {job.user!r})" for job in running)
    return f"; for the job of another user, give its number: {jobs}" if jobs else ""
