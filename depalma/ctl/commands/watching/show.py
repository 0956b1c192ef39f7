"""`show`: one job or one task, or the tasks of several jobs side by side."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Literal, cast

import click

from depalma.client.routes import job_reports
from depalma.client.routes import jobs as job_routes
from depalma.ctl import graphs, ids
from depalma.ctl.command import command, refuse_other_options, refuse_without
from depalma.ctl.commands.files.checkpoint import checkpoint_rows
from depalma.ctl.commands.watching import report
from depalma.ctl.option_values import Whole
from depalma.ctl.render import gpus, working_directories
from depalma.ctl.render.computed_anew import findings
from depalma.ctl.render.csv_output import CSV_FORMATS, OUTPUT_WITH_CSV
from depalma.ctl.render.failed_tasks import (
    advice_on_limit,
    failure_details,
    failure_line,
    failure_report,
    with_failure_groups,
)
from depalma.ctl.render.job_details import (
    Lines,
    asked_lines,
    command_to_paste,
    progress_lines,
    reported_values,
    storage_lines,
    use_lines,
)
from depalma.ctl.render.job_table import running_time
from depalma.ctl.render.output import Column, is_read_at_terminal, plain_table, show_rows, show_value
from depalma.ctl.render.projects import image_lines, project_lines
from depalma.ctl.render.ranking import reported_columns, with_parameters
from depalma.ctl.render.text_format import ago, clean, duration, listed, moment, outage_text, size
from depalma.ctl.session import CliSession
from depalma.model.machines.gpu_fractions import given
from depalma.model.task_states import OUTCOMES, STATE_WORDS

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobDirectoriesJson, JobViewJson, RankedTaskJson, TaskViewJson
    from depalma.ctl.render.ranking import TaskWithParameters


_Figure = Literal["cpu_s", "peak_memory_bytes", "disk_bytes", "gpu_busy_s", "peak_gpu_memory_bytes"]
_ROWS = 20
_REPORTS = ("progress", "failures", "usage", "map", "timeline", "files", "argument", "samples")
_USED: Sequence[tuple[str, _Figure, Callable[[float | None], str]]] = (
    ("CPU time", "cpu_s", duration),
    ("Peak memory", "peak_memory_bytes", size),
    ("Disk", "disk_bytes", size),
    ("GPU busy", "gpu_busy_s", duration),
    ("GPU memory", "peak_gpu_memory_bytes", size),
)
_TASK_COLUMNS: Sequence[Column[TaskWithParameters]] = (
    Column("TASK", lambda task: task["id"], right=True),
    Column("STATE", lambda task: task["state"]),
    Column("HOST", lambda task: task["host"]),
    Column("ATTEMPT", lambda task: task["attempt"] or None, right=True),
    Column("EXIT", lambda task: _how(task), right=True),
    Column("TIME", running_time, right=True),
    Column("REASON", lambda task: _trouble(task), cut=True),
)
_FILTERED_TASK_COLUMNS: Sequence[Column[TaskWithParameters]] = (
    *_TASK_COLUMNS[:-1],
    Column(
        "REASON", lambda task: failure_line(failure) if (failure := task.get("failure")) else _trouble(task), cut=True
    ),
)


@command(
    "show",
    examples=(
        "depalmactl show 42",
        "depalmactl show 42 --sort loss  # the best tasks of a sweep",
        "depalmactl show 42.7  # task 7, with its attempts",
        "depalmactl show 42 --tasks failed  # which tasks failed, and why",
        "depalmactl show 42 57 --sort -val/acc -o csv  # compare two sweeps",
        "depalmactl show last --report usage",
        "depalmactl show pipeline --report samples --tasks failed",
        "depalmactl show 42.7 --report files --checkpoint-version 3",
    ),
)
@click.option(
    "--tasks",
    "state",
    metavar="STATE",
    type=click.Choice(OUTCOMES),
    help="List only the tasks in this state, or the samples that have one. For samples, also ran or reused.",
)
@click.option(
    "--sort",
    metavar="[-]NAME",
    help="Rank the tasks of these jobs by a reported number: loss, min:loss or max:acc. A minus reverses it.",
)
@click.option("--limit", type=Whole(1), metavar="N", help="Print at most N rows (default: 20).")
@click.option(
    "--report",
    "topic",
    type=click.Choice(_REPORTS),
    metavar="TOPIC",
    help="Print one table: progress (reported numbers), failures (by message), usage (time, memory, disk), "
    "map (states by index), timeline, files, a task's argument, or a graph's samples (by step).",
)
@report.FIRST
@report.COUNT
@click.option("--checkpoint-version", type=Whole(1), metavar="N", help="List the files of that version instead.")
@OUTPUT_WITH_CSV
@click.argument("target", type=ids.TargetsType(), metavar="JOB[.TASK]")
@click.argument("more", type=ids.JOBS, nargs=-1, metavar="[JOB…]")
@click.pass_context
def show(
    ctx: click.Context,
    /,
    target: list[ids.Target],
    more: tuple[list[str], ...],
    state: str | None,
    sort: str | None,
    limit: int | None,
    topic: str | None,
    checkpoint_version: int | None,
    **range_of_map: int | None,
) -> None:
    """Show a job or a task: what it asked for, what it uses, and why it waits or failed.

    Of a graph, it lists the steps. With several jobs, --sort or -o csv, it prints one table of their tasks, with
    parameters and reported numbers.
    """
    session: CliSession = ctx.obj
    if isinstance(target, ids.Graph) and not (more or state or sort or topic or session.output in CSV_FORMATS):
        graphs.show_steps(session, target.steps[:limit])
        return
    targets = [*target, *((job, None) for jobs in more for job in jobs)]
    job, index = targets[0]
    if topic == "samples":
        from depalma.ctl.commands.watching.show_samples import show_samples

        refuse_other_options(ctx, "--report samples", "--report", "--tasks", "--limit", "--output")
        if more or index is not None or (len(targets) > 1 and not isinstance(target, ids.Graph)):
            raise click.UsageError("--report samples takes one graph, or one of its jobs")
        show_samples(session, job, state, limit or (_ROWS if is_read_at_terminal(session) else None))
        return
    if state not in (None, *STATE_WORDS):
        raise click.UsageError(f"--tasks {state} needs --report samples")
    is_comparison = len(targets) > 1 or session.output in CSV_FORMATS
    if is_comparison and topic not in (None, "progress"):
        raise click.UsageError(f"--report {topic} takes one job, and prints no CSV")
    if topic != "map":
        refuse_without(ctx, "--report map", "--first", "--count")
    if topic != "files":
        refuse_without(ctx, "--report files", "--checkpoint-version")
    if topic not in (None, "progress"):
        refuse_without(ctx, "--report progress", "--sort")
        refuse_other_options(ctx, "--report", "--limit", "--first", "--count", "--checkpoint-version", "--output")
    if is_comparison or sort or topic == "progress":
        _compare(session, targets, sort or "", state, limit)
    elif topic == "files":
        report.files(session, targets[0], checkpoint_version)
    elif topic:
        _show_report(session, topic, targets[0], limit, range_of_map)
    elif index is not None:
        _show_task(session, session.run(job_routes.task(f"{ids.job_id(session, job)}.{index}")))
    else:
        _show_job(session, session.run(job_routes.job(job)), state, limit)


def _compare(session: CliSession, targets: list[ids.Target], sort: str, state: str | None, limit: int | None) -> None:
    """Prints one table of the tasks of all these jobs, ranked by the reported number `sort`. It refuses a task's id."""
    from depalma.ctl.commands.watching.show_ranking import show_ranking

    for job, index in targets:
        if index is not None:
            raise click.UsageError(f"this table is about all tasks: give the job, {job}, instead of one task")
    jobs = list(dict.fromkeys(int(job) for job, _ in targets))
    show_ranking(session, jobs, sort, state, limit or (_ROWS if is_read_at_terminal(session) else None))


