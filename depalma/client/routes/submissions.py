"""The routes that submit jobs, predict where a job would run, and add tasks to open jobs.

A spec names blobs, so these routes take a function that uploads the blobs and makes the body. Python programs get
that function from `submitting.jobs_body`, and `depalmactl` from `CliSession.post_with_uploads`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from depalma.client.http.transport import BYTES, MSGPACK, Request
from depalma.client.routes.blobs import MakeBody, post_with_blobs
from depalma.client.routes.plain import get, get_unless_refused, send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import (
        DirectoryChoiceJson,
        GraphCreatedJson,
        GraphTrialJson,
        JobCreatedJson,
        MailStatusJson,
        SlurmSettingsJson,
        TasksAddedJson,
        TrialViewJson,
        WorkersEndedJson,
    )

#: `ANSWER_S` of model/data/submit_directory.py, which is slow to import.
_HOSTS_ANSWER_S = 10.0


def submit(make_body: MakeBody) -> ApiCall[tuple[JobCreatedJson, str]]:
    """Creates a job, whose spec is the body. Returns the answer, and the master that gave it."""
    answer = yield from post_with_blobs("/v1/jobs", make_body)
    return answer.json(), answer.master


def submit_graph(make_body: MakeBody) -> ApiCall[tuple[GraphCreatedJson, str]]:
    """Creates jobs, all or none. The body has their specs under `jobs`.

    Returns the answer, and the master that has added the jobs to the caller's stream of results, if one has.
    """
    answer = yield from post_with_blobs("/v1/graphs", make_body)
    return answer.json(), answer.master if "depalma-streamed" in answer.headers else ""


def submit_like(job: int, make_body: MakeBody) -> ApiCall[JobCreatedJson]:
    """Creates a copy of a job. The body has the `changes`, and the `task` if only one task is copied."""
    created: JobCreatedJson = (yield from post_with_blobs(f"/v1/jobs/{job}/like", make_body)).json()
    return created


def trial(spec: Mapping[str, object]) -> ApiCall[TrialViewJson]:
    """Returns where and when a job would run. Nothing is submitted."""
    return send("POST", "/v1/trials", spec)


def graph_trial(make_body: MakeBody) -> ApiCall[GraphTrialJson]:
    """Returns which tasks of the jobs that `submit_graph` would create are reused. Nothing is submitted."""
    trial: GraphTrialJson = (yield from post_with_blobs("/v1/graph-trials", make_body)).json()
    return trial


def directory_choice(spec: object) -> ApiCall[DirectoryChoiceJson]:
    """Returns whether a job can run in its `submit_directory`, and on which hosts. Nothing is submitted."""
    return send("POST", "/v1/directory-choices", spec, extra_time_s=_HOSTS_ANSWER_S)


def trial_like(job: int, body: Mapping[str, object]) -> ApiCall[TrialViewJson]:
    """Returns where and when the copy would run that `submit_like` would make of this body."""
    return send("POST", f"/v1/jobs/{job}/like/trial", body)


def add_tasks(job: int, make_body: MakeBody) -> ApiCall[int]:
    """Adds tasks to an open job, and returns the index of the first. The body has their `arguments` and `count`."""
    added: TasksAddedJson = (yield from post_with_blobs(f"/v1/jobs/{job}/tasks", make_body)).json()
    return added["first"]


def close(job: int, calls: Mapping[str, object] | None = None) -> ApiCall[None]:
    """Closes an open job to further tasks. For a job of pilots, `calls` has the fields of its final `CallCounts`."""
    yield from send("POST", f"/v1/jobs/{job}/close", calls)


def end_workers(job: int, hosts: Sequence[str], wait_s: float, *, kill_late: bool) -> ApiCall[WorkersEndedJson]:
    """Waits until the idle workers of a job's executor, map or client have exited on these hosts."""
    body = {"hosts": hosts, "kill_late": kill_late}
    answer: WorkersEndedJson = yield from send("POST", f"/v1/jobs/{job}/end-workers", body, extra_time_s=wait_s)
    return answer


def results_request(body: bytes, *, stream: bool) -> Request:
    """Returns the request for frames of results. `body` is a `ResultsRequest` as MessagePack."""
    return Request("POST", "/v1/results", body, MSGPACK, accept=BYTES, stream=stream)


def slurm_settings() -> ApiCall[SlurmSettingsJson]:
    """Returns how the cluster wants Slurm's directives translated."""
    return get("/v1/slurm")


def mail_status() -> ApiCall[MailStatusJson | None]:
    """Returns whether jobs that ask for mail get it, or None if the master refuses the question."""
    status: MailStatusJson | None = yield from get_unless_refused("/v1/mail")
    return status
