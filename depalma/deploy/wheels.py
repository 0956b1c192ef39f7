"""Packs wheels of this release and of its installed dependencies, for machines without a package index.

A wheel is a zip of the files in a distribution's record. It is made without a build tool, and reproducibly.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import importlib.metadata
import importlib.util
import re
import sys
import sysconfig
import zipfile
from collections.abc import Iterable, Iterator
from importlib.metadata import Distribution, PackageNotFoundError
from pathlib import Path

import depalma
from depalma.errors import DepalmaError

_OWN = "depalma"
#: The time of all members, so that wheels do not depend on when they are made.
_EPOCH = (1980, 1, 1, 0, 0, 0)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_LEFT_OUT = frozenset({"RECORD", "INSTALLER", "REQUESTED", "direct_url.json"})


class CannotPack(DepalmaError):
    """An installed distribution cannot be packed into a wheel."""


#: A name in a wheel, and the file or the contents.
Member = tuple[str, Path | bytes]


def own_digest() -> str:
    """Returns a short digest of all files of this release, as it is installed or checked out here."""
    whole = hashlib.sha256()
    for name, path in sorted(_own_files()):
        whole.update(f"{name}\0{hashlib.sha256(path.read_bytes()).hexdigest()}\n".encode())
    return whole.hexdigest()[:12]


def pack_own(directory: Path) -> Path:
    """Packs the wheel of this release. Errors: CannotPack.

    The version is that of the code: the metadata of a checkout keeps the one that it had when it was installed.
    """
    stem = f"{_OWN}-{depalma.__version__}"
    members: list[Member] = [*_own_files()]
    for member, source in _installed(_distribution(_OWN)):
        _, is_metadata, name = member.partition(".dist-info/")
        if not is_metadata:
            continue
        if name == "METADATA":
            version_line = f"Version: {depalma.__version__}".encode()
            source = re.sub(rb"(?m)^Version: .*$", version_line, _contents(source), count=1)
        members.append((f"{stem}.dist-info/{name}", source))
    return _pack(stem, members, directory)


def required(name: str, *, deep: bool = False) -> list[str]:
    """Returns the installed dependencies of a distribution; with `deep`, also the indirect ones."""
    found: list[str] = []
    todo = [name]
    while todo:
        for needed in _requirements(_distribution(todo.pop())):
            # Dependencies that are not installed here are only for other systems or Pythons.
            if needed not in found and needed != name and _is_installed(needed):
                found.append(needed)
                todo += [needed] if deep else []
    return found


def pack_dependencies(directory: Path) -> list[Path]:
    """Packs a wheel of each dependency of this release, as installed here. Errors: CannotPack."""
    found = map(_distribution, required(_OWN, deep=True))
    return [_pack(_stem(distribution), list(_installed(distribution)), directory) for distribution in found]


def pack_pip(directory: Path) -> Path:
    """Packs pip's wheel, for machines whose Python has no pip. Errors: CannotPack."""
    try:
        distribution = importlib.metadata.distribution("pip")
        return _pack(_stem(distribution), list(_installed(distribution)), directory)
    except PackageNotFoundError:
        pass
    spec = importlib.util.find_spec("ensurepip")
    places = [Path(spec.origin).parent / "_bundled"] if spec and spec.origin else []
    for place in (*places, Path("/usr/share/python-wheels")):
        for wheel in sorted(place.glob("pip-*.whl")):
            target = directory / wheel.name
            target.write_bytes(wheel.read_bytes())
            return target
    raise CannotPack("there is no pip here that could be sent to the machines: python -m ensurepip, or install pip")


def _distribution(name: str) -> Distribution:
    """Returns the metadata of an installed distribution. Errors: CannotPack if it has none here."""
    try:
        return importlib.metadata.distribution(name)
    except PackageNotFoundError as error:
        raise CannotPack(f"{name} is not installed here, it is only on the path: pip install it") from error


def _own_files() -> Iterator[tuple[str, Path]]:
    """Yields each file of the running Depalma package, with its name in a wheel."""
    root = Path(depalma.__file__).parent
    for path in root.rglob("*"):
        if path.is_file() and "__pycache__" not in path.parts:
            yield f"{_OWN}/{path.relative_to(root).as_posix()}", path


def _installed(distribution: Distribution) -> Iterator[Member]:
    """Yields the files for the wheel, without those that pip creates (scripts, compiled files, its records)."""
    if distribution.read_text("RECORD") is None:
        yield from _unrecorded(distribution)
        return
    for file in distribution.files or ():
        path = Path(str(distribution.locate_file(file)))
        is_program = file.parts[0] == ".." and file.parent.name == "bin"
        if is_program and _is_compiled(path):  # such as uv
            yield f"{_stem(distribution)}.data/scripts/{file.name}", path
        if file.parts[0] == ".." or "__pycache__" in file.parts or file.suffix == ".pth":
            continue
        if file.parts[0].endswith(".dist-info") and file.name in _LEFT_OUT:
            continue
        if path.is_file():
            yield file.as_posix(), path


