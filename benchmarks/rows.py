"""How a benchmark prints a figure for the tables of docs/scale.md."""

from __future__ import annotations

import json
from collections.abc import Mapping


def print_row(
    work: str, unit: str, depalma: float, others: Mapping[str, float] | None = None, *, note: str = ""
) -> None:
    """`work` says in plain words what was measured. `others` are the figures of peers or baselines, by name.

    A `note` has further figures of the same run, and is shown in small print.
    """
    rounded = {name: round(value, 4) for name, value in (others or {}).items()}
    row = {"work": work, "unit": unit, "depalma": round(depalma, 4), "others": rounded}
    print(json.dumps(row | {"note": note} if note else row), flush=True)
