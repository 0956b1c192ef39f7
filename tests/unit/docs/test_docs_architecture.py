"""The architecture page leads to the code: what it names is there, and every room of the package is on it."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PACKAGE = ROOT / "depalma"
PAGE = (ROOT / "docs" / "architecture.md").read_text() + (PACKAGE / "DESIGN.md").read_text()
FILES = sorted(set(re.findall(r"`([a-z_/0-9]+\.py)`", PAGE)))
NAMES = re.findall(r"`([a-z_/0-9]+\.py)` `(\w+)`", PAGE)


def place_of(file: str) -> Path:
    return ROOT / file if file.startswith("tests/") else PACKAGE / file


@pytest.mark.parametrize("file", FILES)
def test_each_file_is_there(file: str) -> None:
    assert place_of(file).is_file()


@pytest.mark.parametrize(("file", "name"), NAMES)
def test_each_name_is_defined_in_its_file(file: str, name: str) -> None:
    tree = ast.parse(place_of(file).read_text())

    assert name in {getattr(node, "name", None) for node in tree.body}


def test_both_ways_are_told_from_end_to_end() -> None:
    assert len(NAMES) > 20


def test_each_room_is_on_the_page() -> None:
    rooms = {
        f"{path.parent.relative_to(PACKAGE)}/"
        for below in ("", "master/", "common/", "model/", "client/")
        for path in PACKAGE.glob(f"{below}*/__init__.py")
    }

    assert sorted(room for room in rooms if f"`{room}`" not in PAGE) == []
