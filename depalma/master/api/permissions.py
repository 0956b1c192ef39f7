"""What a caller may do with a job, a host or a log command; each refusal says whom to ask.

Log commands are checked by the leader before it proposes them, not by the state: `others` is a setting of each master,
and a refused request costs no entry in the log.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any
from urllib.parse import unquote

from aiohttp import web
from msgspec.structs import replace

from depalma.master.api.caller import SERVED, Caller
from depalma.master.api.problems import Problem
from depalma.master.api.route_permissions import Permission
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import (
    AddTasks,
    AnyLogCommand,
    ExecTask,
    RemoveSchedule,
    RetryJobs,
    SetJobs,
    SubmitJob,
)
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.model import JobSpec
from depalma.model.attempts.ports import ALL_USERS
from depalma.model.jobs import jobs_read_by
from depalma.model.protocols.http_headers import LOGIN_HEADER
from depalma.model.submission.job_changes import JobChanges
from depalma.model.submission.sources import source_jobs
from depalma.model.text.names import normalised

_NO_CHANGES = JobChanges()


def refusal(detail: str) -> Problem:
    """Returns the problem (403) for an authenticated caller who lacks a permission."""
    return Problem("not_authorised", detail)


def not_a_reader(caller: Caller, what: str, command: str, readers: tuple[str, ...]) -> Problem:
    """Returns the refusal to read a job or a data set, with the `depalmactl` command by which its owner allows it.

    The command repeats the present readers, since it replaces them.
    """
    names = ",".join((*readers, caller.name if caller.proven else ALL_USERS))
    return refusal(
        f"{what} is not yours, so you may not read it; ask its owner to run: depalmactl {command} --readers {names}"
    )


def not_a_reader_of_archived(job: int) -> Problem:
    """Returns the refusal to read an archived job, whose readers can no longer be changed."""
    return refusal(f"job {job} is not yours, so you may not read it; it is archived, so ask its owner about it")


def check_role(caller: Caller, permission: Permission, request: web.Request) -> None:
    """Refuses a caller whose role does not have the permission. Errors: Problem not_authorised."""
    if caller.role in permission.roles:
        return
    what = f"{request.method} {request.path[:200]} is for the role {' or '.join(permission.roles)}"
    if caller.kind == "machine" or "admin" not in permission.roles:
        raise refusal(f"{what}, not for the {caller.role} token")
    if caller.kind == "task":
        raise refusal(f"{what}, and this task has the role {caller.role}; do it with a token of your own")
    raise refusal(f"{what}, and {caller.name} has the role {caller.role}; ask an administrator")


def check_job(caller: Caller, permission: Permission, job: Job) -> None:
    """Refuses a caller who does not have the permission for this job. Errors: Problem not_authorised."""
    if permission is Permission.FORWARD:
        if not caller.may_forward(job):
            advice = f"its user can let you in with: depalmactl set {job.id} --share {caller.name}"
            raise refusal(f"job {job.id} is not yours, and its ports are not shared with you; {advice}")
    elif permission is Permission.OUTPUT:
        if caller.may_read(job):
            return
        if (served := SERVED.get(None)) is not None and served.archived is job:
            raise not_a_reader_of_archived(job.id)
        raise not_a_reader(caller, f"job {job.id}", f"set {job.id}", job.spec.readers)
    elif not (caller.may_control(job) if permission is Permission.CONTROL else caller.owns(job)):
        deed = "change it" if permission is Permission.CONTROL else "run anything in it"
        raise refusal(f"job {job.id} is not yours, so you may not {deed}; ask its user or an administrator")


def may_copy(caller: Caller, job: Job) -> bool:
    """Returns whether the caller may submit a copy of a job.

    A copy could print the secrets in its environment, which are hidden even from administrators.
    """
    return caller.owns(job) and (not job.submitted_by or caller.name in (job.submitted_by, job.spec.user))


def may_raise_priority(caller: Caller) -> bool:
    """Returns whether the caller may give a job a priority above 0, and above the one that it has."""
    return caller.role == "admin"


def manages_host(caller: Caller, host: Host | None) -> bool:
    """Returns whether the caller is an administrator or the host's owner."""
    return caller.role == "admin" or (host is not None and caller.is_user_directly and host.person == caller.name)


def check_host(caller: Caller, state: ClusterState, name: str) -> None:
    """Refuses a caller who is neither an administrator nor the host's owner.

    Errors: Problem not_authorised, also for an unknown host.
    """
    if not manages_host(caller, state.hosts.get(name)):
        advice = "an administrator says whose it is (depalmactl host set HOST --person NAME)"
        raise refusal(f"this host is not your workstation; {advice}")


def logins_of(request: web.Request) -> list[str]:
    """Returns the login names that the client reports for its account.

    They are not authenticated, and may be absent.
    """
    logins = request.headers.get(LOGIN_HEADER)
    return [normalised(unquote(name)) for name in logins.split(",")] if logins and logins.isascii() else []


