"""What a user asks for with the options of a project, and the table `[tool.depalma]` that holds their defaults.

Every submission imports this, so it imports little.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from depalma.errors import ConfigError
from depalma.model.attempts.in_task import COPY_SUFFIX, JOB_IMAGE, JOB_PROJECT
from depalma.model.jobs import Project
from depalma.model.software.images import FOREIGN_IMAGE_ENDINGS, IMAGE_PYTHON, Image, package_name
from depalma.model.text import saved_text

#: Instead of a directory: the packages of the caller's own environment.
INSTALLED = "installed"
#: The keys of `[tool.depalma]` that Python programs use too. `with` and `packages` mean the same.
PROJECT_KEYS = ("project", "with", "packages", "python", "image", "uses")
#: A directory with one of these is the top of a project.
_PROJECT_FILES = (
    "pyproject.toml",
    "pylock.toml",
    "pylock.depalma.toml",
    "requirements.txt",
    "environment.yml",
    "environment.yaml",
    "Pipfile",
    "pixi.toml",
)
_ARCHIVE_ENDINGS = (".tar", ".tar.gz", ".tgz", ".tar.xz", ".tar.bz2")
#: As in PEP 723, but blanks at the end of a line do not hide the block.
_SCRIPT_METADATA = r"(?m)^# /// script[ \t]*\n(?P<lines>(?:^#(?: .*)?\n)*)^# ///[ \t]*$"


class ProjectError(ConfigError):
    """The project cannot be submitted as it is."""


class ProjectRequest(NamedTuple):
    """The project that a job is to get. All paths are absolute."""

    root: str = ""  #: the directory of the snapshot; empty = none is taken
    here: str = ""  #: the caller's directory
    packages_from: str = ""  #: a file or INSTALLED; empty = whatever the root has
    script_metadata: str | None = None  #: the inline TOML of the script that `packages_from` names
    packages: tuple[str, ...] = ()  #: further requirements
    python: str = ""  #: a version that replaces the project's own
    interpreter: str = ""  #: a Python that the hosts share; nothing is installed then
    caller_prefix: str = ""  #: the environment that INSTALLED means; empty = that of this process
    image: str = ""  #: the name of a container image, or the path of its archive; `interpreter` is then inside it
    uses: tuple[str, ...] | None = None  #: patterns of the only files that are sent, relative to `here`


class Settings(NamedTuple):
    """The table `[tool.depalma]` of a `pyproject.toml`."""

    file: Path
    table: dict[str, Any]

    def project_options(self) -> dict[str, Any]:
        """Returns the table's `project`, `with`, `python`, `image` and `uses`, as the options of `request_of`.

        Errors: ProjectError.
        """
        project = self._value("project", bool | str, "true, false, or a path in quotes")
        if project is True:
            project = "."
        if project and project != INSTALLED:
            project = str(self.file.parent / os.path.expanduser(project))
        packages = self._value(
            "with" if "with" in self.table else "packages", list | str, 'a list of packages, such as ["numpy"]'
        )
        python = self._value("python", str, 'a path or a version in quotes, such as "3.12"')
        if python and "/" in python and not python.startswith(("/", "~")):
            python = str(self.file.parent / python)
        image = self._value("image", str, 'a name or a path in quotes, such as "debian:12"')
        image = image and _image_name(image, self.file.parent)
        uses = self._value("uses", list | str, 'a list of paths or patterns, such as ["src"]')
        options = {"project": project, "packages": packages, "python": python, "image": image, "uses": uses}
        return {name: value for name, value in options.items() if value is not None}

    def entrypoint(self) -> str | None:
        """Returns the table's `entrypoint`, which Python programs take together with the table's image.

        Errors: ProjectError.
        """
        program: str | None = self._value("entrypoint", str, 'a program in quotes, or "" for none')
        return program

    def _value(self, key: str, kind: Any, allowed: str) -> Any:
        """Returns the table's value for a key, or None. Errors: ProjectError if it is not of the type `kind`."""
        value = self.table.get(key)
        if value is not None and not isinstance(value, kind):
            raise ProjectError(f"{self.file}: [tool.depalma] {key} is {value!r}, but must be {allowed}")
        return value


