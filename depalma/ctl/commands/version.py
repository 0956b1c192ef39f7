"""`version`."""

from __future__ import annotations

import platform

import click

from depalma import __version__
from depalma.ctl.command import command
from depalma.ctl.failures import Failure
from depalma.ctl.releases import fetch_releases, in_words
from depalma.ctl.render.output import show_value
from depalma.ctl.session import CliSession
from depalma.errors import DepalmaError, Rejected

_ASK_S = 2.0


@command("version", examples=("depalmactl version", "depalmactl version -o json | jq -r .version"))
@click.pass_obj
def version(session: CliSession) -> None:
    """Print the versions of this program, the masters and the agents."""
    value: dict[str, object] = {"version": __version__, "python": platform.python_version()}
    lines = [("depalmactl", value["version"]), ("Python", value["python"])]
    session.timeout_s = min(session.timeout_s, _ASK_S)
    try:
        releases = fetch_releases(session)
        value |= releases._asdict()
        lines += [("Masters", in_words(releases.masters)), ("Agents", in_words(releases.agents))]
    except (DepalmaError, Failure) as error:
        # Scripts call this where there is no cluster, to see whether the program is installed.
        if isinstance(error, Rejected) and error.code in ("client_too_old", "client_too_new"):
            session.warn(str(error))
    show_value(session, value, lines, key="version")
