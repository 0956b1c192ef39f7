"""Decides which mail is due, and puts it into the outbox of a webhook of its own. [pure]

So mail survives a change of the leader as events for webhooks do. `Webhook.begun` has the jobs (with `array_tasks`, the
tasks) that have begun and not ended: a short task is heard of only at its end, and must not begin twice or never.
"""

from __future__ import annotations

from collections.abc import Iterator

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.event_log import Detail, EventRecord
from depalma.master.state.jobs import Job
from depalma.master.state.queue.resource_requests import limits_attempts
from depalma.model.submission.mail import MAIL_WEBHOOK, types_of
from depalma.model.task_states import DONE_STATES

_KINDS = frozenset({"task.started", "task.finished", "task.lost", "task.requeued", "job.retried", "job.finished"})
#: In place of a task's index.
WHOLE_JOB = -1


def collect_mail(state: ClusterState, record: EventRecord) -> None:
    """Queues the mails that a record's events call for, for the jobs that have asked for mail."""
    if record.kind not in _KINDS:
        return
    for place, (job_id, index, _) in enumerate(record.refs or ((record.job, WHOLE_JOB, 0),)):
        job = state.jobs.get(job_id)
        if job is not None and job.spec.mail_type:
            word = str(record.event(place, 0).detail.get("state", "lost"))
            if word != "returned":
                _collect(state, record, job, index, word)


def _collect(state: ClusterState, record: EventRecord, job: Job, index: int, word: str) -> None:
    """Queues the mails that one event calls for, about the job or, with `array_tasks`, about the task.

    A task that ends before its start was announced still gets its `began` mail here, once.
    """
    types, begun = types_of(job.spec.mail_type), state.webhooks.by_name[MAIL_WEBHOOK].begun
    about = index if "array_tasks" in types and job.total > 1 else WHOLE_JOB
    if index != WHOLE_JOB and about not in begun.setdefault(job.id, {}):
        begun[job.id][about] = 0
        if "begin" in types:
            queue(state, job, about, "began", record.at)
    if record.kind in ("task.requeued", "job.retried"):
        if about == index or job.total == 1:
            begun.get(job.id, {}).pop(about, None)
            if "requeue" in types:
                queue(state, job, about, "was queued again", record.at)
    elif record.kind != "task.started" and about == index:
        if index == WHOLE_JOB:
            begun.pop(job.id, None)
        else:
            del begun[job.id][about]
        if _wants_end(types, job, word):
            queue(state, job, about, word.replace("_", " "), record.at)


def _wants_end(types: frozenset[str], job: Job, word: str) -> bool:
    """Returns whether the mail types that a job has asked for call for a mail about an end in the state `word`."""
    return (
        "end" in types
        or ("fail" in types and word not in DONE_STATES)
        or ("time_limit" in types and word == "timed_out")
        or ("invalid_depend" in types and job.cancelled_for is not None)
    )


def due_warnings(state: ClusterState, at: float) -> Iterator[tuple[Job, int, int]]:
    """Yields job, task and percentage for each time-limit warning (50, 80 or 90%) that is due and not yet queued."""
    for job_id, told in state.webhooks.by_name[MAIL_WEBHOOK].begun.items():
        job = state.jobs.get(job_id)
        if job is None or not limits_attempts(job.spec) or job.suspension is not None:
            continue
        types = types_of(job.spec.mail_type)
        steps = [step for step in (50, 80, 90) if f"time_limit_{step}" in types]
        for index, last in told.items() if steps else ():
            attempts = job.running.values() if index == WHOLE_JOB else [job.running.get(index)]
            running = (one for one in attempts if one and not one.awaits_room)
            began = min((one.started_at for one in running if one.started_at is not None), default=at)
            if reached := [step for step in steps if last < step <= 100 * (at - began) / job.spec.timeout_s]:
                yield job, index, reached[-1]


def queue(state: ClusterState, job: Job, index: int, what: str, at: float) -> None:
    """Puts one mail into the outbox, with all that it needs even if the job is forgotten by the time it is sent."""
    to = ",".join(job.spec.mail_user) or job.spec.user
    detail: Detail = {"task": index, "what": what, "name": job.spec.name, "to": to[:3000]}
    state.webhooks.put(MAIL_WEBHOOK, EventRecord(0, "mail", at, job.id, detail=detail))
    state.changes.webhooks.add(MAIL_WEBHOOK)
