"""Finds what a project takes its packages from, and has uv turn that into a lock.

Nothing here writes a lock or an environment into the user's directory.
"""

from __future__ import annotations

import glob
import os
import platform
import re
import shlex
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import VERSION_PATTERN

from depalma.client.project import conda
from depalma.client.project.cache import WatchedFiles
from depalma.client.project.installed import installed_in
from depalma.client.project.lock import Package, lock_text, overlaid, read_lock
from depalma.client.project.pip_index import pip_index_variables
from depalma.client.project.python_version import choose_python
from depalma.client.project.request import INSTALLED, ProjectError, ProjectRequest, parse_toml, table_at
from depalma.files.package_files import PackageProblem, run_tool, uv_program
from depalma.model.environments import Platform
from depalma.model.projects import CondaPackage

_INCLUDED_FILE = (
    r"(?m)^\s*(?P<option>-r|-c|-f|--requirement|--constraint|--find-links)[ \t=]*(?P<name>\S.*?)(?:\s+#.*|[ \t]*)$"
)


class Resolver:
    """Resolves one request. `scratch` is an empty private directory.

    Errors of all methods: ConfigError, PackageProblem.
    """

    def __init__(self, request: ProjectRequest, scratch: Path, platforms: Sequence[Platform]) -> None:
        self.watched = WatchedFiles()
        self.python = request.python
        self.conda: dict[str, tuple[CondaPackage, ...]] = {}
        self.is_locked = False  #: the versions do not depend on when it is resolved
        self._request = request
        self._added = list(request.packages)
        self._scratch = scratch
        self._platforms = platforms
        self._from_conda: dict[str, str] = {}
        #: where uv runs, and so finds its settings
        self._directory = Path(request.root or scratch)
        if os.path.basename(request.packages_from) in ("uv.lock", "pyproject.toml"):
            self._directory = Path(request.packages_from).parent
        self._pyproject = self._read_pyproject()
        self._workspace = self._find_workspace()
        self.source = request.packages_from or self._find_source()  #: a file or INSTALLED; empty if there is none

    def packages(self) -> list[Package]:
        """Returns the packages of the project and those that were added. It also sets `python` and `conda`."""
        packages = self._of_source()
        if self._added:
            if not self.python:
                raise ProjectError(f"packages cannot be added, because {self.source} has no Python")
            self.is_locked = False
            packages = overlaid(packages, self._compile(self._added, preferred=packages))
        return packages

    # ------------------------------------------------------------ finding

    def _read_pyproject(self) -> dict[str, Any]:
        file = self._directory / "pyproject.toml"
        document = self.watched.toml(file)
        if document and re.search("[\0\ufffd]", file.read_bytes().decode(errors="replace")):
            raise ProjectError(f"{file} is not UTF-8, which is all that uv reads; save it as UTF-8")
        return document

    def _find_workspace(self) -> Path:
        """Returns the directory of the project's `uv.lock`. Watches uv's settings, and all members of a workspace."""
        configuration = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"))
        self.watched.watch(Path(os.environ.get("UV_CONFIG_FILE") or configuration / "uv" / "uv.toml"))
        for directory in (self._directory, *self._directory.parents, Path("/etc/uv")):
            self.watched.watch(directory / "uv.toml")
        workspace = self._directory
        above = [parent for parent in workspace.parents if self.watched.watch(parent / "pyproject.toml")]
        if above and "project" in self._pyproject:
            workspace = Path(self._uv("workspace", "dir"))
        settings = table_at(self.watched.toml(workspace / "pyproject.toml"), "tool", "uv", "workspace")
        for pattern in settings.get("members", ()):
            for member in glob.glob(f"{pattern}/pyproject.toml", root_dir=workspace, recursive=True):
                self.watched.watch(workspace / member)
        return workspace

    def _find_source(self) -> str:
        project = table_at(self._pyproject, "project")
        names = ["pylock.toml", "requirements.txt", "environment.yml", "environment.yaml"]
        # A pyproject.toml often has only the settings of tools, while another file lists the packages.
        if project.get("dependencies") or "dependencies" in project.get("dynamic", ()):
            names.insert(1, "pyproject.toml")
        elif project or "build-system" in self._pyproject:
            names.append("pyproject.toml")
        candidates = [self._workspace / "uv.lock", *(self._directory / name for name in names)]
        if "setuptools" in self.watched.text(self._directory / "setup.py"):
            candidates.append(self._directory / "setup.py")
        return next((str(path) for path in candidates if self.watched.watch(path)), "")

    def _choose_python(self, requires: object) -> None:
        self.python = choose_python(self.python, [self._directory, self._workspace], requires, self.watched)

    @property
    def _is_package(self) -> bool:
        """Whether uv would install the project itself."""
        return bool(table_at(self._pyproject, "tool", "uv").get("package", "build-system" in self._pyproject))

    # ------------------------------------------------------------ each source

    def _of_source(self) -> list[Package]:
        file = Path(self.source)
        if self._request.script_metadata is not None:
            return self._of_script(file, self._request.script_metadata)
        if self.source == INSTALLED:
            return self._of_installed()
        if file.suffix in (".yml", ".yaml"):
            return self._with_itself(self._of_conda(file))
        if file.name == "uv.lock":
            requires = self.watched.toml(file).get("requires-python")
            self._choose_python(requires)
            return self._export(file, requires, *(f"--extra={extra}" for extra in self._take_extras()))
        if re.fullmatch(r"pylock(\..+)?\.toml", file.name):
            self._choose_python(self.watched.toml(file).get("requires-python"))
            self.is_locked = True
            return self._with_itself(read_lock(self.watched.text(file), file.parent, self.python, file))

        self._choose_python(table_at(self._pyproject, "project").get("requires-python"))
        if not self.source:
            return []
        if file.name in ("pyproject.toml", "setup.py"):
            return self._of_pyproject(file)
        if file.suffix not in (".txt", ".in"):
            known = "uv.lock, pylock.toml, pyproject.toml, requirements.txt or environment.yml"
            raise ProjectError(f"{file} is not a project; give its directory, or a file like {known}")
        return self._with_itself(self._compile([f"-r {file}"]))

    def _of_pyproject(self, file: Path) -> list[Package]:
        default_groups = table_at(self._pyproject, "tool", "uv").get("default-groups", ["dev"])
        groups = table_at(self._pyproject, "dependency-groups")
        options = [f"--group={name}" for name in groups if default_groups == "all" or name in default_groups]
        extras = self._take_extras()
        if self._is_package or file.name == "setup.py":
            return self._compile([f"-e .[{','.join(extras)}]" if extras else "-e ."], *options)
        return self._compile([], str(file), *options, *(f"--extra={extra}" for extra in extras))

    def _take_extras(self) -> list[str]:
        """Takes `.[gpu]` out of the added packages: the project's own extras are resolved together with it."""
        own = [requirement for requirement in self._added if requirement.startswith(".[")]
        self._added = [requirement for requirement in self._added if requirement not in own]
        return re.findall(r"\w[\w.-]*", " ".join(own))

    def _with_itself(self, packages: list[Package]) -> list[Package]:
        """Adds the project's own package, which a list of its requirements seldom names."""
        name = table_at(self._pyproject, "project").get("name")
        if not (name and self._is_package and self.python):
            return packages
        itself = {"name": canonicalize_name(name), "directory": {"path": str(self._directory)}}
        return [*(package for package in packages if package["name"] != itself["name"]), itself]

    def _of_script(self, script: Path, metadata: str) -> list[Package]:
        document = parse_toml(metadata, f"the metadata of {script.name}")
        self.python = choose_python(self.python, [], document.get("requires-python"), self.watched)
        lock = script.with_name(f"{script.name}.lock")
        has_lock = self.watched.watch(lock)
        self._directory = script.parent
        # uv reads only plain UTF-8 files. The original is needed if paths are relative to it.
        if not script.is_file() or not (has_lock or table_at(document, "tool", "uv")):
            script = self._scratch / "script.py"
            lines = ["/// script", *metadata.splitlines(), "///"]
            script.write_text("".join(f"# {line}\n" for line in lines), encoding="utf-8")
        return self._export(lock if has_lock else None, document.get("requires-python"), "--script", str(script))

    def _of_installed(self) -> list[Package]:
        installed = installed_in(self._request.caller_prefix, self.watched)
        self.python = self.python or installed.python
        self.is_locked = True
        # An environment does not record its indexes, but a version such as `2.5.0+cu121` identifies PyTorch's.
        backends = re.findall(r"(?m)^torch==.*\+(cpu|xpu|cu[0-9]+|rocm[0-9.]+)$", "\n".join(installed.requirements))
        return self._compile(installed.requirements, "--no-deps", *(f"--torch-backend={one}" for one in backends))

    def _of_conda(self, file: Path) -> list[Package]:
        solution = conda.solve(file, self.python, self._platforms, self.watched)
        self.conda, self.python, self._from_conda = solution.packages, solution.python, solution.provided
        return self._compile(solution.pip, base=file.parent) if solution.pip else []

    # ------------------------------------------------------------ uv

    def _uv(self, *words: str | Path, requirements: Sequence[str] = ()) -> str:
        variables = {"UV_FROZEN": "0"}  # With UV_FROZEN set, uv would accept a stale lock.
        if "--locked" not in words:  # With another index, uv would take a lock for stale.
            variables |= pip_index_variables(self.watched, [*requirements, self._request.script_metadata or ""])
        return run_tool(uv_program(), "--directory", self._directory, *words, variables=variables)

    def _export(self, lock: Path | None, requires: object, *options: str) -> list[Package]:
        self.is_locked = lock is not None
        words = ["export", "--format=pylock.toml", *options, *(["--locked"] if lock else [])]
        # The result is the same with every Python that the project allows, so uv need not find or download another.
        if platform.python_version().rstrip("+") in SpecifierSet(str(requires or "")):
            words += ["--python", sys.executable]
        try:
            text = self._uv(*words)
        except PackageProblem as error:
            if "needs to be updated" not in str(error):
                raise
            causes = "".join(f" ({cause})" for cause in re.findall("cause: (.*)", str(error)))
            command = shlex.join(["uv", "lock", *(options if "--script" in options else ())])
            raise ProjectError(f"{lock} is out of date{causes}. Run `{command}`, and submit again") from error
        return read_lock(text, self._directory, self.python, "the lock that uv has made")

    def _compile(
        self, lines: Sequence[str], *options: str, preferred: Sequence[Package] = (), base: Path | None = None
    ) -> list[Package]:
        """Resolves the lines of a requirements file in `base`. What conda provides is left out of the result."""
        requirements = self._plain_copy("\n".join(lines), base or self._directory, ())
        # uv keeps the versions that its output file has already, wherever they fit.
        versions = self._from_conda | {one["name"]: one["version"] for one in preferred if "version" in one}
        pins = [{"name": name, "version": version.partition("+")[0]} for name, version in versions.items()]
        output = self._scratch / "pylock.toml"
        output.write_text(lock_text([pin for pin in pins if _is_version(pin["version"])]), encoding="utf-8")
        words = ["--quiet", "--universal", "--python-version", self.python.rstrip("t"), "--python", sys.executable]
        self._uv("pip", "compile", *words, "--output-file", output, requirements, *options, requirements=lines)
        packages = read_lock(output.read_text("utf-8"), self._scratch, self.python, "the lock that uv has made")
        return [one for one in packages if self._from_conda.get(one["name"], "") != one.get("version")]

    def _plain_copy(self, text: str, directory: Path, including: tuple[Path, ...]) -> Path:
        """Writes requirements as UTF-8, and likewise the files that they include, which are watched too."""

        def include(line: re.Match[str]) -> str:
            name = os.path.expandvars(line["name"]).strip("\"'")
            file = (directory / name).resolve()
            if "://" in name:
                return line[0]
            if line["option"] in ("-f", "--find-links"):
                self.watched.watch(file)
                return f"--find-links {file.as_uri()}"
            if file in including:
                return ""
            if not self.watched.watch(file):
                raise ProjectError(f"the requirements include {file}, which does not exist")
            copy = self._plain_copy(self.watched.text(file), file.parent, (*including, file))
            return f"{line['option']} {copy}"

        # The copy has the name of the original, because uv's messages mention that name.
        target = Path(tempfile.mkdtemp(dir=self._scratch), including[-1].name if including else "packages.txt")
        target.write_text(re.sub(_INCLUDED_FILE, include, text.replace("\xa0", " ")) + "\n", encoding="utf-8")
        return target


def _is_version(text: str) -> bool:
    return re.fullmatch(VERSION_PATTERN, text, re.VERBOSE | re.IGNORECASE) is not None
