"""The generated references of Python and HTTP are current, and leave nothing out."""

from __future__ import annotations

import runpy
from pathlib import Path

import pytest

import depalma
from depalma.master.web.app import ROUTES

ROOT = Path(__file__).parents[3]


@pytest.mark.one_python  # The signatures are written by `ast.unparse`, which may change.
def test_the_pages_are_current(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(ROOT / "bin")
    pages = runpy.run_path(str(ROOT / "bin" / "make_reference.py"))["pages"]()

    assert [path.name for path, text in pages.items() if path.read_text() != text] == [], "run bin/make_reference.py"


def test_every_route_has_a_description() -> None:
    assert [f"{route.method} {route.path}" for route in ROUTES if not route.handler.__doc__] == []


def test_every_public_name_has_an_entry() -> None:
    reference = "".join(path.read_text() for path in ROOT.glob("docs/reference/*.md"))

    assert [name for name in dir(depalma) if not name.startswith("_") and f"\n## {name}\n" not in reference] == []


def test_every_method_of_the_client_has_an_entry() -> None:
    page = (ROOT / "docs" / "reference" / "client.md").read_text()

    assert [name for name in dir(depalma.Client) if not name.startswith("_") and f"\n### {name}\n" not in page] == []
