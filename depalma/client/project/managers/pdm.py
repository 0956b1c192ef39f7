"""Has PDM read a `pdm.lock`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from packaging.utils import canonicalize_name, parse_wheel_filename

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.local_packages import local_interpreter
from depalma.client.project.lock import file_name
from depalma.client.project.managers.pins import LockedFile, Pin, exported_pins
from depalma.client.project.managers.sources import pdm_sources
from depalma.client.project.managers.tool import ask, unusable
from depalma.client.project.request import table_at

#: Without these, PDM would make an environment in the user's directory, and look for a new release of itself.
_ONLY_READ = {"PDM_USE_VENV": "0", "PDM_CHECK_UPDATE": "0"}


class PdmLock:
    """A `PinnedLock` with what `pdm sync` installs: all groups that were locked."""

    tool = "pdm"

    def __init__(self, file: Path, watched: WatchedFiles) -> None:
        self._file = file
        self._watched = watched
        self._lock = watched.toml(file)
        pyproject = watched.toml(file.with_name("pyproject.toml"))
        self._settings = table_at(pyproject, "tool", "pdm")
        project = table_at(pyproject, "project")
        targets = self._lock["metadata"].get("targets") or [{"requires_python": project.get("requires-python", "")}]
        on_linux = [target for target in targets if "linux" in target.get("platform", "linux")]
        if not on_linux:
            raise unusable(file, "it was not made for Linux", "Run `pdm lock --platform linux --append`")
        self.requires_python = " || ".join(target["requires_python"] for target in on_linux)
        is_package = self._settings.get("distribution", self._settings.get("package-type") != "application")
        self.own_name: str = project.get("name", "") if is_package else ""
        entries = [entry for group in table_at(pyproject, "dependency-groups").values() for entry in group]
        if self.own_name and any(str(entry).startswith("-e") for entry in entries):
            reason = "uv cannot build a project with `-e` in [dependency-groups], which the standard does not allow"
            raise unusable(file, reason, "Move those entries to [tool.pdm.dev-dependencies], and run `pdm lock`")

    def environment(self) -> Path | None:
        """Returns the virtual environment of the interpreter that `.pdm-python` names, if there is that file."""
        interpreter = self._watched.text(self._file.with_name(".pdm-python")).strip()
        return (self._file.parent / interpreter).parent.parent if interpreter else None

    def files(self) -> Iterator[LockedFile]:
        for package in self._lock.get("package", ()):
            for file in package.get("files", ()):
                yield LockedFile(package["name"], _name_of(file), file["hash"])

    def pins(self, python: str, extras: Sequence[str]) -> list[Pin]:
        """Returns the locked packages as `pdm export` lists them, each with the project's indexes.

        A stale lock is refused.
        """
        for extra in extras:
            if canonicalize_name(extra) not in map(canonicalize_name, self._lock["metadata"].get("groups", ())):
                raise unusable(self._file, f"it lacks the extra {extra!r}", f"Run `pdm lock --group {extra}`")
        variables = _ONLY_READ | {"PDM_PYTHON": local_interpreter(python), "PDM_LOCKFILE": str(self._file)}
        ask(self._file, "pdm", "lock", "--check", variables=variables)
        text = ask(self._file, "pdm", "export", "--no-hashes", "--expandvars", variables=variables)

        urls: dict[str, list[str]] = {"index": [], "find_links": []}
        for source in pdm_sources(self._file.parent, self._watched):  # The export leaves them out.
            urls[source.get("type", "index")].append(source["url"])
        indexes, find_links = tuple(urls["index"]), tuple(urls["find_links"])
        pins = map(self._with_local_version, exported_pins(text))
        return [pin._replace(indexes=indexes, find_links=find_links) for pin in pins]

    def _with_local_version(self, pin: Pin) -> Pin:
        """Restores the local part of a pin's version, as in `2.5.1+cu121`, which PDM's lock has only in the names of
        files.
        """
        release = pin.requirement.partition("===")[2]
        wheels = [
            (package.get("marker", "") == pin.marker, parse_wheel_filename(name)[1])
            for package in self._lock["package"]
            if canonicalize_name(package["name"]) == pin.name and package.get("version") == release
            for name in map(_name_of, package.get("files", ()))
            if "+" in name and name.endswith(".whl")
        ]
        # A lock for several platforms may list a release twice. Then the entry with the pin's marker wins.
        return pin._replace(requirement=f"{pin.name}==={max(wheels)[1]}") if wheels else pin


def _name_of(file: dict[str, str]) -> str:
    return file.get("file") or file_name(file)  # With the strategy `static_urls`, it has a URL instead.
