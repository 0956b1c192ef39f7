"""The files of which each task of a map gets its own: local ones by `--input {}`, and others by `--each-file`."""

from __future__ import annotations

from collections.abc import Sequence

import click

from depalma.client.job_inputs import split_own_inputs
from depalma.client.routes import jobs
from depalma.ctl import ids
from depalma.ctl.session import CliSession
from depalma.errors import ArchiveError
from depalma.model.jobs import EachFile
from depalma.model.map_rows import Row

_POLL_S = 10.0


def take_own_inputs(ctx: click.Context) -> list[str]:
    """Takes the inputs that differ by task out of the options, and returns them. Errors: click.UsageError."""
    own, shared = split_own_inputs(ctx.params["inputs"])
    if own:
        ctx.params["inputs"] = tuple(shared)
    if own or ctx.params["each_file"]:
        if ctx.params["cwd"]:
            raise click.UsageError("a task gets its own file in a scratch directory, so leave out --cwd")
        ctx.params["in_scratch"] = True  # So a ./script is sent.
    return own


def own_files_of(
    session: CliSession, entries: Sequence[str], rows: Sequence[Row], columns: int, *, upload: bool
) -> EachFile:
    """Returns what gives the tasks with these rows their local files. Errors: click.BadParameter."""
    from depalma.client.own_files import pack_own_files, task_paths, upload_own_files

    try:
        paths, files = task_paths(entries, columns), pack_own_files(entries, rows)
        if not upload:
            return EachFile(paths=paths)
        progress = False if session.quiet else None
        return EachFile(paths=paths, tree=session.upload(lambda: session.run(upload_own_files(files, progress))))
    except ArchiveError as error:
        raise click.BadParameter(str(error), param_hint="'--input'") from error


def found_files(session: CliSession, job: int) -> list[str]:
    """Waits until the tasks of a job with `--each-file` are found, or it has ended, and returns their files."""
    view, index = session.run(jobs.job_when_changed(job, None, _POLL_S))
    while view["awaits_tasks"]:
        view, index = session.run(jobs.job_when_changed(job, index, _POLL_S))
    return [task["files_name"] for task in ids.tasks(session, job, None)]
