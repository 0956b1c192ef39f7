"""`result`: what the functions of a job returned. Only here, in the user's own process, is a result unpickled."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import batched
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from depalma.client.jobs.graph_steps import not_one_job, step_of
from depalma.client.routes import job_reports
from depalma.client.routes import jobs as job_routes
from depalma.ctl import failures, ids
from depalma.ctl.command import command, refuse_other_options
from depalma.ctl.commands.files.checkpoint import fetch_checkpoints
from depalma.ctl.commands.files.result_code import save_code
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import Column, is_read_at_terminal, print_document, print_json, show_rows
from depalma.ctl.render.text_format import clean, count, moment
from depalma.ctl.render.working_directories import offer_of, tell_directories
from depalma.ctl.session import CliSession
from depalma.ctl.spec.job_options import checked_output
from depalma.ctl.task_contents import with_contents
from depalma.errors import Rejected
from depalma.model.output.lines import MAX_CONTENTS
from depalma.model.task_states import CUT_SHORT_STATES, FINAL_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson, TaskViewJson


_Show = Callable[[Sequence[Mapping[str, str]]], None]
_SAVED_COLUMNS: Sequence[Column[Mapping[str, str]]] = (
    Column("TASK", lambda row: row["task"]),
    Column("DIRECTORY", lambda row: row["folder"]),
)


@command(
    "result",
    examples=(
        "depalmactl result 42 --output results/  # also while it runs, or if it failed",
        "depalmactl result 42 --merge --output all/",
        "depalmactl result 42 --checkpoint",
        "depalmactl result 42.7 --checkpoint-version 3 --file config.json",
        "depalmactl result 42 --code",
        "depalmactl result 42.7",
        "depalmactl result last -o json",
        "depalmactl result 42.7 --raw > value.pickle",
    ),
)
@click.option("--output", "folder", metavar="DIR", help="Save the job's files in this directory.")
@click.option("--merge", is_flag=True, help="With --output: put the files of all succeeded tasks into DIR itself.")
@click.option("--all", "everything", is_flag=True, help="With --output: also the checkpoint and unnamed files.")
@click.option("--attempt", type=Whole(1), metavar="N", help="With --output: the files that an earlier attempt left.")
@click.option("--checkpoint", is_flag=True, help="Get the newest checkpoint, into --output DIR or checkpoint-JOB.")
@click.option("--checkpoint-version", type=Whole(1), metavar="N", help="Get that version instead, with its outputs.")
@click.option("--file", "file_name", metavar="NAME", help="Print one file that `show --report files` lists.")
@click.option("--code", is_flag=True, help="Get the code that ran, with its lock, into --output DIR or code-JOB.")
@click.option("--force", is_flag=True, help="Replace files of the same names in the directory.")
@click.option("--raw", is_flag=True, help="Write the pickled value of one task as it is.")
@click.argument("target", type=ids.TARGET_OR_GRAPH, metavar="JOB[.TASK]")
@click.pass_obj
def result(
    session: CliSession,
    target: ids.Target | ids.Graph,
    raw: bool,
    folder: str | None,
    merge: bool,
    everything: bool,
    attempt: int | None,
    checkpoint: bool,
    checkpoint_version: int | None,
    file_name: str | None,
    code: bool,
    force: bool,
) -> None:
    """Fetch the files of a job, or print what its function returned.

    --output saves the files that the job was asked to keep, or else the checkpoint and the files that its tasks left:
    those of one task in DIR, those of an array in DIR/INDEX, and those of a map in DIR/NAME, by its items. A running
    task gives its files as they are now. Only --force replaces files. If the job has ended and some of its tasks have
    not succeeded, the files are saved, and the exit code is 1.

    Of a graph, the files of each step go to DIR/STEP.

    Without it, the value of each task is printed on a line: its repr, or with -o json as JSON if it can be.

    Unpickling runs code that the result names: ask only for results of jobs that you trust. Modules are looked for
    in the current directory too.
    """
    if isinstance(target, ids.Graph):
        if folder is None or raw or attempt or checkpoint or checkpoint_version or code or file_name:
            raise click.UsageError(f"{not_one_job(target.name, target.steps)}. --output DIR saves the files of all")
        directory = Path(checked_output(folder))
        _get_steps(session, target.steps, directory, merge=merge, everything=everything, force=force)
        return
    job, index = target
    number = ids.job_id(session, job)
    if merge and (folder is None or index is not None or attempt or checkpoint or checkpoint_version or code or raw):
        raise click.UsageError("--merge is for the files of a whole job: result JOB --merge --output DIR")
    if file_name is not None:
        refuse_other_options(click.get_current_context(), "--file", "--checkpoint", "--checkpoint-version")
        _print_file(session, ids.only_task(session, number, index, "--file"), file_name, checkpoint, checkpoint_version)
        return
    if code:
        save_code(session, number, folder, force=force)
        return
    view = session.run(job_routes.job(number))
    if view.get("calls"):
        from depalma.model.attempts.pilots import without_calls  # loads msgspec

        raise failures.Failure(without_calls(number), code="no_result")
    checkpoint = checkpoint or checkpoint_version is not None
    if (checkpoint or folder is not None) and view["removed"]:
        raise failures.Failure(f"the files and checkpoints of job {number} were removed", code="output_gone")
    if checkpoint:
        if raw or everything or attempt:
            raise click.UsageError("--checkpoint does not go with --raw, --all or --attempt")
        name = f"checkpoint-{number}" if index is None else f"checkpoint-{number}.{index}"
        fetch_checkpoints(session, number, index, Path(checked_output(folder or name)), checkpoint_version, force=force)
        return
    if merge and folder is not None:
        directory = Path(checked_output(folder))
        show = partial(_print_saved, session, directory)
        _merge_files(session, number, directory, show, everything=everything, force=force)
        return
    if folder is not None:
        directory = Path(checked_output(folder))
        show = partial(_print_saved, session, directory)
        if not _get_files(session, number, index, directory, show, everything=everything, attempt=attempt, force=force):
            sys.exit(failures.FAILED)
        return
    if everything or attempt:
        raise click.UsageError("--all and --attempt are about files: add --output DIR")
    if force:
        raise click.UsageError("--force replaces files: add --output DIR")
    if raw:
        sys.stdout.buffer.write(_fetch(session, ids.only_task(session, number, index, "--raw")))
        sys.stdout.buffer.flush()
        return
    tell_directories(session, {"id": number, "warnings": [], "failure": None})
    sys.path.insert(0, os.getcwd())
    values = []
    bad = 0
    for task, contents in with_contents(session, ids.tasks(session, number, index), "result"):
        value = _entry(session, task, contents.get("result"))
        bad += value["state"] != "succeeded" and (index is not None or value["state"] not in CUT_SHORT_STATES)
        if session.output in ("json", "yaml"):
            values.append(value)
        else:
            _print_one(session, value, alone=index is not None)
    if session.output in ("json", "yaml"):
        print_document(session, values if index is None else values[0])
    if bad:
        sys.exit(failures.FAILED)


def _print_file(session: CliSession, task: str, name: str, of_checkpoint: bool, version: int | None) -> None:
    """Writes one stored file of a task to stdout: a result, or one of its checkpoint, by default of the newest."""
    if of_checkpoint and version is None:
        newest = session.run(job_routes.task(task))["checkpoint"]
        version = newest["version"] if newest else 1  # The master then says why there is none.
    sys.stdout.buffer.write(session.run(job_reports.task_file(task, name, version)))
    sys.stdout.buffer.flush()


def _get_steps(
    session: CliSession, steps: Sequence[JobViewJson], top: Path, *, merge: bool, everything: bool, force: bool
) -> None:
    """Downloads the files of each step into its directory. If some are missing, it saves the rest and exits with 1."""
    from depalma.common.files.names import path_problem

    rows, is_complete, in_graph = list[Mapping[str, str]](), True, {job["id"] for job in steps}
    for job in steps:
        step, number = step_of(job), job["id"]
        try:
            if problem := path_problem(step):
                raise failures.Failure(f"its name is {problem}; use: depalmactl result {number} --output DIR")
            if job["removed"]:
                raise failures.Failure(f"the files of job {number} were removed")
            if merge:
                _merge_files(session, number, top / step, rows.extend, everything=everything, force=force)
            else:
                is_complete &= _get_files(
                    session, number, None, top / step, rows.extend, everything=everything, attempt=None, force=force
                )
        except (failures.Failure, Rejected) as error:
            if error.code != "no_outputs" or not (job["state"] == "succeeded" or job["cancelled_for"] in in_graph):
                click.echo(clean(f"error: {step}: {error}"), err=True)
                is_complete = False
    if is_complete and not rows:
        raise failures.Failure("no step of this graph has output files", code="no_outputs")
    if rows:
        _print_saved(session, top, rows)
    if not is_complete:
        sys.exit(failures.FAILED)


def _get_files(
    session: CliSession,
    job: int,
    index: int | None,
    directory: Path,
    show: _Show,
    *,
    everything: bool,
    attempt: int | None,
    force: bool,
) -> bool:
    """Downloads the files of one task, or of all tasks of a job, into `directory`, and shows where they are.

    If the host of one of several tasks is out of reach or lacks files, the rest is still saved. The result is then
    False, unless that task is a rank which has left the outputs to another one.

    Errors: Failure if there are no files, or if they cannot be unpacked; Rejected if a whole job has holes.
    """
    from depalma.client.transfers import result_files
    from depalma.errors import ArchiveError

    def warn(text: str) -> None:
        session.warn(clean(text))

    progress = False if session.quiet else None
    view = _job_with_files(session, job)
    alone = index is not None or result_files.is_single(view)
    rows, is_complete = [], True
    placed = result_files.with_directories(view, ids.tasks(session, job, index), directory, is_alone=alone)
    has_ranks = (view["asked"] or {}).get("hosts", 0) > 1
    # In a job on several hosts, a rank that has left the outputs to another one may be out of reach without harm.
    dispensable: set[str] = set()
    if has_ranks and not everything and attempt is None:
        members = list(placed)
        placed, dispensable = iter(members), result_files.helping_ranks(members)

    def note_missing(task_id: str, error: Exception) -> None:
        nonlocal is_complete
        if task_id in dispensable:
            warn(str(error))
        else:
            click.echo(f"error: {clean(str(error))}", err=True)
            is_complete = False

    batches = batched(placed, MAX_CONTENTS, strict=False)
    fetched = ((batch, session.run(result_files.short_archives([task for task, _ in batch]))) for batch in batches)
    save = partial(result_files.save, job=view, everything=everything, attempt=attempt, force=force, progress=progress)
    for task, target, at_hand in ((*pair, at_hand) for batch, at_hand in fetched for pair in batch):
        try:
            if session.run(save(task, target, warn, at_hand=at_hand)):
                rows.append({"task": task["id"], "folder": str(target)})
        except (ArchiveError, OSError) as error:
            raise failures.Failure(f"{task['id']}: {error}", code="not_unpacked") from error
        except result_files.FilesMissing as error:
            rows.append({"task": task["id"], "folder": str(target)})
            note_missing(task["id"], error)
        except Rejected as error:
            if alone or error.code != "log_unavailable":
                raise
            note_missing(task["id"], error)  # The hosts of other tasks may still be in reach.
    if not rows and is_complete:
        session.run(job_reports.check_reader(job))
        where = f"job {job}" if index is None else f"task {job}.{index}"
        why = (
            "it has left none in a scratch directory"
            if view["state"] in FINAL_STATES
            else f"the job is {view['state']}"
        )
        if view["state"] == "running":
            why = "it is running, and has written none into a scratch directory so far"
        raise failures.Failure(f"{where} has no output files: {why}; see: depalmactl show {job}", code="no_outputs")
    show(rows)
    if index is None and attempt is None:
        result_files.check_whole(view, directory)
    return is_complete


def _merge_files(session: CliSession, job: int, directory: Path, show: _Show, *, everything: bool, force: bool) -> None:
    """Downloads the files of a job's succeeded tasks into `directory` itself. Errors: Failure, Rejected."""
    from depalma.client.transfers.result_files import check_whole, fetch_merged
    from depalma.errors import ArchiveError

    def warn(text: str) -> None:
        session.warn(clean(text))

    view = _job_with_files(session, job)
    progress = False if session.quiet else None
    try:
        _, tasks = session.run(
            fetch_merged(view, directory, warn, everything=everything, force=force, progress=progress)
        )
    except (ArchiveError, OSError) as error:
        raise failures.Failure(str(error), code="not_unpacked") from error
    show([{"task": task, "folder": str(directory)} for task in tasks])
    check_whole(view, directory)


