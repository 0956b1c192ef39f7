"""Data on masters and hosts outlives a power cut of the whole lab, and a restore. The network has IPv6 only."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import sys
import zlib
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.cluster import ChaosCluster
from chaos.mounts import MountedFileSystems, power_cut
from chaos.network import Network
from chaos.shell import run
from chaos.waiting import wait_until
from depalma.agent.blobs.blob_cache import BlobCache
from tests.chaos.test_chaos_blobs import HOSTS, MIB, keepers
from tests.unit.blobs.test_chunked_blobs import store

NAMES = ["m1", *HOSTS]
SETTINGS = {"lease_s": 10.0, "max_blob_bytes": 3 * MIB, "master_data_bytes": 2**40, "host_data_bytes": 2**40}


def cut_power(cluster: ChaosCluster, mounts: MountedFileSystems) -> None:
    """Leaves of each machine's blobs only what has reached its disk."""
    cluster.signal(signal.SIGSTOP, *NAMES)
    for name in NAMES:
        power_cut(cluster.directory / f"{name}.img", cluster.directory / f"{name}.cut")
    cluster.kill(*NAMES)
    for name in NAMES:
        mounts.unmount(cluster.folder(name) / "blobs")
        mounts.disk(cluster.folder(name) / "blobs", cluster.directory / f"{name}.cut")
        (cluster.folder(name) / "blobs" / "boot").unlink(missing_ok=True)  # as if the id of the boot had changed


def ctl(*words: str | Path) -> None:
    run(sys.executable, "-m", "depalma.ctl", *map(str, words), timeout_s=120)


@pytest.mark.timeout(400)
def test_data_outlives_a_power_cut_and_a_restore(needs: Callable[..., None], unseen: None, tmp_path: Path) -> None:
    needs("mkfs.ext4")
    on_hosts = os.urandom(5 * MIB)
    values = [os.urandom(200_000), os.urandom(2 * MIB), on_hosts]
    with Network(NAMES, (6,)) as network, contextlib.closing(MountedFileSystems(tmp_path)) as mounts:
        cluster = ChaosCluster(network, tmp_path, masters=1, agents=3, settings=SETTINGS, forks=True)
        for name in NAMES:
            cluster.folder(name).mkdir(mode=0o700)
            mounts.disk(cluster.folder(name) / "blobs", tmp_path / f"{name}.img")
        with cluster.started() as client:
            client.pause_host("h1")
            wait_until(lambda: client.host("h1").state == "owner", within_s=60, what="the owner of h1 is there")
            after_cut = client.map(zlib.crc32, values, on_host="h1", hold=True)
            assert keepers(cluster) == ["h2", "h3"]
            client.unpause_host("h1")
            list(client.map(len, values, on_host="h1").results())  # into its cache, which is not synced
            assert any(f"was fetched from {host}" in cluster.log("h1") for host in ("h2", "h3"))

            cut_power(cluster, mounts)
            assert on_hosts not in map(Path.read_bytes, cluster.folder("h1").glob("blobs/cache/*"))
            assert keepers(cluster) == ["h2", "h3"]
            cluster.start("m1", "h1", "h2")
            after_cut.release()
            assert list(after_cut.wait(120).results()) == list(map(zlib.crc32, values))

            after_restore = client.map(zlib.crc32, [on_hosts], hold=True).id
            ctl("--masters", *cluster.urls, "--token-file", cluster.token_file, "snapshot", "save", tmp_path / "saved")
            cluster.kill("m1", "h1", "h2")
            mounts.unmount(cluster.folder("m1") / "blobs")
            shutil.rmtree(cluster.folder("m1"))
            ctl("snapshot", "restore", tmp_path / "saved", "-f", cluster.config, "--id", "m1")
            cluster.start("m1", "h3")
            with cluster.client(deadline_s=60) as restored:
                restored.job(after_restore).release()
                assert list(restored.job(after_restore).wait(120).results()) == [zlib.crc32(on_hosts)]


async def test_a_host_gives_its_cache_up_when_the_owner_fills_the_disk(unseen: None, tmp_path: Path) -> None:
    with contextlib.closing(MountedFileSystems(tmp_path)) as mounts:
        mounts.tmpfs(tmp_path / "disk", MIB)
        cache = BlobCache(tmp_path / "disk", budget_bytes=2**40)
        kept, cached = [await store(cache.chunked, os.urandom(1000)) for _ in range(2)]
        await cache.make_durable(kept)
        cache.evict()
        assert cache.chunked.sizes.keys() == {kept, cached}

        (tmp_path / "disk" / "film").write_bytes(bytes(shutil.disk_usage(tmp_path / "disk").free - MIB // 50))
        cache.evict()

        assert cache.chunked.sizes.keys() == {kept}
        assert cache.room_bytes() <= 0  # so the leader sends no further copy
        await cache.chunked.close()
