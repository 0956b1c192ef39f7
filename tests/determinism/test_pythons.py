"""The same commands give the same outcomes and the same state on the oldest and on the newest Python."""

from __future__ import annotations

import os
import random
import subprocess
import sys
import unicodedata
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack

from depalma.master.state import commands as c
from depalma.master.state.commands.base import Origin
from depalma.model.text.characters import is_printable
from tests.determinism.other_python import unicode_tables
from tests.determinism.planted_commands import new_stage, planted_examples, planted_history
from tests.support.seeds import SEED
from tests.unit.state.conftest import Bench

ROOT = Path(__file__).parents[2]
OLDEST, NEWEST = sys.executable, os.environ.get("DEPALMA_TEST_NEWEST_PYTHON", "")
#: Letters of both cases, a digit, a mark, a symbol, and a character that no Python knows.
CATEGORIES = ("Lu", "Ll", "Nd", "Mn", "So", "Cn")

pytestmark = [
    pytest.mark.skipif(not NEWEST, reason="DEPALMA_TEST_NEWEST_PYTHON is not set"),
    pytest.mark.skipif(sys.version_info >= (3, 15), reason="this has to run on the oldest Python"),
]


def call(python: str, function: str, *arguments: object) -> Any:
    hash_seed = (2 * SEED + (python == NEWEST)) % 2**32
    done = subprocess.run(
        [python, Path(__file__).with_name("other_python.py"), function],
        input=msgpack.encode(arguments),
        stdout=subprocess.PIPE,
        env=os.environ | {"PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": str(ROOT)},
        check=True,
    )
    return msgpack.decode(done.stdout)


def apply(python: str, stage: Bench, logs: list[list[c.AnyLogCommand]]) -> list[dict[str, Any]]:
    origin = Origin("ann\U0001fae8", True, "", "10.0.0.1", login="bob\U0001fae8")  # makes entries in the audit log
    encoded = [[c.encode(command, origin) for command in log] for log in logs]
    return call(python, "apply", stage.log, encoded)


@pytest.fixture(scope="module")
def newest_tables() -> dict[str, Any]:
    return call(NEWEST, "unicode_tables")


@pytest.fixture(scope="module")
def characters(newest_tables: dict[str, Any]) -> list[str]:
    """One character of each category that the oldest Python does not know."""
    rng = random.Random(SEED)
    return [
        rng.choice([each for each in newest_tables["categories"][category] if unicodedata.category(each) == "Cn"])
        for category in CATEGORIES
    ]


def test_spaces_and_line_breaks_are_the_same(newest_tables: dict[str, Any]) -> None:
    """Only for this reason may the state use `split`, `strip` and their like."""
    assert newest_tables["separators"] == unicode_tables()["separators"]


def test_the_frozen_table_is_that_of_the_newest_python(newest_tables: dict[str, Any]) -> None:
    if newest_tables["version"] != "17.0.0":
        pytest.skip("this needs Python 3.15")
    printable = set(filter(is_printable, map(chr, range(sys.maxunicode + 1))))
    assert not printable ^ set(newest_tables["printable"])


def test_new_characters_in_every_text_field(characters: list[str]) -> None:
    stage = new_stage()
    paths, commands = zip(*planted_examples(stage, characters, random.Random(SEED)), strict=True)

    oldest, newest = (apply(python, stage, [[command] for command in commands]) for python in (OLDEST, NEWEST))

    differing = {path: (old, new) for path, old, new in zip(paths, oldest, newest, strict=True) if old != new}
    assert not differing, "\n".join(f"{path}: {results!a}" for path, results in differing.items())
    accepted = {path for path, result in zip(paths, oldest, strict=True) if result["state"]}
    assert {"SubmitGraph.specs.image.platforms.env.key", "NoteCards.cards.model"} <= accepted


def test_random_histories_with_new_characters(characters: list[str]) -> None:
    stage, rng = new_stage(), random.Random(SEED)
    logs = [planted_history(stage, characters, rng, length=400) for _ in range(4)]

    oldest, newest = (apply(python, stage, logs) for python in (OLDEST, NEWEST))

    for log, old, new in zip(logs, oldest, newest, strict=True):
        for command, old_outcome, new_outcome in zip(log, old["outcomes"], new["outcomes"], strict=True):
            assert old_outcome == new_outcome, ascii(command)
        assert old["state"] == new["state"]
