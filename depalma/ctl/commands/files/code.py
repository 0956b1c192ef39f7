"""`code`: the numbered log of code changes that every host follows."""

from __future__ import annotations

import shlex
import sys
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from depalma.client.output.progress_bar import ProgressBar
from depalma.client.routes import code as code_routes
from depalma.ctl import failures
from depalma.ctl.command import PASS_THROUGH, SubGroup
from depalma.ctl.option_values import DURATION, Whole
from depalma.ctl.questions import YES, confirmed_if_lossy
from depalma.ctl.render.output import Column, print_document, show_rows, show_value
from depalma.ctl.render.text_format import ago, clean, listed, moment, size
from depalma.ctl.session import CliSession
from depalma.model.software.code_tree import EMPTY

if TYPE_CHECKING:
    from depalma.client.routes.json_types import CodeViewJson, HostAcknowledgementJson, HostCodeJson

#: The length of one long poll for the hosts' acknowledgements.
_SLICE_S = 5.0
#: The length of such a poll while a progress bar has to be redrawn.
_LOOK_S = 0.5
_ENTRY_COLUMNS: Sequence[Column[CodeViewJson]] = (
    Column("INDEX", lambda row: row["index"], right=True),
    Column("NAME", lambda row: row["name"], cut=True),
    Column("KIND", lambda row: _kind(row) + (", withdrawn" if row["withdrawn_by"] else "")),
    Column("SIZE", lambda row: size(row["size"]), right=True),
    Column("ADDED", lambda row: ago(row["added_at"])),
    Column("BY", lambda row: row["added_by"]),
    Column("HOSTS", lambda row: f"{len(row['acknowledged'])}/{len(row['acknowledged']) + len(_lacking(row))}"),
    Column("MISSING", lambda row: listed(_lacking(row), limit=5), cut=True),
    Column("DIGEST", lambda row: row["digest"][:16], wide=True),
)
_STATUS_COLUMNS: Sequence[Column[HostCodeJson]] = (
    Column("HOST", lambda row: row["host"]),
    Column("STATE", lambda row: row["state"]),
    Column("CODE", lambda row: row["code_index"], right=True),
    Column("LAG", lambda row: row["lag"], right=True),
    Column("SIGNED", lambda row: row["signature"]),
    Column("SINCE", lambda row: ago(row["since"]) if row["since"] else ""),
    Column("REASON", lambda row: one_line(row["reason"]), cut=True),
)
_HOST_COLUMNS: Sequence[Column[HostAcknowledgementJson]] = (
    Column("HOST", lambda row: row["host"]),
    Column("SIGNED", lambda row: row["signature"]),
    Column("EXIT", lambda row: "" if row["exit_code"] is None else row["exit_code"], right=True),
    Column("OUTPUT", lambda row: one_line(row["output"]), cut=True),
)
_WAIT = click.option(
    "--wait",
    "wait_s",
    type=DURATION,
    default="30s",
    show_default=True,
    metavar="TIME",
    help="How long to wait for hosts.",
)

_COLORS = {"+": "green", "-": "red", "@": "cyan"}


def one_line(text: str) -> str:
    """Returns the last line of a text that is not blank, where an installer or a command usually names its error."""
    lines = text.strip().splitlines()
    return lines[-1] if lines else ""


def _kind(view: CodeViewJson) -> str:
    return f"rollback to {view['rollback_of']}" if view["rollback_of"] or view["kind"] == EMPTY else view["kind"]


def _lacking(view: CodeViewJson) -> list[str]:
    """Names all hosts that lack an entry: first the live ones, then the others with their states."""
    return [*view["missing"], *_absent(view)]


def _absent(view: CodeViewJson) -> list[str]:
    return [f"{host} ({state})" for host, state in view["absent"].items()]


@click.group(
    "code",
    cls=SubGroup,
    examples=("depalmactl code add mypackage/", "depalmactl code status", "depalmactl code ls"),
)
def code() -> None:
    """The code log: which code the hosts run, by number."""


@code.command(
    "add",
    examples=(
        "depalmactl code add mypackage/",
        "depalmactl code add tools.py --name tools",
        "depalmactl code add mypackage/ --wait 5m -o json | jq .missing",
    ),
)
@click.option("--name", metavar="NAME", help="The name to import it by (default: that of the file or directory).")
@click.option(
    "--requirements",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE",
    help="A requirements file: these packages are locked here, and each host installs them.",
)
@_WAIT
@click.argument("path", type=click.Path(exists=True, path_type=Path), metavar="PATH")
@click.pass_context
def code_add(ctx: click.Context, path: Path, name: str | None, requirements: Path | None, wait_s: float) -> None:
    """Add a module file, a package directory or a wheel, and wait until every live host has it.

    Prints the code index. Jobs that are submitted from then on run with it. Hosts that lag get it later, before
    they run such a job; the exit code is 0 all the same, and they are named on stderr. What a directory's
    .depalmaignore lists, as a .gitignore does, stays behind.
    """
    session = ctx.find_object(CliSession)
    assert session is not None
    from depalma.client.transfers import code_log
    from depalma.errors import ArchiveError
    from depalma.model.software.requirements import BadRequirements

    try:
        index = session.run(code_log.add(*code_log.packed(path, name, requirements), session.narrate))
    except (ArchiveError, BadRequirements) as error:
        raise click.UsageError(str(error), ctx) from error
    _added(session, index, wait_s)