def _show_report(
    session: CliSession, topic: str, target: ids.Target, limit: int | None, range_of_map: Mapping[str, int | None]
) -> None:
    """Prints the table of `show --report TOPIC`."""
    job, index = target
    rows = min(max(2, limit or _ROWS), report.MOST_ROWS)
    if topic == "argument":
        report.argument(session, target)
    elif index is not None:
        raise click.UsageError(f"this table is about all tasks: give the job, {job}, instead of one task")
    elif topic == "failures":
        report.failures(session, job)
    elif topic == "usage":
        report.usage(session, job)
    elif topic == "timeline":
        report.timeline(session, job, rows)
    else:
        report.task_map(session, job, rows, **range_of_map)


def _show_job(session: CliSession, view: JobViewJson, state: str | None, limit: int | None) -> None:
    """Prints a job and its first tasks. `-o json` prints only the job or, given a `state`, only those tasks."""
    if (session.structured and state is None) or session.output == "name":
        show_value(session, with_failure_groups(session, view), [], key="id")
        return
    # One task more than the limit is read, to learn whether the table is complete.
    limit = limit or (_ROWS if state is None or is_read_at_terminal(session) else view["tasks"]["total"])
    found = ids.tasks(session, view["id"], None, state=state, page_size=limit + 1)
    tasks = cast("list[TaskWithParameters]", list(islice(found, limit + 1)))  # The further keys are optional.
    if state is None and view["tasks"]["total"] == 1 and is_read_at_terminal(session):
        _print_job(session, view, only_task=tasks[0])
        return
    if session.structured:
        _show_tasks(session, view, tasks, state, limit)
        return
    # Only a terminal gets the layout for sweeps: scripts find the table at the end, and read columns by position.
    is_sweep = view["tasks"]["total"] > 1 and state is None and is_read_at_terminal(session)
    has_results = is_sweep and bool(view["tasks"]["succeeded"] and view["progress"])
    _print_job(session, view, with_failures=not has_results)
    if tasks:
        click.echo("")
        _show_tasks(session, view, _with_arguments(session, view, tasks) if is_sweep else tasks, state, limit)
    if has_results:
        if any(map(reported_values, tasks)):
            session.narrate(f"to rank them by a number: depalmactl show {view['id']} --sort NAME")
        if failures := failure_report(session, view):
            click.echo("\n".join(["", *failures]))


