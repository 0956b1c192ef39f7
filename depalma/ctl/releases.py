"""Which masters and agents run which release, for `version` and `doctor`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from depalma.client.routes import hosts as host_routes
from depalma.client.routes import masters as master_routes
from depalma.ctl.render.text_format import listed
from depalma.ctl.session import CliSession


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


def in_words(names_by_release: Mapping[str, list[str]]) -> str:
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
