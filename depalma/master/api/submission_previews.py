"""Says in sentences what the submission of a job will do."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from depalma.master.api.context import Api
from depalma.master.api.job_previews import ids_named
from depalma.master.api.previews import digest_of
from depalma.master.api.task_copies import first_argument
from depalma.master.state.queries.never_starts import no_host_cause
from depalma.master.state.queue.awaited_ends import end_of
from depalma.master.state.queue.dependencies import doomed
from depalma.master.state.queue.resource_requests import request_of
from depalma.model import JobSpec
from depalma.model.api.previews import Preview
from depalma.model.data.each_file import lacks_tasks, source_text
from depalma.model.submission.arrays import indices_of
from depalma.model.submission.reuse import ReuseForecast
from depalma.model.submission.typed_commands import line_of_task, typed_words
from depalma.model.text.amounts import counted


def submission_preview(
    api: Api,
    spec: JobSpec,
    plan: tuple[JobSpec, ReuseForecast | None],
    line: str,
    *,
    note: str = "",
    doubts: Sequence[str] = (),
) -> Preview:
    """Says what a new job will run. `plan` is what `planned_job` has made of it, and `note` a further sentence.

    The digest covers its command, its code, the number of its tasks, and whether any of them runs.
    """
    planned, reuse = plan
    doom = doomed(api.state, planned)
    tasks = reuse.tasks if reuse else None if lacks_tasks(planned) else spec.count
    is_all_reused = reuse is not None and reuse.reused == tasks
    size = f"with a task for each file ({source_text(planned)})" if tasks is None else f"of {counted(tasks, 'task')}"
    awaited = {one.job for one in planned.after if not end_of(api.state.jobs[one.job], one.task)}
    will = [
        f"This submits a new job {size}.",
        f"It waits for {ids_named(awaited)}." if awaited else "",
        note,
        *(reuse.lines if reuse else ()),
        "Nothing runs." if is_all_reused else line and _before_line(tasks, may_reuse=spec.reuse),
    ]
    request = request_of(planned, api.state.code_index_for(spec), is_personal=api.caller.proven)
    no_host = "" if is_all_reused else no_host_cause(api.state, request)
    doubts = [*doubts, doom and f"it will be cancelled at once: {doom}", no_host and f"no host can run it: {no_host}"]
    return Preview(
        will=[*filter(None, will)],
        line="" if is_all_reused else line,
        will_not=[f"{text[0].upper()}{text[1:]}." for text in doubts if text],
        digest=digest_of(line, typed_words(spec), spec.count, api.state.code_index_for(spec), is_all_reused),
    )


def _before_line(tasks: int | None, *, may_reuse: bool) -> str:
    """Returns the words that lead to the line of the first task."""
    unless = ", unless it is reused" * may_reuse
    if tasks is None:
        return f"Each task runs this, with its own file{unless}:"
    return f"{'It' if tasks == 1 else 'The first task'} runs{unless}:"


async def first_line(api: Api, spec: JobSpec) -> str:
    """Returns what the first task of a command runs, with its values written out. The caller may read its arguments."""
    if spec.kind != "command" or not spec.count:
        return ""
    argument = await first_argument(api.services.blobs, spec)
    return await api.in_thread(partial(line_of_task, spec, argument, indices_of(spec)[0]))
