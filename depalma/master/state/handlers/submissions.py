"""Commands about whole jobs: submit, add tasks, close, cancel, remove, forget. [pure]

Each function checks everything first and then changes the state; a refusal changes nothing.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import (
    AddFileTasks,
    AddTasks,
    Applied,
    CancelJobs,
    CloseJob,
    ForgetJobs,
    LogCommandRejected,
    RemoveJobs,
    StoreLeftFiles,
    SubmitJob,
)
from depalma.master.state.commands.base import no_such_job
from depalma.master.state.handlers.readers import readers_problem
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import (
    arguments_problem,
    bad_digest,
    bad_field,
    payload_problem,
    range_problem,
    spec_problem,
    text_problem,
)
from depalma.master.state.jobs import Job
from depalma.master.state.queries.lasting_jobs import (
    exempt_jobs,
    held_by,
    holder_text,
    kept_jobs,
    kept_with_sources,
    stores_left_files,
)
from depalma.master.state.queue.dependencies import begin, jobs_after_problem, pass_on_tasks, settle, settle_in_steps
from depalma.master.state.queue.sources import add_sources, forget_waiters, needed_jobs, sources_problem
from depalma.master.state.steps import Steps
from depalma.model import MAX_TASKS, JobSpec
from depalma.model.attempts.lost_variables import LOST
from depalma.model.data.each_file import MAX_FILES
from depalma.model.submission.reuse import with_all_files_kept


@handler
def submit_job(state: ClusterState, command: SubmitJob) -> Steps[Applied | LogCommandRejected]:
    """Creates the job; it keeps the code index that is the newest now unless its spec names one."""
    if known := state.dedup.find("submit", command.request):
        return Applied(known.value, state.version)
    spec = command.spec
    wrong = _submission_problem(state, spec) or (yield from sources_problem(state, spec, spec.sources, spec.count))
    if wrong:
        return wrong
    job = create(state, with_graph_ids(spec, state.next_job, state.next_job), command.at)
    yield from begin(state, job, command.at)
    settle(state, job, command.at)
    state.dedup.keep("submit", command.request, job.id, command.at)
    return Applied(job.id, state.version)


def _submission_problem(state: ClusterState, spec: JobSpec) -> LogCommandRejected | None:
    """Refuses a spec that could never run, or that names code or jobs which are not there."""
    if wrong := spec_problem(spec) or readers_problem(state, spec.readers):
        return wrong
    if not -1 <= spec.code_index <= state.code_index:
        return bad_field("code_index", spec.code_index, f"-1 (newest) to {state.code_index}")
    return jobs_after_problem(state, spec) if spec.after else None


def with_graph_ids(spec: JobSpec, first_job: int, last_job: int) -> JobSpec:
    """Returns a step of a graph with the ids of its submission, whatever the caller has claimed."""
    if spec.graph is None:
        return spec
    return replace(spec, graph=replace(spec.graph, first_job=first_job, last_job=last_job))


def create(state: ClusterState, spec: JobSpec, at: float) -> Job:
    """Creates a job with the next id from a validated spec, and sets its timers. The caller settles the job."""
    if not spec.durable and not state.replays_before(8):  # It is the run of a schedule from before 0.8.
        spec = replace(spec, durable=True)
    job = state.jobs[state.next_job] = Job(state.next_job, with_all_files_kept(spec), state.code_index_for(spec), at)
    job.set_submitter(state.authenticated_user)
    # Old rule: the login is not recorded.
    if state.origin is not None and state.origin.login != spec.user and not state.replays_before(6):
        job.login = state.origin.login
    job.counts_pauses = not state.replays_before(5)  # Old rule: waiting for a retry counts as running.
    job.keeps_arguments = spec.keep and not state.replays_before(7)  # Old rule: `keep` does not cover them.
    state.next_job += 1
    state.timers.add_job(job)
    if job.total:
        state.timers.add_tasks(job, 0, at)
    state.events.add("job.submitted", at, job=job.id, detail={"tasks": job.total, "name": spec.name})
    return job


@handler
def add_tasks(state: ClusterState, command: AddTasks) -> Steps[Applied | LogCommandRejected]:
    """Adds queued tasks to an open job."""
    if known := state.dedup.find("add_tasks", command.request):
        return Applied(known.value, state.version)
    job = state.jobs.get(command.job)
    if job is None:
        return _unknown(command.job)
    wrong = yield from addition_problem(state, job, command)
    if wrong:
        return wrong
    index = job.add_tasks(command.count, command.arguments)
    state.timers.add_tasks(job, index - job.first, command.at)
    if command.sources:
        yield from add_sources(state, job, command.sources, index - job.first, command.at)
    yield from settle_in_steps(state, job, command.at)
    state.dedup.keep("add_tasks", command.request, index, command.at)
    return Applied(index, state.version)


def addition_problem(state: ClusterState, job: Job, command: AddTasks) -> Steps[LogCommandRejected | None]:
    """Refuses tasks that the job cannot take."""
    if not job.open:
        return LogCommandRejected("job_closed", f"job {job.id} is closed: no task can be added")
    wrong = range_problem("count", command.count, 1, MAX_TASKS - job.total)
    wrong = wrong or arguments_problem("arguments", command.arguments, command.count)
    return wrong or (yield from sources_problem(state, job.spec, command.sources, command.count))


@handler
def add_file_tasks(state: ClusterState, command: AddFileTasks) -> Steps[Applied | LogCommandRejected]:
    """Gives a job a task for each file that the leader has found, or fails it."""
    job = state.jobs.get(command.job)
    if job is None:
        return _unknown(command.job)
    own = job.spec.each_file
    if own is None or not job.seeks_files:
        return LogCommandRejected("job_closed", f"job {job.id} does not wait for its files to be found")
    if wrong := _found_files_problem(command):
        return wrong
    if command.problem:
        job.fail_queued([0], command.at, command.problem)
    else:
        found = replace(own, tree=command.tree, packed_from=command.packed_from)
        job.take_tasks(command.count, command.arguments, found)
        yield from pass_on_tasks(state, job, command.at)
    yield from settle_in_steps(state, job, command.at)
    return Applied(None, state.version)


def _found_files_problem(command: AddFileTasks) -> LogCommandRejected | None:
    if command.problem:
        return text_problem("problem", command.problem)
    wrong = range_problem("count", command.count, 1, MAX_FILES) or text_problem("packed_from", command.packed_from)
    wrong = wrong or bad_digest("tree.digest", command.tree.digest) or payload_problem("tree", command.tree)
    return wrong or arguments_problem("arguments", command.arguments, command.count)


@handler
def close_job(state: ClusterState, command: CloseJob) -> Steps[Applied | LogCommandRejected]:
    """Closes the job; closing a closed one changes nothing and is fine."""
    if known := state.dedup.find("close", command.request):
        return Applied(known.value, state.version)
    job = state.jobs.get(command.job)
    if job is None:
        return _unknown(command.job)
    if job.open:
        job.close()
        if command.calls is not None:
            job.count_calls(command.calls)
        yield from settle_in_steps(state, job, command.at)
    state.dedup.keep("close", command.request, None, command.at)
    return Applied(None, state.version)


@handler
def cancel_jobs(state: ClusterState, command: CancelJobs) -> Steps[Applied | LogCommandRejected]:
    """Cancels the jobs' waiting tasks, and marks their running ones to be killed. Ended jobs stay as they are."""
    if known := state.dedup.find("cancel", command.request):
        return Applied(known.value, state.version)
    unknown = [job for job in command.jobs if job not in state.jobs]
    if unknown:
        return _unknown(unknown[0])
    live = []
    for job_id in dict.fromkeys(command.jobs):
        job = state.jobs[job_id]
        if job.is_final:
            continue
        live.append(job_id)
        if not job.cancelled:
            yield from state.cancel_in_steps(job, command.at, command.by)
            yield from settle_in_steps(state, job, command.at)
            yield
    answer = tuple(live)
    state.dedup.keep("cancel", command.request, answer, command.at)
    return Applied(answer, state.version)


