"""The check of `doctor` that masters, agents and this program are of one release."""

from __future__ import annotations

from collections.abc import Iterator

from depalma import __version__
from depalma.ctl.commands.doctor_finding import Finding
from depalma.ctl.releases import Releases, in_words
from depalma.model.releases import release_of


def version_findings(releases: Releases) -> Iterator[Finding]:
    """Yields a warning for each part that is not of the masters' release, with the step that mends it."""
    if len(set(map(release_of, releases.masters))) > 1:
        yield _warning(f"the masters differ: {in_words(releases.masters)}; run: depalmactl cluster up")
        return
    cluster = next(iter(releases.masters), __version__)
    others = {
        version: hosts for version, hosts in releases.agents.items() if release_of(version) != release_of(cluster)
    }
    if others:
        problem = f"the masters run {cluster}, and these agents of another release get no new tasks: {in_words(others)}"
        yield _warning(f"{problem}; run: depalmactl cluster up")
    if release_of(__version__) != release_of(cluster):
        step = f"install Depalma {cluster} here, or upgrade the cluster: depalmactl cluster up"
        yield _warning(f"the masters run {cluster}, and this program is {__version__}; {step}")
    elif not others:
        versions = sorted({__version__, *releases.masters, *releases.agents})
        yield Finding("ok", "versions", f"{' or '.join(versions)} everywhere")


def _warning(detail: str) -> Finding:
    return Finding("warn", "versions", detail)
