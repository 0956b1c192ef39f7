"""Records exec sessions in running tasks: which task is meant, whether it runs, and who entered it. [pure]"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, ExecTask, LogCommandRejected
from depalma.master.state.commands.base import no_such_job
from depalma.master.state.event_log import Detail
from depalma.master.state.event_secrets import SHELL, program_of
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field
from depalma.master.state.jobs import Job
from depalma.model import AttemptRef
from depalma.model.protocols.exec_sessions import MAX_COMMAND_BYTES

#: As much of the command is kept in the event.
MAX_SHOWN = 1000
#: So many tasks are named to choose from.
_NAMED = 10


@handler
def exec_task(state: ClusterState, command: ExecTask) -> Applied | LogCommandRejected:
    """Records an exec session in a task that runs. Answers the attempt."""
    if known := state.dedup.find("visit", command.request):
        return Applied(known.value, state.version)
    job = state.jobs.get(command.job)
    if job is None:
        return no_such_job(command.job)
    if wrong := _words_problem(command):
        return wrong
    ref = exec_target(job, command.task)
    if isinstance(ref, LogCommandRejected):
        return ref
    host = job.running[ref[1]].host
    shown = " ".join(command.argv)[:MAX_SHOWN] or SHELL
    if state.users.by_name:
        shown = program_of(shown)
    detail: Detail = {"by": command.by, "command": shown, "tty": command.tty}
    state.events.add("task.visited", command.at, host=host, refs=(ref,), detail=detail)
    state.dedup.keep("visit", command.request, ref, command.at)
    return Applied(ref, state.version)


def _words_problem(command: ExecTask) -> LogCommandRejected | None:
    """Refuses an exec session whose command line or user name is malformed or too long."""
    if command.argv and not command.argv[0]:
        return bad_field("argv", list(command.argv), "the program's name first, or nothing for a shell")
    if sum(len(word) + 1 for word in command.argv) > MAX_COMMAND_BYTES or any("\0" in word for word in command.argv):
        return bad_field("argv", "its words", f"at most {MAX_COMMAND_BYTES} characters together, no NUL")
    return None if len(command.by) <= 200 else bad_field("by", command.by, "at most 200 characters")


def exec_target(job: Job, index: int | None) -> AttemptRef | LogCommandRejected:
    """Returns the live attempt of the task that is meant: the one that is named, or the only one that runs."""
    if index is None:
        chosen = _only(job)
        if isinstance(chosen, LogCommandRejected):
            return chosen
        index = chosen
    if not job.has(index):
        return LogCommandRejected("unknown_task", job.no_such_task(index))
    name = f"task {job.id}.{index}"
    attempt = job.running.get(index)
    if attempt is None:
        return LogCommandRejected(
            "not_running", f"{name} is {job.state_of(index)}; it can be entered only while it runs"
        )
    if job.is_cancelled(index):
        return LogCommandRejected("not_running", f"{name} is being cancelled; it can be entered only while it runs")
    if job.suspension is not None:
        return LogCommandRejected(
            "not_running", f"{name} is suspended, and so would be what enters it; resume it first"
        )
    return job.id, index, attempt.number


def _only(job: Job) -> int | LogCommandRejected:
    """Returns the index of the job's only running task, or a refusal if none or several run."""
    on_hosts = sorted(job.running)
    begun = [index for index in on_hosts if job.running[index].started_at is not None]
    found = begun or on_hosts
    if len(found) == 1:
        return found[0]
    if job.total == 1:
        return job.first  # The caller then explains why this task does not run.
    if not found:
        return LogCommandRejected("not_running", f"no task of job {job.id}, which is {job.state()}, runs now")
    named = ", ".join(f"{job.id}.{index}" for index in found[:_NAMED])
    more = f" and {len(found) - _NAMED} more" if len(found) > _NAMED else ""
    return LogCommandRejected("which_task", f"{len(found)} tasks of job {job.id} run: name one of {named}{more}")