@handler
def store_left_files(state: ClusterState, command: StoreLeftFiles) -> Applied | LogCommandRejected:
    """Gives an ended task of a kept job the files that it has left as its outputs."""
    job_id, index, number = command.attempt
    job = state.jobs.get(job_id)
    if job is None:
        return _unknown(job_id)
    archive = command.archive
    if archive and (wrong := bad_digest("archive.digest", archive.digest) or payload_problem("archive", archive)):
        return wrong
    ended = job.outcome(index)
    if not stores_left_files(job) or ended is None or ended.attempt != number or not ended.directory or ended.outputs:
        return LogCommandRejected("wrong_state", f"task {job_id}.{index} has no such files to be stored")
    job.done.note_kept_files(index, archive)
    state.changes.jobs.add(job_id)
    return Applied(None, state.version)


@handler
def forget_jobs(state: ClusterState, command: ForgetJobs) -> Steps[Applied | LogCommandRejected]:
    """Drops those of the jobs that have ended, and are neither kept nor needed. Answers Applied(these jobs)."""
    exempt = (yield from exempt_jobs(state)) if command.jobs else set()
    dropped = []
    for job_id in command.jobs:
        job = state.jobs.get(job_id)
        if job is not None and job.is_final and job_id not in exempt:
            if command.reason:
                state.events.add("job.expired", command.at, job=job_id, detail={"reason": command.reason})
            yield from forget_waiters(state, job)
            state.changes.forgotten.append(state.jobs.pop(job_id))
            state.ready.trim(job.spec.user, command.at)
            state.changes.jobs.add(job_id)
            dropped.append(job_id)
    return Applied(tuple(dropped), state.version)


