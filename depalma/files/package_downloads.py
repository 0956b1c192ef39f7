"""Downloads package files, on hosts and on the user's machine.

uv has no command that downloads wheels and keeps them, so that they can be passed on. urllib3, which pip uses too,
does the requests and their retries.
"""

from __future__ import annotations

import hashlib
import ssl
import tempfile
import threading
import urllib.request
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cache
from http import HTTPStatus
from pathlib import Path
from typing import BinaryIO
from urllib.parse import unquote, urljoin

import urllib3
from urllib3.exceptions import HTTPError
from urllib3.util import Retry, parse_url

from depalma.files.package_files import PackageFile, PackageProblem, Unreachable

#: Returns the headers with the login for a URL.
Logins = Callable[[str], Mapping[str, str]]

PARALLEL_DOWNLOADS = 8
_SILENT_S = 30.0
#: The pauses are 0, 1, 2, 4 and 8 seconds, unless the server asks for others. A server that takes no connection gets
#: fewer tries, because another host may reach it.
_RETRIES = Retry(
    total=5, connect=3, other=1, backoff_factor=0.5, retry_after_max=120,
    status_forcelist=(408, 429, 500, 502, 503, 504, 520, 527), raise_on_status=False,
)  # fmt: skip
_MAX_RESUMES = 5
_MAX_REDIRECTS = 10
_BLOCK_BYTES = 1 << 20
# Loading the system's CAs takes longer than a small download, so all threads share one context.
_tls_context = cache(ssl.create_default_context)
_TLS_LOCK = threading.Lock()


def _no_logins(url: str) -> Mapping[str, str]:
    return {}


def download(files: Iterable[PackageFile], directory: Path, logins: Logins = _no_logins) -> None:
    """Downloads those of the files that are not in the directory yet. Errors: PackageProblem, OSError."""

    def fetch(file: PackageFile) -> None:
        target = directory / file.name
        if not (target.exists() and has_right_hash(file, target)):
            download_file(file, target, logins)

    with ThreadPoolExecutor(PARALLEL_DOWNLOADS) as threads:
        list(threads.map(fetch, files))


def has_right_hash(file: PackageFile, path: Path) -> bool:
    """Returns whether a path has the contents that the lock asks for."""
    return not file.sha256 or _sha256(path) == file.sha256


def _sha256(path: Path) -> str:
    with path.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()


def download_file(file: PackageFile, target: Path, logins: Logins = _no_logins) -> None:
    """Downloads a file, which appears at `target` only whole and checked. Errors: PackageProblem, OSError."""
    if not file.url:
        raise PackageProblem(f"{file.name} has no URL, and has not come with the job")
    with tempfile.TemporaryDirectory(dir=target.parent, prefix=".download-") as temporary:
        partial = Path(temporary, file.name)
        with partial.open("wb") as stream:
            _save(file, logins, stream)
        if not has_right_hash(file, partial):
            found = _sha256(partial)
            raise PackageProblem(f"{file.name} has the SHA-256 hash {found}, but the lock expects {file.sha256}")
        partial.rename(target)


def _save(file: PackageFile, logins: Logins, stream: BinaryIO) -> None:
    """Writes a file to a stream. If the connection breaks, only the rest of the file is requested."""
    for _ in range(1 + _MAX_RESUMES):
        # Without a hash, nothing would show that two parts come from different versions of the file.
        rest = {"Range": f"bytes={stream.tell()}-"} if stream.tell() and file.sha256 else {}
        with ExitStack() as connections:
            response = _get(file.url, rest, logins, connections)
            if response.status != HTTPStatus.PARTIAL_CONTENT:
                stream.seek(0)
                stream.truncate()
            try:
                # Some servers declare a `.tar.gz` as encoded with gzip, but its hash is that of the compressed bytes.
                stream.writelines(response.stream(_BLOCK_BYTES, decode_content=False))
            except HTTPError:
                continue
            return
    raise Unreachable(f"{file.url} cannot be downloaded: the connection keeps ending before the file does")


def is_reachable(url: str, timeout_s: float) -> bool:
    """Returns whether this machine can download a file without credentials."""
    try:
        with ExitStack() as connections:  # HEAD would fail on servers that redirect to signed URLs.
            _get(url, {"Range": "bytes=0-0"}, _no_logins, connections, retries=False, timeout_s=timeout_s)
    except PackageProblem:
        return False
    return True


def _get(
    url: str,
    headers: Mapping[str, str],
    logins: Logins,
    connections: ExitStack,
    *,
    retries: Retry | bool = _RETRIES,
    timeout_s: float = _SILENT_S,
) -> urllib3.BaseHTTPResponse:
    """Returns a successful response whose body is still to be read. Errors: PackageProblem."""
    if not url.startswith(("http://", "https://")):
        raise PackageProblem(f"{url} cannot be downloaded: it is neither an http nor an https URL")
    location, login = url, logins(url)
    try:
        # urllib3 could follow redirects itself, but each server may need another proxy and another login.
        for _ in range(1 + _MAX_REDIRECTS):
            pool = connections.enter_context(_pool_for(location))
            response = pool.request(
                "GET", location, headers={"User-Agent": "depalma", **headers, **login},
                retries=retries, timeout=timeout_s, redirect=False, preload_content=False,
            )  # fmt: skip
            connections.callback(response.close)
            if not (redirect := response.get_redirect_location()):
                break
            previous, location = location, urljoin(location, redirect)
            if _origin(location) != _origin(previous):
                login = logins(location)
    except (HTTPError, ValueError) as error:
        raise Unreachable(f"{url} cannot be downloaded: {getattr(error, 'reason', error)}") from None
    if response.status not in (HTTPStatus.OK, HTTPStatus.PARTIAL_CONTENT):
        problem = PackageProblem if response.status in (HTTPStatus.NOT_FOUND, HTTPStatus.GONE) else Unreachable
        raise problem(f"{url} cannot be downloaded: HTTP {response.status} {response.reason}")
    return response


def _origin(url: str) -> tuple[str | None, str | None, int]:
    parts = parse_url(url)
    return parts.scheme, parts.host, parts.port or (443 if parts.scheme == "https" else 80)


def _pool_for(url: str) -> urllib3.PoolManager:
    """Returns the way to a URL's server, which follows `https_proxy`, `no_proxy` and their like."""
    parts = parse_url(url)
    with _TLS_LOCK:
        context = _tls_context() if parts.scheme == "https" else None
    proxy = urllib.request.getproxies().get(parts.scheme or "")
    if not proxy or urllib.request.proxy_bypass(parts.netloc or ""):
        return urllib3.PoolManager(ssl_context=context)
    address = parse_url(proxy if "://" in proxy else f"http://{proxy}")
    login = urllib3.make_headers(proxy_basic_auth=address.auth and unquote(address.auth))
    return urllib3.ProxyManager(address._replace(auth=None).url, proxy_headers=login, ssl_context=context)