def find_settings() -> Settings | None:
    """Returns the table of the nearest `pyproject.toml` in or above the current directory. Errors: ConfigError."""
    try:
        directory = _nearest_with("pyproject.toml")
        if directory is None:
            return None
        file = directory / "pyproject.toml"
        data = file.read_bytes()
    except OSError:  # The directory is gone, or the file is somebody else's.
        return None
    # A file without our table is not parsed, so that a mistake in it stops no job. Zero bytes come from UTF-16.
    if not re.search(rb"""(?s)tool\s*\.\s*["']?depalma|\[tool\].*depalma""", data.replace(b"\0", b"")):
        return None
    table = table_at(parse_toml(saved_text.decode(data, file), file), "tool", "depalma")
    return Settings(file, table) if table else None


def default_options() -> dict[str, Any]:
    """Returns the options of `request_of` that `[tool.depalma]` gives. Errors: ConfigError."""
    settings = find_settings()
    return settings.project_options() if settings else {}


def layered(*layers: Mapping[str, Any]) -> dict[str, Any]:
    """Combines options of `request_of`. Later ones win, packages add up, and `project=False` drops a project."""
    options: dict[str, Any] = {}
    for layer in layers:
        if layer.get("project") is False:
            options = {name: options[name] for name in options.keys() & {"image"}}
        packages = (*options.get("packages", ()), *_requirements(layer.get("packages", ())))
        options = {**options, **layer, "packages": packages}
    return options


def _nearest_with(*names: str, here: Path | None = None) -> Path | None:
    """Returns the nearest directory, at or above `here` or the current one, that has one of these files."""
    here = here or Path.cwd()
    for directory in (here, *here.parents):
        # Anybody can put a file into /tmp, and would then choose the packages of those who work below it.
        is_public = os.name == "posix" and directory != here and directory.stat().st_mode & 0o1002 == 0o1002
        if not is_public and any((directory / name).is_file() for name in names):
            return directory
    return None


def parse_toml(text: str, where: object) -> dict[str, Any]:
    """Parses a TOML document. Errors: ProjectError that begins with `where`."""
    try:
        import tomli  # Like uv it reads TOML 1.1, which tomllib does only from Python 3.15 on.
    except ImportError:  # Tasks are not lent it.
        import tomllib as tomli  # type: ignore[no-redef]

    try:
        return tomli.loads(text)
    except tomli.TOMLDecodeError as error:
        raise ProjectError(f"{where} is not valid TOML: {error}") from None


def table_at(document: dict[str, Any], *keys: str) -> dict[str, Any]:
    """Returns a nested table; an empty one if there is none."""
    for key in keys:
        value = document.get(key)
        document = value if isinstance(value, dict) else {}
    return document


def script_metadata(text: str) -> str | None:
    """Returns the TOML of a Python script's inline metadata (PEP 723), if it has any. Errors: ProjectError."""
    if not re.search(r"(?m)^# /// script[ \t]*$", text):
        return None
    block = re.search(_SCRIPT_METADATA, text.replace("\xa0", " "))
    if block is None:
        raise ProjectError("each line after '# /// script' must begin with '# ', up to a last line '# ///'")
    return "\n".join(line[2:] for line in block["lines"].splitlines())


def request_of(
    project: str | os.PathLike[str] | bool | None = None,
    packages: Sequence[str] | None = None,
    python: str | os.PathLike[str] | None = None,
    image: str | os.PathLike[str] | None = None,
    uses: Sequence[str] | None = None,
) -> ProjectRequest | None:
    """Returns the project that these options ask for, with absolute paths; None if they ask for nothing.

    Errors: ProjectError.
    """
    if uses and not project:
        raise ProjectError("`uses` chooses among the files of a project, but the job has none; give it a project")
    if not (project or packages or python or image):
        return None
    request = ProjectRequest(here=os.getcwd(), packages=_requirements(packages or ()), uses=_patterns(uses))
    if project == INSTALLED:
        # Notebooks are often started at home, and nobody means to send all of that.
        is_home = Path.home().resolve().is_relative_to(request.here)
        request = request._replace(root="" if is_home else request.here, packages_from=INSTALLED)
    elif project:
        path = _project_path(project)
        if path.is_dir():
            request = request._replace(root=str(path))
        else:  # For `requirements/gpu.txt`, the project is not `requirements`.
            root = request.here if path.is_relative_to(request.here) else str(path.parent)
            request = request._replace(root=root, packages_from=str(path))
    if image:
        return _with_image(request, image, python)
    return _with_python(request, python) if python else request


