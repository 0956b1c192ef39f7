"""The patterns of `--each-file` match in a stored tree what `glob.glob` matches in its directory."""

from __future__ import annotations

import glob
import os
import random
from pathlib import Path

import pytest

from depalma.client.submission import job_fields
from depalma.client.submission.item_sources import local_files
from depalma.common.files.globs import matches
from depalma.common.files.trees import TreeIndex
from depalma.master.leader import file_matches
from depalma.master.leader.file_matches import NoFiles, task_paths
from tests.support.directories import write_files
from tests.support.seeds import SEED
from tests.unit.test_trees import Chunks

NAMES = ("a", "b", "a.txt", ".a", ".b.txt", "._a.txt", "c d")
PARTS = ("*", "*", "**", "**", "?", "a", ".a", ".*", "*.txt", "[ab]*", "[!a]*", "[.]a", "?a", "c d")


@pytest.fixture(autouse=True)
def _own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


def index_of(directory: Path) -> TreeIndex:
    chunks = Chunks()
    return TreeIndex(chunks.tree(chunks.add(directory)))


def fill(directory: Path, chance: random.Random, depth: int) -> None:
    directory.mkdir()
    for name in chance.sample(NAMES, chance.randint(depth, 5)):
        if depth and chance.random() < 0.6:
            fill(directory / name, chance, depth - 1)
        else:
            (directory / name).write_text(name)


@pytest.mark.parametrize("seed", range(SEED, SEED + 5))
def test_patterns_match_as_those_of_the_standard_library(tmp_path: Path, seed: int) -> None:
    chance, top = random.Random(seed), tmp_path / "top"
    fill(top, chance, 3)
    index = index_of(top)
    for _ in range(150):
        pattern = "/".join(chance.choices(PARTS, k=chance.randint(1, 4))) + chance.choice(("", "", "/"))
        found = glob.glob(pattern, root_dir=top, recursive=True)
        # It gives `a/` for `a/**` even if that is a file, which a shell does not.
        expected = {path.rstrip("/") for path in found if os.path.exists(f"{top}/{path}")}
        if f"/{pattern}".endswith(("/**", "/**/*")):
            expected = {path for path in expected if (top / path).is_file()}
        assert list(index.matching(pattern)) == sorted(expected), pattern


def test_a_directory_comes_whole_and_matches_within_each_other_are_refused(tmp_path: Path) -> None:
    write_files(tmp_path / "top", {"s.zarr/.zarray": b"1", "s.zarr/0/s": b"2", "s.txt": b"3"})
    index = index_of(tmp_path / "top")
    assert task_paths(index, "*") == ["s.txt", "s.zarr"]
    assert task_paths(index, job_fields._each_file("each_file", "data:d/./*/")[0].pattern) == ["s.zarr"]
    assert set(index.members_at(["s.zarr"])) == {"s.zarr", "s.zarr/.zarray", "s.zarr/0", "s.zarr/0/s"}
    with pytest.raises(NoFiles, match=r"'s\.zarr' matches, and so does 's\.zarr/0/s' within it"):
        task_paths(index, "**/s*")
    with pytest.raises(NoFiles, match="a wildcard matches no leading dot"):
        task_paths(index, "*/*zarray")


@pytest.mark.parametrize("pattern", ["**", "**/*", "d/**"])
def test_all_files_are_the_same_here_and_in_a_tree(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pattern: str
) -> None:
    monkeypatch.chdir(write_files(tmp_path / "top", {"d/a": b"", "d/.b": b"", "d/e/f": b""}))
    here = [path for (path,) in local_files(pattern).rows]
    assert here == task_paths(index_of(tmp_path / "top"), pattern) == ["d/a", "d/e/f"]


def test_too_many_matches_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_matches, "MAX_FILES", 1)
    write_files(tmp_path / "top", {"d/a": b"", "d/b": b""})
    with pytest.raises(NoFiles, match="or match their directories"):
        task_paths(index_of(tmp_path / "top"), "**")


def test_patterns_that_keep_or_send_files_take_hidden_ones() -> None:
    assert matches("out/.zarray", "out/*")
    assert matches(".cache/a/.b", "**")
