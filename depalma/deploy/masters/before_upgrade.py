"""What `cluster up` runs over ssh on a master's machine before it replaces that master (deploy/rehearsal.py).

`python -m depalma.deploy.masters.before_upgrade ACTION CLUSTER ID` belongs to the new release, while the master may
still run the old one. It writes nothing that this master reads, and prints a `Rehearsal` as its last line.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import IO

import msgspec

from depalma import __version__
from depalma.client.http.connections import ConnectionPool
from depalma.client.http.transport import Endpoints
from depalma.client.routes import snapshot as snapshot_routes
from depalma.common import config as cluster_file
from depalma.common.config import ClusterConfig
from depalma.common.security.certificates import CA_FILE
from depalma.common.security.trust import Trust
from depalma.consensus import recovery
from depalma.consensus.snapshot_format import Header
from depalma.deploy.keeper import clusters_directory
from depalma.deploy.messages import REPLY_MARK, Rehearsal
from depalma.errors import DepalmaError, NoLeader
from depalma.master.backup.directory import BackupDirectory
from depalma.master.backup.errors import converted_errors
from depalma.master.backup.saving import NewBackup
from depalma.master.backup.snapshot_inspection import load
from depalma.master.state.machine import ClusterStateMachine
from depalma.model.machines.releases import RELEASE, is_served
from depalma.model.protocols.http_headers import UPGRADER

#: In a master's own directory. The master's hourly backups never replace this one.
DIRECTORY = "backup-before-upgrade"
_LEADER_WITHIN_S = 10.0
_READ_S = 60.0
_COPIES = 3


class OldMaster:
    """The files of a master that `cluster up` has started, and the cluster that it belongs to."""

    def __init__(self, cluster: str, master_id: str) -> None:
        file = clusters_directory() / cluster / f"master-{master_id}" / "cluster.yaml"
        self._id = master_id
        self._config: ClusterConfig = cluster_file.load(file)
        self._secrets = cluster_file.secrets_folder(file, self._config)
        self._directory = self._config.master(master_id).directory

    def rehearse(self, *, is_stopped: bool) -> Rehearsal:
        """Opens a copy of the master's log, and saves a backup. Errors: DepalmaError, OSError.

        If the cluster `is_stopped`, its data may be of this release already, and then needs no backup.
        """
        if not recovery.has_state(self._directory / "raft"):
            return Rehearsal()
        with tempfile.TemporaryDirectory(dir=self._directory, prefix=".rehearsal-") as scratch:
            machine, log = self._replay_copy(Path(scratch, "raft"))
            if is_stopped and machine.state.log_release == RELEASE:
                return Rehearsal(has_state=True)
            snapshot = Path(scratch, "snapshot")
            if is_stopped or not self._has_fetched(snapshot):
                header = Header(log.last_index, log.term, log.sequence, self._config.cluster, __version__)
                recovery.write_file(snapshot, header, machine.snapshot())
            del machine  # Two copies of a large state may not fit into memory.
            backups = BackupDirectory(self._directory / DIRECTORY)
            backups.create()
            began_s = time.monotonic()
            hosts = load(snapshot).machine.state.hosts.values()
            open_s = time.monotonic() - began_s
            backup = NewBackup(backups, self._config, self._id, self._secrets)
            with snapshot.open("rb") as file:
                made = backup.save(file, time.time())
        backups.commit(made)
        backups.keep_only([made])
        busy = [host for host in hosts if host.attempts and host.facts and not is_served(host.facts.version)]
        return Rehearsal(
            has_state=True,
            backup=str(backups.root.absolute()),
            backup_lacks=tuple(backup.lacks),
            open_s=open_s,
            lease_s=min((host.facts.lease_s for host in hosts if host.facts and host.facts.lease_s), default=0.0),
            busy_old_hosts=tuple(host.name for host in busy),
        )

    def _has_fetched(self, snapshot: Path) -> bool:
        """Downloads a snapshot if there is a leader. Its release writes that, and so can restore the backup too."""
        try:
            with snapshot.open("wb") as file:
                self.fetch_snapshot(file)
        except NoLeader:
            snapshot.unlink()
        return snapshot.exists()

    def _replay_copy(self, copy: Path) -> tuple[ClusterStateMachine, recovery.ReplicaFiles]:
        """Copies the log, and replays all of it. Errors: DepalmaError, OSError."""
        # A running master may replace its snapshot and drop entries while they are copied.
        for _ in range(_COPIES - 1):
            with contextlib.suppress(DepalmaError, OSError):
                return self._replay_one_copy(copy)
        return self._replay_one_copy(copy)

    def _replay_one_copy(self, copy: Path) -> tuple[ClusterStateMachine, recovery.ReplicaFiles]:
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(self._directory / "raft", copy)
        machine = ClusterStateMachine()
        with converted_errors(), recovery.locked(copy) as disk:
            log = recovery.read_directory(disk, machine)
        return machine, log

    def fetch_snapshot(self, into: IO[bytes] | None) -> None:
        """Has the leader write a snapshot, and downloads it if there is a file for it. Errors: DepalmaError."""
        config = self._config
        token = cluster_file.load_secrets(self._secrets, self._id).token
        trust = Trust(self._secrets / CA_FILE) if config.scheme == "https" else None
        endpoints = Endpoints([config.url(master) for master in config.masters], UPGRADER)
        with (
            contextlib.closing(ConnectionPool(endpoints, token, deadline_s=_LEADER_WITHIN_S, trust=trust)) as pool,
            contextlib.closing(
                pool.open_stream(snapshot_routes.download_request(), deadline_s=pool.deadline_s)
            ) as body,
        ):
            body.read_timeout(_READ_S)
            while into is not None and (data := body.read()):
                into.write(data)


def main(action: str, cluster: str, master_id: str) -> None:
    """Carries out `rehearse`, `rehearse-stopped` or `snapshot`, and prints the reply."""
    os.umask(0o077)
    reply = Rehearsal()
    try:
        master = OldMaster(cluster, master_id)
        if action == "snapshot":
            master.fetch_snapshot(None)
        else:
            reply = master.rehearse(is_stopped=action == "rehearse-stopped")
    except (DepalmaError, OSError) as error:
        reply = Rehearsal(problem=str(error))
    sys.stdout.buffer.write(b"\n" + REPLY_MARK.encode() + msgspec.json.encode(reply) + b"\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
