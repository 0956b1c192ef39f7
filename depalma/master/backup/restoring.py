"""Puts a backup back on this machine: the directories of masters, and the cluster file and secrets if they are lost."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from depalma.common import config as cluster_file
from depalma.common.config import ClusterConfig
from depalma.common.security import secret_files
from depalma.common.security.certificates import CA_FILE, CA_KEY_FILE
from depalma.errors import ConfigError
from depalma.master.backup.access import impose
from depalma.master.backup.choice import Choice, Tell
from depalma.master.backup.databases import DatabaseFailed, import_archive, import_history
from depalma.master.backup.manifest import Manifest
from depalma.master.backup.master_directories import Additions, RestoreResult, restore
from depalma.master.backup.spans import Span


def restore_masters(
    choice: Choice, config: ClusterConfig, ids: Sequence[str], warn: Tell, *, force: bool
) -> RestoreResult:
    """Creates the directories of these masters from a backup. Errors: as `master_directories.restore`.

    A failure to restore the archive, the history or the audit log is only a warning.
    """
    manifest, files = choice.manifest, choice.files
    additions = Additions(choice.blobs, choice.above, partial(impose, choice.access), manifest.blobs_on_hosts)
    done = restore(choice.snapshot, config, ids, force=force, additions=additions)
    for master in done.masters:
        try:
            _restore_records(manifest, files, Path(master.directory))
        except (DatabaseFailed, OSError) as error:
            warn(f"{master.id} lacks archived jobs or other records, and will ask the other masters: {error}")
    return done


def _restore_records(manifest: Manifest, files: dict[str, Span], directory: Path) -> None:
    """Restores what a master keeps outside the replicated state: the audit log, the history and the job archive."""
    (directory / "audit").mkdir(mode=0o700, exist_ok=True)
    for name, digest in manifest.audit.items():
        if digest in files:
            (directory / "audit" / name).write_bytes(files[digest].read_bytes())
    if manifest.history in files:
        import_history(directory, files[manifest.history].read_bytes())
    if manifest.archive:
        import_archive(directory, (files[each].read_bytes() for each in manifest.archive.values() if each in files))


def restore_cluster_file(choice: Choice, file: Path, tell: Tell) -> None:
    """Writes the cluster file of the backup to `file`.

    Errors: ConfigError if the backup has none, or if it lists a master that had left the cluster; OSError.
    """
    saved = choice.cluster_file
    if saved is None:
        raise ConfigError(f"{file}: there is no such file, and {choice.path} holds no cluster file; write one")
    _create(file, saved.read_bytes())
    tell(f"{file} was missing, and is taken from the backup")
    members = choice.access.masters
    if members and (former := [master.id for master in cluster_file.load(file).masters if master.id not in members]):
        advice = "put another in its place, then restore again"
        raise ConfigError(f"{file}: {', '.join(former)} had left the cluster, and may have been stolen; {advice}")


def restore_secrets(choice: Choice, file: Path, tell: Tell) -> None:
    """Takes the missing secrets of a cluster file from the backup, and generates those that the backup lacks too.

    Existing files are kept. Errors: ConfigError, OSError.
    """
    config = cluster_file.load(file)
    directory = cluster_file.secrets_folder(file, config)
    addresses = {master.id: master.host for master in config.masters}
    saved = choice.secrets
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if missing := sorted(name for name in saved if not (directory / name).exists()):
        for name in missing:
            _create(directory / name, saved[name].read_bytes())
        tell(f"{directory}: {', '.join(missing)} taken from the backup")
    networked = not all(host in ("localhost", "::1") or host.startswith("127.") for host in addresses.values())

    def prepare() -> set[str]:
        steps = secret_files.prepare(
            directory, config.cluster, addresses, renew_within_days=0, addresses=addresses, api_tls=networked
        )
        return {step.file for step in steps if step.action == "made"}

    try:
        new = prepare()
    except ConfigError:
        # No backup has the CA's key, without which no certificate can be issued. Only that case is mended here, with a
        # new CA.
        if (directory / CA_KEY_FILE).exists() or directory.stat().st_mode & 0o077:
            raise
        secret_files.add_new_ca(directory, config.cluster, endorsed=True)
        tell(f"no backup has {CA_KEY_FILE}: a new CA is made, which agents and clients follow")
        new = prepare()
    secret_files.sync(directory)
    if "token" in saved and saved["token"].read_bytes() != (directory / "token").read_bytes():
        new |= {"token", CA_FILE}
    if for_users := [str(directory / name) for name in ("token", CA_FILE) if name in new]:
        tell(f"users need the new {' and '.join(for_users)}; hosts that joined by string need a new `host invite`")


def _create(file: Path, data: bytes) -> None:
    """Writes a file atomically, with mode 0600."""
    descriptor, name = tempfile.mkstemp(dir=file.parent, prefix=f".{file.name}-")
    with os.fdopen(descriptor, "wb") as opened:
        opened.write(data)
    os.replace(name, file)