def _with_arguments(session: CliSession, job: JobViewJson, tasks: list[TaskWithParameters]) -> list[TaskWithParameters]:
    """Adds the arguments to the first tasks of a job, unless the masters refuse the caller."""
    rows: list[RankedTaskJson] = []
    for offset in range(0, len(tasks), job_routes.PAGE):
        page_size = min(len(tasks) - offset, job_routes.PAGE)
        page = session.run(job_reports.parameters_unless_refused(job["id"], offset, page_size))
        if page is None:
            return tasks
        rows += page["tasks"]
    return [cast("TaskWithParameters", {**row, **task}) for row, task in zip(rows, tasks, strict=True)]


def _show_tasks(
    session: CliSession, view: JobViewJson, tasks: list[TaskWithParameters], state: str | None, limit: int
) -> None:
    """Prints the table of a job's first `limit` tasks, with columns for their parameters and reported numbers.

    `state` is the filter that selected the tasks, if any. One task more than `limit` shows that the table is
    incomplete.
    """
    *columns, reason = _TASK_COLUMNS if state is None else _FILTERED_TASK_COLUMNS
    reported = reported_columns(tasks, step_last=is_read_at_terminal(session)) if view["tasks"]["total"] > 1 else []
    if reported and state is None:  # The numbers need the room.
        reason = reason._replace(optional=True)
        columns[3:5] = [column._replace(wide=True) for column in columns[3:5]]
    numbers = with_parameters(tasks, reported)
    if any(task.get("array_index") is not None for task in tasks):
        columns.insert(1, Column("INDEX", lambda task: task["array_index"], right=True))
        numbers = [column for column in numbers if column.heading != "ARRAY_INDEX"]
    if is_read_at_terminal(session) and any(map(_has_other_name, tasks)):  # Scripts read columns by position.
        columns.insert(1, Column("NAME", lambda task: task["files_name"], cut=True))
    show_rows(session, tasks[:limit], [*columns, *numbers, reason], key="id")
    if len(tasks) > limit:
        session.narrate(f"these are the first {limit} tasks; --limit and --tasks STATE show others")


def _has_other_name(task: TaskWithParameters) -> bool:
    """Returns whether a task has a name that the columns of its parameters do not show."""
    return task.get("files_name", "") not in ("", *map(str, task.get("parameters", {}).values()))


