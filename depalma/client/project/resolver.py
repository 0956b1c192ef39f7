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
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import msgspec
import tomli_w
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name
from packaging.version import VERSION_PATTERN

from depalma.client.project import conda, indexes
from depalma.client.project.cache import WatchedFiles
from depalma.client.project.credentials import Credentials, server_of
from depalma.client.project.indexes import Indexes
from depalma.client.project.installed import installed_in
from depalma.client.project.lock import Package, file_entries, file_name, lock_text, overlaid, read_lock
from depalma.client.project.managers import pixi, poetry
from depalma.client.project.managers.pdm import PdmLock
from depalma.client.project.managers.pins import Pin, PinnedLock, keep_locked_files
from depalma.client.project.managers.pipenv import PipenvLock
from depalma.client.project.managers.poetry import PoetryLock
from depalma.client.project.managers.sources import pdm_sources
from depalma.client.project.managers.tool import unusable
from depalma.client.project.python_version import choose_python
from depalma.client.project.request import (
    INSTALLED,
    ProjectError,
    ProjectRequest,
    nearest_project,
    parse_toml,
    table_at,
)
from depalma.client.project.resolving_place import resolving_place
from depalma.client.project.trust import trust_of
from depalma.client.project.uv_files import PLACES_OF_PACKAGES, merged, read_settings
from depalma.client.project.uv_setup import UvSetup, run_uv
from depalma.client.project.workspace import members_of
from depalma.common.files.outside_tls import Trust
from depalma.common.files.package_files import PackageProblem, is_needed, run_tool, uv_program
from depalma.common.files.public_indexes import is_pypi, is_pytorch_index
from depalma.errors import ConfigError
from depalma.model.software.environments import Platform
from depalma.model.software.images import is_address, package_name
from depalma.model.software.projects import FETCHED_LOCK, CondaPackage, FetchedSettings, inline_metadata

_INCLUDED_FILE = (
    r"(?m)^\s*(?P<option>-r|-c|-f|--requirement|--constraint|--find-links)[ \t=]*(?P<name>\S.*?)(?:\s+#.*|[ \t]*)$"
)
#: A line of requirements that has no name in front of its path or URL, or is editable.
_UNNAMED = r"(?m)^[ \t]*(?:-e|--editable|[.~$]|[\w.+-]*[:/]|[\w.+-]+\.(?:whl|zip|tar\.gz)\b).*"
_PINNED_LOCKS: dict[str, Callable[[Path, WatchedFiles], PinnedLock]] = {
    "poetry.lock": PoetryLock,
    "pdm.lock": PdmLock,
    "Pipfile.lock": PipenvLock,
}
#: The files that only their own tool can resolve, with that tool and its lock.
_NEED_A_LOCK = {"Pipfile": ("pipenv", "Pipfile.lock"), "pixi.toml": ("pixi", "pixi.lock")}
#: The settings of Poetry and PDM that are honoured without their locks, or that have no bearing on what is installed.
_WITHOUT_A_LOCK = {
    "poetry": """authors build classifiers dependencies description dev-dependencies documentation exclude extras group
        homepage include keywords license maintainers name package-mode packages plugins readme repository
        requires-poetry scripts urls version""",
    "pdm": "build distribution package-type scripts version",
}


