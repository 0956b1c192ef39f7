"""Has a release back up the cluster that it has stored, in each way that it offers, for later releases to restore.

    python -m tests.compat.make_backups RELEASE

adds `backups.tar.xz` to the release's directory in `tests/compat/stored`. Run it after `make_stored`.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import sys
import tarfile

from tests.compat.make_stored import SCRATCH
from tests.compat.packing import BACKUPS, unpack
from tests.compat.releases import source_of, stored_by
from tests.compat.stored_cluster import CALM, CLUSTER_FILE, MASTERS, StoredCluster, alone, wait_until


def without_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return entry


def main(version: str) -> None:
    shutil.rmtree(SCRATCH, ignore_errors=True)
    (directory := SCRATCH / "cluster").mkdir(parents=True)
    os.environ |= {"PYTHONPATH": str(source_of(version, SCRATCH / "source")), "USER": "ada", "LOGNAME": "ada"}
    unpack(stored_by(version), "journal", directory)
    config = json.loads((directory / CLUSTER_FILE).read_text())
    saves_by_itself = version != "0.1"  # which has only `snapshot save`
    config["settings"] |= CALM | ({"backup_every_s": 5} if saves_by_itself else {})
    (directory / CLUSTER_FILE).write_text(json.dumps(config))
    with alone(), contextlib.chdir(directory), StoredCluster(directory) as cluster:
        cluster.start(*MASTERS)
        cluster.get("/v1/order")
        cluster.start("h1")  # It holds the data for which the masters had no room.
        wait_until(lambda: cluster.get("/v1/hosts/h1")["last_seen_s"] is not None)
        cluster.ctl("snapshot", "save", "saved.snap", "--blobs")
        if saves_by_itself:
            wait_until(lambda: list(directory.glob("m1/backups/*.backup")))
    with tarfile.open(stored_by(version) / BACKUPS, "w:xz", preset=9) as archive:
        archive.add(directory / "saved.snap", "saved.snap", filter=without_owner)
        if saves_by_itself:
            archive.add(directory / "m1" / "backups", "automatic", filter=without_owner)
    shutil.rmtree(SCRATCH)


if __name__ == "__main__":
    main(sys.argv[1])
