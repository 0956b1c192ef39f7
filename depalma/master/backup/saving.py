"""Makes a backup from the files of a master, which may be running. Everything blocks."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import IO

import msgspec
from msgspec.structs import replace

from depalma.common.blob_files.chunked_files import manifest_path, verify_file
from depalma.common.config import ClusterConfig
from depalma.common.security.secret_files import files_of_master
from depalma.master.audit.files import file_names
from depalma.master.backup.databases import DatabaseFailed, export_archive, export_history
from depalma.master.backup.directory import BackupDirectory
from depalma.master.backup.manifest import ChunkedBlob, Manifest, manifest_of
from depalma.master.backup.snapshot_inspection import load, owners_of
from depalma.master.blobs.attached import attachments_of, durable_blobs_of, table_at
from depalma.master.blobs.store import blob_path
from depalma.master.state.cluster_state import ClusterState
from depalma.model.data.attachments import Table
from depalma.model.data.digests import BadBlob, is_chunked

#: Stores a file in a backup, and returns its digest.
Add = Callable[[bytes], str]


class NewBackup:
    """Collects one backup. Anything but the snapshot that cannot be read is left out, and named in `lacks`."""

    def __init__(self, directory: BackupDirectory, config: ClusterConfig, master_id: str, secrets: Path) -> None:
        self.lacks: list[str] = []
        self._backups = directory
        self._config = config
        self._master_id = master_id
        self._directory = config.master(master_id).directory
        self._secrets = secrets
        self._chunked: dict[str, ChunkedBlob] = {}
        self._previous = next(iter(directory.manifests()), None)
        self._was_on_hosts = set(self._previous.blobs_on_hosts if self._previous else ())
        self.unread: set[str] = set()  #: blobs that may name attachments, and have yet to be fetched

    def save(self, snapshot: IO[bytes], at: float) -> Manifest:
        """Stores the snapshot and the master's other files, and returns the manifest, which is not yet committed.

        The stored snapshot is loaded first, which proves that it can be restored. Errors: Damaged, OSError.
        """
        directory = self._backups
        snapshot.seek(0)
        digest = directory.add(snapshot)
        state = load(directory.path(digest)).machine.state
        blobs, absent = self._blobs(state)
        owners = owners_of(state, absent, self._table)
        made = replace(
            manifest_of(state, self._config.cluster, self._master_id, at),
            snapshot=digest,
            blobs=blobs,
            chunked_blobs=self._chunked,
            blobs_on_hosts=tuple(dict.fromkeys(one for owner in owners for one in owner.blobs if is_chunked(one))),
            owners=owners,
            secrets=secrets_of(self._config, [self._master_id], self._secrets, directory.add_bytes),
            cluster_file=directory.add_bytes(cluster_file_of(self._config, state)),
        )
        if previous := self._previous:
            made = replace(made, archive=self._still_here(previous.archive), audit=self._still_here(previous.audit))
        made = with_records(made, self._directory, directory.add_bytes)
        self.lacks += made.unreadable
        named = (*made.archive.values(), *made.audit.values(), *made.secrets.values())
        chunked = (file for blob in self._chunked.values() for file in blob.files)
        files = filter(None, (digest, made.history, made.cluster_file, *named, *made.blobs, *chunked))
        return replace(made, sizes={file: directory.path(file).stat().st_size for file in files})

    def _blobs(self, state: ClusterState) -> tuple[tuple[str, ...], set[str]]:
        """Adds the blobs that the state refers to, and their attachments.

        Returns the digests of the unchunked ones, and of all that this master does not have.
        """
        named = durable_blobs_of(state)
        found = set(filter(self._add_blob, named))
        attached = attachments_of(state, self._table)
        found.update(filter(self._add_blob, attached - named))
        absent = (named | attached) - found
        if missing := sum(not is_chunked(digest) for digest in absent):
            self.lacks.append(f"{missing} of its blobs, which are missing or damaged on this master")
        return tuple(sorted(found - self._chunked.keys())), absent

    def _table(self, digest: str) -> Table:
        """Returns the attachments that a blob names, if this backup or the previous one has the blob."""
        blob = self._chunked.get(digest) or (self._previous.chunked_blobs.get(digest) if self._previous else None)
        path = self._backups.path(blob.data if blob else digest)
        if not path.exists():
            self.unread.add(digest)
        return table_at(path)

    def _add_blob(self, digest: str) -> bool:
        """Adds one blob of this master to the backup, and returns whether that succeeded.

        A chunked blob is reused from the previous backup if possible.
        """
        backups, path = self._backups, blob_path(self._directory / "blobs", digest)
        if not is_chunked(digest):
            return backups.link(path, digest)
        known = self._previous.chunked_blobs.get(digest) if self._previous else None
        if known and digest not in self._was_on_hosts and all(backups.size(file) is not None for file in known.files):
            self._chunked[digest] = known
        elif manifest_path(path).exists():
            with contextlib.suppress(BadBlob, FileNotFoundError):
                data = backups.link_new(path)
                verify_file(path, backups.progress)
                if data:
                    self._chunked[digest] = ChunkedBlob(data, backups.add_bytes(manifest_path(path).read_bytes()))
        return digest in self._chunked

    def _still_here(self, files: dict[str, str]) -> dict[str, str]:
        """Returns those files of an earlier backup, as names with digests, that are still stored."""
        return {name: digest for name, digest in files.items() if self._backups.size(digest) is not None}


def with_records(made: Manifest, directory: Path, add: Add) -> Manifest:
    """Adds the job archive, the audit log and the history in a master's directory, and returns the backup with them.

    The blocks and files that `made` names already are not read again, and they stay if the archive cannot be read.
    """
    archive, audit, history, unreadable = made.archive, {}, None, []
    try:
        blocks = export_archive(directory, made.archive)
        archive = {name: made.archive[name] if data is None else add(data) for name, data in blocks}
    except DatabaseFailed as error:
        unreadable.append(f"the latest archived jobs ({error})")
    for name in file_names(directory / "audit"):
        # The file has just got more entries. The latest ones are in the snapshot too.
        with contextlib.suppress(FileNotFoundError):
            audit[name] = made.audit.get(name) or add((directory / "audit" / name).read_bytes())
    try:
        data = export_history(directory)
        history = None if data is None else add(data)
    except DatabaseFailed as error:
        unreadable.append(f"the history ({error})")
    return replace(made, archive=archive, audit=audit, history=history, unreadable=tuple(unreadable))


def secrets_of(config: ClusterConfig, master_ids: Iterable[str], secrets: Path, add: Add) -> dict[str, str]:
    """Adds the secrets of these masters, unless `backup_secrets` is off, and returns their digests by name."""
    if not config.settings.backup_secrets:
        return {}
    paths = (secrets / name for master_id in master_ids for name in files_of_master(master_id))
    return {path.name: add(path.read_bytes()) for path in paths if path.exists()}


def cluster_file_of(config: ClusterConfig, state: ClusterState) -> bytes:
    """Returns the cluster file for a backup, without the hosts that have been removed from the cluster."""
    hosts = tuple(host for host in config.hosts if host.name not in state.removed)
    raw = msgspec.to_builtins(replace(config, hosts=hosts, secrets="./secrets"))
    raw["settings"] = config.settings.stated()
    return msgspec.yaml.encode(raw)
