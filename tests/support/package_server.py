"""A server of small, real packages on loopback, which counts its downloads and can hold them up."""

from __future__ import annotations

import hashlib
import io
import tarfile
import threading
import zipfile
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

_BACKEND = """
import shutil

def build_wheel(directory, *arguments, **options):
    {code}
    shutil.copy("built", f"{{directory}}/{wheel}")
    return "{wheel}"
"""


def wheel_of(name: str, version: str, files: Mapping[str, str | bytes]) -> bytes:
    """Returns a pure wheel with these files."""
    about = f"{name}-{version}.dist-info"
    members = {
        **files,
        f"{about}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
        f"{about}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    members[f"{about}/RECORD"] = "".join(f"{member},,\n" for member in (*members, f"{about}/RECORD"))
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for member, contents in members.items():
            archive.writestr(member, contents)
    return buffer.getvalue()


def tar_of(files: Mapping[str, bytes]) -> bytes:
    """Returns a compressed archive of executable files."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
        for name, contents in files.items():
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(contents), 0o755
            archive.addfile(member, io.BytesIO(contents))
    return buffer.getvalue()


def lock_of(*packages: str) -> str:
    """Returns a `pylock.toml` with what `PackageServer.wheel` and `PackageServer.sdist` have returned."""
    return 'lock-version = "1.0"\ncreated-by = "tests"\n' + "".join(packages)


def project_with(directory: Path, *packages: str) -> Path:
    """Makes a directory a project with such a lock, and returns it."""
    directory.mkdir(exist_ok=True)
    (directory / "pylock.toml").write_text(lock_of(*packages))
    return directory


class PackageServer(ThreadingHTTPServer):
    """Serves `files` by name. Downloads wait while `is_open` is not set."""

    daemon_threads = False

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.files: dict[str, bytes] = {}
        self.requests: list[str] = []  #: the names of all downloads that have begun
        self.is_open = threading.Event()
        self.is_open.set()

    @property
    def downloads(self) -> Counter[str]:
        """How often each package was downloaded."""
        return Counter(name.partition("-")[0] for name in self.requests)

    def wheel(self, name: str, version: str = "1.0", data: bytes = b"") -> str:
        """Adds a package with a module that has `VERSION`. Returns its entry for a lock."""
        wheel = wheel_of(name, version, {f"{name}.py": f"VERSION = {version!r}\n", f"{name}.bin": data})
        file = self._add(f"{name}-{version}-py3-none-any.whl", wheel)
        return f'[[packages]]\nname = "{name}"\nversion = "{version}"\nwheels = [{file}]\n'

    def sdist(self, name: str, code: str = "pass") -> str:
        """Adds such a package without a wheel. Building it runs a line of code."""
        files = {
            "pyproject.toml": b'[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n',
            "backend.py": _BACKEND.format(code=code, wheel=f"{name}-1.0-py3-none-any.whl").encode(),
            "built": wheel_of(name, "1.0", {f"{name}.py": "VERSION = '1.0'\n"}),
        }
        file = self._add(f"{name}-1.0.tar.gz", tar_of({f"{name}-1.0/{path}": data for path, data in files.items()}))
        return f'[[packages]]\nname = "{name}"\nversion = "1.0"\nsdist = {file}\n'

    def _add(self, name: str, contents: bytes) -> str:
        self.files[name] = contents
        return f'{{ url = "{self.url}/{name}", hashes = {{ sha256 = "{hashlib.sha256(contents).hexdigest()}" }} }}'


class _Handler(BaseHTTPRequestHandler):
    server: PackageServer

    def do_GET(self) -> None:
        name = self.path.lstrip("/")
        is_probe = "Range" in self.headers
        if not is_probe:
            self.server.requests.append(name)
            self.server.is_open.wait()
        contents = self.server.files.get(name, b"")[: 1 if is_probe else None]
        with suppress(ConnectionError):
            self.send_response(200 if contents else 404)
            self.send_header("Content-Length", str(len(contents)))
            if name.endswith("/"):  # a page of an index
                self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(contents)

    def do_HEAD(self) -> None:
        self.send_response(200)  # It names no `Accept-Ranges`, so uv downloads the whole wheel.
        self.end_headers()

    def log_message(self, format: str, *arguments: object) -> None:
        pass


@contextmanager
def serving() -> Iterator[PackageServer]:
    """Runs a server in the calling thread's network namespace."""
    with PackageServer() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield server
        finally:
            server.is_open.set()
            server.shutdown()
            thread.join()
