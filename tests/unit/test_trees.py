"""Directories become trees and directories again; versions share chunks; damaged trees write nothing outside."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import mmap
import os
import random
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from chaos.waiting import wait_until
from depalma.common.files import tree_packing
from depalma.common.files.tree_packing import BaseIsGone, Purpose, TreePacker, scan
from depalma.common.files.tree_unpacking import UnpackedTree
from depalma.common.files.trees import LARGE_BYTES, MAX_LAYERS, Contents, Entry, Kind, Tree, fingerprint_of
from depalma.common.files.unseen_writes import LOCAL_DISKS, devices_of
from depalma.errors import ArchiveError
from depalma.model.data.manifests import Manifest, chunk_hash
from tests.support import random_directories
from tests.support.directories import contents_of, write_files
from tests.support.random_directories import describe


@pytest.fixture(autouse=True)
def _own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


@pytest.fixture
def on_disk() -> Iterator[Path]:
    """A directory whose times the cache trusts. `tmp_path` may be on tmpfs."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        yield Path(name)


def packer_of(directory: Path, **options: Any) -> TreePacker:
    packer = TreePacker(directory, **options)
    for found in scan(directory):
        packer.add(found)
    return packer


def snapshot_of(directory: Path) -> Manifest:
    return packer_of(directory, purpose="snapshot").lay_out()


class Chunks(dict[bytes, bytes]):
    """Chunks by their hashes."""

    sent_bytes = 0  #: by the last `add`

    def tree(self, manifest: Manifest) -> Tree:
        return Tree(manifest, lambda chunk: self[chunk.hash])

    def add(self, directory: Path, former: Manifest | None = None, **options: Any) -> Manifest:
        packer = packer_of(directory, **options)
        manifest = packer.lay_out(self.tree(former) if former else None)
        new = {chunk.hash: packer.read(chunk) for chunk in manifest if chunk.hash not in self}
        self.sent_bytes = len(manifest.encoded) + sum(map(len, new.values()))
        self.update(new)
        return manifest

    def add_raw(self, chunks: list[bytes]) -> Manifest:
        self.update({chunk_hash(data): data for data in chunks})
        return Manifest.of((chunk_hash(data), len(data)) for data in chunks)

    def unpack(self, manifest: Manifest, target: Path) -> UnpackedTree:
        unpacked = UnpackedTree(manifest, target, target.with_suffix(".index"))
        for numbers in (lambda: [len(manifest) - 1], lambda: unpacked.tree.index, unpacked.make_files):
            for number in numbers():
                unpacked.write(manifest[number], self[manifest[number].hash])
        unpacked.finish()
        return unpacked


def change_something(root: Path, rng: random.Random) -> None:
    directory = rng.choice(sorted(Path(found) for found, _, _ in os.walk(root)))
    path = directory / rng.choice(["a", "a.b", "A", "é b", "-"])
    shutil.rmtree(path, ignore_errors=True)
    path.unlink(missing_ok=True)
    kind = rng.choice(["file", "file", "directory", "link", "nothing"])
    if kind == "file":
        path.write_bytes(rng.randbytes(rng.choice([0, 1, LARGE_BYTES - 1, LARGE_BYTES, 700_000])))
        path.chmod(rng.choice([0o644, 0o755]))
    elif kind == "directory":
        path.mkdir()
    elif kind == "link":
        path.symlink_to(rng.choice(["missing", ".", "/no/such/place"]))


@pytest.mark.parametrize("seed", range(4))
def test_every_version_of_a_changing_directory_comes_back_as_it_was(tmp_path: Path, seed: int) -> None:
    rng, chunks, manifest = random.Random(seed), Chunks(), None
    source = write_files(tmp_path / "source", {f"steady{n}": rng.randbytes(4000) for n in range(seed * 12)})
    for version in range(MAX_LAYERS + 4):
        manifest = chunks.add(source, manifest)
        unpacked = chunks.unpack(manifest, tmp_path / f"v{version}")

        assert contents_of(unpacked.directory) == contents_of(source)
        assert unpacked.is_complete()
        assert not unpacked.missing(range(len(manifest)))
        assert chunks.add(source, manifest).digest == manifest.digest

        for _ in range(2):
            change_something(source, rng)
        if rng.random() < 0.3:  # as on another machine
            shutil.rmtree(tmp_path / "cache")


