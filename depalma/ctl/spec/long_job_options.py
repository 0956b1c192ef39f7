"""The options by which long work survives outages and moves."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from depalma.ctl.option_values import DURATION

OPTIONS = (
    click.option(
        "--survive",
        type=DURATION,
        metavar="TIME",
        help="How long a task may go on while its host reaches no master (a quarter of the time it has run).",
    ),
)


def spec_fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the fields of the job specification; None for an option that was not given."""
    return {"survive_s": options.get("survive")}