def _job_with_files(session: CliSession, job: int) -> JobViewJson:
    """Returns the view of a job. Errors: Failure if the cluster has given up its files."""
    view = session.run(job_routes.job(job))
    if view["archived"]:
        why = f"the job finished at {moment(view['finished_at'])} and is in the archive only"
        why += "; if it had to make room, this says so: depalmactl events --kind job.expired"
        raise failures.Failure(f"the output files of job {job} are no longer kept: {why}", code="output_gone")
    return view


def _print_saved(session: CliSession, directory: Path, rows: Sequence[Mapping[str, str]]) -> None:
    if is_read_at_terminal(session):
        whose = f"task {rows[0]['task']}" if len(rows) == 1 else count(len(rows), "task")
        session.narrate(clean(f"saved the files of {whose} in {directory}"))
    else:
        show_rows(session, rows, _SAVED_COLUMNS, key="task")


def _fetch(session: CliSession, task: str) -> bytes:
    """Returns the pickled result of a task. If it has none, the error says how to get its output or files instead.

    Errors: Rejected (not_finished, no_result, unknown_task).
    """
    from depalma.client.results.download import bytes_of

    try:
        return session.run(bytes_of(task))
    except Rejected as error:
        if error.code != "no_result":
            raise
        view = session.run(job_routes.task(task))
        advice = f"what a command wrote is in: depalmactl logs {task}"
        if view["outputs"]:
            advice = f"get its files with: depalmactl result {view['job']} --output DIR"
        elif offer := offer_of(session, view):
            advice = f"it left {offer}"
        raise Rejected(f"{error} ({advice})", code=error.code) from error


