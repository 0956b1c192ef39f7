"""Downloads package files, on hosts and on the user's machine.

uv has no command that downloads wheels and keeps them, so that they can be passed on.
"""

from __future__ import annotations

import hashlib
import tempfile
import threading
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http import HTTPStatus
from pathlib import Path
from typing import BinaryIO
from urllib.request import getproxies

from depalma.common.files.http_downloads import (
    BadStatus,
    CertificateRejected,
    Headers,
    Origin,
    RequestFailed,
    Response,
    Session,
    origin_of,
)
from depalma.common.files.outside_tls import CERTIFICATE_ADVICE
from depalma.common.files.package_files import PackageFile, PackageProblem, Unreachable

#: Returns the headers with the login for a URL.
Logins = Callable[[str], Mapping[str, str]]

PARALLEL_DOWNLOADS = 8


def _no_logins(url: str) -> Mapping[str, str]:
    """The default for `logins`: it gives no headers, whatever the URL."""
    return {}


def download(
    files: Iterable[PackageFile],
    directory: Path,
    logins: Logins = _no_logins,
    new_session: Callable[[], Session] = Session,
) -> None:
    """Downloads those of the files that are not in the directory yet. Errors: PackageProblem, OSError."""
    of_thread = threading.local()  # A session with authorities of its own is too slow to make for each file.

    def start() -> None:
        of_thread.session = new_session()

    def fetch(file: PackageFile) -> None:
        target = directory / file.name
        if not (target.exists() and has_right_hash(file, target)):
            download_file(file, target, logins, of_thread.session)

    with ThreadPoolExecutor(PARALLEL_DOWNLOADS, initializer=start) as threads:
        list(threads.map(fetch, files))


def has_right_hash(file: PackageFile, path: Path) -> bool:
    """Returns whether a path has the contents that the lock asks for."""
    return not file.sha256 or _sha256(path) == file.sha256


def _sha256(path: Path) -> str:
    with path.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()


def download_file(file: PackageFile, target: Path, logins: Logins = _no_logins, session: Session | None = None) -> None:
    """Downloads a file, which appears at `target` only whole and checked. Errors: PackageProblem, OSError."""
    if not file.url:
        raise PackageProblem(f"{file.name} has no URL, and has not come with the job")
    with tempfile.TemporaryDirectory(dir=target.parent, prefix=".download-") as temporary:
        partial = Path(temporary, file.name)
        with partial.open("wb") as stream:
            _save(file, logins, session or Session(), stream)
        if not has_right_hash(file, partial):
            found = _sha256(partial)
            raise PackageProblem(f"{file.name} has the SHA-256 hash {found}, but the lock expects {file.sha256}")
        partial.rename(target)


def _save(file: PackageFile, logins: Logins, session: Session, stream: BinaryIO) -> None:
    """Downloads a package file into `stream`. After a broken connection, only a file with a hash is resumed.

    Errors: PackageProblem if the server lacks the file, and Unreachable if another machine may still get it.
    """
    url = file.url
    if not url.startswith(("http://", "https://")):
        raise PackageProblem(f"{url} cannot be downloaded: it is neither an http nor an https URL")

    first_urls: dict[Origin, str] = {}

    def login_at(location: str) -> Headers:
        """Returns the login headers of the first URL that was requested from this location's server.

        So a redirect within a server keeps the login, even if it leaves the path of the index.
        """
        return logins(first_urls.setdefault(origin_of(location), location))

    def request(headers: Headers) -> Response:
        """Requests the file with the given headers, and with the login for each server along the redirects."""
        return session.request("GET", url, lambda location: {**headers, **login_at(location)})

    def restart() -> None:
        """Empties the file, because the download begins again from its first byte."""
        stream.seek(0)
        stream.truncate()

    try:
        with closing(session.download(request, None if file.sha256 else restart)) as blocks:
            stream.writelines(blocks)
    except RequestFailed as error:
        is_missing = isinstance(error, BadStatus) and error.status in (HTTPStatus.NOT_FOUND, HTTPStatus.GONE)
        problem = PackageProblem if is_missing else Unreachable
        advice = f". {CERTIFICATE_ADVICE}" if isinstance(error, CertificateRejected) else ""
        raise problem(f"{url} cannot be downloaded: {error}{advice}") from None


def is_reachable(url: str, timeout_s: float, *, with_proxy_login: bool = True) -> bool:
    """Returns whether this machine can download a file without a login at its server."""
    proxies = {scheme: proxy for scheme, proxy in getproxies().items() if with_proxy_login or "@" not in proxy}
    session = Session(timeout_s=timeout_s, patience_s=0, proxies=proxies)
    try:  # HEAD would fail on servers that redirect to signed URLs.
        session.request("GET", url, lambda _: {"Range": "bytes=0-0"}).close()
    except RequestFailed:
        return False
    return True