def _unknown(job: int) -> LogCommandRejected:
    return no_such_job(job)


@handler
def remove_jobs(state: ClusterState, command: RemoveJobs) -> Steps[Applied | LogCommandRejected]:
    """Marks ended jobs as removed, which frees their files, results and checkpoints. If one is refused, all are.

    Their records stay, without the values of their variables.
    """
    if known := state.dedup.find("remove", command.request):
        return Applied(known.value, state.version)
    spared = (yield from kept_with_sources(state)).intersection(command.unless_kept) if command.unless_kept else set()
    jobs = [job_id for job_id in command.jobs if job_id not in spared]
    wrong = text_problem("by", command.by) or (yield from removal_problem(state, jobs))
    if wrong:
        return wrong
    removed = []
    for job_id in jobs:
        job = state.jobs[job_id]
        # Old rule: the values stay. So this is also done for a job that has been removed before.
        if job.spec.env and not state.replays_before(8):
            job.change_spec({"env": dict.fromkeys(job.spec.env, LOST)})
        if not job.removed:
            job.remove()
            removed.append(job_id)
            state.changes.jobs.add(job_id)
            state.events.add("job.removed", command.at, job=job_id, detail={"by": command.by})
        yield
    state.dedup.keep("remove", command.request, tuple(removed), command.at)
    return Applied(tuple(removed), state.version)


def removal_problem(state: ClusterState, jobs: Collection[int]) -> Steps[LogCommandRejected | None]:
    """Refuses jobs that are unknown, have not ended, or have results or files that an unfinished job takes.

    So it does with those that a kept job of the same user holds, unless that is among them.
    """
    needed, going = (yield from needed_jobs(state)), set(jobs)
    kept = [] if state.replays_before(8) else (yield from kept_jobs(state))  # Old rule: they protect no named job.
    holders = yield from held_by(state.jobs, [job for job in kept if job.id not in going])
    for job_id in jobs:
        job = state.jobs.get(job_id)
        if job is None:
            return no_such_job(job_id)
        if not job.is_final:
            return LogCommandRejected("not_finished", f"job {job_id} has not ended; wait for it, or cancel it first")
        if job_id in needed and not job.removed:
            reader = holder_text(state.jobs[needed[job_id]], job)
            why = f"{reader} has not ended, and needs the files or results of job {job_id}"
            return LogCommandRejected("job_needed", f"{why}; wait for it, or have its user cancel it")
        if (holder := holders.get(job_id)) and holder.spec.user == job.spec.user and not job.removed:
            why = f"job {holder.id} is kept, and was made from job {job_id}; remove both"
            return LogCommandRejected("job_needed", f"{why}, or first run: depalmactl set {holder.id} --no-keep")
        yield
    return None
