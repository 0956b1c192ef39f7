"""`snapshot`: saves a backup as one file, inspects a backup, and starts a cluster from it."""

from __future__ import annotations

import dataclasses
import os
import shutil
import socket
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import code as code_routes
from depalma.client.routes import snapshot as snapshot_routes
from depalma.common.files.durable import sync_to_disk
from depalma.ctl import failures
from depalma.ctl.command import SubGroup
from depalma.ctl.commands.installation.after_restore import ABOVE, advise_on_hosts, list_closed
from depalma.ctl.render.output import Column, Row, show_rows, show_value
from depalma.ctl.render.text_format import count, listed, moment, size
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.http.transport import Request
    from depalma.common.config import ClusterConfig
    from depalma.master.backup.master_directories import RestoreResult
    from depalma.master.backup.saved_file import SavedFileWriter
    from depalma.master.backup.snapshot_inspection import Inspection
    from depalma.master.backup.spans import Span

#: The timeout of each read during a download.
_READ_S = 60.0
#: Large blobs leave so much of the disk free, for the small ones that follow them.
_RESERVE_BYTES = 256 * 1024 * 1024

_FILE = click.Path(dir_okay=False, path_type=Path)
_FILE_OR_DIRECTORY = click.Path(path_type=Path)
_BACKUP_COLUMNS: Sequence[Column[Row]] = (
    Column("SAVED", lambda row: moment(row["saved_at"])),
    Column("CLUSTER", lambda row: row["cluster"]),
    Column("MASTER", lambda row: row["master"]),
    Column("COMMANDS", lambda row: row["commands"], right=True),
    Column("SIZE", lambda row: size(row["size_bytes"]), right=True),
    Column("STATE", lambda row: "failed" if row["has_failed"] else "partial" if row["lacking_blobs"] else "whole"),
    Column("LACKS", lambda row: listed(row["lacks"], limit=3)),
    Column("FILE", lambda row: row["file"]),
)
_MASTER_COLUMNS: Sequence[Column[Row]] = (
    Column("MASTER", lambda row: row["id"]),
    Column("DIRECTORY", lambda row: row["directory"]),
    Column("MOVED ASIDE", lambda row: row["moved_aside"]),
)


@click.group(
    "snapshot", cls=SubGroup, examples=("depalmactl snapshot save lab.snap", "depalmactl snapshot inspect lab.snap")
)
def snapshot() -> None:
    """Back up the state of the cluster to a file, and restore it."""


# ---------------------------------------------------------------- save


