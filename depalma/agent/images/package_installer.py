"""The program that adds packages to an image: `package_installer UV PYTHON INDEX SAMPLES REQUIREMENT...`.

It runs inside the image, with the agent's Python. Left alone, uv replaces whatever does not satisfy a dependency, and a
vendor's `torch 2.6.0a0+abc` does not satisfy `torch>=2.6`. So such builds are pinned unless the user names another
version. The added modules are listed for python_start.py. INDEX is the agent's, which may be empty or `NO_INDEX`.
SAMPLES is the JSON of `Image.samples`.
"""

from __future__ import annotations

import csv
import json
import os
import re
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name, parse_sdist_filename, parse_wheel_filename
from packaging.version import InvalidVersion, Version

from depalma.agent.images.launcher import TOOLS
from depalma.agent.images.package_settings import (
    DEFAULT_INDEX,
    NO_INDEX,
    constraint_lines,
    extra_indexes_of_pip,
    has_index_for_uv,
    index_of_pip,
)
from depalma.agent.images.python_start import ADDED_MODULES, stem_of
from depalma.model.software.images import IMAGE_PYTHON

_PRINT_FACTS = "import json, sys; print(json.dumps([sys.executable, sys.prefix, sys.version_info[:3], sys.path]))"
#: An extra by which a placeholder is told from a real package.
_PLACEHOLDER_MARK = "depalma-placeholder"
_NO_SOLUTION = "No solution found"
#: Many libraries install these by accident, and Python's own modules always come before their backports.
_NOT_WANTED = sys.stdlib_module_names | {"tests", "test", "docs", "examples", "setup"}


class UvFailed(Exception):
    """The text is what uv has printed, or what it has left undone."""


class _Python(NamedTuple):
    executable: str
    prefix: str
    version: list[int]
    search_path: list[str]


