"""`data`: adds, lists, fetches, opens and removes data sets."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from depalma.client.routes import data_sets as data_routes
from depalma.client.routes import jobs as job_routes
from depalma.client.submission.job_fields import user_names
from depalma.ctl import ids
from depalma.ctl.command import SubGroup
from depalma.ctl.questions import YES, confirmed_if_lossy
from depalma.ctl.render.output import Column, Row, show_rows, show_value
from depalma.ctl.render.text_format import ago, clean, count, listed, size
from depalma.ctl.session import CliSession
from depalma.model.task_states import FINAL_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import DataSetViewJson

_COLUMNS: Sequence[Column[DataSetViewJson]] = (
    Column("NAME", lambda row: row["name"]),
    Column("VERSION", lambda row: row["version"], right=True),
    Column("FILES", lambda row: row["files"], right=True),
    Column("SIZE", lambda row: size(row["size_bytes"]), right=True),
    Column("USER", lambda row: row["user"] or row["login"]),
    Column("READERS", lambda row: listed(row["readers"])),
    Column("ADDED", lambda row: ago(row["added_at"]), right=True),
    Column("HOSTS", lambda row: listed(row["hosts"]), cut=True),
    Column("DIGEST", lambda row: row["tree"].get("digest", "")[:12], wide=True),
)


@click.group(
    "data",
    cls=SubGroup,
    examples=(
        "depalmactl data add images ~/datasets/images",
        "depalmactl run --data images -- ls images/",
        "depalmactl data ls",
    ),
)
def data() -> None:
    """Manage data sets: directories that are stored in the cluster, and that tasks read with --data NAME."""


@data.command("add", examples=("depalmactl data add images ~/datasets/images", "depalmactl data add tokens job:42"))
@click.argument("name", metavar="NAME")
@click.argument("directory", metavar="DIR|job:JOB[.TASK]", type=click.Path(file_okay=False))
@click.option("--force", is_flag=True, help="Replace the data set of another login or user.")
@click.pass_obj
def data_add(session: CliSession, name: str, directory: str, force: bool) -> None:
    """Store a directory, or the files of a job, as a data set, or as its next version.

    Only what has changed is sent. After an interruption, run the same command again to resume. Jobs that are already
    submitted keep their version.

    job:42 waits for that job, and takes its outputs, or else its checkpoint and the files that it left. They do not
    pass through this machine. job:42.7 does so for one task, whatever becomes of the others.
    """
    from depalma.client.jobs.calls import wait_job
    from depalma.client.jobs.named_jobs import find_best
    from depalma.client.submission.job_inputs import names_job
    from depalma.client.transfers import data_sets

    if names_job(directory):
        if best := session.run(find_best(directory.partition(":")[2])):
            session.narrate(f"the best task is chosen when job {best[0]} has ended")
            session.run(wait_job(best[0], timeout_s=None))
        job, task = ids.TARGET.with_ids(session, ids.TARGET.convert(directory.partition(":")[2], None, None))
        kind, number = ("job", job) if task is None else ("task", f"{job}.{task}")
        view = session.run(job_routes.job(job)) if task is None else session.run(job_routes.task(number))
        if view["state"] not in FINAL_STATES:
            session.narrate(f"waiting for {kind} {number} to end")
        added, origin = session.run(data_sets.add_from_job(name, int(job), task, force=force)), f"from {kind} {number}"
    elif Path(directory).is_dir() and directory:
        added = session.run(data_sets.add(name, Path(directory), False if session.quiet else None, force=force))
        origin = f"sent {size(added.sent_bytes)}"
    else:
        raise click.BadParameter(f"Directory {directory!r} does not exist.", param_hint="'DIR'")
    contents = f"version {added.version}, {count(added.files, 'file')}, {size(added.size_bytes)}"
    outcome = origin if added.changed else "nothing has changed"
    _tell(session, msgspec.to_builtins(added), f"data set {name}: {contents}; {outcome}")


@data.command("ls", examples=("depalmactl data ls", "depalmactl data ls -o json"))
@click.pass_obj
def data_ls(session: CliSession) -> None:
    """List the data sets, and the hosts that have them."""
    rows = session.run(data_routes.data_sets())
    show_rows(session, rows, _COLUMNS, key="name")
    if not rows and not session.structured:
        session.narrate("there are no data sets; add one with: depalmactl data add NAME DIR")


@data.command("get", examples=("depalmactl data get images", "depalmactl data get images@2 /scratch/images"))
@click.argument("name", metavar="NAME[@VERSION]")
@click.argument("directory", metavar="[DIR]", required=False, type=click.Path(file_okay=False, path_type=Path))
@click.pass_obj
def data_get(session: CliSession, name: str, directory: Path | None) -> None:
    """Download a data set into a new or empty directory (default: NAME).

    An old version can be had while a job has it. After an interruption, run the same command again to resume.
    """
    from depalma.client.transfers import data_sets

    target = directory or Path(name)
    found = session.run(data_sets.get(name, target, False if session.quiet else None))
    line = f"version {found.version} of {found.name} is in {target}: "
    line += f"{count(found.files, 'file')}, {size(found.size_bytes)}"
    _tell(session, msgspec.to_builtins(found) | {"directory": str(target)}, line)


@data.command(
    "set", examples=("depalmactl data set images --readers ann,bob", "depalmactl data set images --readers ''")
)
@click.argument("name", metavar="NAME")
@click.option(
    "--readers",
    multiple=True,
    required=True,
    metavar="USER[,…]",
    help="Let these users, or `all`, read and use the data set. '' means nobody.",
)
@click.pass_obj
def data_set(session: CliSession, name: str, readers: tuple[str, ...]) -> None:
    """Open a data set of yours to colleagues, or close it again.

    The names replace the present readers, and stay for later versions.
    """
    names = user_names("readers", readers)
    session.run(data_routes.set_readers(name, names))
    _tell(session, {"name": name, "readers": names}, f"readers of data set {name}: {', '.join(names) or 'nobody else'}")


@data.command("rm", examples=("depalmactl data rm images", "depalmactl data rm images -o json"))
@click.argument("name", metavar="NAME")
@YES
@click.pass_obj
def data_rm(session: CliSession, name: str, yes: bool) -> None:
    """Remove a data set. At a terminal, it asks first.

    Jobs and schedules keep their versions. The disk space is freed as soon as none of them has it: see `rm`.
    """
    jobs = confirmed_if_lossy(session, partial(data_routes.remove, name), f"Remove {name}?", yes=yes).get("jobs")
    _tell(session, {"name": name}, f"removed data set {name}")
    if jobs:
        named = " ".join(map(str, jobs))
        session.narrate(f"it still takes room for {count(len(jobs), 'job')}; to free it: depalmactl rm {named}")


def _tell(session: CliSession, value: Row, line: str) -> None:
    """Prints a value for programs, or a line for users."""
    if session.structured or session.output == "name":
        show_value(session, value, [], key="name")
    else:
        session.narrate(clean(line))