def _entry(session: CliSession, task: TaskViewJson, data: bytes | None) -> dict[str, Any]:
    """Returns what `result` prints of a task: its state, and its value or its error. `data` is its result, if here."""
    entry: dict[str, Any] = {"task": task["id"], "state": task["state"]}
    if task["state"] == "succeeded":
        value = _unpickled(task["id"], _fetch(session, task["id"]) if data is None else data)
        entry |= {"value": _jsonable(value), "repr": repr(value)}
    elif task["state"] in FINAL_STATES:
        entry["error"] = task["error"] or task["reason"] or task["state"]
    return entry


def _unpickled(task: str, data: bytes) -> Any:
    from depalma.shipping import results

    try:
        return results.load_value(data)
    except Exception as error:  # anything can happen in the code that a pickle names; it is the user's own
        raise failures.Failure(
            f"the result of {task} cannot be unpickled here: {type(error).__name__}: {error}. "
            "Run this where its modules can be imported, or take it as it is with --raw",
            code="not_unpickled",
        ) from error


def _jsonable(value: Any) -> Any:
    """Returns the value after a round trip through strict JSON (without NaN), or None if JSON cannot hold it."""
    try:
        return json.loads(json.dumps(value, allow_nan=False))
    except TypeError, ValueError, RecursionError:
        return None


def _print_one(session: CliSession, entry: dict[str, Any], *, alone: bool) -> None:
    """Prints one task's result: its value on stdout, or else its state and error on stderr.

    `alone` says that the user named this one task. Its value is then printed without escaping control characters.
    """
    if session.output == "jsonl":
        print_json(entry)
    elif session.output == "name":
        click.echo(entry["task"])
    elif entry["state"] == "succeeded":
        click.echo(clean(entry["repr"]) if not alone else entry["repr"])
    else:
        message = entry.get("error") or f"not over yet ({entry['state']})"
        if entry["state"] == "running":
            message += "; --output DIR fetches its files as they are now"
        text = "\n".join(clean(line) for line in message.splitlines())
        click.echo(f"{entry['task']} {entry['state']}: {text}", err=True)