class Resolver:
    """Resolves one request. `scratch` is an empty private directory.

    Errors of all methods: ConfigError, PackageProblem.
    """

    def __init__(self, request: ProjectRequest, scratch: Path, platforms: Sequence[Platform]) -> None:
        self.watched = WatchedFiles()
        self.python = request.python
        self.conda: dict[str, tuple[CondaPackage, ...]] = {}
        self.variables: dict[str, str] = {}  #: those of a manifest of conda or pixi
        self.is_locked = False  #: resolving again later would give the same versions
        self.indexes: list[str] = []  #: those that uv's settings do not name, with their logins
        self.warnings: list[str] = []
        self.fetched: FetchedSettings | None = None  #: set if the packages are those of a job whose code was fetched
        self._requirement_files: list[Path] = []  #: the copies for the next call of uv
        self._trusted: list[str] = []  #: the servers of `--trusted-host` in the requirements that were used
        self._request = request
        self._added = list(request.packages)  #: the requirements of `--with` that are still to be resolved
        self._scratch = scratch
        self.platforms = platforms
        self._from_conda: dict[str, str] = {}  #: the versions of the Python packages that conda provides
        #: where uv runs, and so finds its settings
        self._directory = Path(request.root or scratch)
        #: Its indexes serve added packages and scripts, even if the job does not get the project.
        self._around = Path(request.root) if request.root else nearest_project(Path(request.here or scratch))
        if os.path.basename(request.packages_from) in (
            "uv.lock",
            "pyproject.toml",
            "pixi.lock",
            *_PINNED_LOCKS,
            *_NEED_A_LOCK,
        ):
            self._directory = self._around = Path(request.packages_from).parent
        self._pyproject = self._read_pyproject()
        self._workspace = self._find_workspace()
        self.uv_settings = read_settings(self._workspace, self.watched)
        if not (request.root or request.packages_from.endswith((".toml", ".lock"))):
            around = read_settings(self._around, self.watched)
            self.uv_settings = {key: around[key] for key in around.keys() & {*PLACES_OF_PACKAGES, "pip", "sources"}}
        self.source = request.packages_from or self._find_source()  #: a file or INSTALLED; empty if there is none
        self.source_name = os.path.basename(self.source)  #: for the user, and for `model/output/error_advice.py`

    def packages(self) -> list[Package]:
        """Returns the packages of the project and those that were added. It also sets `python` and `conda`."""
        packages = self._of_source()
        if self._added:
            if not self.python:
                raise ProjectError(f"packages cannot be added, because {self.source} has no Python")
            self.is_locked = False
            lines = [*self._index_lines(self._added), *self._offered(packages), *self._added]
            with_added = overlaid(packages, self._compile(lines, preferred=packages))
            self._refuse_namesakes(packages, [one for one in with_added if one not in packages])
            packages = with_added
        return packages

    def needed_by(self, addresses: Sequence[str]) -> list[str]:
        """Returns the exact requirements of what these packages need from indexes. Nothing is built for that."""
        self._choose_python(None)
        packages = self._compile([*self._index_lines(addresses), *addresses], "--no-build")
        return [f"{one['name']}=={one['version']}" for one in packages if one.keys() & {"wheels", "sdist"}]

    def _index_lines(self, requirements: Sequence[str]) -> list[str]:
        """Returns the project's indexes as lines for further requirements. Addresses can do without them."""
        try:
            return indexes.of_project(self._around, self.watched, self.source).as_lines()
        except indexes.SeveralIndexes:
            if all(is_address(one) or os.path.isabs(one) for one in requirements):
                return []
            raise

    def _refuse_namesakes(self, of_project: list[Package], added: list[Package]) -> None:
        """Raises ProjectError if an added package is not from where the project takes the package of that name."""
        earlier = {one["name"]: one for one in of_project}
        sources = {*table_at(self.uv_settings, "sources"), *table_at(self._pyproject, "tool", "uv", "sources")}
        for package in added:
            name = package["name"]
            if not package.keys() & {"wheels", "sdist"}:  # It has an address.
                continue
            is_moved = name in earlier and _place_of(earlier[name]) != _place_of(package)
            if name in map(canonicalize_name, sources) or (is_moved and not self._is_public(earlier[name])):
                raise ProjectError(
                    f"the added packages need {name} {package['version']}, which would not come from the project's "
                    f"source for {name}. Add them to the project, or name its address, as in '{name} @ URL'"
                )

    def _is_public(self, package: Package) -> bool:
        """Returns whether a package is one of PyTorch's builds, or has a file that the main index has too."""
        file = next(file_entries(package), {})
        if not file or is_pytorch_index(file.get("url", "")):
            return bool(file)
        sha256 = file.get("hashes", {}).get("sha256", "")
        return UvSetup(self.uv_settings, self.watched).is_on_main_index(package["name"], file_name(file), sha256)

    def credentials(self) -> Credentials:
        """Returns the logins of indexes in all files and options that were read so far."""
        texts = [*self._request.packages, self._request.script_metadata or "", *self.indexes]
        return Credentials(self.watched.fingerprints, texts)

    def trust(self) -> Trust:
        """Returns what is trusted by the settings and requirements that were used so far."""
        return trust_of(self.uv_settings, Indexes(trusted=tuple(self._trusted)), self.watched)

    # ------------------------------------------------------------ finding

    def _read_pyproject(self) -> dict[str, Any]:
        """Returns the project's `pyproject.toml`; empty if there is none. One that uv could not decode is refused."""
        file = self._directory / "pyproject.toml"
        document = self.watched.toml(file)
        if document and re.search("[\0\ufffd]", file.read_bytes().decode(errors="replace")):
            raise ProjectError(f"{file} is not UTF-8, which is all that uv reads; save it as UTF-8")
        return document

    def _find_workspace(self) -> Path:
        """Returns the directory of the project's `uv.lock`. Watches all members of a workspace."""
        workspace = self._directory
        above = [parent for parent in workspace.parents if self.watched.watch(parent / "pyproject.toml")]
        if above and "project" in self._pyproject:
            workspace = Path(run_uv(self._directory, self.watched, "workspace", "dir"))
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
            setup = UvSetup(self.uv_settings, self.watched)
            return self._export(setup, file, requires, *(f"--extra={extra}" for extra in self._take_extras()))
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
        self.fetched, self.conda, self.variables, self.is_locked = fetched, fetched.conda, fetched.variables, True
        self.python = self.python or fetched.python
        requirements = self.watched.text(file.with_name("requirements.txt"))  # It may also have the login of an index.
        self._trusted += indexes.of_requirements(requirements, file.parent, self.watched).trusted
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
        asked for, and with the pins and indexes of a `requirements.txt` beside it.
        """
        self._check_other_tool(file)
        # `uv sync` reads nothing in `[tool.uv.pip]`. Its indexes stay, so that no private package is replaced.
        of_pip = table_at(self.uv_settings, "pip")
        self.uv_settings["pip"] = {key: of_pip[key] for key in of_pip.keys() & PLACES_OF_PACKAGES}
        groups, lines = self._default_groups()
        options = [f"--group=pyproject.toml:{name}" for name in groups]
        extras = self._take_extras()
        lists_packages = table_at(self._pyproject, "project").keys() & {"dependencies", "dynamic"}
        if self._is_package or file.name == "setup.py":
            lines = [f"-e .[{','.join(extras)}]" if extras else "-e .", *lines]
        # Given a file of Poetry that lists nothing, uv would try to build the project to learn more.
        elif lists_packages or extras or not poetry.is_poetry_project(self._pyproject):
            options = [file.name, *options, *(f"--extra={extra}" for extra in extras)]

        pins = file.with_name("requirements.txt")
        if self._request.packages_from or not self.watched.watch(pins):  # A named file overrules pins, not indexes.
            named = indexes.of_requirements(self.watched.text(pins), pins.parent, self.watched)
            return self._compile([*named.as_lines(), *lines], *options)
        try:
            return self._compile(["-c requirements.txt", *lines], *options)
        except PackageProblem as error:
            advice = f"The pins of requirements.txt hold too. To do without them, give --project {file.name}"
            raise PackageProblem(f"{error}\n{advice}") from None

    def _default_groups(self) -> tuple[list[str], list[str]]:
        """Returns the names in `[dependency-groups]` that the project's tool installs, and further requirements."""
        of_uv = table_at(self._pyproject, "tool", "uv")
        if poetry.is_poetry_project(self._pyproject) and "default-groups" not in of_uv:
            groups = poetry.installed_groups(self._pyproject, self._directory)
            if lacking := ", ".join(groups.left_out):
                raise unusable(Path(self.source), f"only Poetry can resolve {lacking}", "Run `poetry lock`")
            return groups.standard, groups.requirements
        defaults = of_uv.get("default-groups", "all" if self.source_name.endswith("(PDM)") else ["dev"])
        names = [*table_at(self._pyproject, "dependency-groups"), *(["dev"] if "dev-dependencies" in of_uv else [])]
        wanted = names if defaults == "all" else defaults
        return sorted({*map(canonicalize_name, names)} & {*map(canonicalize_name, wanted)}), []

    def _check_other_tool(self, file: Path) -> None:
        """Raises ProjectError if a project without a lock has settings of Poetry or PDM, which uv would pass over.

        It also adds the tool to `source_name`.
        """
        project = table_at(self._pyproject, "project")
        for tool, name in (("poetry", "Poetry"), ("pdm", "PDM")):
            table = table_at(self._pyproject, "tool", tool)
            # These two keys are for PDM's build backend, which any tool can use.
            if not (
                table.keys() - {"build", "version"}
                or (tool == "pdm" and self.watched.watch(file.with_name("pdm.toml")))
            ):
                continue
            self.source_name = f"pyproject.toml ({name})"
            unused = [
                f"[tool.{tool}] {key}" for key in table if table[key] and key not in _WITHOUT_A_LOCK[tool].split()
            ]
            if tool == "pdm" and not all(is_pypi(one["url"]) for one in pdm_sources(file.parent, self.watched)):
                unused.append("its indexes")
            # Only a build reads Poetry's own list, and only if there is no standard one.
            listed = table_at(table, "dependencies")
            is_built = self._is_package and not project.get("dependencies")
            if not is_built and (listed.keys() - {"python"} or (listed and not project)):
                unused.append("[tool.poetry.dependencies]")
            unused += poetry.untranslatable(listed)
            if unused:
                raise unusable(file, f"only {name} can resolve it with {unused[0]}", f"Run `{tool} lock`")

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
        self._around = self._around if self._request.root else nearest_project(script.parent)
        around = read_settings(script.parent, self.watched)
        self.uv_settings = merged(table_at(document, "tool", "uv"), around)
        requirements = document.get("dependencies", [])
        if not isinstance(requirements, list) or not all(isinstance(one, str) for one in requirements):
            raise ProjectError(f'the dependencies of {script.name} must be a list, such as ["numpy"]')
        index_lines = [] if has_lock else self._index_lines(requirements)
        if not (has_lock or table_at(document, "tool", "uv")):
            return self._compile([*index_lines, *requirements])
        # uv cannot read a pipe again, and no other setting overrules a script's pin of uv.
        if table_at(document, "tool", "uv").pop("required-version", None) or not script.is_file():
            script = self._scratch / "script.py"
            lines = ["/// script", *tomli_w.dumps(document).splitlines(), "///"]
            script.write_text("".join(f"# {line}\n" for line in lines), encoding="utf-8")
            if has_lock:
                shutil.copyfile(lock, f"{script}.lock")
        setup = self._setup(index_lines, self._directory, around)
        export = partial(
            self._export, setup, lock if has_lock else None, document.get("requires-python"), script=script
        )
        return export() if has_lock else _with_extras_of_pip(setup, requirements, export)

    def _of_installed(self) -> list[Package]:
        """Returns the packages of the caller's own environment, at exactly their installed versions."""
        installed = installed_in(self._request.caller_prefix, self.watched)
        self.python = self.python or installed.python
        self.is_locked = True
        # An environment does not record its indexes, but a version such as `2.5.0+cu121` identifies PyTorch's.
        backends = re.findall(r"(?m)^torch==.*\+(cpu|xpu|cu[0-9]+|rocm[0-9.]+)$", "\n".join(installed.requirements))
        by_index: dict[str, list[str]] = {"": []}
        for requirement in installed.requirements:
            index = "" if is_address(requirement) else self._index_of_source(package_name(requirement))
            by_index.setdefault(index, []).append(requirement)
        others = by_index.pop("")
        options = (f"--torch-backend={one}" for one in backends)
        packages = self._compile([*self._index_lines(others), *others], "--no-deps", *options)
        for index, requirements in by_index.items():
            packages += self._compile([f"--extra-index-url {index}", *requirements], "--no-deps", f"--index={index}")
        return packages

    def _index_of_source(self, package: str) -> str:
        """Returns the URL of the index that `[tool.uv.sources]` names for a package, unless that is PyTorch's."""
        sources = {canonicalize_name(name): given for name, given in table_at(self.uv_settings, "sources").items()}
        given = sources.get(canonicalize_name(package), [])
        names = [one.get("index") for one in (given if isinstance(given, list) else [given])]
        urls = (one["url"] for one in self.uv_settings.get("index", ()) if one.get("name", "") in names)
        return next((url for url in urls if not is_pytorch_index(url)), "")

    def _of_conda(self, file: Path) -> list[Package]:
        """Solves an `environment.yml`, stores its conda packages in `conda`, and returns the packages of its section
        `pip`.
        """
        solution = conda.solve(file, self.python, self.platforms, self.watched)
        self.conda, self.python, self._from_conda = solution.packages, solution.python, solution.provided
        self.variables = solution.variables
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
        self.variables = locked.variables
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
        for urls in dict.fromkeys(pin.indexes for pin in pins):
            try:
                packages += self._look_up([pin for pin in pins if pin.indexes == urls and pin.name != "depalma"], urls)
            except PackageProblem as error:
                remedy = (
                    f"If the index needs a login, put it into ~/.netrc. If a package is gone, run `{lock.tool} update`"
                )
                raise unusable(file, f"its packages cannot be found:\n{error}", remedy) from None
        with _reading(file):
            keep_locked_files(packages, lock, file)
        return self._with_itself(packages, lock.own_name)

    def _look_up(self, pins: list[Pin], urls: tuple[str, ...]) -> list[Package]:
        """Has uv find the files of exactly these pinned packages on these indexes, without their dependencies."""
        named = Indexes(urls[:-1], "".join(urls[-1:]), tuple(sorted({url for pin in pins for url in pin.find_links})))
        # Searching further indexes is safe here, because only files with the lock's hashes are accepted.
        options = ["--no-deps", "--no-sources", "--generate-hashes", "--index-strategy=unsafe-first-match"]
        return self._compile([*named.as_lines(), *(pin.line for pin in pins)], *options)

    def _offered(self, packages: list[Package]) -> list[str]:
        """Returns a line of requirements that offers uv the files of the project.

        Without it, an added package that needs `torch 2.5.1+cu121` or a private package would get PyPI's.
        """
        credentials, links = self.credentials(), []
        for file in (file for package in packages for file in file_entries(package)):
            url = credentials.with_login(file["url"]) if "url" in file else Path(file["path"]).as_uri()
            if sha256 := file.get("hashes", {}).get("sha256"):  # uv would download each file to compute it.
                url = f"{url.partition('#')[0]}#sha256={sha256}"
            links.append(f'<a href="{html.escape(url)}">{html.escape(file_name(file))}</a>\n')
        page = self._scratch / "builds.html"
        page.write_text("".join(links), encoding="utf-8")
        return [f"--find-links {page.as_uri()}"] if links else []

    # ------------------------------------------------------------ uv

    def _setup(self, lines: Sequence[str], base: Path, settings: dict[str, Any]) -> UvSetup:
        """Returns the setup of uv for the lines of a requirements file in the directory `base`."""
        named = indexes.of_requirements("\n".join(lines), base, self.watched)
        self.indexes += [*named.own, *named.links]
        self._trusted += named.trusted
        return UvSetup(settings, self.watched, named)

    def _export(
        self, setup: UvSetup, lock: Path | None, requires: object, *options: str, script: Path | None = None
    ) -> list[Package]:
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
                    words += ["--script", str(place.of(script))]
                with setup.in_file(for_lock=lock is not None) as in_file:
                    # With UV_FROZEN set, uv would accept a stale lock.
                    variables = setup.variables() | in_file | {"UV_FROZEN": "0"}
                    text = run_tool(uv_program(), "--directory", directory, *words, variables=variables)
        except PackageProblem as error:
            if "needs to be updated" not in str(error):
                raise
            causes = "".join(f" ({cause})" for cause in re.findall("cause: (.*)", str(error)))
            command = shlex.join(["uv", "lock", *(["--script", str(lock).removesuffix(".lock")] if script else [])])
            raise ProjectError(f"{lock} is out of date{causes}. Run `{command}`, and submit again") from error
        return place.with_original_paths(read_lock(text, directory, self.python, "the lock that uv has made"))

    def _compile(
        self,
        lines: Sequence[str],
        *options: str,
        preferred: Sequence[Package] = (),
        base: Path | None = None,
    ) -> list[Package]:
        """Resolves requirements with `uv pip compile`, and returns the packages that conda does not provide already.

        `lines` are those of a requirements file in the directory `base`. The versions of `preferred` are kept wherever
        they fit.
        """
        self._requirement_files = []
        requirements = self._plain_copy("\n".join(lines), base or self._directory, ())
        # uv keeps the versions that its output file has already, wherever they fit.
        versions = self._from_conda | {one["name"]: one["version"] for one in preferred if "version" in one}
        pins = [{"name": name, "version": version} for name, version in versions.items()]
        mentions = [line for file in self._requirement_files for line in file.read_text("utf-8").splitlines()]
        needed = list(mentions)
        if "pyproject.toml" in options or "-e ." in lines:
            needed += table_at(self._pyproject, "project").get("dependencies", ())
        if "pyproject.toml" in options:
            mentions.append(".")
        setup = self._setup(lines, base or self._directory, self.uv_settings)

        def run() -> list[Package]:
            output = self._scratch / "pylock.toml"
            output.write_text(lock_text([pin for pin in pins if _is_version(pin["version"])]), encoding="utf-8")
            words = ["--quiet", "--universal", "--python-version", self.python.rstrip("t"), "--python", sys.executable]
            # uv takes `environments` only from a project, so it gets a project with a copy of the user's settings.
            project = Path(tempfile.mkdtemp(dir=self._scratch))
            variables = setup.in_project(project, self.python)
            words += ["--project", str(project), "--output-file", str(output), str(requirements), *options]
            with resolving_place(self._directory, mentions, self._request.root) as place:
                for file in self._requirement_files:
                    place.redirect(file)
                run_tool(
                    uv_program(),
                    "--directory",
                    place.of(self._directory),
                    "pip",
                    "compile",
                    *words,
                    variables=variables,
                )
            text = output.read_text("utf-8")
            return place.with_original_paths(read_lock(text, self._scratch, self.python, "the lock that uv has made"))

        try:
            packages = _with_extras_of_pip(setup, needed, run)
        except PackageProblem as error:  # uv's hint names a flag, which users cannot pass through Depalma.
            raise PackageProblem(re.sub(r"--index-strategy\s+", "UV_INDEX_STRATEGY=", str(error))) from None
        torch = next((one.get("version", "+") for one in packages if one["name"] == "torch"), "+")
        is_chosen_already = "--no-deps" in options or "+" in torch or torch == versions.get("torch")
        if setup.asks_this_machines_gpu and not is_chosen_already:
            raise ProjectError(
                'uv\'s torch-backend is "auto", which would choose torch for this machine and not for the hosts. Name '
                "their backend, as in UV_TORCH_BACKEND=cu128 or UV_TORCH_BACKEND=cpu, or name the oldest of their "
                "drivers, as in UV_CUDA_DRIVER_VERSION=570.86"
            )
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
            earlier = len(self._requirement_files)
            copy = self._plain_copy(self.watched.text(file), file.parent, (*including, file))
            constraints = self._requirement_files[earlier:] if line["option"] in ("-c", "--constraint") else []
            return "\n".join([f"{line['option']} {copy}", *chain.from_iterable(map(_take_unnamed, constraints))])

        # The copy has the name of the original, because uv's messages mention that name.
        target = Path(tempfile.mkdtemp(dir=self._scratch), including[-1].name if including else "packages.txt")
        target.write_text(re.sub(_INCLUDED_FILE, include, text.replace("\xa0", " ")) + "\n", encoding="utf-8")
        self._requirement_files.append(target)
        return target


