"""HTTP requests to package servers and registries: proxies, certificates, redirects, back-off and resuming.

Importing urllib3 is slow, so `depalmactl` loads this module only for a job with a project or an image.
"""

from __future__ import annotations

import base64
import ipaddress
import math
import random
import re
import ssl
import threading
import urllib.request
import warnings
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import closing, suppress
from functools import cache, cached_property
from http import HTTPStatus
from time import monotonic, sleep
from typing import TypeAlias
from urllib.parse import unquote_to_bytes, urljoin

import urllib3
from urllib3.exceptions import (
    HTTPError,
    InsecureRequestWarning,
    InvalidHeader,
    ProtocolError,
    ProxyError,
    ReadTimeoutError,
)
from urllib3.util import Retry, Url, parse_url

from depalma.common.files.outside_tls import Trust, outside_context
from depalma.errors import DepalmaError

Headers = Mapping[str, str]
#: Quoted, since a task's Python may have urllib3 1.26 of its own, which lacks the name.
Response: TypeAlias = "urllib3.BaseHTTPResponse"
Origin = tuple[str | None, str | None, int]

#: A server may be silent for so long.
TIMEOUT_S = 30.0
_PAUSES_S = (0, 1, 2, 4, 8, 16, 32)
#: Pauses grow by a random share up to this one, so that parallel downloads do not all come back at once.
_JITTER = 0.25
#: A server that asks for a longer pause is given up at once. Docker Hub's limit lasts for hours.
_MAX_PAUSE_S = 120.0
#: A server that has never taken a connection gets fewer retries, because another machine may reach it.
_CONNECT_RETRIES = 3
_TRANSIENT_STATUSES = frozenset([408, 429, 500, 502, 503, 504, 520, 527])
_MAX_REDIRECTS = 10
#: When a connection is reset, the block that was being read is lost.
_BLOCK_BYTES = 64 << 10
_TLS_LOCK = threading.Lock()


class RequestFailed(DepalmaError):
    """A request has not succeeded. The message is only the reason, and holds no login."""


class CertificateRejected(RequestFailed):
    """The certificate of a server or a proxy is not trusted."""


class BadStatus(RequestFailed):
    """A server has answered, but not with success."""

    def __init__(self, url: str, response: Response, earlier: BadStatus | None = None) -> None:
        super().__init__(f"HTTP {response.status} {response.reason}")
        self.url = url  #: after all redirects
        self.earlier = earlier  #: the transient refusal after which the request was repeated
        self.status = response.status
        self.headers = response.headers
        self.retry_after_s = 0.0
        with suppress(InvalidHeader, ValueError, OverflowError):
            self.retry_after_s = Retry().get_retry_after(response) or 0.0

    @property
    def is_throttled(self) -> bool:
        """Whether the server asks for fewer requests. A bare 503 may come from a proxy that does not reach it."""
        is_busy = self.status == HTTPStatus.SERVICE_UNAVAILABLE and "Retry-After" in self.headers
        return is_busy or self.status == HTTPStatus.TOO_MANY_REQUESTS