class PackageInstaller:
    """Adds packages to one Python. `work` is an empty directory."""

    def __init__(self, uv: str, interpreter: str, work: Path, agent_index: str = "") -> None:
        self._uv_program = uv
        self._work = work
        self._python = _ask_python(interpreter)
        self._index = "" if has_index_for_uv() else index_of_pip(self._python.prefix) or agent_index
        self._without_index = ["--no-index"] if self._index == NO_INDEX else []
        self._image_packages = self._installed()
        self._image_constraints = list(filter(self._applies, constraint_lines(self._python.prefix)))

    def add(self, texts: Sequence[str], samples: Mapping[str, str] | None = None) -> dict[str, str]:
        """Installs requirements. Returns the `outermost_modules` that the job has to get. Errors: UvFailed, OSError."""
        with self._placeholders(_importable(self._image_packages).values()):
            of_image = self._versions()
            addressed = {each.name for each in map(_parsed_requirement, texts) if each and each.url}
            # The check comes first where it can, so that no code of a stranger's package runs.
            self._check_samples(samples or {}, lambda name: name not in {*of_image, *addressed})
            self._install_with_pins(texts)
            replaced = self._changed_since(of_image) & of_image.keys() - addressed
            self._check_samples(samples or {}, replaced.__contains__)
        installed = self._installed()
        added = [package for package in installed if package not in self._image_packages]
        for named in filter(None, map(_parsed_requirement, filter(self._applies, texts))):
            suitable = [package for package in installed if package.name == named.name and _meets(package, named)]
            if not suitable:
                raise UvFailed(f"{named} was not installed, because the image's settings for uv overrule it.\n")
            # uv sees only its own directory, and installs nothing if a copy there will do.
            if _importable(installed)[named.name] not in suitable:
                added.insert(0, suitable[0])
        return {name: stem for package in added for name, stem in package.outermost_modules().items()}

    def _check_samples(self, samples: Mapping[str, str], concerns: Callable[[str], bool]) -> None:
        """Raises UvFailed unless the index has these files of the user's index, for the packages that it `concerns`."""
        for file, sha256 in samples.items():
            name, version, *_ = parse_wheel_filename(file) if file.endswith(".whl") else parse_sdist_filename(file)
            if not concerns(name):
                continue
            # uv lists a release only for a Python that can use it, which need not be the image's.
            minor = re.search(r"-cp3([0-9]+)-cp3", file)
            wanted = self._work / "sample.txt"
            wanted.write_text(f"{name}==={version}", "utf-8")
            options = [
                "--no-deps",
                "--universal",
                f"--python-version=3.{minor[1] if minor else 99}",
                "--format=pylock.toml",
            ]
            listed = ""
            try:
                listed = self._uv("compile", *options, *self._without_index, str(wanted))
            except UvFailed as error:
                if _NO_SOLUTION not in str(error):
                    raise
            if f'"{sha256}"' not in listed:
                raise UvFailed(
                    f"Your index has {file}, and the index of the hosts lacks that file, so its {name} may be another "
                    f"package. Name the address, as in '{name} @ URL', or give your index to the image or the agents.\n"
                )

    def _applies(self, text: str) -> bool:
        """Returns False if a requirement's marker names an extra, or a platform or Python that the image lacks."""
        requirement = _parsed_requirement(text)
        if requirement is not None and requirement.marker is not None:
            major, minor, micro = self._python.version
            versions = {"python_version": f"{major}.{minor}", "python_full_version": f"{major}.{minor}.{micro}"}
            with suppress(ValueError, KeyError):  # uv ignores a comparison that has no meaning.
                return requirement.marker.evaluate(versions | {"extra": ""})
        return True

    def _install_with_pins(self, texts: Sequence[str]) -> None:
        """Installs requirements while the image's vendor builds stay pinned, unless the user names other versions."""
        of_image = self._versions()
        requirements = {text: _parsed_requirement(text) for text in texts if self._applies(text)}
        # These ask for a version that the image does not have, and overrule its pins and constraints.
        chosen = {text: each.name for text, each in requirements.items() if each and _asks_for_other(each, of_image)}
        constraints = self._constraints(of_image, released=set())
        # Where nothing is installed, `numpy>=1` need not overrule `numpy<2`.
        for text in [text for text, name in chosen.items() if constraints and name not in of_image]:
            if self._can_install(text, constraints):
                del chosen[text]
        for address in (text for text, each in requirements.items() if each is None):
            earlier = self._versions()
            self._install([address], [], "--no-deps")  # Only this tells which package is behind a bare address.
            for name in self._changed_since(earlier):
                chosen[address] = name
        released = set(chosen.values())
        try:
            self._install(texts, self._constraints(of_image, released))
        except UvFailed as error:
            replacing = [text for text, name in chosen.items() if name in of_image]
            if not replacing or _NO_SOLUTION not in str(error):
                raise
            # Whoever names another torch also wants the triton that it needs.
            self._install(replacing, [])
            self._install(texts, self._constraints(of_image, released | self._changed_since(of_image)))

    def _can_install(self, text: str, constraints: Sequence[str]) -> bool:
        """Returns whether some version of a requirement's own package is within the constraints."""
        try:
            self._install([text], constraints, "--dry-run", "--no-deps")
        except UvFailed:
            return False
        return True

    def _constraints(self, of_image: dict[str, str], released: set[str]) -> list[str]:
        """Returns the image's constraints and those that protect a vendor's builds, except on `released` packages."""
        pinned = {name for name, version in of_image.items() if _is_vendor_build(version)}
        lines = []
        for line in self._image_constraints:
            constraint = _parsed_requirement(line)
            if constraint is None:
                lines += [line] if line.startswith("-c ") and released.isdisjoint(of_image) else []
            elif constraint.name in of_image and _asks_for_other(constraint, of_image):
                pinned.add(constraint.name)  # An outdated constraint would itself cause a replacement.
            elif constraint.name not in released:
                lines.append(line)
        # uv heeds what a pinned package requires only if an added package depends on the pinned one.
        for needed in self._requirements_of(pinned - released):
            if needed.specifier and needed.name not in pinned | released and not _asks_for_other(needed, of_image):
                lines.append(f"{needed.name}{needed.specifier}")
        return lines + [f"{name}=={of_image[name]}" for name in sorted(pinned - released)]

    def _requirements_of(self, names: set[str]) -> Iterator[Requirement]:
        """Yields what these packages of the image require without any extra."""
        for package in _importable(self._image_packages).values():
            if package.name in names:
                yield from filter(None, map(_parsed_requirement, filter(self._applies, package.requirements)))

    @contextmanager
    def _placeholders(self, packages: Iterable[_Package]) -> Iterator[None]:
        """Shows uv the packages of other directories, such as Debian's or those on PYTHONPATH, as empty wheels.

        uv looks only at the directory into which it installs, and would shadow such packages with second copies.
        """
        seen = self._versions()
        unseen = [each for each in packages if each.name not in seen and _parsed_version(each.version)]
        if unseen:
            for package in unseen:
                _write_placeholder(package, self._work)
            pins = [f"{each.name}=={each.version}" for each in unseen]
            # The image's overrides, in UV_OVERRIDE or uv.toml, would ask for other versions than the placeholders have.
            without_overrides = "--no-config", f"--overrides={os.devnull}"
            self._uv("install", "--no-deps", "--no-index", f"--find-links={self._work}", *without_overrides, *pins)
        yield
        if unseen and (left := [each.name for each in self._installed() if _PLACEHOLDER_MARK in each.extras]):
            self._uv("uninstall", *left)

    def _install(self, texts: Sequence[str], constraints: Sequence[str], *options: str) -> None:
        file = self._work / "constraints.txt"
        file.write_text("\n".join(constraints), "utf-8")
        options = *self._without_index, *options
        try:
            # Tasks cannot keep the bytecode that they compile, so it is made once here.
            self._uv("install", "--quiet", "--compile-bytecode", f"--constraints={file}", *options, "--", *texts)
        except UvFailed as error:
            raise UvFailed(f"{error}{_advice(str(error), constraints)}") from None

    def _installed(self) -> list[_Package]:
        """Returns every package that the image's Python can import, including those in directories that uv ignores."""
        return _installed_packages(self._search_path())

    def _search_path(self) -> list[str]:
        """Asks the image's Python anew, since it lists a site directory only once that exists."""
        entries = _ask_python(self._python.executable).search_path
        of_image = (entry for entry in entries if entry and not entry.startswith(TOOLS))
        return list(dict.fromkeys(map(os.path.realpath, of_image)))

    def _versions(self) -> dict[str, str]:
        """Returns the packages that uv sees."""
        listed = json.loads(self._uv("list", "--format=json"))
        return {canonicalize_name(each["name"]): each["version"] for each in listed}

    def _changed_since(self, earlier: dict[str, str]) -> set[str]:
        return {name for name, _ in self._versions().items() - earlier.items()}

    def _uv(self, command: str, *arguments: str) -> str:
        variables = os.environ | {"UV_BREAK_SYSTEM_PACKAGES": "1", "UV_CACHE_DIR": str(self._work / "cache")}
        if self._index not in ("", NO_INDEX):
            variables[DEFAULT_INDEX] = self._index  # On the command line, anybody could read a login.
        if extra := extra_indexes_of_pip(self._python.prefix, self._uv_program, self._python.executable):
            variables["UV_EXTRA_INDEX_URL"] = " ".join([*variables.get("UV_EXTRA_INDEX_URL", "").split(), *extra])
        variables.pop("UV_CONSTRAINT", None)  # Its files are among the image's constraints.
        variables.pop("UV_LINK_MODE", None)  # Symbolic links would lead into the cache, which is removed.
        variables.pop("UV_EXCLUDE", None)  # The job would lack packages that it names or needs.
        argv = [self._uv_program, "pip", command, "--system", f"--python={self._python.executable}", *arguments]
        done = subprocess.run(argv, env=variables, capture_output=True, encoding="utf-8", errors="replace", check=False)
        if done.returncode:
            raise UvFailed(done.stderr)
        return done.stdout


