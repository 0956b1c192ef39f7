"""What all checks of one selftest share: its tagged jobs, polling, and the form of a result."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable
from typing import Any, Literal, NamedTuple

from depalma.client.client import Client
from depalma.client.jobs.handles import JobHandle
from depalma.errors import DepalmaError
from depalma.model import TaskView

TAG = "selftest"
_LOWEST_PRIORITY = -1_000_000
#: The time limit of jobs, as a multiple of `wait_s`. They outlast every check, but end by themselves if this program is
#: killed.
_JOB_LIFE = 5


class Result(NamedTuple):
    """What one check found."""

    status: Literal["ok", "skip", "fail"]
    detail: str
    measured: dict[str, float] | None = None


class Failed(DepalmaError):
    """A promise does not hold, or a check that was asked for cannot be done safely."""


class Selftest:
    """One run of `selftest`. It tags its jobs with a random `mark`, so that it never cancels anybody else's."""

    def __init__(self, client: Client, wait_s: float) -> None:
        self.client = client
        self.wait_s = wait_s
        self.mark = f"{TAG}-{secrets.token_hex(4)}"
        self.working_hosts: list[str] = []

    def options(self, check: str) -> dict[str, Any]:
        """Returns the options for a job of this check: the tags, the lowest priority, and time limits."""
        life_s = _JOB_LIFE * self.wait_s
        marks = {"name": f"{TAG}-{check}", "tags": [TAG, self.mark], "env": {"SELFTEST": self.mark}}
        return {**marks, "priority": _LOWEST_PRIORITY, "timeout_s": life_s, "start_within_s": life_s}

    def submit(self, check: str, script: str, **options: Any) -> JobHandle:
        """Submits a shell script as a job of this check."""
        return self.client.command(["sh", "-c", script], **self.options(check), **options)

    def clear(self) -> None:
        """Cancels the unfinished jobs of this selftest, and waits for their end.

        They are found by their tag, which includes a job whose submission was interrupted.
        """
        left = [job.id for job in self.client.jobs(tag=self.mark) if job.finished_at is None]
        if left:
            self.client.cancel(*left)
        for job in left:
            self.client.job(job).wait(self.wait_s)

    def wait_for[T](self, what: str, look: Callable[[], T | None]) -> T:
        """Polls `look` for up to `wait_s`, and returns its first true value.

        `what` is for the error message. Errors: Failed.
        """
        deadline = time.monotonic() + self.wait_s
        while not (seen := look()):
            if time.monotonic() > deadline:
                raise Failed(f"gave up after waiting {self.wait_s:g} s for {what}")
            time.sleep(0.05)
        return seen

    def has_room(self, host: str) -> bool:
        """Returns whether the host takes work, and other jobs leave it a slot."""
        view = self.client.host(host)
        return view.state == "up" and view.running < view.slots

    def leader_of_all(self) -> str:
        """Waits until all masters have applied what was committed before this call, and returns the one leader's id.

        Errors: Failed.
        """
        reached = max(master.commit_index for master in self.client.masters())

        def look() -> str | None:
            """Returns the leader's id if there is exactly one and every master has applied the log up to `reached`."""
            masters = self.client.masters()
            if any(m.role not in ("leader", "follower") or m.applied_index < reached for m in masters):
                return None
            leaders = [master.id for master in masters if master.role == "leader"]
            return leaders[0] if len(leaders) == 1 else None

        return self.wait_for("all masters to follow one leader; see: depalmactl doctor", look)


def only_task(job: JobHandle) -> TaskView:
    """Returns the state of a job's one task."""
    return job.tasks()[0]
