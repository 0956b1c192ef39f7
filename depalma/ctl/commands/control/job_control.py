"""`hold`, `release`, `suspend`, `resume`, `retry`, `set`: changes of submitted jobs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import click

from depalma.client.jobs.graph_steps import step_of
from depalma.client.routes import job_control
from depalma.client.routes import jobs as job_routes
from depalma.client.submission.job_fields import as_changes, fields_of
from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.questions import YES, confirmed_if_lossy
from depalma.ctl.render.output import show_ids, show_value
from depalma.ctl.render.text_format import clean, count, listed
from depalma.ctl.session import CliSession
from depalma.ctl.spec.flags import OPTION_GROUPS, ExtraSeconds, change_options, given_values, main_change_options

_jobs = partial(click.argument, "jobs", nargs=-1, required=True, metavar="JOB…")
_JOBS = _jobs(type=ids.JobsType("change"))


def _changes(session: CliSession, jobs: tuple[list[str], ...], options: Mapping[str, Any]) -> dict[str, Any] | None:
    """Returns the options that were given as the API names them; None if there are none."""
    given = given_values(options)
    if isinstance(given.get("timeout_s"), ExtraSeconds):
        given["timeout_s"] += _common_time_limit_s(session, ids.resolve(session, jobs))
    return as_changes(fields_of(given)) or None


def _common_time_limit_s(session: CliSession, jobs: Sequence[int]) -> float:
    """Returns the jobs' present time limit, to which `--timeout +TIME` adds.

    One request gives all jobs the same new limit, so their limits must agree. Errors: click.UsageError.
    """
    limits: set[float] = set()
    for job in jobs:
        asked = session.run(job_routes.job(job))["asked"] or {}
        if not asked.get("timeout_s"):
            raise click.UsageError(f"job {job} shows no time limit to add to; give the whole limit, without the +")
        limits.add(asked["timeout_s"])
    if len(limits) > 1:
        raise click.UsageError(f"{_named(jobs)} have different time limits; extend them one by one")
    return limits.pop()


@command("hold", examples=("depalmactl hold 42", "depalmactl hold 40-45 last"))
@YES
@_JOBS
@click.pass_obj
def hold(session: CliSession, jobs: tuple[list[str], ...], yes: bool) -> None:
    """Start no further task of these jobs until they are released; running tasks go on."""
    _control(session, "hold", jobs, "held", yes=yes)


@command("release", examples=("depalmactl release 42", "depalmactl release 40-45"))
@YES
@_JOBS
@click.pass_obj
def release(session: CliSession, jobs: tuple[list[str], ...], yes: bool) -> None:
    """Let jobs start that were held by `hold` or `submit --hold`."""
    _control(session, "release", jobs, "released", yes=yes)


@command("suspend", examples=("depalmactl suspend 42", "depalmactl suspend 40-45 --reason 'the file server is full'"))
@_JOBS
@click.option("--reason", metavar="TEXT", help="The reason, which `show` and `why` print.")
@YES
@click.pass_obj
def suspend(session: CliSession, jobs: tuple[list[str], ...], reason: str | None, yes: bool) -> None:
    """Suspend jobs: their running tasks are stopped (SIGSTOP to all processes), and no further task starts.

    Suspended tasks keep their memory and their slot on the host; the time does not count towards their time limits. A
    suspended job can be cancelled.
    """
    _control(session, "suspend", jobs, "suspended", {"reason": reason}, yes=yes)


@command("resume", examples=("depalmactl resume 42", "depalmactl resume 40-45"))
@YES
@_JOBS
@click.pass_obj
def resume(session: CliSession, jobs: tuple[list[str], ...], yes: bool) -> None:
    """Resume suspended jobs."""
    _control(session, "resume", jobs, "resumed", yes=yes)


@command(
    "retry",
    option_groups=OPTION_GROUPS,
    main_options=main_change_options(),
    examples=("depalmactl retry 42", "depalmactl retry 42 --memory 8G", "depalmactl retry 40-45 --timeout 4h"),
)
@change_options()
@YES
@_jobs(type=ids.JobsType("retry"))
@click.pass_obj
def retry(session: CliSession, /, jobs: tuple[list[str], ...], yes: bool, **options: Any) -> None:
    """Run the failed tasks of jobs again, with changes as for `set` if you give options.

    Of a cancelled job, all tasks run again that had not succeeded. The job keeps its id. Jobs that were cancelled
    because this one failed wait for it again; naming one of them, or their graph, retries the job that failed. To
    repeat a whole job, use `submit --like JOB`.

    A job keeps its old project and inputs. To take your edits, use `submit --like JOB` with --project or --input.
    """
    from depalma.client.jobs.outdated_inputs import notes_on_inputs
    from depalma.client.jobs.outdated_projects import notes_on_edits

    fields = {"changes": _changes(session, jobs, options), "cancelled": True}
    retried = _control(session, "retry", jobs, "retried", fields, yes=yes)
    for note in (*session.run(notes_on_edits(retried)), *session.run(notes_on_inputs(retried))):
        session.warn(clean(note))


@command(
    "set",
    option_groups=OPTION_GROUPS,
    main_options=main_change_options("--readers", "--share", "--name")
    | {"--keep": "Keep its results for good, also after its end."},
    examples=(
        "depalmactl set 42 --timeout 48h",
        "depalmactl set 42 --memory 8G --cpus 4",
        "depalmactl set 42 --readers ann,bob",
        "depalmactl set 40-45 --tag exp2 --name sweep",
    ),
)
@change_options()
@click.option("--name", metavar="NAME", help="The name in lists of jobs.")
@click.option("--tag", "tags", multiple=True, metavar="TAG", help="Replace the tags. May be repeated.")
@click.option("--no-tags", is_flag=True, help="Remove all tags.")
@click.option("--no-keep", is_flag=True, help="Take back --keep.")
@YES
@_jobs(type=ids.JobsType("set"))
@click.pass_obj
def set_command(
    session: CliSession,
    /,
    jobs: tuple[list[str], ...],
    priority: int | None,
    name: str | None,
    tags: tuple[str, ...],
    no_tags: bool,
    no_keep: bool,
    yes: bool,
    **options: Any,
) -> None:
    """Change jobs that wait or run. --keep and --readers work for ended ones too.

    A new time limit holds for running tasks too, and at a terminal it asks before that kills any. New resources hold
    for the tasks that start from now on.
    A value of 0 or '' lifts a limit, a repeated option replaces all earlier values, and --at can only bring a start
    forward. --keep waits until the files that ended tasks have left are stored, unless the job names its outputs.
    """
    if tags and no_tags:
        raise click.UsageError("give --tag or --no-tags, not both")
    if options["keep"] and no_keep:
        raise click.UsageError("give --keep or --no-keep, not both")
    changes = _changes(session, jobs, options)
    if no_keep:
        changes = (changes or {}) | {"keep": False}
    fields = {"priority": priority, "name": name, "tags": list(tags) if tags or no_tags else None, "changes": changes}
    if all(value is None for value in fields.values()):
        raise click.UsageError("nothing to change: give an option such as --timeout, --memory or --priority")
    resources = "cpus", "memory_bytes", "gpus", "gpu_memory_bytes", "gpu_model"
    only_new_tasks = changes is not None and not changes.keys().isdisjoint(resources)
    done = "changed (tasks that already run keep their resources)" if only_new_tasks else "changed"
    _control(session, "set", jobs, done, fields, yes=yes)


def _control(
    session: CliSession,
    action: str,
    jobs: tuple[list[str], ...],
    done: str,
    fields: Mapping[str, Any] | None = None,
    *,
    yes: bool,
) -> Sequence[int]:
    """Applies an action to all of the jobs, or to none if one is unknown. Prints and returns those that changed."""
    numbers = ids.resolve(session, jobs)
    question = f"{action.capitalize()} {count(len(numbers), 'job')}?"
    answer = confirmed_if_lossy(session, partial(job_control.change, action, numbers, fields or {}), question, yes=yes)
    changed = answer["changed"]
    unchanged = sorted(set(numbers) - set(changed))
    for warning in answer.get("warnings", ()):
        session.warn(clean(warning))
    if session.structured:
        show_value(session, {"changed": changed, "unchanged": unchanged}, [], key="changed")
        return changed
    show_ids(session, changed)
    steps = {job["id"]: step_of(job) for one in jobs if isinstance(one, ids.Graph) for job in one.steps}
    if action == "retry" and (steps or "instead" in answer):
        numbers = answer.get("instead", numbers)
        names = (f"step {steps[job]}" if job in steps else f"job {job}" for job in numbers)
        session.narrate(clean(f"the retry begins at {listed(names, limit=10)}"))
    dependents = sorted(set(changed) - set(numbers))
    if changed:
        also = f", with the dependent {_named(dependents)}" if dependents else ""
        session.narrate(f"{_named(sorted(set(changed) & set(numbers)))} {done}{also}")
    for reason in answer.get("not_done") or [f"{_named(unchanged)} unchanged"] if unchanged else ():
        session.narrate(clean(reason))
    return changed


def _named(jobs: Sequence[int]) -> str:
    return f"job {jobs[0]}" if len(jobs) == 1 else f"jobs {listed(jobs, limit=10)}"
