"""Creates the directories of masters from a saved snapshot, or from the files of one surviving master."""

from __future__ import annotations

import asyncio
import os
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Container, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

from msgspec import Struct, structs

from depalma import __version__
from depalma.common.blob_files.chunked_files import manifest_path, verify_file
from depalma.common.blob_files.errors import NoRoom
from depalma.common.config import ClusterConfig
from depalma.common.files.durable import sync_to_disk
from depalma.consensus import recovery, snapshot_format
from depalma.consensus.disk import FileDisk
from depalma.consensus.identity import ReplicaIdentity
from depalma.consensus.snapshot_format import Header
from depalma.errors import DepalmaError
from depalma.master.backup.access import Closed, close_all, impose
from depalma.master.backup.errors import Damaged, DirectoryOccupied, converted_errors
from depalma.master.backup.manifest import manifest_of
from depalma.master.backup.saved_file import SavedFileWriter
from depalma.master.backup.secrets_removal import NO_STATE_HASH
from depalma.master.backup.snapshot_inspection import Loaded, load, owners_of
from depalma.master.backup.spans import Blob, Span
from depalma.master.blobs.attached import attachments_of, durable_blobs_of, table_at
from depalma.master.blobs.store import BlobStore, blob_path
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.snapshot.new_cluster import NUMBERS_JUMP, first_job_after
from depalma.model.data.digests import BadBlob, is_chunked
from depalma.model.data.manifests import Chunk, Manifest

#: The directories of the log and of the blobs in a master's directory.
_RAFT, _BLOBS = "raft", "blobs"
_BLOB_LIMIT_BYTES = 1 << 62


class PreparedDirectory(Struct, frozen=True, kw_only=True):
    """A master's directory that was created."""

    id: str
    directory: str
    moved_aside: str  #: where the previous contents are now; empty = there were none
    blobs_missing: tuple[str, ...]  #: referenced by the state, but not there


class RestoreResult(Struct, frozen=True, kw_only=True):
    """What `restore` did."""

    masters: tuple[PreparedDirectory, ...]
    index: int
    term: int
    requeued: int  #: attempts that were running when the snapshot was taken
    next_job: int
    only_on_hosts: tuple[str, ...] = ()  #: the data sets and jobs with blobs that only hosts had, and were not restored
    closed: tuple[Closed, ...] = ()


class RecoverResult(Struct, frozen=True, kw_only=True):
    """What `recover` did, or would do. Commands are numbered from 1 in the order of the log."""

    id: str
    directory: str
    committed_to: int  #: the last command that this master knew to be committed
    kept_to: int  #: the last command in its log; those in between are kept, whether they were acknowledged or not
    lost_from: int  #: acknowledged commands from this number on, if any, are lost
    last_entry: int  #: index of the last log entry
    term: int  #: the last term that this master knew
    saved: str = ""  #: the file from which the other masters of the cluster file are restored
    founded: RestoreResult | None = None


class Additions(Struct, frozen=True):
    """What a backup has besides its snapshot."""

    blobs: dict[str, Blob] = {}
    above: int = 0  #: new jobs begin above this id
    amend: Callable[[ClusterState], None] | None = None  #: called when nothing runs in the state any more
    blobs_on_hosts: tuple[str, ...] = ()  #: these are left out if a disk has no room for them


_NO_ADDITIONS = Additions()


def load_whole(snapshot: Span) -> Loaded:
    """Loads a snapshot, and refuses one whose secrets were removed, since that cannot be restored.

    Errors: Damaged, DepalmaError, OSError.
    """
    loaded = load(snapshot.path, snapshot.offset)
    if loaded.machine.state_hash == NO_STATE_HASH:
        raise DepalmaError(
            f"{snapshot.path} was saved --for-others, without commands and secrets; restore a whole snapshot"
        )
    return loaded


def restore(
    snapshot: Span, config: ClusterConfig, ids: Sequence[str], *, force: bool, additions: Additions = _NO_ADDITIONS
) -> RestoreResult:
    """Creates the directories of these masters so that they start with the state of a snapshot.

    With `force`, existing contents are moved aside; blobs stay where they are. Each directory is replaced completely or
    not at all. Errors: Damaged, DirectoryOccupied (nothing was changed), DepalmaError, OSError.
    """
    loaded = load_whole(snapshot)
    for master_id in ids:
        _check_free(_raft_directory(config, master_id), force)
    return _found(config, ids, loaded.machine, loaded.saved.header, "before-restore", additions)