def _print_job(
    session: CliSession, job: JobViewJson, only_task: TaskViewJson | None = None, *, with_failures: bool = True
) -> None:
    """Prints the details of a job. Those of its `only_task` are merged in, so that all fits a small terminal."""
    where = working_directories.directories_of(session, job["id"])
    lines = [*_job_lines(job, where, only_task), *_most_used(session, job)]
    notes = working_directories.notes(session, job, where)
    notes += findings(session, job)
    if only_task is None:
        notes[:0] = failure_report(session, job) if with_failures else []
    else:
        if failure := job["failure"]:
            lines += [line for line in failure_details(failure) if line[0] != "Command"]
        lines.append(("Result files", _outputs(only_task)))
        notes += advice_on_limit(session, job)
    if not with_failures and job["state"] == "failed":
        summary = (
            f"{job['tasks']['succeeded']:,} of {job['tasks']['total']:,} tasks succeeded; the job counts as failed"
        )
        lines = [(title, summary if title == "State" else text) for title, text in lines if title != "Reason"]
    show_value(session, job, _filled(lines), key="id")
    if notes:
        click.echo("\n".join(["", *notes]))


def _filled(lines: Lines) -> Lines:
    """Returns only the lines that have a value; `-` is how the formatters write a missing one."""
    return [(heading, text) for heading, text in lines if text not in (None, "", "-")]


def _task_lines(job: JobViewJson, only_task: TaskViewJson | None) -> Lines:
    """Returns the lines about a job's tasks: their counts by state, or the host and attempt of its `only_task`."""
    if only_task is None:
        tasks = job["tasks"]
        counts = [
            f"{number:,} {state}" for state, number in tasks.items() if state not in ("total", "reused") and number
        ]
        if tasks["reused"]:
            counts[-1] += f"; {tasks['reused']:,} reused (see: depalmactl why {job['id']})"
        return [
            (
                "Pilots" if job.get("calls") else "Tasks",
                f"{tasks['total']:,}" + (f": {', '.join(counts)}" if counts else ""),
            )
        ]
    attempt, outage = only_task["attempt"], only_task["outage"]
    return [
        ("Host", outage_text(outage, "this task") if outage else only_task["host"]),
        ("Reused", only_task["reused_from"] and f"the result of task {only_task['reused_from']}"),
        ("Attempt", f"{attempt}; see: depalmactl show {only_task['id']}" if attempt > 1 else None),
    ]


def _call_lines(job: JobViewJson) -> Lines:
    """Returns the lines of a job with `durable=False`: its counts of calls and their last failures."""
    if not (calls := job.get("calls")):
        return []
    cancelled = f", {calls['cancelled']:,} cancelled" if calls["cancelled"] else ""
    so_far = "" if calls["is_final"] else "; these are tries, counted about every ten seconds"
    return [
        ("Calls", f"{calls['succeeded']:,} succeeded, {calls['failed']:,} failed{cancelled}{so_far}"),
        *(("Failed call", clean(line)) for line in calls["last_failures"]),
        ("Durable", "no: each task only holds a worker, to which the program sends its calls"),
    ]


def _job_lines(job: JobViewJson, directories: JobDirectoriesJson | None, only_task: TaskViewJson | None) -> Lines:
    """Returns heading and value of each line of `show JOB`. The caller drops those without a value."""
    tasks = job["tasks"]
    project = (job["asked"] or {}).get("project")
    submitter = job["submitted_by"]
    return [
        ("Job", job["id"]),
        ("Name", job["name"]),
        ("Graph", graphs.place_of(job)),
        ("State", job["state"]),
        ("Reason", job["verdict"] or job["reason"]),
        *(("Warning", text) for text in job["warnings"]),
        ("Exit code", job["exit_code"]),
        *_call_lines(job),
        *_task_lines(job, only_task),
        *progress_lines(job),
        ("User", job["user"]),
        ("Submitted by", submitter if submitter != job["user"] else None),
        ("Command" if job["kind"] == "command" else "Function", command_to_paste(job)),
        ("Directory", directories and working_directories.place_of(job, directories)),
        *image_lines((job["asked"] or {}).get("image")),
        *project_lines(project),
        *asked_lines(job),
        *use_lines(job),
        *storage_lines(job),
        ("Priority", job["priority"] or None),
        ("Group", job["group"]),
        ("Tags", listed(job["tags"])),
        ("Code index", job["code_index"] or None),
        ("Submitted", f"{moment(job['submitted_at'])} ({ago(job['submitted_at'])})"),
        ("Started", moment(job["started_at"])),
        ("Finished", moment(job["finished_at"])),
        ("Time", running_time(job)),
        *checkpoint_rows("Checkpoint" if tasks["total"] == 1 else "First task's checkpoint", job),
        ("Archived", "yes: its results and its output are no longer kept" if job["archived"] else None),
    ]