@pytest.mark.parametrize("size_bytes", [200, LARGE_BYTES])
def test_scattered_changes_of_one_percent_send_less_than_three(tmp_path: Path, size_bytes: int) -> None:
    rng, chunks = random.Random(1), Chunks()
    source = write_files(tmp_path / "source", {f"{n:04}": rng.randbytes(size_bytes) for n in range(1000)})
    first = chunks.add(source)
    write_files(source, {f"{n:04}": rng.randbytes(size_bytes) for n in range(0, 1000, 100)})

    chunks.add(source, first)

    assert chunks.sent_bytes < 0.03 * 1000 * size_bytes


@pytest.mark.parametrize("purpose", ["data set", "snapshot"])
def test_unchanged_files_are_not_read_again(on_disk: Path, monkeypatch: pytest.MonkeyPatch, purpose: Purpose) -> None:
    if purpose == "data set" and on_disk.stat().st_dev not in (devices_of(LOCAL_DISKS) or ()):
        pytest.skip("this kernel has /var/tmp on neither ext4 nor XFS")
    monkeypatch.setattr(tree_packing, "_SETTLED_NS", 0)
    source = write_files(on_disk / "source", {"small": b"1", "deep/large": bytes(10_000)})
    digest, files = packer_of(source, purpose=purpose).lay_out().digest, list(scan(source))
    shutil.rmtree(source)
    packer = TreePacker(source, purpose)

    for found in reversed(files):
        packer.add(found)

    assert packer.lay_out().digest == digest


@pytest.mark.parametrize("lease_error", [0, errno.EINVAL], ids=["local disk", "NFS 3"])
def test_the_cache_does_not_hide_a_write_through_a_memory_map(
    on_disk: Path, monkeypatch: pytest.MonkeyPatch, lease_error: int
) -> None:
    def refuse(*_: int) -> None:
        raise OSError(lease_error, os.strerror(lease_error))

    if lease_error:
        monkeypatch.setattr(fcntl, "fcntl", refuse)
    monkeypatch.setattr(tree_packing, "_SETTLED_NS", 0)
    source = write_files(on_disk / "source", {"a": b"1"})
    with open(source / "a", "rb+") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:] = b"2"
        first = snapshot_of(source)
        mapped[:] = b"3"

    assert snapshot_of(source).digest != first.digest


@pytest.mark.parametrize("doubt", ["just written", "open for writing", "another file system", "a cache of 0.7"])
def test_a_file_of_a_data_set_is_read_again_in_any_doubt(
    on_disk: Path, monkeypatch: pytest.MonkeyPatch, doubt: str
) -> None:
    def stamp_of_0_7(_: TreePacker, status: os.stat_result) -> int:
        return hash((status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino, status.st_mode, False))

    monkeypatch.setattr(tree_packing, "_SETTLED_NS", 3600 * 10**9 if doubt == "just written" else 0)
    monkeypatch.setattr(tree_packing, "_WRITE_BACK_NS", 0)  # No age of a file makes up for a writer.
    source = write_files(on_disk / "source", {"a": b"1"})
    with open(source / "a", "rb+" if doubt == "open for writing" else "rb"), monkeypatch.context() as at_first:
        if doubt == "another file system":
            at_first.setattr(tree_packing, "LOCAL_DISKS", ())
        elif doubt == "a cache of 0.7":
            at_first.setattr(TreePacker, "_stamp", stamp_of_0_7)
        packer_of(source).lay_out()
    (found,) = scan(source)
    (source / "a").unlink()

    with pytest.raises(ArchiveError, match="was removed"):
        TreePacker(source).add(found)