def has_state(config: ClusterConfig, master_id: str) -> bool:
    """Returns whether a master has run in its directory. Errors: OSError."""
    return recovery.has_state(_raft_directory(config, master_id))


def last_job_in_state(config: ClusterConfig, master_id: str) -> int:
    """Returns the highest job id of a stopped master's state, or 0. Errors: as `recover`."""
    return _examine(config, master_id)[1].state.next_job - 1 if has_state(config, master_id) else 0


def set_aside(config: ClusterConfig, master_id: str) -> str:
    """Moves a master's Raft directory aside, and returns its new path, or "" if there was none.

    Errors: DirectoryOccupied, OSError.
    """
    directory = _raft_directory(config, master_id)
    if not directory.exists():
        return ""
    with _held(directory):
        return str(
            directory.rename(tempfile.mkdtemp(prefix=f"{_RAFT}.before-replace-{_stamp()}-", dir=directory.parent))
        )


def examine(config: ClusterConfig, master_id: str) -> RecoverResult:
    """Returns what `recover` would do. Errors: as `recover`."""
    return _examine(config, master_id)[0]


def recover(config: ClusterConfig, master_id: str) -> RecoverResult:
    """Starts the cluster of the cluster file anew, with the state that one master has on its disk.

    Everything in its log is kept; its old files are moved aside. Errors: DirectoryOccupied, DepalmaError for damaged
    files or an empty directory, OSError.
    """
    found, machine, header = _examine(config, master_id)
    made, saved = manifest_of(machine.state, config.cluster, master_id, time.time()), ""
    if len(config.masters) > 1:
        saved = os.path.join(found.directory, f"recovered-{_stamp()}.snap")
        with open(saved, "xb", opener=partial(os.open, mode=0o600)) as file:
            writer = SavedFileWriter(file)
            snapshot = writer.add_bytes(snapshot_format.encode(header, machine.snapshot()))
            _add_blobs(writer, Path(found.directory, _BLOBS), machine)
            writer.finish(structs.replace(made, snapshot=snapshot))
        sync_to_disk(Path(saved))
    # A restore does the same to the other masters, and all must begin with equal states.
    additions = Additions(above=made.last_job, amend=partial(impose, made.access))
    founded = _found(config, [master_id], machine, header, "before-recover", additions)
    return structs.replace(found, saved=saved, founded=founded)


def _add_blobs(writer: SavedFileWriter, directory: Path, machine: ClusterStateMachine) -> None:
    """Adds the blobs of a state to a saved file, as far as a master's directory has them."""
    with closing(BlobStore(directory)) as store:
        for digest in sorted(_named(machine, store)):
            if store.size(digest) is None:
                continue
            path, manifest = store.path(digest), b""
            if is_chunked(digest):
                try:
                    verify_file(path)
                except BadBlob as error:
                    raise Damaged(str(error)) from error
                manifest = manifest_path(path).read_bytes()
            writer.add_blob(digest, Span.whole(path).pieces(), manifest)


def _named(machine: ClusterStateMachine, store: BlobStore) -> set[str]:
    """Returns the digests of the durable blobs that the state refers to, and of their attachments."""
    return durable_blobs_of(machine.state) | attachments_of(machine.state, lambda digest: table_at(store.path(digest)))


def _examine(config: ClusterConfig, master_id: str) -> tuple[RecoverResult, ClusterStateMachine, Header]:
    """Replays a stopped master's log. Returns what a recovery would keep, the resulting state, and its header."""
    directory = _raft_directory(config, master_id)
    if not recovery.has_state(directory):
        raise DepalmaError(
            f"{directory} holds no state of a master, so there is nothing to recover; check --id and `dir`"
        )
    machine = ClusterStateMachine()
    with _held(directory) as disk, converted_errors():
        contents = recovery.read_directory(disk, machine)
    header = Header(contents.last_index, contents.term, contents.sequence, config.cluster, __version__)
    found = RecoverResult(
        id=master_id,
        directory=str(directory.parent),
        committed_to=contents.committed,
        kept_to=contents.sequence,
        lost_from=contents.sequence + 1,
        last_entry=contents.last_index,
        term=contents.term,
    )
    return found, machine, header