def _most_used(session: CliSession, job: JobViewJson) -> Lines:
    """Returns the most CPU time, memory, disk and GPU that any finished task of the job has used."""
    found = session.run(job_reports.usage_unless_refused(job["id"])) or {}
    of = "" if job["tasks"]["total"] == 1 else " at most, in task {max_task}"
    return [(title, text(one["max"]) + of.format(**one)) for title, name, text in _USED if (one := found.get(name))]


def _argument(session: CliSession, task: str) -> str | None:
    """Returns a task's argument as text, with the parameters' names if it has any; None if it is not available."""
    found = session.run(job_reports.argument_unless_refused(task)) or {}  # refused for archived and foreign tasks
    return found.get("named_argument") or found.get("argument")


def _show_task(session: CliSession, task: TaskViewJson) -> None:
    """Prints `show JOB.TASK`: the task's details, a table of its attempts, and its error if that has several lines."""
    lines: Lines = [
        ("Task", task["id"]),
        ("Array index", task["array_index"]),
        ("Argument", None if session.structured or task["failure"] else _argument(session, task["id"])),
        ("State", task["state"]),
        ("Reason", _reason(task)),
        *(("Warning", text) for text in task["warnings"]),
        *(failure_details(failure) if (failure := task["failure"]) else ()),
        *progress_lines(task),
        ("Host", task["host"]),
        ("Alternative", task["alternative"] or None),
        ("GPUs", given(task["gpus"], task["gpu_share"]) if task["gpus"] else None),
        ("GPU model", ", ".join(dict.fromkeys(task["gpu_models"]))),
        ("GPU use", gpus.use_text(task["gpu_use"])),
        ("Attempt", None if task["reused_from"] else task["attempt"] or None),
        ("Exit", _how(task)),
        ("Outputs", _outputs(task)),
        *checkpoint_rows("Checkpoint", task),
        ("Memory limit", size(task["memory_bytes"])),
        ("Code index", f"{task['code_index']} {task['code_digest'][:12]}".strip() if task["code_index"] else None),
        ("Started", moment(task["started_at"])),
        ("Finished", moment(task["finished_at"])),
        ("Time", running_time(task)),
        *((title, text(task.get(name))) for title, name, text in _USED),
        ("Directory", task["folder"] or working_directories.SCRATCH if "folder" in task and _how(task) else None),
        ("Leftover files", working_directories.offer_of(session, task)),
    ]
    show_value(session, task, _filled(lines), key="id")
    if session.structured or session.output == "name":
        return
    if task["attempts"]:
        click.echo("")
        cells = [
            [str(a["number"]), a["state"], clean(a["host"]) or "-", moment(a["started_at"]), running_time(a),
             clean(a["reason"]) or "-"]
            for a in task["attempts"]
        ]  # fmt: skip
        headings = ("ATTEMPT", "STATE", "HOST", "STARTED", "TIME", "REASON")
        click.echo("\n".join(plain_table(headings, cells, (True, False, False, False, True, False))))
    if "\n" in task["error"].strip():
        click.echo("")
        click.echo("\n".join(clean(line) for line in task["error"].splitlines()))


def _outputs(task: TaskViewJson) -> str | None:
    """Returns the size of a task's stored output files and how to fetch them, or None if it has none."""
    outputs = task["outputs"]
    if not outputs:
        return None
    return f"{size(outputs['size_bytes'])} packed; get them with: depalmactl result {task['id']} --output DIR"


def _how(task: TaskViewJson) -> str | None:
    """Returns the signal or the exit code with which a task ended; None if it has neither."""
    if task["signal"]:
        return f"signal {task['signal']}"
    code = task["exit_code"]
    return None if code is None else str(code)


def _trouble(task: TaskViewJson) -> str:
    """Returns what ended a task badly, or what it waits for. Why it was placed where it is would only hide those."""
    reason = _reason(task)
    is_placement = task["host"] and not task["cause"] and any(reason == one["reason"] for one in task["attempts"][-1:])
    return "" if is_placement else reason


def _reason(task: TaskViewJson) -> str:
    """Returns what ended a task badly, else why it waits or was placed where it is."""
    if outage := task["outage"]:
        return outage_text(outage, "this task")
    return task["cause"] or task["reason"]
