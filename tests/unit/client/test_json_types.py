"""The types by which mypy checks the keys of answers."""

from __future__ import annotations

import runpy
from pathlib import Path


def test_the_types_are_those_of_the_route_table() -> None:
    maker = runpy.run_path(str(Path(__file__).parents[3] / "bin" / "make_json_types.py"))
    assert maker["MODULE"].read_text() == maker["module"](), "run bin/make_json_types.py"