@snapshot.command(
    "save",
    examples=(
        "depalmactl snapshot save lab.snap              # jobs, hosts, users, archive, audit log",
        "depalmactl snapshot save lab.snap --blobs      # and all large values that these name",
    ),
)
@click.argument("file", type=_FILE, metavar="FILE")
@click.option("--blobs", is_flag=True, help="Include the blobs: code archives, large arguments and results.")
@click.option(
    "--for-others", is_flag=True, help="Leave out everything that may be secret. Such a file cannot be restored."
)
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@click.pass_obj
def save(session: CliSession, file: Path, blobs: bool, for_others: bool, force: bool) -> None:
    """Save a backup of the cluster to a file.

    FILE appears when it is complete and checked. Only you can read it, because it contains the arguments and variables
    of jobs. With `--token-file secrets/token`, it also gets the cluster's secrets from that directory. Without --blobs,
    a restore also needs a master's `blobs` directory.

    With --blobs, it names what it could not save. If that belongs to a kept job, the exit code is 1, and an existing
    FILE is not replaced.
    """
    if file.exists() and not force:
        raise failures.Failure(f"{file} exists; --force replaces it", code="exists")
    if blobs and for_others:
        raise click.UsageError("--blobs and --for-others exclude each other: blobs are arguments, results and code")
    from depalma.master.backup.choice import find
    from depalma.master.backup.manifest import NOT_STORED_YET
    from depalma.master.backup.secrets_removal import remove_secrets
    from depalma.master.backup.snapshot_inspection import inspect

    # This quick request fails early if there is no leader. The download has a long timeout.
    session.run(code_routes.status())
    request = snapshot_routes.download_request() if for_others else snapshot_routes.backup_request()
    reasons: list[str] = []
    with _temporary(file) as temporary:
        with temporary.open("wb") as opened:
            opened.writelines(_download(session, request))
        if for_others:
            remove_secrets(temporary)
        else:
            reasons = _complete(session, temporary, with_blobs=blobs)
        saved = find(temporary, "", session.warn)
        found, unreadable = inspect(saved.snapshot, saved.blobs), saved.manifest.unreadable
        lacks_kept_data = blobs and any(owner.is_kept for owner in found.lacks)
        if (lacks_kept_data or unreadable) and file.exists():
            file = file.with_name(f"{file.name}.failed")
        sync_to_disk(temporary)
        temporary.rename(file)
        sync_to_disk(file.parent)
    value = {**_fields(found), "file": str(file)}
    show_value(session, value, _lines(value), key="file")
    if not (for_others or saved.secrets):
        session.narrate("the file lacks the cluster's secrets, so keep a copy of the directory `secrets`")
    if not (blobs or for_others):
        _tell_blobs(session, value)
    if blobs and found.lacks:
        owners = listed(["kept " * owner.is_kept + owner.name for owner in found.lacks], limit=10)
        reasons += [NOT_STORED_YET] * any(owner.has_unstored_files for owner in found.lacks)
        message = f"{file} lacks data of {owners}, and has all the rest: {'; '.join(reasons[:3])}"
        if lacks_kept_data:
            raise failures.Failure(message, code="blobs_missing")
        session.warn(message)
    if unreadable:
        raise failures.Failure(f"{file} lacks {' and '.join(unreadable)}, but can be restored", code="damaged")


@contextmanager
def _temporary(file: Path) -> Iterator[Path]:
    """Yields a temporary file of mode 0600 beside `file`, and deletes it unless the block has renamed it."""
    descriptor, name = tempfile.mkstemp(dir=file.parent, prefix=f".{file.name}-")
    os.close(descriptor)
    temporary = Path(name)
    try:
        yield temporary
    finally:
        temporary.unlink(missing_ok=True)


def _download(session: CliSession, request: Request) -> Iterator[bytes]:
    """Yields the body of an answer. Errors: Rejected, and Failure if it breaks off."""
    from depalma.client.http.connections import FAILURES

    stream = session.connections.open_stream(request, deadline_s=session.timeout_s)
    try:
        stream.read_timeout(_READ_S)
        yield from iter(stream.read, b"")
    except FAILURES as error:
        message = f"the download of {request.path} broke off ({error}); try again"
        raise failures.Failure(message, code="broken_off") from error
    finally:
        stream.close()


def _complete(session: CliSession, file: Path, *, with_blobs: bool) -> list[str]:
    """Adds what the leader does not send to a saved file: secrets and blobs. Returns why any blobs are left out."""
    from msgspec.structs import replace

    from depalma.common import config
    from depalma.master.backup.saved_file import SavedFileWriter, cut_off_manifest
    from depalma.master.backup.saving import secrets_of

    made, files = cut_off_manifest(file)
    with file.open("r+b") as opened:
        opened.seek(0, os.SEEK_END)
        writer = SavedFileWriter(opened)
        if made.cluster_file and (secrets := _secrets_directory(session)):
            saved = config.parse(files[made.cluster_file].read_bytes().decode())
            ids = [master.id for master in saved.masters]
            made = replace(made, secrets=secrets_of(saved, ids, secrets, writer.add_bytes))
        reasons = _add_blobs(session, writer, files[made.snapshot]) if with_blobs else []
        writer.finish(made)
    return reasons