@code.command("rollback", examples=("depalmactl code rollback 3", "depalmactl code rollback 3 --wait 5m"))
@_WAIT
@YES
@click.argument("index", type=Whole(0), metavar="INDEX")
@click.pass_obj
def code_rollback(session: CliSession, index: int, wait_s: float, yes: bool) -> None:
    """Restore all code as of an earlier index, and withdraw the entries since.

    Prints the new code index, whose tree is exactly that of INDEX; 0 is the start. Hosts skip a withdrawn entry that
    they have not applied, and end its command if it runs. At a terminal, it names what goes, and asks first. Exits
    with 1 if a host is still stuck after the wait.
    """
    added = confirmed_if_lossy(session, partial(code_routes.roll_back, index), "Roll back?", yes=yes)
    view = _added(session, added, wait_s)
    if wait_s and (stuck := [host for host in view["missing"] if host in view["lagging"]]):
        advice = "`depalmactl code status` shows the index to roll back to"
        raise failures.Failure(f"the rollback has not reached {listed(stuck, limit=10)}; {advice}", code="lagging")


@code.command(
    "run",
    context_settings=PASS_THROUGH,
    examples=(
        "depalmactl code run -- mkdir -p /scratch/data",
        "depalmactl code run --timeout 5m -- ./install-driver.sh",
    ),
)
@click.option(
    "--timeout",
    "timeout_s",
    type=DURATION,
    default="10m",
    show_default=True,
    metavar="TIME",
    help="Kill the command on a host after this time; it has failed there then. 0 = never.",
)
@_WAIT
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED, metavar="-- CMD ARG…")
@click.pass_obj
def code_run(session: CliSession, command: tuple[str, ...], timeout_s: float, wait_s: float) -> None:
    """Run a command once on every host, as an entry of the code log.

    Hosts run it in order with the other entries, also those that join later; entries after it wait for its end. A host
    where it fails lags until `code retry`, or until `code rollback` withdraws it. A host that crashes while it runs it
    runs it again. Exits with 1 when it failed on a host that was waited for.
    """
    view = _added(session, session.run(code_routes.run(command, timeout_s)), wait_s)
    if view["failed"]:
        failed = listed([f"{host} (exit code {code})" for host, code in view["failed"].items()], limit=10)
        advice = f"new jobs do not start there until `code retry` succeeds, or `code rollback {view['index'] - 1}`"
        raise failures.Failure(f"command {view['index']} failed on {failed}; {advice}", code="command_failed")


@code.command("retry", examples=("depalmactl code retry", "depalmactl code retry h2 h3"))
@click.argument("hosts", nargs=-1, metavar="[HOST…]")
@click.pass_obj
def code_retry(session: CliSession, hosts: tuple[str, ...]) -> None:
    """Make hosts that are behind retry at once what failed there (default: all of them)."""
    answer = session.run(code_routes.retry(hosts))
    show_value(session, answer, [], key="hosts")
    session.narrate(f"asked to try again: {listed(answer['hosts'], limit=20) or 'no host'}")


def _added(session: CliSession, index: int, wait_s: float) -> CodeViewJson:
    """Waits for the hosts to get a new entry of the code log, prints which of them have it, and returns the entry."""
    view = _acknowledged(session, index, wait_s)
    show_value(session, view, [], key="index")
    if not session.structured and session.output != "name":
        click.echo(str(index))
    hosts = listed(view["acknowledged"], limit=10) or "no host"
    if view["withdrawn_by"]:
        raise failures.Failure(f"entry {index} was withdrawn by rollback {view['withdrawn_by']}", code="withdrawn")
    if view["missing"]:
        why = [f"{host} ({one_line(reason)})" for host, reason in view["lagging"].items() if host in view["missing"]]
        quiet = [host for host in view["missing"] if host not in view["lagging"]]
        lacking = listed(why + quiet + _absent(view), limit=10)
        session.warn(f"code index {index} is in force; not there yet: {lacking}; it is on {hosts}")
    else:
        what = f"the {_kind(view)}" if _kind(view) != view["kind"] else view["name"]
        later = f"; not on {listed(_absent(view), limit=10)}" if view["absent"] else ""
        session.narrate(f"code index {index}: {what} is on {hosts}{later}")
    return view