def _with_image(request: ProjectRequest, image: object, python: str | os.PathLike[str] | None) -> ProjectRequest:
    """Returns the request with an image. `python` then names an interpreter inside the image, or its version."""
    if not isinstance(image, str | os.PathLike):
        raise ProjectError(f"the image must be a name such as 'debian:12', or a path, not {image!r}")
    if request.packages_from:
        raise ProjectError("an image has its own packages: give a directory as the project, and name further packages")
    interpreter = str(python or IMAGE_PYTHON)
    interpreter = f"python{interpreter}" if interpreter[0].isdecimal() else interpreter
    return request._replace(image=_image_name(image, Path(request.here)), interpreter=interpreter)


def _image_name(image: str | os.PathLike[str], directory: Path) -> str:
    """Returns the name of an image in a registry, or the absolute path of an archive or of an OCI layout."""
    text = os.fspath(image)
    path = directory / os.path.expanduser(text)
    looks_like_a_path = text.startswith((".", "~", "/")) or text.endswith(_ARCHIVE_ENDINGS)
    is_path = not isinstance(image, str) or looks_like_a_path or os.path.isfile(path / "oci-layout")
    is_refused_file = text.endswith(FOREIGN_IMAGE_ENDINGS) and os.path.isfile(path)
    return os.path.abspath(path) if is_path or is_refused_file else text


def nearest_project(here: Path | None = None) -> Path:
    """Returns the nearest directory that lists packages, or else the current one. It never leaves a repository."""
    here = here or Path.cwd()
    listing = _nearest_with(*_PROJECT_FILES, here=here)
    for directory in (here, *here.parents) if listing else ():
        if directory == listing or (directory / ".git").exists():
            # A stray file in the home directory does not make all of that a project.
            return here if Path.home().resolve().is_relative_to(directory) else directory
    return here


def _project_path(project: object) -> Path:
    """Returns the directory or file that the option `project` names.

    For True, that is the project around the current directory.
    """
    if project is True:
        # `docs/requirements.txt` does not hide the `pyproject.toml` of the same repository.
        nearest, top = nearest_project(), _nearest_with("pyproject.toml")
        if top is None or Path.home().resolve().is_relative_to(top):
            return nearest
        is_other_repository = any((one / ".git").exists() for one in (nearest, *nearest.parents) if top in one.parents)
        return nearest if is_other_repository else top
    if not isinstance(project, str | os.PathLike):
        raise ProjectError(f"the project must be a path, {INSTALLED!r}, True or False, not {project!r}")
    path = Path(os.path.expanduser(project))
    if not path.exists():
        raise ProjectError(f"the project {project} does not exist; give a directory, such as '.', or {INSTALLED!r}")
    return path.resolve() if path.is_dir() else path.parent.resolve() / path.name


def _requirements(packages: object) -> tuple[str, ...]:
    """Returns the option `packages` as single requirements, with relative paths made absolute. Errors: ProjectError."""
    given = [packages] if isinstance(packages, str) else packages
    if not isinstance(given, Sequence | set) or not all(isinstance(one, str) for one in given):
        raise ProjectError(f"packages must be a list of texts, such as ['numpy>=2'], not {packages!r}")
    # As for uv, `numpy,scipy` are two, but `numpy>=1,<2` and `dask[array,bag]` are one each.
    found = [part.strip() for one in given for part in re.split(r",(?=\s*[A-Za-z])(?![^\[]*\])", one)]
    for requirement in found:
        if not requirement or requirement.startswith("-") or "\n" in requirement:
            raise ProjectError(f"{requirement!r} is not a package, such as numpy or 'numpy>=2'")
    return tuple(os.path.abspath(one) if one.startswith(("./", "..")) else one for one in found)


