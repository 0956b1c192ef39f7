"""Finds what a project takes its packages from, and has uv turn that into a lock.

Nothing here writes into the user's directory.
"""

from __future__ import annotations

import hashlib
import html
import os
import platform
import re
import shlex
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import VERSION_PATTERN

from depalma.client.project import conda
from depalma.client.project.cache import WatchedFiles
from depalma.client.project.credentials import Credentials
from depalma.client.project.installed import installed_in
from depalma.client.project.lock import Package, file_entries, file_name, lock_text, overlaid, read_lock
from depalma.client.project.managers import pixi, poetry_groups
from depalma.client.project.managers.pdm import PdmLock
from depalma.client.project.managers.pins import Pin, PinnedLock, keep_locked_files
from depalma.client.project.managers.pipenv import PipenvLock
from depalma.client.project.managers.poetry import PoetryLock
from depalma.client.project.managers.tool import unusable
from depalma.client.project.pip_index import names_index, pip_index_variables
from depalma.client.project.python_version import choose_python
from depalma.client.project.request import INSTALLED, ProjectError, ProjectRequest, parse_toml, table_at
from depalma.client.project.resolving_place import resolving_place
from depalma.client.project.uv_files import read_settings
from depalma.client.project.uv_settings import settings_for_hosts
from depalma.client.project.workspace import members_of
from depalma.errors import ConfigError
from depalma.files.package_files import PackageProblem, is_needed, run_tool, uv_program
from depalma.model.environments import Platform
from depalma.model.package_sources import inline_metadata
from depalma.model.projects import FETCHED_LOCK, CondaPackage, FetchedSettings

_INCLUDED_FILE = (
    r"(?m)^\s*(?P<option>-r|-c|-f|--requirement|--constraint|--find-links)[ \t=]*(?P<name>\S.*?)(?:\s+#.*|[ \t]*)$"
)
_PINNED_LOCKS: dict[str, Callable[[Path, WatchedFiles], PinnedLock]] = {
    "poetry.lock": PoetryLock,
    "pdm.lock": PdmLock,
    "Pipfile.lock": PipenvLock,
}
#: The files that only their own tool can resolve, with that tool and its lock.
_NEED_A_LOCK = {"Pipfile": ("pipenv", "Pipfile.lock"), "pixi.toml": ("pixi", "pixi.lock")}


