"""Archives and trees between today's code and that of 0.4, which must read them correctly or refuse them."""

from __future__ import annotations

import os
import pickle
from pathlib import Path

import pytest

from depalma.files import task_files, walker
from depalma.files.tree_packing import TreePacker, scan
from depalma.files.tree_unpacking import UnpackedTree
from depalma.files.writer import copy_project
from depalma.model.manifests import Manifest, chunk_hash
from tests.compat.mixed_cluster import MixedCluster, wait_until
from tests.compat.releases import Release, released, today
from tests.support import random_directories
from tests.support.directories import contents_of, write_files
from tests.support.random_directories import MIB, PORTABLE_NAMES, describe

pytestmark = pytest.mark.long

#: Both releases exchange the files `archive` and `tree`, which is a pickled list of chunks.
PRELUDE = """
import pickle
from pathlib import Path
from depalma.files import task_files, tree_packing, tree_unpacking, trees
from depalma.model.manifests import Manifest, chunk_hash

chunks = pickle.loads(Path("tree").read_bytes())
manifest = Manifest.of((chunk_hash(data), len(data)) for data in chunks)
"""
READ_ARCHIVE = "task_files.unpack(Path('archive'), Path('from archive'))"
READ_TREE = """
unpacked = tree_unpacking.UnpackedTree(manifest, Path("from tree"), Path("index"))
for numbers in (lambda: [len(manifest) - 1], lambda: unpacked.tree.index, unpacked.make_files):
    for number in numbers():
        unpacked.write(manifest[number], chunks[number])
unpacked.finish(read_only=False)
"""
WRITE_NEXT_VERSION = """
with open("archive", "wb") as file:
    task_files.write_archive(task_files.input_members(["d"]), file, as_checkpoint=True)
known, packer = {chunk_hash(data): data for data in chunks}, tree_packing.TreePacker(Path("d"))
for found in tree_packing.scan(Path("d")):
    packer.add(found)
manifest = packer.lay_out(trees.Tree(manifest, lambda chunk: known[chunk.hash]))
Path("tree").write_bytes(pickle.dumps([known.get(chunk.hash) or packer.read(chunk) for chunk in manifest]))
"""


@pytest.fixture
def old(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Release:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return released("0.4", tmp_path_factory)


def store(source: Path, *, compact: bool = False) -> None:
    with source.with_name("archive").open("wb") as file:
        task_files.write_archive(task_files.input_members([source], {}), file, compact=compact)
    packer = TreePacker(source, compact=compact)
    for found in scan(source):
        packer.add(found)
    source.with_name("tree").write_bytes(pickle.dumps(list(map(packer.read, packer.lay_out()))))


def hashes_in(directory: Path) -> dict[str, str | None]:
    return {name: facts.get("contents") for name, facts in describe(str(directory)).items()}


def test_0_4_gets_the_contents_of_hard_links_and_sparse_files(old: Release, tmp_path: Path) -> None:
    random_directories.make(f"{tmp_path}/d", 1, PORTABLE_NAMES)
    store(tmp_path / "d")

    old.run("-c", PRELUDE + READ_TREE + READ_ARCHIVE, folder=tmp_path)

    assert hashes_in(tmp_path / "from tree") == hashes_in(tmp_path / "from archive/d") == hashes_in(tmp_path / "d")


@pytest.mark.parametrize("novelty", ["odd name", "hard link", "holes"])
def test_0_4_refuses_what_it_cannot_restore(old: Release, tmp_path: Path, novelty: str) -> None:
    source = write_files(tmp_path / "d", {"\udcff" if novelty == "odd name" else "a": b"1" * MIB})
    if novelty == "hard link":
        os.link(source / "a", source / "b")
    if novelty == "holes":
        os.truncate(source / "a", 5 * MIB)
    store(source, compact=True)

    for program in (READ_ARCHIVE, READ_TREE):
        assert "ArchiveError" in old.run("-c", PRELUDE + program, folder=tmp_path, code=1).stderr


def test_what_0_4_stores_opens_even_as_a_layer_on_a_tree_of_today(old: Release, tmp_path: Path) -> None:
    source = write_files(tmp_path / "d", {"a": b"old", "deep/large": b"1" * 9000, "packed": bytes(4000)})
    os.link(source / "a", source / "b")
    store(source)
    (source / "a").unlink()
    write_files(source, {"a": b"new"})
    os.utime(source / "a", (1.5, 1.5))

    old.run("-c", PRELUDE + WRITE_NEXT_VERSION, folder=tmp_path)

    task_files.unpack(tmp_path / "archive", tmp_path / "from archive")
    chunks = pickle.loads((tmp_path / "tree").read_bytes())
    manifest = Manifest.of((chunk_hash(data), len(data)) for data in chunks)
    unpacked = UnpackedTree(manifest, tmp_path / "on host", tmp_path / "index", read_only=True)
    for numbers in (lambda: [len(manifest) - 1], lambda: unpacked.tree.index, unpacked.make_files):
        for number in numbers():
            unpacked.write(manifest[number], chunks[number])
    unpacked.finish()
    copy_project(str(unpacked.directory), walker.walk(str(unpacked.directory)), f"{tmp_path}/copy")
    assert len(unpacked.tree.layers) == 2
    assert contents_of(tmp_path / "copy") == contents_of(tmp_path / "from archive/d") == contents_of(source)
    assert (tmp_path / "from archive/d/a").stat().st_mtime == 1.5
    assert (tmp_path / "copy/a").stat().st_mode & 0o777 == 0o644
    assert len({facts["time"] for facts in describe(f"{tmp_path}/copy").values()}) == 1


def test_nothing_is_compact_beside_an_agent_of_0_4_and_its_upgrade_brings_the_times(
    old: Release, tmp_path: Path
) -> None:
    source = write_files(tmp_path / "d", {"a": os.urandom(MIB)})
    os.link(source / "a", source / "b")
    os.utime(source / "a", (7, 7))
    with MixedCluster(tmp_path, today(), masters=1, agents=2) as cluster, cluster.client() as client:
        cluster.start(today(), "m1", "h1")
        cluster.start(old, "h2")
        wait_until(lambda: client.get("/v1/masters")["feature_level"] > 4, what="the feature level rises")
        client.add_data("d", source)

        def run(line: str, host: str, **options: str):
            return client.command(["sh", "-c", line], data="d", on_host=host, **options).wait(60)

        assert run("cp -a d/* ckpt", "h1", checkpoint="ckpt").view().checkpoint.size_bytes > 2 * MIB
        assert run("stat -c %s d/b", "h2").logs() == f"{MIB}\n"
        cluster.exchange("h2", today())
        assert run("stat -c '%Y %h' d/b", "h2").logs() == "7 2\n"
