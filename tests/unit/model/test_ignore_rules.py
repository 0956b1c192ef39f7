"""Patterns of an ignore file mean what they mean to Git, except where ignore_rules.py says otherwise."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from random import Random

import pytest

from depalma.common.files.archive import pack
from depalma.errors import ArchiveError
from depalma.model.data.ignore_rules import JUNK, IgnoreRules

FILES = (
    "a.py", "b.txt", "data/x.bin", "data/deep/x.bin", "data/keep.bin", "build/out.o", "src/build/out.o", "src/a.txt",
    "#odd", "!odd", "x[1].py", "x1.py", "sub/file", "sub/other/file", "a.b.c", ".hidden", "src/.hidden", "m.pyc",
    "ax/yb", "axb", "*.txt", "src/.git/config", "sub/build", "blank ", "two\nlines/.env",
)  # fmt: skip
NAMES = ("a", "b", "ab", "a.c", "b1", ".a", "a b", "*")
GLOBS = (*NAMES, "*", "**", "**", "?", "a*", "*b", "a**b", "*.c", "[ab]", "[!a]", "b[0-9]", "?b", "\\*", "[a")


def assert_git_agrees(root: Path, files: Sequence[str], ignore_files: Sequence[Sequence[str]]) -> None:
    """Compares every file and directory of a tree, for each of the ignore files."""
    for file in files:
        (root / file).parent.mkdir(parents=True, exist_ok=True)
        (root / file).touch()
    paths = {path.relative_to(root).as_posix() for path in root.rglob("*")}
    env = {**os.environ, "GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
    subprocess.run(["git", "init", "-q"], cwd=root, env=env, check=True)
    for lines in ignore_files:
        (root / ".gitignore").write_text("\n".join([*JUNK, *lines]))
        command = ["git", "check-ignore", "--no-index", "--stdin", "-z"]
        done = subprocess.run(command, cwd=root, env=env, input="\0".join(paths), capture_output=True, text=True)
        assert done.returncode in (0, 1), done.stderr  # 1: nothing is ignored

        rules = IgnoreRules(lines, ".gitignore")
        matched = {path for path in paths if rules.leaves_out(path, is_directory=(root / path).is_dir())}
        left_out = {path for path in paths if matched & {path, *map(str, PurePosixPath(path).parents)}}
        assert left_out == set(done.stdout.split("\0")[:-1]), lines


@pytest.mark.parametrize(
    "text",
    [
        "*.bin", "/data/*.bin", "data/**/x.bin", "data/", "build/", "build/  ", "/build", "*.bin\n!data/keep.bin",
        "**/deep", "data/**", "data/**\n!data/keep.bin", "src/*.txt\n# [z-a]\n\n", "\\#odd\n\\!odd", "x[0-9].py",
        "x[!2].py", "x?.py", "x\\[1].py", "sub/*", "sub/*/file", "*\n!*.py", "*\n!*/\n!*.bin", "!.hidden", "!src",
        "a.?.c", "**/file", "a**b", "\\*.txt", "blank\\ ", "x[1",
    ],
)  # fmt: skip
def test_git_leaves_out_the_same(tmp_path: Path, text: str) -> None:
    assert_git_agrees(tmp_path, FILES, [text.split("\n")])


def random_pattern(rng: Random) -> str:
    glob = "/".join(rng.choices(GLOBS, k=rng.choice((1, 1, 2, 3))))
    return rng.choice(("", "", "!")) + rng.choice(("", "", "/")) + glob + rng.choice(("", "", "/"))


@pytest.mark.parametrize("seed", range(4))
def test_git_agrees_on_random_patterns_and_trees(tmp_path: Path, seed: int) -> None:
    rng = Random(seed)
    paths = {"/".join(rng.choices(NAMES, k=rng.randint(1, 4))) for _ in range(40)}
    files = [path for path in paths if not any(other.startswith(path + "/") for other in paths)]
    ignore_files = [[random_pattern(rng) for _ in range(rng.randint(1, 6))] for _ in range(50)]

    assert_git_agrees(tmp_path, files, ignore_files)


@pytest.mark.parametrize(
    ("pattern", "problem"),
    [
        ("[[:digit:]].log", "[:digit:] is not supported"),
        ("[z-a]", "this is not a valid pattern"),
        ("build\\", "this is not a valid pattern"),
        ("!", "this is not a valid pattern"),
    ],
)
def test_an_unusable_pattern_is_refused_with_file_and_line(tmp_path: Path, pattern: str, problem: str) -> None:
    file = tmp_path / ".depalmaignore"
    file.write_text(f"# a comment\n\n{pattern}\n")

    with pytest.raises(ArchiveError) as caught:
        pack(tmp_path)

    assert str(caught.value).startswith(f"{file}: line 3: {pattern}: {problem}")


@pytest.mark.parametrize(
    ("pattern", "path"), [("  *.csv", "a.csv"), ("gr?n", "grün"), ("a[\\]b", "a\\b"), ("a[!x]b", "a/b")]
)
def test_the_differences_from_git_that_the_manual_lists(pattern: str, path: str) -> None:
    assert IgnoreRules([pattern], ".depalmaignore").leaves_out(path, is_directory=False)
