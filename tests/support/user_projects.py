"""Projects as users write them, and a package index on loopback that the real uv resolves them with."""

from __future__ import annotations

import base64
import json
import os
import shutil
import ssl
import subprocess
import sys
import threading
import zipfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from depalma.common.files.package_files import run_tool, uv_program

if TYPE_CHECKING:
    import trustme

PASSWORD = "open-sesame"
PYTHON = f"3.{sys.version_info.minor}"
#: uv has this backend built in, so it needs no index.
BUILD_SYSTEM = '[build-system]\nrequires = ["uv_build"]\nbuild-backend = "uv_build"\n'


def write(directory: Path, files: Mapping[str, str | bytes]) -> Path:
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return directory


def pyproject(name: str, *dependencies: str) -> str:
    listed = json.dumps(dependencies)
    return f'[project]\nname = "{name}"\nversion = "1.0"\nrequires-python = ">=3.11"\ndependencies = {listed}\n'


def library(name: str, *dependencies: str, more: str = "") -> dict[str, str]:
    """Returns the files of a package with its modules in `src`."""
    return {
        "pyproject.toml": pyproject(name, *dependencies) + BUILD_SYSTEM + more,
        f"src/{name}/__init__.py": "VERSION = '1.0'\n",
    }


def uv(directory: Path, *words: str) -> str:
    return run_tool(uv_program(), "--directory", directory, *words)


def git(directory: Path, *words: str) -> str:
    settings = ["-c", "user.name=Ann", "-c", "user.email=ann@example.org", "-c", "core.excludesFile=/dev/null"]
    return subprocess.run(["git", *settings, *words], cwd=directory, check=True, capture_output=True, text=True).stdout


def commit_all(directory: Path) -> str:
    for words in (["init"], ["add", "."], ["commit", "-m", "All"]):
        git(directory, *words)
    return git(directory, "rev-parse", "HEAD").strip()


def make_wheel(directory: Path, name: str, version: str, *requires: str, tag: str = "py3-none-any") -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    path, metadata = directory / f"{name}-{version}-{tag}.whl", f"{name}-{version}.dist-info"
    needs = "".join(f"Requires-Dist: {one}\n" for one in requires)
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr(f"{name}.py", f"VERSION = {version!r}\n")
        wheel.writestr(f"{metadata}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{needs}")
        wheel.writestr(f"{metadata}/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n")
        wheel.writestr(f"{metadata}/RECORD", "")
    return path


def compiled_package(source: Path, name: str, version: str = "'1.0'") -> Path:
    """Writes a package with its own backend. `version` is an expression, whose value in the build becomes `VERSION`."""
    wheel = make_wheel(source, name, "1.0").name
    backend = f"""
import os, shutil, zipfile
def build_wheel(target, settings=None, *_):
    with zipfile.ZipFile(shutil.copy({wheel!r}, target), "a") as wheel:
        wheel.writestr("{name}/__init__.py", "VERSION = " + repr({version}))
    return {wheel!r}
"""
    build_system = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n"
    return write(source, {"pyproject.toml": pyproject(name) + build_system, "backend.py": backend})


def make_sdist(directory: Path, name: str, version: str = "'1.0'") -> None:
    """Adds the source distribution of a `compiled_package` to its directory of an index."""
    source = compiled_package(directory.parent / f"{name}-1.0", name, version)
    shutil.make_archive(str(directory / source.name), "gztar", source.parent, source.name)


class _Public(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


class _Private(_Public):
    def send_head(self) -> BinaryIO | None:
        if self.headers.get("Authorization") == f"Basic {base64.b64encode(f'ann:{PASSWORD}'.encode()).decode()}":
            return super().send_head()
        self.send_error(401)
        return None


class _Bucket(_Public):
    def send_error(self, code: int, *_: object) -> None:
        super().send_error(403)


@contextmanager
def package_index(
    directory: Path, *, private: bool = False, bucket: bool = False, authority: trustme.CA | None = None
) -> Iterator[str]:
    """Serves a few packages, and yields the URL. With an `authority`, it speaks TLS.

    A private index takes only `ann` with PASSWORD. A bucket answers 403 for what it lacks.
    """
    for version in ("1.0", "2.0"):
        make_wheel(directory / "apple", "apple", version)
    make_wheel(directory / "pie", "pie", "1.0", "apple")
    make_wheel(directory / "window", "window", "1.0", tag="py3-none-win_amd64")
    make_sdist(directory / "dough", "dough")
    handler = _Private if private else _Bucket if bucket else _Public
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(handler, directory=directory)) as server:
        if authority:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            authority.issue_cert("127.0.0.1").configure_cert(context)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield f"{'https' if authority else 'http'}://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def uv_variables(index: str, cache: Path) -> dict[str, str]:
    """Returns the variables that keep uv to this index, this cache and this Python."""
    return {
        "UV_DEFAULT_INDEX": index,
        "PIP_CONFIG_FILE": os.devnull,
        "PIP_FIND_LINKS": "",
        "UV_PYTHON_DOWNLOADS": "never",
        "XDG_CACHE_HOME": str(cache),
        "PATH": f"{os.path.dirname(sys.executable)}:{os.defpath}:{os.environ['PATH']}",
    }