def _secrets_directory(session: CliSession) -> Path | None:
    """Returns the cluster's directory of secrets, if the session's token is the shared one out of that directory.

    No master sends its secrets: with them, an administrator would keep access after their token is revoked.
    """
    from depalma.common.security.secret_files import TOKEN_FILES

    token, named = session.connection.token, session.connection.token_file
    directory = Path(named).parent
    if not (named and all((directory / name).exists() for name in TOKEN_FILES)):
        return None
    # The leader has accepted the token, so these are not the secrets of another cluster.
    return directory if (directory / "token").read_bytes().strip() == token.encode() else None


def _add_blobs(session: CliSession, writer: SavedFileWriter, snapshot: Span) -> list[str]:
    """Downloads the blobs of a state into a saved file, with the further blobs (attachments) that they refer to.

    A blob that cannot be read, or for which the disk has no room, is skipped. Returns the reasons for that.
    """
    from depalma.errors import HoldersSilent, Rejected
    from depalma.master.backup.snapshot_inspection import inspect
    from depalma.model.data.attachments import digests_in

    digests = [digest for owner in inspect(snapshot, {}).lacks for digest in owner.blobs]
    wanted, seen, reasons = list(dict.fromkeys(digests))[::-1], set(digests), []
    while wanted:
        try:
            added = _add_blob(session, writer, wanted.pop(), snapshot.path.parent)
        except (Rejected, HoldersSilent) as error:
            if isinstance(error, Rejected) and error.code not in ("unknown_blob", "too_large"):
                raise
            reasons.append(str(error))
            continue
        attached = digests_in(added.table()) - seen
        seen |= attached
        wanted += sorted(attached)
    return list(dict.fromkeys(reasons))


def _add_blob(session: CliSession, writer: SavedFileWriter, digest: str, directory: Path) -> Span:
    """Downloads one blob into a saved file of this directory, and returns where it is. Errors: Rejected, NoLeader."""
    from depalma.client.transfers import blobs
    from depalma.errors import Rejected
    from depalma.model.data.digests import is_chunked

    if not is_chunked(digest):
        return writer.add_blob(digest, _download(session, snapshot_routes.blob_request(digest, _READ_S)))
    chunks = session.run(blobs.manifest(digest))
    if chunks.size_bytes > shutil.disk_usage(directory).free - _RESERVE_BYTES:
        raise Rejected(f"the disk of {directory.resolve()} has no room", code="too_large")
    return writer.add_blob(digest, blobs.pieces(chunks, session.call), chunks.encoded)


# ---------------------------------------------------------------- inspect


@snapshot.command(
    "inspect",
    examples=("depalmactl snapshot inspect lab.snap", "depalmactl snapshot inspect lab.snap -o json | jq .jobs"),
)
@click.argument("file", type=_FILE_OR_DIRECTORY, metavar="FILE")
@click.pass_obj
def inspect_command(session: CliSession, file: Path) -> None:
    """Check a snapshot, and show what it contains.

    This needs no cluster. It also reads automatic backups, and the snapshots in a master's `raft` directory. Given a
    directory, it reads the newest one. The exit code is 1 if the snapshot is damaged.
    """
    from depalma.master.backup.choice import find
    from depalma.master.backup.snapshot_inspection import inspect

    damage: list[str] = []
    choice = find(file, "", damage.append)
    if choice.alternative:
        session.warn(choice.alternative)
    if damage:
        raise failures.Failure(f"{'; '.join(damage)}. A restore would take {choice.path}", code="damaged")
    found = inspect(choice.snapshot, choice.blobs, choice.manifest.blobs_on_hosts)
    value = {**_fields(found), "file": str(choice.path)}
    show_value(session, value, _lines(value), key="state_hash")


