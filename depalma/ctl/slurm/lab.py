"""What the translation of directives asks of the cluster; each thing once, and only if a directive needs it."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from typing import Any

from depalma.ctl.session import CliSession
from depalma.errors import Rejected

#: The partition of all hosts, and of jobs that name none.
DEFAULT_PARTITION = "all"
UNFINISHED = "held,blocked,queued,assigned,running,suspended"
View = dict[str, Any]


class Lab:
    """The cluster of a session."""

    def __init__(self, session: CliSession) -> None:
        self.session = session

    @cached_property
    def settings(self) -> View:
        """Its name as `cluster`, and the setting `slurm` as `translations`."""
        try:
            return dict(self.session.get("/v1/slurm"))
        except Rejected:  # by an older master; any other refusal comes again with the next request
            return {"cluster": "depalma", "translations": {}}

    @cached_property
    def hosts(self) -> list[View]:
        return list(self.session.get("/v1/hosts")["hosts"])

    @cached_property
    def user(self) -> str:
        """The name that the caller's jobs have."""
        from depalma.ctl.spec.job_options import login_name

        try:
            return self.session.get("/v1/whoami")["name"] or login_name()
        except Rejected:  # as above
            return login_name()

    def job(self, job: int) -> View:
        """Returns a job. Errors: Rejected."""
        return dict(self.session.get(f"/v1/jobs/{job}"))

    def jobs(self, **query: Any) -> Iterator[View]:
        """Yields all jobs that match, newest first."""
        while True:
            page = self.session.get("/v1/jobs", limit=1000, **query)
            yield from page["jobs"]
            if not page.get("next"):
                return
            query["before"] = page["next"]

    def tasks(self, job: int, state: str | None = None) -> Iterator[View]:
        """Yields the tasks of a job, by index."""
        after = -1
        while True:
            page = self.session.get(f"/v1/jobs/{job}/tasks", state=state, after=after, limit=10_000)
            yield from page["tasks"]
            if not page["more"]:
                return
            after = page["tasks"][-1]["index"]
