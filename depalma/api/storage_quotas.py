"""Refuses new work of users, tags and groups that store more than their quota allows."""

from __future__ import annotations

from depalma.api.kept_jobs import admit_keeping
from depalma.api.services import RequestContext
from depalma.blob_files.errors import OverQuota
from depalma.state.commands import AddSchedule, AddTasks, AnyLogCommand, SubmitGraph, SubmitJob
from depalma.state.queue.quotas import Holder


async def admit_work(api: RequestContext, command: AnyLogCommand) -> None:
    """Refuses a log command that submits work for a user, group or tag over its storage quota, or keeps too much.

    Errors: OverQuota.
    """
    await admit_keeping(api, command)
    caller, blobs = api.caller, api.services.blobs
    # What a task submits is part of a running job, whose result must not be lost to a quota.
    if not blobs.ledger.accounts or caller.kind == "task":
        return
    match command:
        case SubmitJob():
            kind, specs = "submit", [command.spec]
        case SubmitGraph():
            kind, specs = "graph", list(command.specs)
        case AddSchedule():
            kind, specs = "schedule.add", [command.spec]
        case AddTasks() if command.job in api.state.jobs:
            kind, specs = "add_tasks", [api.state.jobs[command.job].spec]
        case _:
            return
    holders: set[Holder] = set()
    for spec in specs:
        user = caller.submits_as(spec.user)
        holders.update([("user", user), ("group", spec.group), *(("tag", tag) for tag in spec.tags)])
    try:
        await blobs.admission.admit_submission(holders & blobs.ledger.accounts.keys(), has_token=caller.proven)
    except OverQuota:
        await api.services.barrier()
        # The retry of an accepted request must get its original answer, not a refusal.
        if api.state.dedup.peek(kind, command.request) is None:
            raise