@snapshot.command("ls", examples=("depalmactl snapshot ls /mnt/backup/depalma", "depalmactl snapshot ls ~/depalma/m1"))
@click.argument("folder", type=click.Path(exists=True, file_okay=False, path_type=Path), metavar="DIR")
@click.pass_obj
def list_command(session: CliSession, folder: Path) -> None:
    """List the backups in a directory, newest first.

    Give `settings.backup_dir` or a master's directory. This needs no cluster.
    """
    from depalma.master.backup.choice import backups_in

    rows = [
        {
            "saved_at": backup.saved_at,
            "cluster": backup.cluster,
            "master": backup.master,
            "commands": backup.version,
            "size_bytes": sum(backup.sizes.values()),
            "has_failed": backup.has_failed,
            "lacking_blobs": len(backup.lacking_blobs),
            "lacks": [owner.name for owner in backup.lacks],
            "file": str(path),
        }
        for path, backup in backups_in(folder, session.warn)
    ]
    show_rows(session, rows, _BACKUP_COLUMNS, key="file")


def _fields(found: Inspection | RestoreResult) -> dict[str, Any]:
    """Returns a result as plain values for `-o json`."""
    from msgspec import to_builtins

    value: dict[str, Any] = to_builtins(found)
    return value


def _lines(value: dict[str, Any]) -> list[tuple[str, object]]:
    """Returns the lines that describe a snapshot to a human, given the fields of its `Inspection`."""
    blobs = f"{value['blobs_named']} named, {value['blobs_included']} included ({size(value['blob_bytes'])})"
    if value["only_on_hosts"]:
        blobs += f"; lacks what was only on hosts: {listed(value['only_on_hosts'], limit=10)}"
    return [
        ("File", f"{value['file']} ({size(value['size_bytes'])})"),
        ("Format", f"{value['format']}, written by release {value['release'] or 'of the first format'}"),
        ("Cluster", value["cluster"] or "not said"),
        ("Entry", f"{value['index']} of term {value['term']}, command {value['commands']}"),
        ("Jobs", _counts(value["jobs"])),
        ("Tasks", _counts(value["tasks"])),
        ("Hosts", _counts(value["hosts"])),
        ("Code index", value["code_index"]),
        ("Blobs", blobs),
        ("State hash", value["state_hash"]),
        ("Checksums", "right"),
    ]


def _counts(counts: dict[str, int]) -> str:
    """Formats counts by state with their total, such as `5: 2 queued, 3 running`."""
    total = sum(counts.values())
    return f"{total}: " + ", ".join(f"{number} {word}" for word, number in counts.items()) if total else "0"


def _tell_blobs(session: CliSession, value: dict[str, Any]) -> None:
    """Tells the user if the saved state refers to blobs that the file does not contain."""
    missing = len(value["blobs_missing"])
    if missing:
        session.narrate(
            f"{count(missing, 'blob')} that the state names {'is' if missing == 1 else 'are'} not in the file: "
            "keep a copy of one master's directory `blobs`, or save with --blobs"
        )


# ---------------------------------------------------------------- restore