def _acknowledged(session: CliSession, index: int, wait_s: float) -> CodeViewJson:
    """Waits for the hosts to acknowledge an entry of the code log, and returns the entry.

    The wait ends when each live host has the entry or has failed to apply it, or after `wait_s`. A terminal shows a
    progress bar meanwhile.
    """
    deadline = time.monotonic() + wait_s
    has_bar = wait_s > 0 and sys.stderr.isatty() and not (session.structured or session.quiet)
    with ProgressBar(color=session.color, redirects=True) as bar:
        while True:
            left_s = max(0.0, min(_LOOK_S if has_bar else _SLICE_S, deadline - time.monotonic()))
            view = session.run(code_routes.entry_when_acknowledged(index, left_s))
            if code_routes.is_settled(view) or time.monotonic() >= deadline:
                return view
            if has_bar:
                done, total = len(view["acknowledged"]), len(view["acknowledged"]) + len(view["missing"])
                title = f"code {index}, waiting for {listed(view['missing'], limit=3)}"
                bar.draw(title, done / total, f"{done}/{total}")


@code.command("ls", examples=("depalmactl code ls", "depalmactl code ls -o json"))
@click.pass_obj
def code_ls(session: CliSession) -> None:
    """List the entries of the code log, and how many hosts have each."""
    show_rows(session, session.run(code_routes.entries()), _ENTRY_COLUMNS, key="index")


@code.command("show", examples=("depalmactl code show 3", "depalmactl code show 3 -o yaml"))
@click.argument("index", type=Whole(0), metavar="INDEX")
@click.pass_obj
def code_show(session: CliSession, index: int) -> None:
    """Show one entry: what it is, who added it, which hosts have it."""
    view = session.run(code_routes.entry(index))
    lines = [
        ("Index", view["index"]),
        ("Name", view["name"]),
        ("Kind", _kind(view)),
        ("Withdrawn by", view["withdrawn_by"]),
        ("Size", size(view["size"])),
        ("Digest", view["digest"]),
        ("Requirements", view["requirements"]),
        ("Command", shlex.join(view["argv"])),
        ("Added", f"{moment(view['added_at'])} by {view['added_by'] or '?'}"),
        ("Acknowledged", listed(view["acknowledged"])),
        ("Missing", listed(_lacking(view))),
        ("Lagging", "; ".join(f"{host}: {one_line(why)}" for host, why in view["lagging"].items())),
    ]
    shown = [line for line in lines if line[1] or line[0] not in ("Withdrawn by", "Requirements", "Command", "Lagging")]
    show_value(session, view, shown, key="index")


@code.command("hosts", examples=("depalmactl code hosts 3", "depalmactl code hosts 3 -o json"))
@click.argument("index", type=Whole(1), metavar="INDEX")
@click.pass_obj
def code_hosts(session: CliSession, index: int) -> None:
    """Show what each host reported about an entry: whether its signature is valid, and how a command ended there."""
    show_rows(session, session.run(code_routes.acknowledgements(index)), _HOST_COLUMNS, key="host")


@code.command("status", examples=("depalmactl code status", "depalmactl code status --check && ./deploy-next"))
@click.option("--check", is_flag=True, help="Exit with 1 when a host lags.")
@click.pass_obj
def code_status(session: CliSession, check: bool) -> None:
    """Show every host's code index, and how far it is behind the log."""
    answer = session.run(code_routes.status())
    if session.structured and session.output != "jsonl":
        show_value(session, answer, [], key="index")
    else:
        show_rows(session, answer["hosts"], _STATUS_COLUMNS, key="host")
        session.narrate(f"the code log is at {answer['index']}")
    lagging = [row["host"] for row in answer["hosts"] if row["lag"]]
    if check and lagging:
        raise failures.Failure(f"behind code index {answer['index']}: {listed(lagging, limit=20)}", code="lagging")


@code.command("diff", examples=("depalmactl code diff 12", "depalmactl code diff 12 --from 7 -o name"))
@click.option(
    "--from", "earlier", type=Whole(0), metavar="INDEX", help="Compare with this entry (default: the previous one)."
)
@click.argument("index", type=Whole(1), metavar="INDEX")
@click.pass_obj
def code_diff(session: CliSession, index: int, earlier: int | None) -> None:
    """Show the difference between two versions of the code."""
    found = session.run(code_routes.diff(index, earlier))
    if session.structured:
        print_document(session, found)
        return
    for file in found["files"]:
        path = clean(file["path"] if file["path"] == file["name"] else f"{file['name']}/{file['path']}")
        if session.output == "name" or file["note"]:
            click.echo(path if session.output == "name" else f"{path}: {file['change']}; {clean(file['note'])}")
            continue
        click.echo("--- /dev/null" if file["change"] == "added" else f"--- {found['from']}/{path}")
        click.echo("+++ /dev/null" if file["change"] == "removed" else f"+++ {found['to']}/{path}")
        for line in file["diff"].split("\n")[:-1]:
            text = "\t".join(map(clean, line.split("\t")))
            click.echo(click.style(text, fg=_COLORS.get(line[:1])) if session.color else text)
    if found["more"]:
        session.warn(f"these are only the first {len(found['files'])} files")