def _is_compiled(program: Path) -> bool:
    """Returns whether a program is a binary, and not a script that pip would generate again."""
    with contextlib.suppress(OSError), program.open("rb") as file:
        return file.read(2) != b"#!"
    return False


def _unrecorded(distribution: Distribution) -> Iterator[Member]:
    """Yields the files of a distribution that `setup.py install` or the system has installed.

    pip before 23.1, which Debian 12 and Ubuntu 22.04 have, does that with projects that publish no wheel.
    """
    name, root = distribution.metadata["Name"], Path(str(distribution.locate_file("")))
    files: list[Path] = []
    for top in (distribution.read_text("top_level.txt") or name.replace("-", "_")).split():
        found = (*(root / top).rglob("*"), *root.glob(f"{top}.*"))
        files += (path for path in found if path.is_file() and "__pycache__" not in path.parts)
    if not files:
        raise CannotPack(f"the files of {name} cannot be found here: install Depalma in a new virtual environment")
    yield from ((path.relative_to(root).as_posix(), path) for path in files)
    python, system = f"cp{sys.version_info[0]}{sys.version_info[1]}", re.sub(r"[-.]", "_", sysconfig.get_platform())
    tag = f"{python}-{python}-{system}" if any(path.suffix == ".so" for path in files) else "py3-none-any"
    lines = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {distribution.version}"]
    lines += [f"Requires-Dist: {line}" for line in distribution.requires or ()]
    about = f"{_stem(distribution)}.dist-info"
    yield f"{about}/METADATA", "\n".join([*lines, ""]).encode()
    yield f"{about}/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n".encode()


def _requirements(distribution: Distribution) -> Iterator[str]:
    """Yields the names of the dependencies, without extras."""
    for line in distribution.requires or ():
        requirement, _, marker = line.partition(";")
        if (name := _NAME.match(requirement.strip())) and "extra" not in marker:
            yield re.sub(r"[-_.]+", "-", name[0]).lower()


def _is_installed(name: str) -> bool:
    try:
        importlib.metadata.distribution(name)
    except PackageNotFoundError:
        return False
    return True


def _stem(distribution: Distribution) -> str:
    """Returns `NAME-VERSION`, with which the name of a distribution's wheel begins."""
    return f"{re.sub(r'[-_.]+', '_', distribution.metadata['Name'])}-{distribution.version}"


def _contents(source: Path | bytes) -> bytes:
    return source if isinstance(source, bytes) else source.read_bytes()


def _pack(stem: str, members: Iterable[Member], directory: Path) -> Path:
    """Writes a wheel of these members, with a new RECORD, and returns its path. Errors: CannotPack."""
    sources = dict(members)
    about = next((found[1] for member in sources if (found := re.fullmatch(r"([^/]+-info)/WHEEL", member))), None)
    if about is None:
        raise CannotPack(f"{stem} is incomplete here: install Depalma in a new virtual environment")
    wheel = directory / f"{stem}-{_tags(_contents(sources[f'{about}/WHEEL']).decode())}.whl"
    record = []
    with zipfile.ZipFile(wheel, "w") as archive:
        for member, source in sorted(sources.items()):
            data = _contents(source)
            _add(archive, member, data, source.stat().st_mode if isinstance(source, Path) else 0o644)
            checksum = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
            record.append(f"{member},sha256={checksum},{len(data)}\n")
        _add(archive, f"{about}/RECORD", "".join((*record, f"{about}/RECORD,,\n")).encode(), 0o644)
    return wheel


def _add(archive: zipfile.ZipFile, member: str, data: bytes, mode: int) -> None:
    """Adds a file to a wheel with a fixed time and a normalised mode, so that the wheel is reproducible."""
    info = zipfile.ZipInfo(member, _EPOCH)
    info.compress_type = zipfile.ZIP_DEFLATED
    info.external_attr = (0o100000 | (0o755 if mode & 0o100 else 0o644)) << 16
    archive.writestr(info, data, compresslevel=1)


def _tags(description: str) -> str:
    """Returns the tags in the name of a wheel, from its file WHEEL."""
    tags = [line.partition(":")[2].strip().split("-") for line in description.splitlines() if line.startswith("Tag:")]
    return "-".join(".".join(dict.fromkeys(tag[place] for tag in tags)) for place in range(3))