class Resolver:
    """Resolves one request. `scratch` is an empty private directory.

    Errors of all methods: ConfigError, PackageProblem.
    """

    def __init__(self, request: ProjectRequest, scratch: Path, platforms: Sequence[Platform]) -> None:
        self.watched = WatchedFiles()
        self.python = request.python
        self.conda: dict[str, tuple[CondaPackage, ...]] = {}
        self.is_locked = False  #: resolving again later would give the same versions
        self.indexes: list[str] = []  #: those of another tool's lock, with their logins
        self.warnings: list[str] = []
        self.fetched: FetchedSettings | None = None  #: set if the packages are those of a job whose code was fetched
        self._requirement_files: list[Path] = []  #: the copies for the next call of uv
        self._requirements = ""  #: the text of all requirements files that were read
        self._request = request
        self._added = list(request.packages)  #: the requirements of `--with` that are still to be resolved
        self._scratch = scratch
        self.platforms = platforms
        self._from_conda: dict[str, str] = {}  #: the versions of the Python packages that conda provides
        #: where uv runs, and so finds its settings
        self._directory = Path(request.root or scratch)
        if os.path.basename(request.packages_from) in (
            "uv.lock",
            "pyproject.toml",
            "pixi.lock",
            *_PINNED_LOCKS,
            *_NEED_A_LOCK,
        ):
            self._directory = Path(request.packages_from).parent
        self._pyproject = self._read_pyproject()
        self._workspace = self._find_workspace()
        self.uv_settings = read_settings(self._workspace, self.watched)
        self.source = request.packages_from or self._find_source()  #: a file or INSTALLED; empty if there is none
        self.source_name = os.path.basename(self.source)  #: for the user, and for `model/missing_modules.py`

    def packages(self) -> list[Package]:
        """Returns the packages of the project and those that were added. It also sets `python` and `conda`."""
        packages = self._of_source()
        if self._added:
            if not self.python:
                raise ProjectError(f"packages cannot be added, because {self.source} has no Python")
            self.is_locked = False
            # With these indexes, an old copy in PyTorch's or a build for other GPUs could replace a project's package.
            if names_index(self._requirements):
                self.warnings.append(
                    "added packages are not looked for in the indexes of the project's requirements; "
                    "list a package there to get it from them"
                )
            added = self._compile([*self._special_builds(packages), *self._added], preferred=packages)
            packages = overlaid(packages, added)
        return packages

    def credentials(self) -> Credentials:
        """Returns the logins of indexes in all files and options that were read so far."""
        texts = [*self._request.packages, self._request.script_metadata or "", *self.indexes]
        return Credentials(self.watched.fingerprints, texts)

    # ------------------------------------------------------------ finding

    def _read_pyproject(self) -> dict[str, Any]:
        """Returns the project's `pyproject.toml`; empty if there is none. One that uv could not decode is refused."""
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
            workspace = Path(self._uv(self._directory, "workspace", "dir"))
        for member in (workspace, *members_of(workspace)):
            self.watched.watch(member / "pyproject.toml")
        return workspace

    def _find_source(self) -> str:
        """Returns the file that the project's packages come from; empty if there is none.

        A lock takes precedence over a list of requirements.
        """
        if self.watched.watch(self._directory / FETCHED_LOCK):
            return str(self._directory / FETCHED_LOCK)
        others = [self._directory / name for name in ("pylock.toml", "pixi.lock", *_PINNED_LOCKS, "conda-lock.yml")]
        locks = [path for path in (self._workspace / "uv.lock", *others) if self.watched.watch(path)]
        for unused in locks[1:]:
            if unused.name != "pylock.toml":  # Beside `uv.lock`, it is an export of that.
                raise ProjectError(f"the project has both {locks[0].name} and {unused.name}. Give one to --project")
        if locks:
            return str(locks[0])
        if table_at(self._pyproject, "tool", "pixi"):
            raise unusable(self._directory / "pyproject.toml", "there is no pixi.lock", "Run `pixi lock`")

        project = table_at(self._pyproject, "project")
        names = ["requirements.txt", "environment.yml", "environment.yaml", *_NEED_A_LOCK]
        # A pyproject.toml often has only the settings of tools, while another file lists the packages.
        if project.get("dependencies") or "dependencies" in project.get("dynamic", ()):
            names.insert(0, "pyproject.toml")
        elif project or "build-system" in self._pyproject or table_at(self._pyproject, "tool", "poetry"):
            names.append("pyproject.toml")
        candidates = [self._directory / name for name in names]
        if "setuptools" in self.watched.text(self._directory / "setup.py"):
            candidates.append(self._directory / "setup.py")
        return next((str(path) for path in candidates if self.watched.watch(path)), "")

    def _choose_python(self, requires: object, environment: Path | None = None) -> None:
        """Sets `python` to the version that the user or the project's files ask for, within `requires`."""
        self.python = choose_python(
            self.python, [self._directory, self._workspace], requires, self.watched, environment
        )

    @property
    def _is_package(self) -> bool:
        """Whether uv would install the project itself, and its build backend can build it."""
        has_poetrys_backend = "poetry" in str(table_at(self._pyproject, "build-system").get("build-backend"))
        if has_poetrys_backend and table_at(self._pyproject, "tool", "poetry").get("package-mode") is False:
            return False
        return bool(table_at(self._pyproject, "tool", "uv").get("package", "build-system" in self._pyproject))

    # ------------------------------------------------------------ each source

    def _of_source(self) -> list[Package]:
        """Returns the packages of the project's source, by the reader for its kind of file.

        This also chooses the Python.
        """
        file = Path(self.source)
        if self._request.script_metadata is not None:
            lock = Path(self._request.root or file.parent, FETCHED_LOCK)
            script = table_at(self.watched.toml(lock), "tool", "depalma").get("script")
            if script and Path(str(script)).name == file.name:
                return self._of_fetched_lock(lock)
            return self._of_script(file, self._request.script_metadata)
        if file.name == FETCHED_LOCK:
            return self._of_fetched_lock(file)
        if self.source == INSTALLED:
            return self._of_installed()
        if file.name in _NEED_A_LOCK:
            tool, self.source_name = _NEED_A_LOCK[file.name]
            if not self.watched.watch(file.with_name(self.source_name)):
                raise unusable(file, f"there is no {self.source_name}", f"Run `{tool} lock`")
            file = file.with_name(self.source_name)
        if file.name in ("pixi.lock", *_PINNED_LOCKS):
            self.is_locked = True
            return self._of_pixi(file) if file.name == "pixi.lock" else self._of_pinned_lock(file)
        if file.name == "conda-lock.yml":
            raise unusable(file, "Depalma does not read this format", "Solve anew with --project environment.yml")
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
            known = "uv.lock, poetry.lock, pylock.toml, pyproject.toml, requirements.txt or environment.yml"
            raise ProjectError(f"{file} is not a project; give its directory, or a file like {known}")
        return self._with_itself(self._compile([f"-r {file}"]))

    def _of_fetched_lock(self, file: Path) -> list[Package]:
        """Returns the packages of the earlier job whose code was fetched, unchanged.

        Nothing is built, so no repository is needed.
        """
        try:
            fetched = msgspec.convert(table_at(self.watched.toml(file), "tool", "depalma"), FetchedSettings)
        except msgspec.ValidationError as error:
            raise unusable(file, f"it is damaged ({error})", "Fetch the code again") from None
        if self.python and self.python.split(".")[:2] != fetched.python.split(".")[:2]:
            raise unusable(file, f"it does not have Python {self.python}", "Delete it to resolve anew")
        self._refuse_edits(file, fetched)
        self.fetched, self.conda, self.is_locked = fetched, fetched.conda, True
        self.python = self.python or fetched.python
        self.watched.watch(file.with_name("requirements.txt"))  # It may have the login of an index.
        packages = read_lock(self.watched.text(file), file.parent, self.python, file)
        built = [one["name"] for one in packages if any("path" in entry for entry in file_entries(one))]
        if built:  # Edits of the files that list the packages are refused above, but these sources are not compared.
            self.warnings.append(
                f"changes to the source of {', '.join(built)} take effect only after you delete {FETCHED_LOCK}, "
                f"because the packages are those of job {fetched.job}"
            )
        return packages

    def _refuse_edits(self, lock: Path, fetched: FetchedSettings) -> None:
        """Raises ProjectError if the user has edited a file from which the lock of a job's fetched code was made.

        That lock takes precedence, so the edit would silently have no effect.
        """
        edited = []
        for name, digest in fetched.made_from.items():
            path = lock.parent / name
            if self.watched.watch(path) and path.is_file():
                data = inline_metadata(path.read_bytes()) if name == fetched.script else path.read_bytes()
                if hashlib.sha256(data).hexdigest() != digest:
                    edited.append(name)
        if edited:
            raise ProjectError(
                f"your edits of {', '.join(edited)} would have no effect, because the packages are those of job "
                f"{fetched.job}. To resolve and build them anew, delete {lock}"
            )

    def _of_pyproject(self, file: Path) -> list[Package]:
        """Resolves a `pyproject.toml` or `setup.py` that has no lock, with its default groups and the extras that were
        asked for.
        """
        self._note_other_tool(file)
        groups, lines = self._default_groups()
        options = [f"--group=pyproject.toml:{name}" for name in groups]
        extras = self._take_extras()
        if self._is_package or file.name == "setup.py":
            return self._compile([f"-e .[{','.join(extras)}]" if extras else "-e .", *lines], *options)
        lists_packages = table_at(self._pyproject, "project").keys() & {"dependencies", "dynamic"}
        if poetry_groups.is_poetry_project(self._pyproject) and not (lists_packages or extras):
            return self._compile(lines, *options)  # Given the file, uv would try to build the project to learn more.
        return self._compile(lines, file.name, *options, *(f"--extra={extra}" for extra in extras))

    def _default_groups(self) -> tuple[list[str], list[str]]:
        """Returns the names in `[dependency-groups]` that the project's tool installs, and further requirements."""
        of_uv = table_at(self._pyproject, "tool", "uv")
        if poetry_groups.is_poetry_project(self._pyproject) and "default-groups" not in of_uv:
            groups = poetry_groups.installed_groups(self._pyproject, self._directory)
            if lacking := ", ".join(groups.left_out):
                self.warnings.append(f"the job lacks {lacking}, which only Poetry can resolve. Run `poetry lock`")
            if stable := ", ".join(groups.with_prereleases):
                self.warnings.append(f"allow-prereleases of {stable} needs poetry.lock, which `poetry lock` makes")
            return groups.standard, groups.requirements
        defaults = of_uv.get("default-groups", ["dev"])
        names = table_at(self._pyproject, "dependency-groups")
        return [name for name in names if defaults == "all" or name in defaults], []

    def _note_other_tool(self, file: Path) -> None:
        """Warns if a project without a lock has settings of Poetry or PDM, which uv does not read.

        It also adds the tool to `source_name`. Errors: ProjectError if only that tool can resolve the dependencies.
        """
        project = table_at(self._pyproject, "project")
        for tool, name in (("poetry", "Poetry"), ("pdm", "PDM")):
            table = table_at(self._pyproject, "tool", tool)
            if table.keys() - {"build", "version"}:  # These two are for PDM's build backend, which any tool can use.
                self.source_name = f"pyproject.toml ({name})"
            has_own_list = "dependencies" in table and (
                "project" not in self._pyproject
                or (table_at(table, "dependencies").keys() - {"python"} and not project.get("dependencies"))
            )
            if has_own_list and not self._is_package:
                raise unusable(file, f"only {name} can resolve it", f"Run `{tool} lock`")
            if table.keys() & ({"source"} if tool == "poetry" else {"dev-dependencies", "source", "resolution"}):
                unused = "sources" if tool == "poetry" else "groups and sources"
                self.warnings.append(
                    f"the {unused} of [tool.{tool}] are used only with {tool}.lock, which `{tool} lock` makes"
                )

    def _take_extras(self) -> list[str]:
        """Takes `.[gpu]` out of the added packages: the project's own extras are resolved together with it."""
        own = [requirement for requirement in self._added if requirement.startswith(".[")]
        self._added = [requirement for requirement in self._added if requirement not in own]
        return re.findall(r"\w[\w.-]*", " ".join(own))

    def _with_itself(self, packages: list[Package], name: str | None = None) -> list[Package]:
        """Adds the project's own package, which a list of its requirements seldom names.

        Another tool gives its `name`, which is empty if there is no such package. Otherwise uv's rule applies.
        """
        if name is None and self._is_package:
            name = table_at(self._pyproject, "project").get("name")
        if not (name and self.python):
            return packages
        itself = {"name": canonicalize_name(name), "directory": {"path": str(self._directory)}}
        return [*(package for package in packages if package["name"] != itself["name"]), itself]

    def _of_script(self, script: Path, metadata: str) -> list[Package]:
        """Returns the packages of a script with inline metadata (PEP 723), from the script's lock if it has one."""
        document = parse_toml(metadata, f"the metadata of {script.name}")
        self.python = choose_python(self.python, [], document.get("requires-python"), self.watched)
        lock = script.with_name(f"{script.name}.lock")
        has_lock = self.watched.watch(lock)
        self._directory = script.parent
        self.uv_settings = read_settings(script.parent, self.watched) | table_at(document, "tool", "uv")
        if not (has_lock or table_at(document, "tool", "uv")):
            requirements = document.get("dependencies", [])
            if not isinstance(requirements, list) or not all(isinstance(one, str) for one in requirements):
                raise ProjectError(f'the dependencies of {script.name} must be a list, such as ["numpy"]')
            return self._compile(requirements)
        if not script.is_file():  # uv cannot read a pipe again.
            script = self._scratch / "script.py"
            lines = ["/// script", *metadata.splitlines(), "///"]
            script.write_text("".join(f"# {line}\n" for line in lines), encoding="utf-8")
        return self._export(lock if has_lock else None, document.get("requires-python"), script=script)

    def _of_installed(self) -> list[Package]:
        """Returns the packages of the caller's own environment, at exactly their installed versions."""
        installed = installed_in(self._request.caller_prefix, self.watched)
        self.python = self.python or installed.python
        self.is_locked = True
        # An environment does not record its indexes, but a version such as `2.5.0+cu121` identifies PyTorch's.
        backends = re.findall(r"(?m)^torch==.*\+(cpu|xpu|cu[0-9]+|rocm[0-9.]+)$", "\n".join(installed.requirements))
        return self._compile(installed.requirements, "--no-deps", *(f"--torch-backend={one}" for one in backends))

    def _of_conda(self, file: Path) -> list[Package]:
        """Solves an `environment.yml`, stores its conda packages in `conda`, and returns the packages of its section
        `pip`.
        """
        solution = conda.solve(file, self.python, self.platforms, self.watched)
        self.conda, self.python, self._from_conda = solution.packages, solution.python, solution.provided
        if solution.has_variables:
            self.warnings.append(f"the section 'variables' of {file.name} is not used; set them with --env")
        return self._compile(solution.pip, base=file.parent) if solution.pip else []

    def _of_pixi(self, file: Path) -> list[Package]:
        """Reads a `pixi.lock`, stores its conda packages in `conda`, and returns its Python packages."""
        manifest = pixi.manifest_in(file.parent, self.watched)
        with _reading(file):
            locked = pixi.read(file, self.platforms, self.watched)
        if self.python and self.python.split(".")[:2] != locked.python.split("."):
            raise unusable(file, f"it does not have Python {self.python}", f"Run `pixi add python={self.python}`")
        self.conda, self.python = locked.conda, locked.python
        self._from_conda = conda.python_packages(locked.conda_records)
        self.warnings += locked.warnings
        self.uv_settings |= pixi.uv_settings_of(manifest)
        return locked.packages

    def _of_pinned_lock(self, file: Path) -> list[Package]:
        """Returns the packages of a lock of Poetry, PDM or Pipenv.

        These locks have no URLs, so uv looks the files up, and only those with locked hashes are kept.
        """
        with _reading(file):
            lock = _PINNED_LOCKS[file.name](file, self.watched)
            self._choose_python(lock.requires_python, lock.environment())
            pins = [pin for pin in lock.pins(self.python, self._take_extras()) if is_needed(pin.marker, self.python)]
        packages = []
        for indexes in dict.fromkeys(pin.indexes for pin in pins):
            try:
                packages += self._look_up(
                    [pin for pin in pins if pin.indexes == indexes and pin.name != "depalma"], indexes
                )
            except PackageProblem as error:
                remedy = (
                    f"If the index needs a login, put it into ~/.netrc. If a package is gone, run `{lock.tool} update`"
                )
                raise unusable(file, f"its packages cannot be found:\n{error}", remedy) from None
        with _reading(file):
            keep_locked_files(packages, lock, file)
        return self._with_itself(packages, lock.own_name)

    def _look_up(self, pins: list[Pin], indexes: tuple[str, ...]) -> list[Package]:
        """Has uv find the files of exactly these pinned packages on these indexes, without their dependencies."""
        find_links = sorted({url for pin in pins for url in pin.find_links})
        self.indexes += [*indexes, *find_links]
        variables = {}
        if indexes:  # They go into variables, since other users could read their logins on a command line.
            *first, last = indexes
            variables = {"UV_DEFAULT_INDEX": last} | ({"UV_INDEX": " ".join(first)} if first else {})
        lines = [*(f"--find-links {url}" for url in find_links), *(pin.line for pin in pins)]
        # Searching further indexes is safe here, because only files with the lock's hashes are accepted.
        options = ["--no-deps", "--no-sources", "--generate-hashes", "--index-strategy=unsafe-first-match"]
        return self._compile(lines, *options, indexes=variables)

    def _special_builds(self, packages: list[Package]) -> list[str]:
        """Returns a line of requirements that offers the project's builds such as `torch 2.5.1+cu121` to uv.

        Without it, an added package that needs torch would bring the dependencies of PyPI's build.
        """
        credentials, links = self.credentials(), []
        for package in packages:
            for file in file_entries(package) if "+" in package.get("version", "") else ():
                url = credentials.with_login(file["url"]) if "url" in file else Path(file["path"]).as_uri()
                links.append(f'<a href="{html.escape(url)}">{html.escape(file_name(file))}</a>\n')
        page = self._scratch / "builds.html"
        page.write_text("".join(links), encoding="utf-8")
        return [f"--find-links {page.as_uri()}"] if links else []

    # ------------------------------------------------------------ uv

    def _uv(
        self,
        directory: Path,
        *words: str | Path,
        requirements: Sequence[str] = (),
        indexes: Mapping[str, str] | None = None,
    ) -> str:
        """Runs uv in a directory and returns its output.

        Unless `indexes` are given, it uses the index that pip is configured for.
        """
        variables = {"UV_FROZEN": "0"}  # With UV_FROZEN set, uv would accept a stale lock.
        if "--locked" not in words:  # With another index, uv would take a lock for stale.
            variables |= indexes or pip_index_variables(
                self.watched, [*requirements, self._request.script_metadata or ""]
            )
        return run_tool(uv_program(), "--directory", directory, *words, variables=variables)

    def _export(self, lock: Path | None, requires: object, *options: str, script: Path | None = None) -> list[Package]:
        """Returns the packages from `uv export` of the project or of a script.

        Errors also: ProjectError if `lock` is out of date.
        """
        self.is_locked = lock is not None
        words = ["export", "--format=pylock.toml", *options, *(["--locked"] if lock else [])]
        # The result is the same with every Python that the project allows, so uv need not find or download another.
        if platform.python_version().rstrip("+") in SpecifierSet(str(requires or "")):
            words += ["--python", sys.executable]
        mentions = [str(script), str(lock or ""), self.uv_settings] if script else ["."]
        try:
            with resolving_place(self._directory, mentions, self._request.root) as place:
                directory = place.of(self._directory)
                if script:
                    place.redirect(place.of(script))
                text = self._uv(directory, *words, *(["--script", str(place.of(script))] if script else []))
        except PackageProblem as error:
            if "needs to be updated" not in str(error):
                raise
            causes = "".join(f" ({cause})" for cause in re.findall("cause: (.*)", str(error)))
            command = shlex.join(["uv", "lock", *(["--script", str(script)] if script else [])])
            raise ProjectError(f"{lock} is out of date{causes}. Run `{command}`, and submit again") from error
        return place.with_original_paths(read_lock(text, directory, self.python, "the lock that uv has made"))

    def _compile(
        self,
        lines: Sequence[str],
        *options: str,
        preferred: Sequence[Package] = (),
        base: Path | None = None,
        indexes: Mapping[str, str] | None = None,
    ) -> list[Package]:
        """Resolves requirements with `uv pip compile`, and returns the packages that conda does not provide already.

        `lines` are those of a requirements file in the directory `base`. The versions of `preferred` are kept wherever
        they fit. `indexes` are variables of uv that replace the usual indexes.
        """
        self._requirement_files = []
        requirements = self._plain_copy("\n".join(lines), base or self._directory, ())
        # uv keeps the versions that its output file has already, wherever they fit.
        versions = self._from_conda | {one["name"]: one["version"] for one in preferred if "version" in one}
        pins = [{"name": name, "version": version} for name, version in versions.items()]
        output = self._scratch / "pylock.toml"
        output.write_text(lock_text([pin for pin in pins if _is_version(pin["version"])]), encoding="utf-8")
        words = ["--quiet", "--universal", "--python-version", self.python.rstrip("t"), "--python", sys.executable]
        # uv takes `environments` only from a project, so it gets a project with a copy of the user's settings.
        settings = Path(tempfile.mkdtemp(dir=self._scratch), "pyproject.toml")
        settings.write_text(settings_for_hosts(self.uv_settings, self.python, self._requirements), encoding="utf-8")
        words += ["--project", str(settings.parent), "--output-file", str(output)]
        mentions = [line for file in self._requirement_files for line in file.read_text("utf-8").splitlines()]
        if "pyproject.toml" in options:
            mentions.append(".")
        try:
            with resolving_place(self._directory, mentions, self._request.root) as place:
                for file in self._requirement_files:
                    place.redirect(file)
                directory = place.of(self._directory)
                self._uv(
                    directory, "pip", "compile", *words, requirements, *options, requirements=lines, indexes=indexes
                )
        except PackageProblem as error:  # uv's hint names a flag, which users cannot pass through Depalma.
            raise PackageProblem(re.sub(r"--index-strategy\s+", "UV_INDEX_STRATEGY=", str(error))) from None
        packages = read_lock(output.read_text("utf-8"), self._scratch, self.python, "the lock that uv has made")
        packages = place.with_original_paths(packages)
        return [one for one in packages if self._from_conda.get(one["name"], "") != one.get("version")]

    def _plain_copy(self, text: str, directory: Path, including: tuple[Path, ...]) -> Path:
        """Writes requirements to a temporary UTF-8 file for uv, and returns its path.

        The files that they include are copied in the same way, and watched.
        """

        def include(line: re.Match[str]) -> str:
            """Rewrites a line that names another file, to name its copy or its URL. A cyclic include is dropped."""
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

        self._requirements += f"{text}\n"
        # The copy has the name of the original, because uv's messages mention that name.
        target = Path(tempfile.mkdtemp(dir=self._scratch), including[-1].name if including else "packages.txt")
        target.write_text(re.sub(_INCLUDED_FILE, include, text.replace("\xa0", " ")) + "\n", encoding="utf-8")
        self._requirement_files.append(target)
        return target


@contextmanager
def _reading(lock: Path) -> Iterator[None]:
    """Turns a missing key or a wrong type in another tool's lock into a ProjectError."""
    try:
        yield
    except ConfigError:
        raise
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        reason = f"it is damaged, or has an unknown format ({type(error).__name__}: {error})"
        raise unusable(lock, reason, "Make it anew with its own tool") from error


def _is_version(text: str) -> bool:
    return re.fullmatch(VERSION_PATTERN, text, re.VERBOSE | re.IGNORECASE) is not None