def _ask_python(interpreter: str) -> _Python:
    return _Python(*json.loads(subprocess.check_output([interpreter, "-c", _PRINT_FACTS]).splitlines()[-1]))


def _asks_for_other(requirement: Requirement, versions: dict[str, str]) -> bool:
    """Returns whether a requirement names an address, or versions of which none is installed."""
    installed = versions.get(requirement.name)
    is_satisfied = installed is not None and requirement.specifier.contains(installed, prereleases=True)
    return bool(requirement.url or (requirement.specifier and not is_satisfied))


def _meets(package: _Package, requirement: Requirement) -> bool:
    """Returns whether a package satisfies a requirement. A version that cannot be compared is taken to do so."""
    return _parsed_version(package.version) is None or requirement.specifier.contains(package.version, prereleases=True)


def _advice(output: str, constraints: Sequence[str]) -> str:
    """Names the constraints in a conflict, which uv reports as if the user had given them."""
    mentioned = set(re.findall(r"([\w-]+)(?:\{[^}]*\})?[<>=!~]", output)) if _NO_SOLUTION in output else set()
    involved = {
        each.name: str(each) for each in map(_parsed_requirement, constraints) if each and each.name in mentioned
    }
    if not involved:
        return ""
    return (
        f"The image keeps {', '.join(involved.values())}. To replace one of its packages, "
        f"name the new version too, as in --with {min(involved)}==VERSION.\n"
    )


