"""`jobs`, `show`, `explain`."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any

import click

from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.commands.checkpoint import checkpoint_text
from depalma.ctl.option_values import Parsed, Whole
from depalma.ctl.render import working_directories
from depalma.ctl.render.failed_tasks import failure_details, failure_line, failure_report, with_failure_groups
from depalma.ctl.render.output import Column, plain_table, print_json, show_rows, show_value
from depalma.ctl.render.text_format import ago, clean, duration, listed, moment, outage_text, size
from depalma.ctl.session import CliSession
from depalma.ctl.time_options import PAST
from depalma.model.exit_words import cause_of
from depalma.model.gpu_fractions import given

STATES = (
    "held", "blocked", "queued", "assigned", "running", "suspended",
    "succeeded", "failed", "cancelled", "timed_out", "lost",
)  # fmt: skip
#: `jobs -w` looks at most so often, however much happens in the cluster.
_WATCH_PAUSE_S = 0.25
_PAGE = 1000
_USED = (("CPU time", "cpu_s", duration), ("Peak memory", "peak_memory_bytes", size), ("Disk", "disk_bytes", size))
Row = Mapping[str, Any]


def progress(job: Row) -> str:
    """Returns `12/100`, with what went wrong: `12/100 (3 failed)`."""
    tasks = job["tasks"]
    done = tasks["total"] - tasks["queued"] - tasks["running"]
    bad = [f"{tasks[state]} {state}" for state in ("failed", "lost") if tasks[state]]
    return f"{done}/{tasks['total']}" + (f" ({', '.join(bad)})" if bad and tasks["total"] > 1 else "")


def running_time(job: Row, now: float | None = None) -> str:
    """Returns how long the job has run, or ran."""
    if job["started_at"] is None:
        return "-"
    end = job["finished_at"] if job["finished_at"] is not None else (now or time.time())
    return duration(end - job["started_at"])


JOB_COLUMNS = (
    Column("ID", lambda job: job["id"], right=True),
    Column("STATE", lambda job: job["state"]),
    Column("NAME", lambda job: job["name"], cut=True),
    Column("USER", lambda job: job["user"]),
    Column("TASKS", progress),
    Column("SUBMITTED", lambda job: ago(job["submitted_at"])),
    Column("TIME", running_time, right=True),
    Column("EXIT", lambda job: job["exit_code"], right=True),
    Column("PRIORITY", lambda job: job["priority"], right=True, wide=True),
    Column("GROUP", lambda job: job["group"], wide=True, cut=True),
    Column("TAGS", lambda job: listed(job["tags"]), wide=True, cut=True),
    Column("CODE", lambda job: job["code_index"], right=True, wide=True),
    Column("COMMAND", lambda job: job.get("command", ""), wide=True, cut=True),
    Column("REASON", lambda job: job.get("reason", ""), wide=True, cut=True),
)


def _states(text: str) -> str:
    """Returns several states, separated by commas, as the API takes them. Errors: ValueError."""
    wrong = [word for word in text.split(",") if word not in STATES]
    if wrong:
        raise ValueError(f"{wrong[0]!r} given; allowed: {', '.join(STATES)}, several with commas between them")
    return text


_TASK_COLUMNS = (
    Column("TASK", lambda task: task["id"], right=True),
    Column("STATE", lambda task: task["state"]),
    Column("HOST", lambda task: task["host"]),
    Column("ATTEMPT", lambda task: task["attempt"] or None, right=True),
    Column("EXIT", lambda task: _how(task), right=True),
    Column("TIME", running_time, right=True),
    Column("REASON", lambda task: _reason(task), cut=True),
)
_FILTERED_TASK_COLUMNS = (
    *_TASK_COLUMNS[:-1],
    Column("REASON", lambda task: failure_line(task["failure"]) if task.get("failure") else _reason(task), cut=True),
)


@command(
    "jobs",
    examples=(
        "depalmactl jobs",
        "depalmactl jobs --state running,suspended --tag exp1",
        "depalmactl jobs --all --since 2d --name 'train-*' --state failed",
        "depalmactl jobs -w                        # one line a change",
        "depalmactl cancel $(depalmactl jobs --state queued -o name)",
        "depalmactl jobs --all -o json | jq '.[].name'",
    ),
)
@click.option("-w", "--watch", is_flag=True, help="Print changes, line by line, until Ctrl-C.")
@click.option("--state", type=Parsed("states", _states), metavar="STATE[,…]", help=f"Only these: {', '.join(STATES)}.")
@click.option("--tag", metavar="TAG", help="Only jobs with this tag.")
@click.option("--name", metavar="NAME", help="Only of this name; *, ? and [...] stand for others.")
@click.option("--user", metavar="USER", help="Only jobs of this user.")
@click.option("-a", "--all", "everything", is_flag=True, help="All jobs that are kept, not only live and recent ones.")
@click.option(
    "--since", type=PAST, metavar="TIME", help="Jobs that ended then or later, or are not over: 2d, 03:00, 2026-11-27."
)
@click.option("--until", type=PAST, metavar="TIME", help="Jobs that were submitted before.")
@click.option("--limit", type=Whole(1), metavar="N", help="At most N jobs (100 in a table on a terminal, else all).")
@click.pass_obj
def jobs(session: CliSession, /, watch: bool, everything: bool, limit: int | None, **filters: Any) -> None:
    """List jobs, newest first: those that are not over, and those that ended in the last hour.

    With --all or --since also those that ended earlier, as long as they are kept; a message says which are no longer
    kept.
    """
    filters = {**filters, "all": "1" if everything else None}
    limit = limit or (100 if _is_read_by_person(session) else sys.maxsize)
    if watch:
        for row in _changes(session, filters, limit):
            _print_change(session, row)
        return
    rows, more, notes = _fetch(session, filters, limit)
    show_rows(session, rows, JOB_COLUMNS, key="id")
    if more:
        session.narrate(f"there are more than {limit}; see --limit")
    elif not rows and not session.structured and session.output != "name":
        such = " such" if any(value is not None for name, value in filters.items() if name != "all") else ""
        recent = "" if everything or filters["since"] else " among live and recent ones (--all shows older ones, too)"
        session.narrate(f"no{such} jobs{recent}")
    for note in notes:
        session.narrate(f"note: {clean(note)}")


def _is_read_by_person(session: CliSession) -> bool:
    """Returns whether a list may be cut short: a program would take the part for the whole."""
    return session.output in ("table", "wide") and sys.stdout.isatty()


def _fetch(session: CliSession, filters: Mapping[str, Any], limit: int) -> tuple[list[dict[str, Any]], bool, list[str]]:
    """Returns jobs, whether there are more, and what is not kept of what was asked for."""
    rows: list[dict[str, Any]] = []
    before = None
    while True:
        page = session.get("/v1/jobs", **filters, limit=min(_PAGE, limit - len(rows)), before=before)
        rows += page["jobs"]
        before = page.get("next")
        if before is None or len(rows) >= limit:
            return rows, before is not None, page.get("notes", [])


def _changes(session: CliSession, filters: Mapping[str, Any], limit: int) -> Iterator[dict[str, Any]]:
    """Yields each job first as it is, then whenever its state or its counts change. Ends never."""
    seen: dict[int, object] = {}
    index: str | None = None
    while True:
        answer = session.ask("/v1/jobs", **filters, limit=min(limit, _PAGE), wait="5s" if index else None, index=index)
        session.be_patient()
        index = answer.headers.get("depalma-index")
        page = answer.json()
        rows = _fetch(session, filters, limit)[0] if page["more"] and limit > _PAGE else page["jobs"]
        for row in reversed(rows):
            mark = (row["state"], row["tasks"])
            if seen.get(row["id"]) != mark:
                seen[row["id"]] = mark
                yield row
        time.sleep(_WATCH_PAUSE_S)


def _print_change(session: CliSession, row: dict[str, Any]) -> None:
    if session.structured:
        print_json(row)
    elif session.output == "name":
        click.echo(row["id"])
    else:
        name = clean(row["name"])
        click.echo(f"{time.strftime('%H:%M:%S')}  {row['id']:>6}  {row['state']:<10} {progress(row):<12} {name}")


# ---------------------------------------------------------------- show


@command(
    "show",
    examples=(
        "depalmactl show 42",
        "depalmactl show 42.7                      # one task, with all its attempts",
        "depalmactl show last -o json | jq .tasks",
        "depalmactl show 42 --tasks failed         # which tasks failed, and why",
    ),
)
@click.option("--tasks", "state", metavar="STATE", help="List only tasks in this state.", type=click.Choice(STATES))
@click.option("--limit", type=Whole(1), metavar="N", help="At most N tasks (20; with --tasks into a pipe, all).")
@click.argument("target", type=ids.TARGET, metavar="JOB[.TASK]")
@click.pass_obj
def show(session: CliSession, target: ids.Target, state: str | None, limit: int | None) -> None:
    """Show a job and its first tasks, or one task and its attempts.

    For programs it is the job (or the task) alone; with --tasks, the list of tasks.
    """
    job, task = target
    if task is not None:
        _show_task(session, session.get(f"/v1/tasks/{ids.job_id(session, job)}.{task}"))
        return
    view = session.get(f"/v1/jobs/{job}")
    if (session.structured and state is None) or session.output == "name":
        show_value(session, with_failure_groups(session, view), [], key="id")
        return
    limit = limit or (20 if state is None or _is_read_by_person(session) else view["tasks"]["total"])
    tasks = list(islice(ids.tasks(session, view["id"], None, state=state, page_size=limit + 1), limit + 1))
    if not session.structured:
        where = working_directories.directories_of(session, view["id"])
        place = [("Directory", working_directories.place(where["cwd"], where["submit_dir"]))] if where else []
        show_value(session, view, [*_job_lines(view), *place, *_most_used(session, view)], key="id")
        if report := [*failure_report(session, view), *working_directories.notes(view, where)]:
            click.echo("\n".join(["", *report]))
        if not tasks:
            return
        click.echo("")
    show_rows(session, tasks[:limit], _TASK_COLUMNS if state is None else _FILTERED_TASK_COLUMNS, key="id")
    if len(tasks) > limit:
        session.narrate(f"the first {limit} tasks; see --limit and --tasks STATE")


def _job_lines(job: Row) -> list[tuple[str, object]]:
    tasks = job["tasks"]
    counts = [f"{tasks[state]:,} {state}" for state in tasks if state != "total" and tasks[state]]
    lines = [
        ("Job", job["id"]),
        ("Name", job["name"]),
        ("State", job["state"]),
        ("Reason", job.get("reason")),
        ("Exit code", job.get("exit_code")),
        ("Tasks", f"{tasks['total']:,}" + (f": {', '.join(counts)}" if counts else "")),
        ("User", job["user"]),
        *([("Token of", job["submitted_by"])] if job.get("submitted_by") else []),
        ("Kind", job["kind"]),
        ("Command", job.get("command")),
        ("Priority", job["priority"]),
        ("Group", job["group"]),
        ("Tags", listed(job["tags"])),
        ("Code index", job["code_index"]),
        ("Submitted", f"{moment(job['submitted_at'])} ({ago(job['submitted_at'])})"),
        ("Started", moment(job["started_at"])),
        ("Finished", moment(job["finished_at"])),
        ("Time", running_time(job)),
        ("Checkpoint" if tasks["total"] == 1 else "First task's checkpoint", checkpoint_text(job)),
        ("Archived", "yes: its results and its output are no longer kept" if job.get("archived") else None),
    ]
    return [line for line in lines if line[1] not in (None, "", "-")]


def _most_used(session: CliSession, job: Row) -> list[tuple[str, object]]:
    answer = session.ask(f"/v1/jobs/{job['id']}/usage", raw=True)  # older masters do not know it
    found = answer.json() if answer.status == 200 else {}
    of = "" if job["tasks"]["total"] == 1 else " at most, in task {max_task}"
    return [(title, text(one["max"]) + of.format(**one)) for title, name, text in _USED if (one := found.get(name))]


def _show_task(session: CliSession, task: dict[str, Any]) -> None:
    lines = [
        ("Task", task["id"]),
        ("State", task["state"]),
        ("Reason", _reason(task)),
        *(failure_details(task["failure"]) if task.get("failure") else ()),
        ("Host", task["host"]),
        ("Alternative", task.get("alternative") or None),
        ("GPUs", given(task["gpus"], task.get("gpu_share", 0.0)) if task.get("gpus") else None),
        ("Attempt", task["attempt"]),
        ("Exit", _how(task)),
        ("Outputs", _outputs(task)),
        ("Checkpoint", checkpoint_text(task)),
        ("Memory limit", size(task.get("memory_bytes"))),
        ("Code", f"{task['code_index']} {task['code_digest'][:12]}".strip()),
        ("Started", moment(task["started_at"])),
        ("Finished", moment(task["finished_at"])),
        ("Time", running_time(task)),
        *((title, text(task.get(name))) for title, name, text in _USED),
        ("Directory", task["folder"] or working_directories.SCRATCH if "folder" in task and _how(task) else None),
        ("Leftover files", _left_files(task)),
    ]
    show_value(session, task, [line for line in lines if line[1] not in (None, "", "-")], key="id")
    if session.structured or session.output == "name":
        return
    if task.get("attempts"):
        click.echo("")
        cells = [
            [str(a["number"]), a["state"], clean(a["host"]) or "-", moment(a["started_at"]), running_time(a),
             clean(a.get("reason", "")) or "-"]
            for a in task["attempts"]
        ]  # fmt: skip
        headings = ("ATTEMPT", "STATE", "HOST", "STARTED", "TIME", "REASON")
        click.echo("\n".join(plain_table(headings, cells, (True, False, False, False, True, False))))
    if "\n" in task.get("error", "").strip():
        click.echo("")
        click.echo("\n".join(clean(line) for line in task["error"].splitlines()))


def _outputs(task: Row) -> str | None:
    if not task.get("outputs"):
        return None
    return f"{size(task['outputs']['size_bytes'])} packed; get them with: depalmactl result {task['id']} --output DIR"


def _left_files(task: Row) -> str | None:
    if not task.get("left_files"):
        return None
    files = working_directories.files_text(task["left_files"])
    return f"{files}; get them with: depalmactl result {task['id']} --all --output DIR"


def _how(task: Row) -> str | None:
    if task.get("signal"):
        return f"signal {task['signal']}"
    code = task.get("exit_code")
    return None if code is None else str(code)


def _reason(task: Row) -> str:
    """Returns what ended a task badly, else why it waits or was placed where it is."""
    if task.get("outage"):
        return outage_text(task["outage"], "this task")
    return cause_of(task.get("exit_code"), task.get("signal"), task.get("error", "")) or task.get("reason", "")


# ---------------------------------------------------------------- explain, cancel


@command("explain", examples=("depalmactl explain 42", "depalmactl explain 42.7", "depalmactl explain last -o json"))
@click.argument("target", type=ids.TARGET, metavar="JOB[.TASK]")
@click.pass_obj
def explain(session: CliSession, target: ids.Target) -> None:
    """Say why a job or a task waits, why it ran where it ran, or why it ended as it did."""
    job, task = target
    if task is None:
        answer = session.get(f"/v1/jobs/{job}/explain")
    else:
        answer = session.get(f"/v1/tasks/{ids.job_id(session, job)}.{task}/explain")
    if session.structured:
        show_value(session, answer, [], key="lines")
    else:
        for line in answer["lines"]:
            click.echo(clean(line))
