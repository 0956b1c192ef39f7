"""Has uv build the wheel of a source archive, with the settings that the project has for that package."""

from __future__ import annotations

import tempfile
import zipfile
from collections.abc import Sequence
from pathlib import Path

import tomli
import tomli_w
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name, parse_wheel_filename

from depalma.common.files.package_files import PackageProblem, run_tool, uv_program
from depalma.model.software.projects import BuildSettings

#: What pip and uv assume for a package that names no build system.
_DEFAULT_BUILD_SYSTEM = {"requires": ["setuptools>=40.8.0"], "build-backend": "setuptools.build_meta:__legacy__"}


def build_wheel(
    archive: Path, python: str, directory: Path, settings: BuildSettings, installed: Sequence[Path] = ()
) -> Path:
    """Builds a wheel in `directory`. `installed` are the wheels in the environment of the interpreter `python`.

    Errors: PackageProblem, OSError.
    """
    with tempfile.TemporaryDirectory(dir=directory, prefix=".build-") as temporary:
        options = ["--wheel", "--no-sources", "--python", python, "--out-dir", temporary]
        options += [f"--config-setting={setting}" for setting in settings.config_settings]
        added = [*settings.requires, *settings.requires_locked]
        source = archive
        if added or settings.subdirectory:
            source = _unpack(archive, Path(temporary, "source"), settings.subdirectory)
        if not settings.isolated:
            options.append("--no-build-isolation")
        elif added:
            locked = [parse_wheel_filename(wheel.name)[:2] for wheel in locked_requirements(settings, installed)]
            _add_requirements(source, [*added, *(f"{name}==={version}" for name, version in locked)])
            # The host's index may lack these files, as PyPI lacks `torch 2.5.1+cu121`.
            options += [f"--find-links={wheel.parent.as_uri()}" for wheel in installed]
        run_tool(uv_program(), "build", *options, source, variables=settings.variables)
        (wheel,) = Path(temporary).glob("*.whl")
        return wheel.rename(directory / wheel.name)


def locked_requirements(settings: BuildSettings, installed: Sequence[Path]) -> list[Path]:
    """Returns those of an environment's `installed` wheels that a package is built against.

    These are all of them for a build without isolation, and otherwise those that `requires_locked` names.
    """
    names = {canonicalize_name(Requirement(one).name) for one in settings.requires_locked}
    return sorted(wheel for wheel in installed if not settings.isolated or parse_wheel_filename(wheel.name)[0] in names)


def _unpack(archive: Path, target: Path, subdirectory: str) -> Path:
    """Unpacks a source archive into `target`, and returns the directory of the package in it.

    As in pip, a single directory at the top of the archive is skipped.
    """
    target.mkdir()
    if archive.suffix == ".zip":
        try:
            with zipfile.ZipFile(archive) as opened:
                for member in opened.infolist():  # `extractall` would drop the permission to run scripts.
                    path = Path(opened.extract(member, target))
                    unix_mode = member.external_attr >> 16
                    path.chmod(path.stat().st_mode | (unix_mode & 0o111))
        except zipfile.BadZipFile as error:
            raise PackageProblem(f"{archive.name} cannot be unpacked: {error}") from None
    else:
        run_tool("tar", "-xf", archive, "-C", target, "--no-same-owner")
    entries = list(target.iterdir())
    top = entries[0] if len(entries) == 1 and entries[0].is_dir() else target
    package = (top / subdirectory).resolve()
    if not (package.is_dir() and package.is_relative_to(target.resolve())):
        raise PackageProblem(f"{archive.name} has no directory {subdirectory}")
    return package


def _add_requirements(source: Path, requirements: list[str]) -> None:
    """Adds build requirements to the `pyproject.toml` of an unpacked package.

    The setting `extra-build-dependencies` would not do: `uv build` ignores it if it cannot tell the package's name.
    """
    file = source / "pyproject.toml"
    try:
        document = tomli.loads(file.read_text("utf-8")) if file.exists() else {}
    except ValueError as error:
        raise PackageProblem(f"the package's pyproject.toml cannot be read: {error}") from None
    system = document.get("build-system", _DEFAULT_BUILD_SYSTEM)
    document["build-system"] = system | {"requires": [*system.get("requires", ()), *requirements]}
    file.unlink(missing_ok=True)  # It may be a link, or read-only.
    file.write_text(tomli_w.dumps(document), "utf-8")
