"""The credentials of private indexes. They are used on this machine, and are removed from what is sent."""

from __future__ import annotations

import base64
import netrc
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit

from depalma.client.project.cache import WatchedFiles
from depalma.client.project.request import parse_toml, table_at
from depalma.errors import ConfigError

_URL = r"""\b(?:https?|ssh)://[^\s"'`<>]+"""
_CONFIGURATION_SUFFIXES = (".toml", ".txt", ".in", ".yml", ".yaml", ".conf")


def server_of(url: str) -> str:
    """Returns the scheme, host and port of a URL."""
    parts = urlsplit(url)
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"


def without_login(url: str) -> str:
    """Returns a URL without `user:password@`."""
    return re.sub(r"^(\w+://)[^/]*@", r"\1", url)


def with_login(url: str, user: str, password: str) -> str:
    """Returns a URL with this login. If both of its parts are empty, the URL stays as it is."""
    login = f"{quote(user, safe='')}:{quote(password, safe='')}"
    return without_login(url).replace("://", f"://{login}@", 1) if user or password else url


def public_url(url: str) -> str:
    """Returns a URL without a login, a signature in its query, or the token of a conda channel."""
    url = re.split("[?#]", without_login(url))[0]
    return re.sub(r"/t/[^/]+(?=/.*\.(conda|tar\.bz2)$)", "", url)


def without_credentials(message: str) -> str:
    """Returns a message with the logins, signatures and tokens removed from all its URLs."""
    return re.sub(_URL, lambda url: public_url(url[0]), message)


class Credentials:
    """The logins that uv has used too: those in URLs, in `UV_INDEX_NAME_PASSWORD`, of `uv auth`, and in `.netrc`."""

    def __init__(self, paths: Iterable[str], texts: Iterable[str]) -> None:
        self._logins: dict[str, str] = {}  #: `user:password` by the URL of its index
        data_home = os.environ.get("XDG_DATA_HOME") or os.path.expanduser("~/.local/share")
        store = os.environ.get("UV_CREDENTIALS_DIR") or f"{data_home}/uv/credentials"
        for path in (f"{store}/credentials.toml", *paths):
            if path.endswith(_CONFIGURATION_SUFFIXES):
                with suppress(ConfigError):  # uv cannot have used an invalid file either.
                    self._read(WatchedFiles().text(Path(path)))
        for text in (
            *texts,
            *(value for name, value in os.environ.items() if name.startswith(("UV_", "PIP_"))),
        ):
            self._read(text)

    def _read(self, text: str) -> None:
        """Collects the logins from the URLs in a text, and if it is TOML also from uv's tables of indexes and
        credentials.
        """
        text = os.path.expandvars(re.sub(r"(?m)^\s*#.*", "", text))
        for match in re.finditer(rf"(?:([\w-]+)=)?({_URL})", text):  # UV_INDEX has the form NAME=URL.
            self._add_index(match[1] or "", match[2])
        try:
            document = parse_toml(text, "")
        except ConfigError:
            return
        for index in (table_at(document, "tool", "uv") or document).get("index", ()):
            self._add_index(index.get("name", ""), index.get("url", ""))
        for stored in document.get("credential", ()):
            self._add(stored.get("service", ""), stored.get("username", ""), stored.get("password", ""))

    def _add_index(self, name: str, url: str) -> None:
        """Notes the login of an index. uv's variables for the index's name take precedence over the login in its
        URL."""
        with suppress(ValueError):  # The text may only look like a URL.
            parts = urlsplit(url)
            prefix = f"UV_INDEX_{re.sub('[^A-Z0-9]', '_', name.upper())}_"
            user = os.environ.get(prefix + "USERNAME") or unquote(parts.username or "")
            self._add(url, user, os.environ.get(prefix + "PASSWORD") or unquote(parts.password or ""))

    def _add(self, url: str, user: str, password: str) -> None:
        """Notes a login under the public URL of its index. Empty logins, and URLs that are not HTTP, are ignored."""
        if (user or password) and url.startswith("http"):
            self._logins[public_url(url).rstrip("/")] = f"{user}:{password}"

    def has_login(self, url: str) -> bool:
        """Returns whether the project or uv's settings have a login for the server of a URL."""
        return bool(self._login_for(url))

    def _login_for(self, url: str) -> str:
        """Returns the login of the index on the same server whose path has the most in common with a URL.

        The whole path need not match: GitLab serves the files of the index `…/pypi/simple` from `…/pypi/files`.
        """

        def closeness(index: str) -> tuple[int, bool]:
            segments = zip(index.split("/"), public_url(url).split("/"), strict=False)
            common = [segment for segment, _ in takewhile(lambda pair: pair[0] == pair[1], segments)]
            return len(common), "/".join(common) == index

        on_server = [index for index in reversed(self._logins) if server_of(index) == server_of(url)]
        return self._logins[max(on_server, key=closeness)] if on_server else ""

    def with_login(self, url: str) -> str:
        """Returns a URL with the login of its index, if one is known."""
        user, _, password = self._login_for(url).partition(":")
        return with_login(url, user, password)

    def headers_for(self, url: str) -> dict[str, str]:
        """Returns the Authorization header for downloading a URL; empty if no login is known."""
        login = self._login_for(url) or _netrc_login(url)
        return {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}


def _netrc_login(url: str) -> str:
    """Returns `user:password` for a URL's server from the user's `.netrc`; empty if there is none."""
    # Unless it is given the path, `netrc` refuses a file that others can read. uv and pip accept such a file.
    path = os.path.expanduser(os.environ.get("NETRC") or "~/.netrc")
    try:
        entry = netrc.netrc(path).authenticators(urlsplit(url).hostname or "")
    except (OSError, netrc.NetrcParseError):
        return ""
    if entry is None:
        return ""
    user, _account, password = entry
    return f"{user}:{password}"