class Session:
    """The requests of one thread. Their connections are reused, and close when the session is dropped.

    `authorities` are files with certificates that are trusted beside the system's.
    `insecure_hosts` are as in `Trust`. They cover neither a proxy, nor another server to which they redirect.
    `proxies` are URLs by scheme, which replace those of `HTTPS_PROXY` and `HTTP_PROXY`.
    `patience_s` is for a caller that has another way to its goal: all retries end so long after the session's start,
    and a server that takes no connection gets none.
    """

    def __init__(
        self,
        *,
        timeout_s: float = TIMEOUT_S,
        patience_s: float | None = None,
        authorities: Sequence[str] = (),
        insecure_hosts: Sequence[str] = (),
        proxies: Mapping[str, str] | None = None,
    ) -> None:
        self._timeout_s = timeout_s
        self._deadline_s = math.inf if patience_s is None else monotonic() + patience_s
        self._connect_retries = _CONNECT_RETRIES if patience_s is None else 0
        self._trust = Trust(tuple(authorities), tuple(insecure_hosts))
        self._proxies = urllib.request.getproxies() if proxies is None else proxies
        self._pools: dict[Origin, urllib3.PoolManager] = {}
        self._answering_servers: set[Origin] = set()

    def request(
        self, method: str, url: str, headers_for: Callable[[str], Headers], body: bytes | None = None
    ) -> Response:
        """Returns a successful response, which the caller reads and closes. Errors: RequestFailed.

        `headers_for` is asked for each URL along the redirects, so that a login reaches only its own server.
        """
        # urllib3 could retry and redirect by itself, but each server may need another proxy and another login.
        # A retry also has to begin at the first URL, because a redirect's signed URL may expire during the pause.
        location, redirects, retries = url, 0, 0
        refusal = None
        while True:
            try:
                response = self._send(method, location, headers_for(location), body)
                if response.status in (HTTPStatus.OK, HTTPStatus.PARTIAL_CONTENT):
                    return response
                _discard(response)
                redirect = response.get_redirect_location()
                if redirect and body is None and redirects < _MAX_REDIRECTS:  # A body may hold a login.
                    location, redirects = urljoin(location, redirect), redirects + 1
                    continue
            except (ValueError, OverflowError):  # The error itself might quote a login.
                raise RequestFailed("the address or a header of the request is not valid") from None
            except HTTPError as error:
                if isinstance(_root_cause(error), ssl.SSLCertVerificationError):
                    raise CertificateRejected(_reason_of(error)) from None
                if not (self._is_worth_retrying(error, location, retries) and self._pause(retries)):
                    raise RequestFailed(_reason_of(error)) from None
            else:
                refusal = BadStatus(location, response, earlier=refusal)
                if not (refusal.status in _TRANSIENT_STATUSES and self._pause(retries, refusal.retry_after_s)):
                    raise refusal
            location, redirects, retries = url, 0, retries + 1

    def download(
        self, request: Callable[[Headers], Response], restart: Callable[[], object] | None = None
    ) -> Generator[bytes, None, None]:
        """Yields the body of a response. After a break, `request` gets the headers that ask for the rest.

        Only a hash shows whether two parts belong to one version of a file. A caller without a hash gives `restart`,
        which is called before the body is yielded again from its first byte. Errors: RequestFailed.
        """
        done_bytes = furthest_bytes = retries = 0
        while True:
            with closing(request({"Range": f"bytes={done_bytes}-"} if done_bytes else {})) as response:
                # A server that knows no ranges sends everything again.
                position = done_bytes if response.status == HTTPStatus.PARTIAL_CONTENT else 0
                with suppress(HTTPError):
                    # Some servers declare a `.tar.gz` as encoded with gzip, but its hash covers the compressed bytes.
                    for block in response.stream(_BLOCK_BYTES, decode_content=False):
                        if new := block[done_bytes - position :]:
                            done_bytes += len(new)
                            yield new
                        position += len(block)
                    return
            if done_bytes > furthest_bytes:  # A large file may break any number of times, as long as it advances.
                furthest_bytes, retries = done_bytes, 0
            if not self._pause(retries):
                raise RequestFailed("the connection keeps ending before the file does")
            retries += 1
            if restart is not None:
                restart()
                done_bytes = 0

    def _send(self, method: str, url: str, headers: Headers, body: bytes | None) -> Response:
        """Sends one request, without retries or redirects, through the connection pool of the URL's server."""
        server = origin_of(url)
        if server not in self._pools:
            self._pools[server] = self._new_pool(parse_url(url))
        response = self._pools[server].urlopen(
            method, url, headers={"User-Agent": "depalma", **headers}, body=body, timeout=self._timeout_s,
            retries=False, redirect=False, preload_content=False, decode_content=False,
            enforce_content_length=True,  # By default, urllib3 1.26 takes a broken connection for the end of the body.
        )  # fmt: skip
        self._answering_servers.add(server)
        return response

    def _is_worth_retrying(self, error: HTTPError, url: str, retries: int) -> bool:
        """Returns whether to retry after a network error. A server that has never been reached gets only a few."""
        was_reached = isinstance(error, ProtocolError | ReadTimeoutError) or origin_of(url) in self._answering_servers
        return was_reached or retries < self._connect_retries

    def _pause(self, retries: int, asked_s: float = 0.0) -> bool:
        """Sleeps before the next retry, with exponential back-off and jitter, and at least for the server's `asked_s`.

        Returns False at once if the retries are used up, the server asks for too long a pause, or the deadline would
        pass.
        """
        if retries >= len(_PAUSES_S) or asked_s > _MAX_PAUSE_S:
            return False
        pause_s = max(asked_s, _PAUSES_S[retries]) * random.SystemRandom().uniform(1, 1 + _JITTER)
        if monotonic() + pause_s >= self._deadline_s:
            return False
        sleep(pause_s)
        return True

    def _new_pool(self, url: Url) -> urllib3.PoolManager:
        """Returns a connection pool for a URL's server, through the proxy of its scheme unless NO_PROXY exempts it."""
        if url.scheme not in ("http", "https"):
            raise RequestFailed("the address is neither an http nor an https URL")
        context = None
        if url.scheme == "https":
            host = url.host or ""
            context = _insecure_tls_context(host) if self._trust.is_insecure(host, url.port) else self._tls
        setting = self._proxies.get(url.scheme)
        if not setting or is_exempt_from_proxy(url.url):
            return urllib3.PoolManager(ssl_context=context)
        proxy, login = _parse_proxy(setting, f"{url.scheme.upper()}_PROXY")
        proxy_context = self._tls if proxy.scheme == "https" else None
        # For an http URL, urllib3 2.6 verifies the proxy with `ssl_context`.
        return urllib3.ProxyManager(
            proxy.url, proxy_headers=login, ssl_context=context or proxy_context, proxy_ssl_context=proxy_context
        )

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        """The session's TLS context. Sessions without authorities of their own share one, which is slow to make."""
        if self._trust.authorities:
            return _new_tls_context(self._trust.authorities)
        with _TLS_LOCK:
            return _shared_tls_context()