def _write_placeholder(package: _Package, directory: Path) -> None:
    """Writes a wheel that has only a package's metadata, so that uv takes the image's copy as installed."""
    stem = f"{package.name.replace('-', '_')}-{Version(package.version)}"
    fields = ["Metadata-Version: 2.1", f"Name: {package.name}", f"Version: {package.version}"]
    fields += [f"Provides-Extra: {extra}" for extra in (*package.extras, _PLACEHOLDER_MARK)]
    fields += [f"Requires-Dist: {text}" for text in package.requirements if _parsed_requirement(text)]
    files = {
        "METADATA": fields,
        "WHEEL": ["Wheel-Version: 1.0", "Root-Is-Purelib: true", "Tag: py3-none-any"],
        "RECORD": [f"{stem}.dist-info/{name},," for name in ("METADATA", "WHEEL", "RECORD")],
    }
    with zipfile.ZipFile(directory / f"{stem}-py3-none-any.whl", "w") as wheel:
        for name, lines in files.items():
            wheel.writestr(f"{stem}.dist-info/{name}", "\n".join(lines) + "\n")


def main(uv: str, interpreter: str, agent_index: str, samples: str, *requirements: str) -> None:
    """Exits with the reason if the packages cannot be added."""
    try:
        python = _ask_python(interpreter)
        if Path(python.prefix).resolve().is_relative_to("/tmp"):  # The layer leaves that directory out.
            sys.exit(f"packages cannot be added to {python.prefix}; build the image with its Python outside of /tmp")
        # The image's TMPDIR may be a directory that becomes part of the layer.
        with tempfile.TemporaryDirectory(dir="/tmp", ignore_cleanup_errors=True) as work:
            modules = PackageInstaller(uv, interpreter, Path(work), agent_index).add(requirements, json.loads(samples))
        choice = "" if interpreter == IMAGE_PYTHON else "chosen"
        lines = os.path.realpath(python.prefix), choice, *map(" ".join, modules.items())
        Path(ADDED_MODULES).write_bytes(os.fsencode("".join(f"{line}\n" for line in lines)))
    except (UvFailed, OSError, ValueError, subprocess.CalledProcessError) as error:
        sys.exit(str(error).rstrip() or 1)


# ------------------------------------------------------------
# Lists the packages that an image's Python can import, and their modules.


class _Package(NamedTuple):
    """One installed copy of a distribution."""

    name: str
    version: str
    directory: str  #: the entry of `sys.path` that has it
    requirements: list[str]
    extras: list[str]
    module_files: dict[str, list[str]]  #: the rest of each row of its RECORD, by the file's relative path

    def outermost_modules(self) -> dict[str, str]:
        """Returns the `stem_of` each module that no regular package contains, by names such as `google.protobuf`."""
        found = {}
        for file in self.module_files:
            *directories, name = file.split("/")
            names = directories if name.startswith("__init__.") else [*directories, name.partition(".")[0]]
            if names and names[0] not in _NOT_WANTED and all(map(str.isidentifier, names)):
                found[".".join(names)] = file
        return {
            name: stem_of(os.path.join(self.directory, file))
            for name, file in found.items()
            if not any(name.rsplit(".", depth)[0] in found for depth in range(1, name.count(".") + 1))
        }


def _installed_packages(search_path: Sequence[str]) -> list[_Package]:
    """Returns all copies, in the order in which Python looks for them."""
    found = []
    for directory in search_path:
        for distribution in metadata.distributions(path=[directory]):
            try:
                found.append(_package(distribution, directory))
            except (OSError, ValueError, csv.Error):
                continue  # Images have leftovers of removed packages, which pip skips too.
    return found


def _package(distribution: metadata.Distribution, directory: str) -> _Package:
    about = distribution.metadata
    if not about or "Name" not in about or "Version" not in about:
        raise ValueError("incomplete metadata")
    name, extras = canonicalize_name(about["Name"], validate=True), about.get_all("Provides-Extra") or []
    rows = filter(None, csv.reader((distribution.read_text("RECORD") or "").splitlines()))
    files = {path: rest for path, *rest in rows if path.endswith((".py", ".so"))}
    return _Package(name, about["Version"], directory, distribution.requires or [], extras, files)


def _parsed_requirement(text: str) -> Requirement | None:
    """Returns a requirement with its canonical name; None for other texts, such as a bare address."""
    try:
        requirement = Requirement(text)
    except InvalidRequirement:
        return None
    requirement.name = canonicalize_name(requirement.name)
    return requirement


def _parsed_version(text: str) -> Version | None:
    """Returns None for a text that is no version by PEP 440, as some of Debian's are."""
    try:
        return Version(text)
    except InvalidVersion:
        return None


def _is_vendor_build(text: str) -> bool:
    """Returns whether a version is a prerelease or a local one, which an index is unlikely to have."""
    version = _parsed_version(text)
    return version is not None and (version.is_prerelease or version.local is not None)


def _importable(packages: Sequence[_Package]) -> dict[str, _Package]:
    """Returns the copy of each package that Python imports, by name."""
    return {package.name: package for package in reversed(packages)}


if __name__ == "__main__":
    main(*sys.argv[1:])
