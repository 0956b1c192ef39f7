"""Calls that change a job, retry it or submit it again; for the Python clients and for `depalmactl`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from depalma.client import calls, specs
from depalma.client.api_call import ApiCall
from depalma.client.display import log_warnings
from depalma.client.http.transport import MSGPACK, Request
from depalma.client.login import login_name
from depalma.client.options import ChangeOptions
from depalma.errors import Rejected
from depalma.model import JobSpec
from depalma.model.job_changes import JobChanges


def changes_of(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns `ChangeOptions` as the API names them. Errors: TypeError, ValueError."""
    allowed = ChangeOptions.__annotations__.keys()
    for name in options.keys() - allowed:
        raise TypeError(f"{name!r} cannot be changed in a submitted job; allowed: {', '.join(allowed)}")
    return {name: value for name, value in _fields(options).items() if name in JobChanges.__struct_fields__}


def _fields(options: Mapping[str, Any]) -> dict[str, Any]:
    values = specs.fields(options)
    if "memory_bytes" in values:
        values.setdefault("memory_max_bytes", 0)  # one size replaces a range
    return values


def for_old_masters(body: Mapping[str, Any], error: Rejected) -> dict[str, Any]:
    """Returns a refused retry as masters before 0.4 take it. Errors: Rejected, if they cannot or are not the cause."""
    if error.code != "bad_field" or "unknown field" not in str(error):
        raise error
    if "changes" in body:
        raise Rejected("the masters cannot change this: upgrade them to 0.4 or newer", code=calls.OLD_MASTERS) from None
    return {name: value for name, value in body.items() if name != "cancelled"}


def change(action: str, jobs: list[int], options: Mapping[str, Any], **fields: Any) -> ApiCall[list[int]]:
    """Sets or retries jobs with `ChangeOptions` and further fields, and returns the jobs that have changed."""
    given = {"jobs": jobs, "by": login_name(), "changes": changes_of(options) or None, **fields}
    body = {name: value for name, value in given.items() if value is not None}
    try:
        answer = yield from calls.send("POST", f"/v1/jobs/{action}", body)
    except Rejected as error:
        answer = yield from calls.send("POST", f"/v1/jobs/{action}", for_old_masters(body, error))
    log_warnings(answer)
    return [int(job) for job in answer["changed"]]


def submit_like(job: int, options: Mapping[str, Any]) -> ApiCall[int]:
    """Submits a copy of a job in which these `JobOptions` are replaced, and returns its id."""
    # A command with only these options shows what they become, also the files that have to be uploaded.
    prepared = specs.command_job(["true"], options=options)
    if prepared.project_options:
        raise TypeError("a copy keeps the project of its job; for another project, submit a new job")
    spec = yield from calls.stored(prepared)
    changes = {name: getattr(spec, name) for name in _fields(options) if name in JobSpec.__struct_fields__}
    if spec.hosts:
        changes |= {"gang": spec.gang, "count": spec.count}
    answer = yield Request("POST", f"/v1/jobs/{job}/like", msgspec.msgpack.encode({"changes": changes}), MSGPACK)
    log_warnings(answer.json())
    return int(answer.json()["id"])
