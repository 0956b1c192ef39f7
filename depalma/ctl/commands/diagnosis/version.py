"""`version`: which masters and agents run which release. `doctor` tells that too."""

from __future__ import annotations

import platform
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import click

from depalma import __version__
from depalma.client.routes import hosts as host_routes
from depalma.client.routes import masters as master_routes
from depalma.ctl.command import command
from depalma.ctl.failures import Failure
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import listed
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
        lines += [("Masters", releases_in_words(releases.masters)), ("Agents", releases_in_words(releases.agents))]
    except (DepalmaError, Failure) as error:
        # Scripts call this where there is no cluster, to see whether the program is installed.
        if isinstance(error, Rejected) and error.code in ("client_too_old", "client_too_new"):
            session.warn(str(error))
    show_value(session, value, lines, key="version")


class Releases(NamedTuple):
    """The names of masters and of hosts, by the release that they run.

    Masters that do not answer, and hosts that never had an agent, are left out.
    """

    masters: dict[str, list[str]]
    agents: dict[str, list[str]]


def fetch_releases(session: CliSession) -> Releases:
    """Returns the releases of masters and agents.

    Any master can answer, even without a leader. Errors: DepalmaError.
    """
    answer = session.run(master_routes.masters())
    hosts = session.run(host_routes.hosts(consistency="stale"))
    return Releases(
        _by_release((master["id"], master["version"]) for master in answer["masters"]),
        _by_release((host["name"], host["version"]) for host in hosts),
    )


def releases_in_words(names_by_release: Mapping[str, list[str]]) -> str:
    """Returns a text like `1.0.0 (h1), 1.1.0 (h2, h3)`."""
    parts = [f"{release} ({listed(names, limit=5)})" for release, names in sorted(names_by_release.items())]
    return ", ".join(parts) or "none"


def _by_release(names_and_releases: Iterable[tuple[str, str | None]]) -> dict[str, list[str]]:
    """Groups the names of masters or hosts by their release. Those whose release is unknown are left out."""
    found: dict[str, list[str]] = {}
    for name, release in names_and_releases:
        if release:
            found.setdefault(release, []).append(name)
    return found