def permitted(command: AnyLogCommand, caller: Caller, state: ClusterState, request: web.Request) -> AnyLogCommand:
    """Checks that the caller may propose a log command, and returns it with the caller's own name filled in.

    The checks go by the names of fields (`by`, `spec`, `job`, `host`), so a new log command is covered without a line
    here.

    Errors: Problem not_authorised, unknown_job.
    """
    _check_jobs_read(command, caller, state)
    _check_guests(command.spec.share if type(command) is SubmitJob else _changes_of(command).share or (), state)
    if type(command) is SubmitJob:
        return replace(command, spec=permitted_spec(command.spec, caller, request))
    given: Any = command
    fields = command.__struct_fields__
    changes: dict[str, object] = {"by": (caller.name or caller.login)[:200]} if "by" in fields else {}
    if "spec" in fields:
        changes["spec"] = permitted_spec(given.spec, caller, request)
    if "specs" in fields:
        changes["specs"] = tuple(permitted_spec(spec, caller, request) for spec in given.specs)
    if caller.role != "admin":
        _check_jobs(command, caller, state)
        if "host" in fields:
            check_host(caller, state, given.host)
        if isinstance(command, RemoveSchedule) and caller.others != "change":
            schedule = state.schedules.get(command.name)
            if schedule is not None and not caller.is_owner(schedule.spec.user, schedule.submitted_by):
                raise refusal(f"schedule {schedule.name} is not yours; ask its user or an administrator")
    return replace(command, **changes) if changes else command


def permitted_spec(spec: JobSpec, caller: Caller, request: web.Request) -> JobSpec:
    """Checks a spec's priority and user, and returns it under a user name that the caller may submit as.

    Errors: Problem not_authorised.
    """
    if spec.priority > 0:
        _check_priority(caller, spec.priority, 0)
    user = spec.user
    if caller.submits_as(user) == user:
        return spec
    # Clients fill in their login as the user by default, and that is silently replaced. Only if a client reports its
    # login, and the user differs from it, was another user asked for on purpose.
    if user and (logins := logins_of(request)) and normalised(user) not in logins:
        names = ", ".join((caller.name, *caller.submits_for))
        raise refusal(f"user: {user[:80]!a} given; this token submits only as {names}: leave the user out")
    return replace(spec, user=caller.submits_as(user))


def _check_jobs(command: AnyLogCommand, caller: Caller, state: ClusterState) -> None:
    """Refuses a log command that changes, enters, shares or prioritises a job without the caller's right to do so."""
    permission = Permission.ENTER if isinstance(command, AddTasks | ExecTask) else Permission.CONTROL
    changes = _changes_of(command)
    changes_access = changes.share is not None or changes.readers is not None
    for job_id in _jobs_of(command):
        job = state.jobs.get(job_id)
        # The state must not decide this: by the time it applies the log command, the id may be another user's job.
        if job is None:
            raise Problem("unknown_job", f"there is no job {job_id}", job=job_id)
        check_job(caller, permission, job)
        if changes_access and not caller.owns(job):  # whatever `others` allows
            raise refusal(f"job {job.id} is not yours, so you may not share it; ask its user or an administrator")
        if isinstance(command, SetJobs) and command.priority is not None:
            _check_priority(caller, command.priority, max(0, job.spec.priority))
        if changes.priority is not None:
            _check_priority(caller, changes.priority, max(0, job.spec.priority))


def _changes_of(command: AnyLogCommand) -> JobChanges:
    """Returns the options that a log command changes in jobs."""
    return command.changes if isinstance(command, SetJobs | RetryJobs) and command.changes else _NO_CHANGES


def _check_guests(names: Iterable[str], state: ClusterState) -> None:
    """Refuses to share a job with a user who does not exist. A mistyped name would admit whoever gets it later."""
    for name in names:
        if name != ALL_USERS and name not in state.users.by_name:
            raise Problem("bad_field", f"share: there is no user {name[:80]!a}; give a user, `all`, or '' for nobody")


def _check_jobs_read(command: Any, caller: Caller, state: ClusterState) -> None:
    """Refuses to give tasks the results of jobs that the caller may not read."""
    specs = [command.spec] if hasattr(command, "spec") else getattr(command, "specs", ())
    for job_id in source_jobs(getattr(command, "sources", ())).union(*map(jobs_read_by, specs)):
        # The state must not decide this: by the time it applies the log command, the id may be another user's job.
        if job_id >= state.next_job:
            raise Problem("unknown_job", f"there is no job {job_id}", job=job_id)
        if job_id in state.jobs:
            check_job(caller, Permission.OUTPUT, state.jobs[job_id])


def _jobs_of(command: Any) -> Iterable[int]:
    """Returns the ids of the jobs that a log command names in its field `job`, `jobs` or `tasks`."""
    if hasattr(command, "job"):
        return (command.job,)
    return getattr(command, "jobs", None) or dict.fromkeys(task[0] for task in getattr(command, "tasks", ()))


def _check_priority(caller: Caller, priority: int, most: int) -> None:
    """Refuses a job priority above `most`, unless the caller is an administrator."""
    if priority > most and not may_raise_priority(caller):
        raise refusal(f"priority: {priority} given; allowed: up to {most}; ask an administrator for a higher one")
