"""Homes count towards a host's budget, and only their unused caches are evicted."""

from __future__ import annotations

import os
from pathlib import Path

from depalma.agent.blobs.blob_cache import BlobCache
from depalma.agent.sandboxes.homes import Homes
from tests.support.directories import write_files

SIZE = 64 * 1024
DATA = os.urandom(SIZE)


async def test_the_oldest_cache_of_an_absent_user_goes_and_other_files_stay(tmp_path: Path) -> None:
    (tmp_path / "trash").mkdir()
    files = dict.fromkeys([".cache/old/a/weights", ".cache/new/wheel", "notes"], DATA)
    for user in ("ann", "bob"):
        (tmp_path / "people" / user).mkdir(parents=True)
    ann, bob = (write_files(tmp_path / "people" / user / "home", files) for user in ("ann", "bob"))
    os.utime(bob / ".cache/old/a/weights", (1, 1))
    os.utime(ann / ".cache/old/a/weights", (2, 2))
    cache = BlobCache(tmp_path, 5 * SIZE)
    homes = Homes(tmp_path, cache, is_in_use=lambda user: user == "bob")

    await homes.measure()

    assert (os.listdir(ann / ".cache"), len(os.listdir(bob / ".cache"))) == (["new"], 2)
    assert homes.sizes() == {"ann": 2 * SIZE, "bob": 3 * SIZE}
    assert cache.room_bytes() == 3 * SIZE
    cache.evict(is_short=lambda: True)
    assert sorted(path.name for path in ann.rglob("*")) == [".cache", "notes"]


async def test_a_cache_that_its_user_has_moved_and_linked_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "trash").mkdir()
    (tmp_path / "people/ann").mkdir(parents=True)
    home = write_files(tmp_path / "people/ann/home", {".cache/pip/wheel": DATA})
    cache = BlobCache(tmp_path, 5 * SIZE)
    await Homes(tmp_path, cache, is_in_use=lambda _: False).measure()
    (home / ".cache").rename(tmp_path / "elsewhere")
    (home / ".cache").symlink_to(tmp_path / "elsewhere")

    cache.evict(is_short=lambda: True)

    assert (tmp_path / "elsewhere/pip/wheel").exists()