def origin_of(url: str) -> Origin:
    """Returns the scheme, host and port of a URL. Errors: ValueError."""
    parts = parse_url(url)
    return parts.scheme, parts.host, parts.port or (443 if parts.scheme == "https" else 80)


def is_exempt_from_proxy(url: str) -> bool:
    """Returns whether `NO_PROXY` names a URL's server. Beside Python's forms, Docker's `*.domain` and CIDR count."""
    _, host, port = origin_of(url)
    bare_host = (host or "").strip("[]")
    for entry in map(str.strip, urllib.request.getproxies().get("no", "").lower().split(",")):
        if entry == "*":
            return True
        if entry.startswith("*.") and any(name.endswith(entry[1:]) for name in (bare_host, f"{bare_host}:{port}")):
            return True
        with suppress(ValueError):  # The host or the entry is a name.
            if ipaddress.ip_address(bare_host) in ipaddress.ip_network(entry, strict=False):
                return True
    return bool(urllib.request.proxy_bypass(f"{host}:{port}"))


def _parse_proxy(setting: str, variable: str) -> tuple[Url, Headers]:
    """Returns the address of a proxy, and the headers with its login."""
    scheme, _, rest = (setting if "://" in setting else f"http://{setting}").partition("://")
    login, _, address = rest.rpartition("@")  # People write `#` and `/` in passwords without escaping them.
    headers = {"Proxy-Authorization": f"Basic {base64.b64encode(unquote_to_bytes(login)).decode()}"} if login else {}
    with suppress(ValueError):
        proxy = parse_url(f"{scheme}://{address}")
        if proxy.scheme in ("http", "https") and proxy.host:
            return proxy, headers
    raise RequestFailed(f"{variable} is not the URL of an HTTP proxy")


def _new_tls_context(authorities: Sequence[str] = ()) -> ssl.SSLContext:
    """Returns a TLS context that trusts the system's CAs and those in the files `authorities`."""
    context = outside_context()
    for path in authorities:
        try:
            context.load_verify_locations(path)
        except OSError as error:
            raise RequestFailed(f"the certificate {path} cannot be loaded: {error.strerror}") from None
    return context


def _insecure_tls_context(host: str) -> ssl.SSLContext:
    """Returns a TLS context that checks no certificate. The user has asked for that, and is not warned of this host."""
    warnings.filterwarnings("ignore", f".*'{re.escape(host)}'", InsecureRequestWarning)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


# Loading the system's authorities takes longer than a small download.
_shared_tls_context = cache(_new_tls_context)


def _discard(response: Response) -> None:
    """Closes a response. A short body is read first, which leaves the connection usable."""
    with closing(response), suppress(HTTPError):
        if response.length_remaining is not None and response.length_remaining < _BLOCK_BYTES:
            response.read()


def _root_cause(error: BaseException) -> BaseException:
    """Returns the error of the socket or of TLS, which urllib3 wraps in several of its own."""
    causes = [each for each in (*error.args, error.__cause__) if isinstance(each, Exception)]
    return _root_cause(causes[0]) if causes and isinstance(error, HTTPError) else error


def _reason_of(error: HTTPError) -> str:
    """Returns the message for a network error, and says if the proxy has failed rather than the server."""
    reason = str(_root_cause(error))
    return f"the proxy gives no connection ({reason})" if isinstance(error, ProxyError) else reason
