"""`--data hf://…`: the models and data sets of the Hugging Face Hub that a job brings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from depalma.client.job_fields import OptionError, fields_of
from depalma.ctl.session import CliSession
from depalma.ctl.spec.project_options import project_errors
from depalma.model.hub import is_hub_address
from depalma.model.jobs import DataVersion


def pinned_data(session: CliSession, options: Mapping[str, Any], *, upload: bool) -> tuple[DataVersion, ...] | None:
    """Returns the data of a job once the cluster has all of it; None if nothing comes from the hub.

    Without `upload`, as for a dry run, the hub's data is left out. Errors: click.BadParameter, Failure.
    """
    if not any(map(is_hub_address, options.get("data") or ())):
        return None
    try:
        data = fields_of({"data": options["data"]})["data"]
    except OptionError as error:
        raise click.BadParameter(error.problem, param_hint="'--data'") from error
    if not upload:
        return tuple(each for each in data if not each.needs_pin)
    from depalma.client.hub.sending import pinned

    with project_errors():
        return session.upload(lambda: session.run(pinned(data, session.narrate, quiet=session.quiet)))
