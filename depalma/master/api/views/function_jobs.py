"""Describes retried and copied jobs of functions to the client that will watch them."""

from __future__ import annotations

from collections.abc import Iterable

from depalma.master.api.context import Api
from depalma.master.api.schemas import FunctionJob


def function_jobs(api: Api, ids: Iterable[int]) -> list[FunctionJob]:
    """Returns the caller's jobs of functions among these. An open job is left out, since its executor watches it."""
    jobs = (api.state.jobs.get(job_id) for job_id in ids)
    return [
        FunctionJob(job.id, job.total, job.spec.grace_s, bool(job.spec.private_workers))
        for job in jobs
        if job is not None and job.spec.kind == "function" and not job.open and api.caller.owns(job)
    ]
