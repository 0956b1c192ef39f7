"""How a benchmark prints a figure for the table of docs/scale.md."""

from __future__ import annotations

import json
from collections.abc import Mapping


def print_row(work: str, unit: str, depalma: float, others: Mapping[str, float] | None = None) -> None:
    """`work` says in plain words what was measured. `others` are the figures of peers or baselines, by name."""
    rounded = {name: round(value, 4) for name, value in (others or {}).items()}
    print(json.dumps({"work": work, "unit": unit, "depalma": round(depalma, 4), "others": rounded}), flush=True)