def _patterns(uses: object) -> tuple[str, ...] | None:
    """Returns the option `uses` as a tuple. Errors: ProjectError."""
    if uses is None:
        return None
    given = [uses] if isinstance(uses, str | os.PathLike) else uses
    if not isinstance(given, Sequence) or not all(isinstance(one, str | os.PathLike) for one in given):
        raise ProjectError(f"uses must be a list of paths or patterns, such as ['train.py', 'src'], not {uses!r}")
    return tuple(map(os.fspath, given))


def _with_python(request: ProjectRequest, python: object) -> ProjectRequest:
    """Returns the request with the option `python`, which is a version or the path of an interpreter that the hosts
    share.
    """
    text = os.fspath(python) if isinstance(python, str | os.PathLike) else ""
    version = re.fullmatch(r"(?:python)?(3\.[0-9]+(?:\.[0-9]+)?t?)", text)
    if version:
        return request._replace(python=version[1])
    if "/" not in text:
        raise ProjectError(f"{python!r} is neither the path of a Python nor a version such as '3.12'")
    if request.packages:
        raise ProjectError(f"packages cannot be added to {text}, because a shared Python is used as it is")
    # Links are not resolved, since a virtual environment's Python is one. On Windows, `abspath` would add a drive.
    path = text if text.startswith("/") else os.path.abspath(os.path.expanduser(text))
    return request._replace(interpreter=os.path.join(path, "bin", "python") if os.path.isdir(path) else path)


def inherited_project() -> Project | None:
    """Returns the project of the task that this process belongs to, if any."""
    described = os.environ.get(JOB_PROJECT)
    project = msgspec.json.decode(described, type=Project) if described else None
    if project and project.source and (scratch := os.environ.get("DEPALMA_SCRATCH")):
        # The modules that this task sends on come from its own copies.
        copies = map(os.path.realpath, (scratch, scratch + COPY_SUFFIX))
        return msgspec.structs.replace(project, origins=dict.fromkeys(copies, ""))
    return project


def inherited_image() -> Image | None:
    """Returns the image of the task that this process belongs to, if any."""
    described = os.environ.get(JOB_IMAGE)
    return msgspec.json.decode(described, type=Image) if described else None


def request_in_image(image: Image, defaults: Mapping[str, Any], *given: Mapping[str, Any]) -> ProjectRequest:
    """Returns what a job asks for on top of the image of the task that submits it.

    `defaults` are the options of `[tool.depalma]`, over which the task's image, Python, project and packages win.
    Errors: ProjectError.
    """
    of_task = set(map(package_name, image.packages))
    new = [package for package in _requirements(defaults.get("packages", ())) if package_name(package) not in of_task]
    project = None if inherited_project() else defaults.get("project")
    options = layered({**defaults, "packages": new, "project": project}, *given)
    request = request_of(options.get("project"), options["packages"], uses=options.get("uses"))
    request = request or ProjectRequest(here=os.getcwd())
    if request.packages_from:
        raise ProjectError(
            "a job keeps the image of the task that submits it, and an image has its own packages: "
            "give a directory as the project, or give an empty image to run without one"
        )
    return _with_image(request, image.reference, layered(*given).get("python") or image.interpreter)


def project_in_image(request: ProjectRequest, given: Mapping[str, Any]) -> Project | None:
    """Returns the task's project for a job that keeps the task's image, unless the job is given another or none."""
    project = None if "project" in given else inherited_project()
    return project and msgspec.structs.replace(project, interpreter=request.interpreter)


def paths_from_top(start: str, outputs: Sequence[str], checkpoint: str) -> dict[str, Any]:
    """Returns `outputs` and `checkpoint` with the prefix `start`, the subdirectory of the project in which tasks start.

    Users give paths from where they are, and hosts take them from the top of the scratch directory. The result has only
    the fields that change.
    """
    fields: dict[str, Any] = {}
    if start and outputs:
        escaped = re.sub(r"[*?[]", r"[\g<0>]", start)
        joined = (posixpath.join(escaped, glob).replace("//}", "\0}") for glob in outputs)  # `{//}` has no empty part.
        fields["outputs"] = tuple(posixpath.normpath(glob).replace("\0}", "//}") for glob in joined)
    if start and checkpoint:
        fields["checkpoint"] = posixpath.normpath(posixpath.join(start, checkpoint))
    return fields