@pytest.mark.parametrize("way", ["write", "map", "rename"])
def test_an_edit_of_a_data_set_is_seen_although_size_and_time_stay(
    on_disk: Path, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    source = write_files(on_disk / "source", {"a": b"1", "b": b"2"})
    for name in "ab":
        os.utime(source / name, ns=(0, 0))
    # Two seconds would only make the test slow. The kernel's clock has steps of 10 ms at most.
    monkeypatch.setattr(tree_packing, "_SETTLED_NS", 20_000_000)
    settled_ns = time.time_ns() + tree_packing._SETTLED_NS
    wait_until(lambda: time.time_ns() > settled_ns, within_s=5, what="the files have settled")
    chunks = Chunks()
    first = chunks.add(source)

    if way == "write":
        (source / "a").write_bytes(b"2")
    elif way == "map":
        with open(source / "a", "rb+") as file, mmap.mmap(file.fileno(), 0) as mapped:
            mapped[0] += 1
    else:
        (source / "b").rename(source / "a")
    os.utime(source / "a", ns=(0, 0))

    entries = {member.entry.name: member.entry for member in chunks.tree(chunks.add(source, first)).members()}
    assert entries["a"].fingerprint == fingerprint_of([chunk_hash(b"2")])


@pytest.mark.parametrize("purpose", ["data set", "own files", "snapshot"])
def test_a_file_is_read_even_if_no_time_shows_a_write(monkeypatch: pytest.MonkeyPatch, purpose: str) -> None:
    monkeypatch.setattr(tree_packing, "_SETTLED_NS", 0)
    with tempfile.TemporaryDirectory(dir="/dev/shm") as name:
        source = write_files(Path(name), {"a": b"1"})
        first = packer_of(source, purpose=purpose).lay_out()
        with open(source / "a", "rb+") as file, mmap.mmap(file.fileno(), 0) as mapped:
            mapped[0] += 1  # On tmpfs, a write to a page that was read before changes no time.

        assert packer_of(source, purpose=purpose).lay_out().digest != first.digest


def test_neither_a_damaged_cache_nor_a_restored_time_hides_an_edit(tmp_path: Path) -> None:
    source = write_files(tmp_path / "source", {"a": b"1"})
    first, before = snapshot_of(source), (source / "a").stat()
    write_files(source, {"a": b"2"})
    os.utime(source / "a", ns=(before.st_atime_ns, before.st_mtime_ns))
    second = snapshot_of(source)
    (cache,) = tmp_path.glob("cache/depalma/trees/*")
    cache.write_bytes(cache.read_bytes().replace(second[1].hash, first[1].hash))

    assert first.digest != second.digest == snapshot_of(source).digest


@pytest.mark.parametrize("size_bytes", [10, 10_000])
def test_a_file_that_changes_before_it_is_sent_is_named(tmp_path: Path, size_bytes: int) -> None:
    source = write_files(tmp_path / "source", {"busy": b"1" * size_bytes})
    packer = packer_of(source)
    manifest = packer.lay_out()
    write_files(source, {"busy": b"2" * size_bytes})

    with pytest.raises(ArchiveError, match="'busy' changed while it was read"):
        list(map(packer.read, manifest))


def test_a_version_can_be_sent_whole_if_the_former_one_is_lost(tmp_path: Path) -> None:
    chunks, source = Chunks(), write_files(tmp_path / "source", {"a": bytes(1000), "b": b"1"})
    former = chunks.tree(chunks.add(source))
    packer = packer_of(write_files(source, {"b": b"2"}))
    with pytest.raises(BaseIsGone):
        list(map(packer.read, packer.lay_out(former)))

    assert all(chunk_hash(packer.read(chunk)) == chunk.hash for chunk in packer.lay_out())


def test_links_are_made_relative_or_become_the_files_that_they_lead_to(tmp_path: Path) -> None:
    write_files(tmp_path, {"source/deep/a": b"1", "elsewhere": b"2"})
    chunks, source = Chunks(), tmp_path / "source"
    (source / "inside").symlink_to(source / "deep/a")
    (source / "outside").symlink_to("../elsewhere")
    os.mkfifo(source / "pipe")

    copy = chunks.unpack(chunks.add(source), tmp_path / "copy").directory

    assert contents_of(copy) == {"deep": None, "deep/a": (b"1", False), "inside": "deep/a", "outside": (b"2", False)}


def test_a_link_that_leads_out_through_another_becomes_its_file(tmp_path: Path) -> None:
    write_files(tmp_path, {"source/a": b"1", "elsewhere/settings": b"2"})
    chunks, source = Chunks(), tmp_path / "source"
    (source / "data").symlink_to("../elsewhere")
    (source / "settings").symlink_to("data/settings")

    assert contents_of(chunks.unpack(chunks.add(source), tmp_path / "copy").directory)["settings"] == (b"2", False)


@pytest.mark.parametrize("compact", [False, True])
@pytest.mark.parametrize("seed", range(10, 13))
def test_a_random_directory_comes_back_also_when_unpacking_is_repeated(
    tmp_path: Path, seed: int, compact: bool
) -> None:
    chunks = Chunks()
    random_directories.make(f"{tmp_path}/source", seed)
    manifest = chunks.add(tmp_path / "source", compact=compact)
    for _ in range(2):
        unpacked = chunks.unpack(manifest, tmp_path / "copy")

        assert describe(f"{tmp_path}/copy") == describe(f"{tmp_path}/source")
        assert unpacked.is_complete()
        assert not unpacked.missing(range(len(manifest)))


def test_a_resumed_download_overwrites_damage_where_zeros_belong(tmp_path: Path) -> None:
    chunks = Chunks()
    manifest = chunks.add(write_files(tmp_path / "source", {"a": bytes(10_000)}))

    chunks.unpack(manifest, write_files(tmp_path / "copy", {"a": b"x" * 20_000}))

    assert (tmp_path / "copy/a").read_bytes() == bytes(10_000)


def test_a_snapshot_keeps_its_digest_when_only_the_time_of_a_directory_changes(tmp_path: Path) -> None:
    chunks, source = Chunks(), write_files(tmp_path / "source", {"src/deep/a.py": b"1"})
    first = chunks.add(source, purpose="snapshot")
    os.utime(source / "src", (1, 1))

    copy = chunks.unpack(first, tmp_path / "copy").directory

    assert chunks.add(source, purpose="snapshot").digest == first.digest
    assert (copy / "src").stat().st_mtime_ns == (source / "src/deep/a.py").stat().st_mtime_ns


def file(name: str, size_bytes: int = 0) -> Entry:
    return Entry(name, Kind.FILE, size_bytes, fingerprint_of([chunk_hash(b"")]))


@pytest.mark.parametrize(
    ("entries", "words"),
    [
        ([file("../escaped")], "'..'"),
        ([Entry("a", Kind.LINK, link=".."), file("a/escaped")], "lies in no directory"),
        ([Entry("a", Kind.LINK, link="../escaped"), file("a")], "out of order"),
        ([Entry("a", Kind.LINK, link="\0")], "neither a file"),
        ([Entry("a", Kind.FILE, 0, b"of another file")], "'a' does not match its pack"),
        ([file(r"\x2e\x2e\x2fescaped")], "not escaped properly"),
        ([replace(file("a"), same_file="../copy.index")], "'..'"),
        ([Entry("a", Kind.LINK, link=".."), replace(file("b"), same_file="a/copy.index")], "not a file of the"),
        ([replace(file("a"), sparse_extents=((-1, 0),))], "holes do not match"),
        ([file("a", 5)], "a listing does not match its pack"),
        ([file("a", 1 << 50)], "does not match its chunks"),
    ],
)
def test_a_tree_with_bad_entries_is_refused(tmp_path: Path, entries: list[Entry], words: str) -> None:
    chunks = Chunks()
    manifest = chunks.add_raw(
        [msgspec.msgpack.encode(entries), b"P", msgspec.msgpack.encode(Contents("tree 1", [1], has_attributes=True))]
    )

    with pytest.raises(ArchiveError, match=words):
        chunks.unpack(manifest, tmp_path / "copy")

    assert not (tmp_path / "escaped").exists()


def test_random_bytes_in_the_index_give_no_other_error(tmp_path: Path) -> None:
    rng, chunks = random.Random(1), Chunks()
    sound = chunks.add(write_files(tmp_path / "source", {"d/small": b"1", "large": bytes(5000)}))
    for number in range(300):
        parts = [bytearray(chunks[chunk.hash]) for chunk in sound]
        part = rng.choice(parts[1:])
        part[rng.randrange(len(part))] = rng.randrange(256)
        with contextlib.suppress(ArchiveError):
            assert chunks.unpack(chunks.add_raw(list(map(bytes, parts))), tmp_path / str(number)).is_complete()