def _take_unnamed(constraints: Path) -> list[str]:
    """Removes the bare paths and URLs from the copy of a file of constraints, and returns them as requirements.

    uv refuses them as constraints. If they were dropped, an index's package of the same name would take their place.
    """
    text = re.sub(r"\\\r?\n", "", constraints.read_text("utf-8"))
    constraints.write_text(re.sub(_UNNAMED, "", text), encoding="utf-8")
    return re.findall(_UNNAMED, text)


def _with_extras_of_pip(setup: UvSetup, requirements: Iterable[str], run: Callable[[], list[Package]]) -> list[Package]:
    """Resolves with pip's extra indexes if one of them has a package of its own that is needed, and else without.

    The direct requirements are looked up first, so that uv does not build a stranger's package to find that out.
    """
    names = {name for name in map(package_name, requirements) if re.fullmatch(r"[a-z0-9][a-z0-9-]*", name)}
    if setup.has_extras_of_pip and not setup.look_for(sorted(names)):
        try:
            packages = run()
        except PackageProblem as problem:  # A dependency may be only there. If not, the first cause is the better one.
            setup.uses_extras_of_pip = True
            with suppress(PackageProblem):
                return run()
            raise problem from None
        if not setup.look_for(one["name"] for one in packages if one["name"] not in names):
            return packages
    return run()


def _place_of(package: Package) -> str:
    """Returns the server that a package's files come from; empty if they are on this machine."""
    return next((server_of(file["url"]) for file in file_entries(package) if "url" in file), "")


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
