"""Which of its cells a task of a map can learn. [pure]"""

from __future__ import annotations

import re

from depalma.model.jobs import Columns, JobSpec
from depalma.model.submission.map_template import REPLACEMENT, with_positions
from depalma.model.submission.typed_commands import template_of


def used_cells(spec: JobSpec, *, is_named: bool = False) -> list[int]:
    """Returns the positions, from 0, of the cells that the command or an option of a map uses. Errors: TemplateError.

    `{}` uses all cells, unless the rows are `NamedRow`s, which `is_named` says. A command without replacement strings
    ends in `{}`.
    """
    count = (spec.columns or Columns()).count
    positions = {int(place["position"] or 0) for place in _places(spec) if place[0] not in ("{#}", "{%}")}
    if 0 in positions and not is_named:
        return list(range(count))
    return sorted({one - 1 if one > 0 else count + one for one in positions if 0 < abs(one) <= count})


def _places(spec: JobSpec) -> list[re.Match[str]]:
    """Returns the replacement strings of a map's command and options, with positions in place of names."""
    texts = [*(spec.each_file.paths if spec.each_file else ()), *spec.reads]
    names = (spec.columns or Columns()).names
    in_options = (place for text in texts for place in REPLACEMENT.finditer(with_positions(text, names)))
    return [*template_of(spec).places, *in_options]
