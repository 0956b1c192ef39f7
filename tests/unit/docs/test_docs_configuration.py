"""docs/configuration.md lists every field of the cluster file, with the default that the code has."""

from __future__ import annotations

import runpy
from pathlib import Path


def test_the_page_is_what_the_fields_say() -> None:
    maker = runpy.run_path(str(Path(__file__).parents[3] / "bin" / "make_configuration_page.py"))

    assert maker["PAGE"].read_text() == maker["page"](), "run bin/make_configuration_page.py"
