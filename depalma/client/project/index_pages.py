"""Tells a private package from a copy of a public one, by the files that indexes list for its name (PEP 503).

Settings cannot tell that: a mirror and a private index look alike.
"""

from __future__ import annotations

import hashlib
import html
import re
from collections.abc import Iterable, Iterator
from contextlib import closing
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import unquote, urldefrag, urljoin, urlsplit
from urllib.request import url2pathname

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.credentials import Credentials, public_url, without_login
from depalma.client.project.indexes import Indexes, statuses_for_missing
from depalma.client.project.request import ProjectError
from depalma.client.project.trust import trust_of
from depalma.client.project.uv_files import machine_settings, merged
from depalma.common.files.http_downloads import BadStatus, CertificateRejected, RequestFailed, Session
from depalma.common.files.outside_tls import CERTIFICATE_ADVICE
from depalma.model.software.images import package_name

#: A 403 may hide a private package, so only the user can say that an index means "not here" by it.
FORBIDDEN_ADVICE = (
    "If the index answers 403 for every name that it lacks, give its `url` and `ignore-error-codes = [403]` in a table "
    "[[tool.uv.index]] of the project, or [[index]] of your uv.toml"
)
_FILE_NAME = re.compile(r"(?P<package>[\w.-]+?)-(?P<version>[0-9][^-]*)(-.*\.whl|\.tar\.gz|\.zip)")


class ListedFile(NamedTuple):
    name: str
    version: str
    url: str  #: with the hash, if the index states one


class IndexPages:
    """Reads indexes with the user's logins and settings of trust.

    `settings` are the project's for uv, and `named` its other indexes. Logins are also taken from the files that were
    read, and from `texts`.

    Errors of all methods: ProjectError.
    """

    def __init__(
        self, settings: dict[str, Any], named: Indexes, watched: WatchedFiles, texts: Iterable[str] = ()
    ) -> None:
        trust = trust_of(settings, named, watched)
        self._session = Session(authorities=trust.authorities, insecure_hosts=trust.insecure_hosts)
        self._credentials = Credentials(watched.fingerprints, [*texts, *named.own, *named.links])
        self._for_missing = statuses_for_missing(merged(settings, machine_settings(watched)))

    def files(self, index: str, package: str, *, is_flat: bool = False) -> list[ListedFile]:
        """Returns the files of a package, the newest last. A flat index lists those of all packages on one page."""
        page = without_login(index) if is_flat else f"{without_login(index).rstrip('/')}/{package}/"
        found = []
        for url in self._links(page, self._for_missing.get(index.rstrip("/"), ()), is_flat=is_flat):
            parts = _FILE_NAME.fullmatch(unquote(urlsplit(url).path.rpartition("/")[2]))
            if parts and package_name(parts["package"]) == package:
                found.append(ListedFile(parts[0], parts["version"], url))
        return sorted(found, key=lambda file: (list(map(int, re.findall("[0-9]+", file.version))), file.name))

    def sha256(self, file: ListedFile) -> str:
        """Returns the hash that the index states for a file, or else that of its contents."""
        url, fragment = urldefrag(file.url)
        if fragment.startswith("sha256="):
            return fragment.removeprefix("sha256=").lower()
        digest = hashlib.sha256()
        for block in self._blocks(url):
            digest.update(block)
        return digest.hexdigest()

    def has_file(self, index: str, package: str, name: str, sha256: str) -> bool:
        """Returns whether an index has a file of this name and hash."""
        return any(file.name == name and self.sha256(file) == sha256 for file in self.files(index, package))

    def has_own(self, indexes: Iterable[str], packages: Iterable[str], main: str) -> bool:
        """Returns whether one of the indexes has a package whose newest file is no copy of a file on `main`."""
        for package in packages:
            for file in (file for index in indexes for file in self.files(index, package)[-1:]):
                if not (main and self.has_file(main, package, file.name, self.sha256(file))):
                    return True
        return False

    def _links(self, page: str, for_missing: Iterable[int], *, is_flat: bool) -> list[str]:
        """Returns the URLs that a page or a directory lists."""
        if page.startswith("file:") and _path_of(page).is_dir():
            if is_flat:
                return [path.as_uri() for path in _path_of(page).iterdir()]
            page += "index.html"
        text = b"".join(self._blocks(page, for_missing)).decode(errors="replace")
        return [urljoin(page, html.unescape(link)) for link in re.findall(r"""(?i)href=["']([^"']*)""", text)]

    def _blocks(self, url: str, for_missing: Iterable[int] = ()) -> Iterator[bytes]:
        """Yields the contents of a URL; nothing if it is missing, which 404 and the statuses `for_missing` mean."""
        try:
            if url.startswith("file:"):
                with _path_of(url).open("rb") as stream:
                    yield from iter(lambda: stream.read(1 << 20), b"")
            else:
                with closing(self._session.request("GET", url, self._credentials.headers_for)) as response:
                    yield from response.stream(decode_content=False)
        except (RequestFailed, OSError) as error:
            is_missing = isinstance(error, BadStatus) and error.status in (HTTPStatus.NOT_FOUND, *for_missing)
            if not (is_missing or isinstance(error, FileNotFoundError)):
                raise ProjectError(
                    f"{public_url(url)} cannot be read ({error}), so a public package might replace one of that "
                    f"index. {_remedy(error)}"
                ) from None


def _remedy(error: Exception) -> str:
    """Returns what the user can do about an index that cannot be read."""
    if isinstance(error, CertificateRejected):
        return CERTIFICATE_ADVICE
    for_login = "If it needs a login, put that into ~/.netrc."
    if isinstance(error, BadStatus) and error.status == HTTPStatus.FORBIDDEN:
        return f"{for_login} {FORBIDDEN_ADVICE}"
    return f"{for_login} If it is gone, remove it from your settings"


def _path_of(url: str) -> Path:
    return Path(url2pathname(urlsplit(url).path))