@snapshot.command(
    "restore",
    examples=(
        "depalmactl snapshot restore lab.snap -f lab.yaml            # all masters that are on this machine",
        "depalmactl snapshot restore lab.snap -f lab.yaml --id m2    # one of them",
        "depalmactl snapshot restore lab.snap -f lab.yaml --force    # what is there is moved aside",
    ),
)
@click.argument("file", type=_FILE_OR_DIRECTORY, metavar="FILE")
@click.option(
    "-f",
    "--file",
    "cluster_file",
    required=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Read this cluster file. It may have 1, 3 or 5 masters, regardless of the saved cluster.",
)
@click.option("--id", "ids", multiple=True, metavar="ID", help="Prepare only this master. May be repeated.")
@click.option("--force", is_flag=True, help="If a master already has data, move it aside.")
@ABOVE
@click.pass_obj
def restore_command(
    session: CliSession, file: Path, cluster_file: Path, ids: tuple[str, ...], force: bool, above: int
) -> None:
    """Prepare masters to start from a snapshot.

    First stop all masters and agents, or a task could run twice. Then prepare every master from the same FILE before
    you start any of them. Tasks that were running when the snapshot was saved run again.

    FILE may also be an automatic backup, or a directory of them. `cluster restore` does all these steps over ssh.
    """
    from depalma.common import config
    from depalma.master.backup.choice import choose
    from depalma.master.backup.directory import DIRECTORY
    from depalma.master.backup.restoring import restore_masters, restore_secrets
    from depalma.master.backup.used_numbers import note_restore, numbered_above_all

    wanted = config.load(cluster_file)
    chosen, elsewhere = _chosen(wanted, ids)
    secrets = config.secrets_folder(cluster_file, wanted)
    places = [master.directory / DIRECTORY for master in wanted.masters]
    places += [Path(wanted.settings.backup_dir).expanduser()] if wanted.settings.backup_dir else []
    # All masters must begin with equal states, and the machines of the others may find other backups in these places.
    choice = choose(file, wanted.cluster, session.warn, [] if elsewhere else places)
    if choice.alternative:
        session.warn(choice.alternative)
    choice = dataclasses.replace(choice, above=max(choice.above, above))
    choice = numbered_above_all(choice, wanted, secrets, chosen, session.warn)
    session.narrate(f"restoring {choice.path}")
    done = restore_masters(choice, wanted, chosen, session.warn, force=force)
    # The file of `master recover` has only a state, and its cluster goes on with the secrets that are left.
    if not secrets.exists() and (choice.secrets or choice.cluster_file):
        restore_secrets(choice, cluster_file, session.narrate)
        if elsewhere:
            session.narrate(f"copy {secrets} to the machines of {listed(elsewhere)} first")
    note_restore(secrets, chosen, done.next_job, session.warn)
    value = {**_fields(done), "elsewhere": elsewhere}
    if session.structured:
        show_value(session, value, [], key="index")
    else:
        show_rows(session, value["masters"], _MASTER_COLUMNS, key="id")
    if users := [user.name for user in choice.access.people if user.tokens]:
        session.narrate(f"tokens are valid for {listed(users, limit=10)}; repeat revocations that the copy missed")
    _advise(session, done, f"{choice.path} -f {cluster_file}{f' --above {above}' if above else ''}", elsewhere)


def _chosen(config: ClusterConfig, ids: Sequence[str]) -> tuple[list[str], list[str]]:
    """Returns the masters to prepare here, and those that have to be prepared on other machines."""
    known = [master.id for master in config.masters]
    for master_id in ids:
        if master_id not in known:
            raise failures.Failure(
                f"no master {master_id!r} in the cluster file; there are: {listed(known)}",
                exit_code=failures.NOT_FOUND,
                code="unknown_master",
            )
    chosen = [master.id for master in config.masters if (master.id in ids if ids else is_here(master.host))]
    if not chosen:
        raise failures.Failure(
            f"none of the masters' addresses is this machine's ({listed(master.host for master in config.masters)}); "
            "say which one this is by --id",
            code="not_here",
        )
    return chosen, [master_id for master_id in known if master_id not in chosen]


def is_here(host: str) -> bool:
    """Returns whether a name or address belongs to this machine, which is so if a socket can be bound to it."""
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind, protocol) as probe:
            probe.bind(address)
    except OSError:
        return False
    return True


def _advise(session: CliSession, done: RestoreResult, arguments: str, elsewhere: list[str]) -> None:
    """Prints the result of a restore, which data it lacks, and what the user has to do next."""
    session.narrate(
        f"restored to entry {done.index} of term {done.term}; {count(done.requeued, 'task')} that ran will run again; "
        f"new jobs begin with {done.next_job}"
    )
    missing = sorted({digest for master in done.masters for digest in master.blobs_missing})
    if missing:
        session.warn(
            f"{count(len(missing), 'blob')} that the state names are in no directory here: "
            "tasks that need them will wait or fail; copy `blobs` of an old master, or restore a file with blobs"
        )
    list_closed(session, done.closed)
    advise_on_hosts(session, done.only_on_hosts)
    if elsewhere:
        session.narrate(
            f"before any master starts, prepare {listed(elsewhere)} too, each on its machine: "
            f"depalmactl snapshot restore {arguments} --id {elsewhere[0]}"
        )
    if not elsewhere:
        session.narrate("start the masters, then the agents")