def _found(
    config: ClusterConfig,
    ids: Sequence[str],
    machine: ClusterStateMachine,
    header: Header,
    suffix: str,
    additions: Additions,
) -> RestoreResult:
    """Turns a saved state into the first state of a new cluster, and creates the masters' directories with it.

    The result is deterministic, so masters that are restored on different machines get the same state.
    """
    founding, saved_version = header, machine.state.version
    requeued, first_job = 0, first_job_after(max(additions.above, machine.state.next_job - 1))
    while machine.state.next_job < first_job:  # more than once if the clusters of other restores have used numbers up
        requeued += machine.begin_anew("the cluster began anew with a saved state")
    for _ in range((machine.state.version - saved_version) // NUMBERS_JUMP):
        founding = recovery.new_cluster_header(founding, cluster=config.cluster, sequence=machine.state.version)
    closed = close_all(machine.state)
    if additions.amend is not None:
        additions.amend(machine.state)
    on_hosts = set(additions.blobs_on_hosts)
    prepared = [_prepare(config, master_id, founding, machine, suffix, additions.blobs, on_hosts) for master_id in ids]
    left_out = on_hosts.intersection(*(master.blobs_missing for master in prepared))
    store = config.master(ids[0]).directory / _BLOBS
    owners = owners_of(machine.state, left_out, lambda digest: table_at(blob_path(store, digest)))
    return RestoreResult(
        masters=tuple(
            structs.replace(master, blobs_missing=tuple(one for one in master.blobs_missing if one not in on_hosts))
            for master in prepared
        ),
        index=founding.index,
        term=founding.term,
        requeued=requeued,
        next_job=machine.state.next_job,
        only_on_hosts=tuple(owner.name for owner in owners if owner.blobs),
        closed=closed,
    )


# ---------------------------------------------------------------- one directory


def _raft_directory(config: ClusterConfig, master_id: str) -> Path:
    return config.master(master_id).directory / _RAFT


def _check_free(directory: Path, force: bool) -> None:
    """Raises DirectoryOccupied if a master runs in the directory, or has a state there and `force` is not set."""
    if not directory.exists():
        return
    with _held(directory):
        pass
    if recovery.has_state(directory) and not force:
        raise DirectoryOccupied(
            f"{directory} already has the state of a master; --force moves it aside and continues. Nothing was changed"
        )


@contextmanager
def _held(directory: Path) -> Iterator[FileDisk]:
    """Locks a Raft directory for the block. Errors: DirectoryOccupied if a master runs in it."""
    with converted_errors(), recovery.locked(directory) as disk:
        yield disk


def _prepare(
    config: ClusterConfig,
    master_id: str,
    founding: Header,
    machine: ClusterStateMachine,
    suffix: str,
    blobs: Mapping[str, Blob],
    on_hosts: Container[str],
) -> PreparedDirectory:
    """Creates one master's directory. The blobs are stored first, so that the state never refers to missing ones."""
    directory = config.master(master_id).directory
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    missing = asyncio.run(_store(directory / _BLOBS, blobs, machine, on_hosts))
    with _held(directory / _RAFT), converted_errors():
        aside = recovery.create_directory(
            directory / _RAFT,
            ReplicaIdentity(master_id, config.cluster),
            founding,
            machine.snapshot(),
            aside=f"{suffix}-{_stamp()}",
        )
    return PreparedDirectory(
        id=master_id, directory=str(directory), moved_aside=str(aside or ""), blobs_missing=tuple(sorted(missing))
    )


async def _store(
    directory: Path, blobs: Mapping[str, Blob], machine: ClusterStateMachine, on_hosts: Container[str]
) -> set[str]:
    """Copies blobs into a master's directory; returns the referenced ones that are still missing.

    Those that were `on_hosts` are left out if there is no room, since the masters may never have had room for them.
    """
    store = BlobStore(directory)
    try:
        for digest, (data, manifest) in blobs.items():
            if manifest is not None:
                try:
                    await store.chunked.begin(Manifest(manifest.read_bytes(), digest), (), partial(_read_chunk, data))
                    await store.chunked.finish(digest)
                except NoRoom:
                    if digest not in on_hosts:
                        raise
            elif store.size(digest) is None:
                await store.put(_stream(data.pieces()), digest, _BLOB_LIMIT_BYTES)
        return {digest for digest in _named(machine, store) if store.size(digest) is None}
    except BadBlob as error:
        raise DepalmaError(f"the blobs cannot be restored: {error}") from error
    finally:
        store.close()


async def _stream(chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
    """Wraps an iterator of chunks as the asynchronous stream that `BlobStore.put` takes."""
    for chunk in chunks:
        yield chunk


def _read_chunk(data: Span, chunk: Chunk) -> bytes:
    return data.read(chunk.offset, chunk.size_bytes)


def _stamp() -> str:
    return time.strftime("%Y%m%d-%H%M%S")
