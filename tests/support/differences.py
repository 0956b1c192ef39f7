"""Reads the manual's tables of differences, for the tests that run one program on an original and on Depalma.

Each row of such a table ends its last cell with the programs that show the difference: `<!-- one another -->`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


class Differences:
    """The first table below a heading of a page."""

    def __init__(self, page: str, heading: str) -> None:
        self._place = f'docs/{page}, "{heading}"'
        below = re.split(rf"(?m)^#+ {re.escape(heading)}\n", (DOCS / page).read_text())[1]
        _head, _rule, *rows = re.findall(r"(?m)(?:^\|.*\n)+", below)[0].splitlines()
        self._programs = {row: "".join(re.findall(r"<!--(.*?)-->", row)).split() for row in rows}
        self._listed = {name for names in self._programs.values() for name in names}

    def __contains__(self, program: str) -> bool:
        return program in self._listed

    def judge(self, program: str, ours: object, theirs: object) -> None:
        """Fails if what a program has done differs and no row names it, or if a row names it and nothing differs."""
        if program in self._listed:
            assert ours != theirs, f"{self._place} lists {program}, which now behaves as on the original: {ours}"
        else:
            assert ours == theirs, f"{program} differs, and {self._place} does not say so:\n{ours}\n{theirs}"

    def check_rows(self, programs: Iterable[str]) -> None:
        """Fails if a row names no program, or one that is not among these."""
        assert [row for row, names in self._programs.items() if not names] == []
        assert self._listed - set(programs) == set()
