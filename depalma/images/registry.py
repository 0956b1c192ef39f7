"""Pulls from a registry, by the OCI distribution specification and Docker's token authentication."""

from __future__ import annotations

import glob
import os
import re
import ssl
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from urllib.error import HTTPError
from urllib.parse import urlencode

from msgspec import Struct

from depalma.images.errors import ImageError, NotAtOrigin, TransferFailed
from depalma.images.logins import TOKEN_USER, Login, find_login
from depalma.images.manifests import ImageOrigin, Kind, Pieces, decode, digest_of, pieces_of, whole
from depalma.images.references import DOCKER_HUB, DOCKER_HUB_SERVER, parse_reference
from depalma.model.images import DIGEST

_MANIFEST_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
_CERTIFICATE_DIRECTORIES = ("~/.config/containers", "~/.docker", "/etc/containers", "/etc/docker")
_LOOPBACK = r"(localhost|127(\.[0-9]+){3}|\[::1\])(:[0-9]+)?"


class _Token(Struct):
    token: str = ""
    access_token: str = ""


class _TlsHandler(urllib.request.AbstractHTTPHandler):
    """Also trusts the authorities that Docker and Podman trust for a registry. They are loaded only when needed."""

    def __init__(self, registry: str) -> None:
        super().__init__()
        self._registry = registry

    @cached_property
    def _context(self) -> ssl.SSLContext:
        context = ssl.create_default_context()
        for directory in map(os.path.expanduser, _CERTIFICATE_DIRECTORIES):
            for path in glob.glob(glob.escape(f"{directory}/certs.d/{self._registry}") + "/*.crt"):
                context.load_verify_locations(path)
        return context

    def https_open(self, request: urllib.request.Request) -> HTTPResponse:
        return self.do_open(HTTPSConnection, self.do_request_(request), context=self._context)


class Registry(ImageOrigin):
    """One image in its registry. Only with `may_log_in` are the logins of this account read."""

    def __init__(self, name: str, *, may_log_in: bool = False, timeout_s: float = 30.0) -> None:
        self.name = name
        self._reference = parse_reference(name)
        self._may_log_in = may_log_in
        self._timeout_s = timeout_s
        self._authorization = ""
        registry = self._reference.registry
        is_loopback = re.fullmatch(_LOOPBACK, registry) is not None
        is_plain = self._reference.is_plain_http or (is_loopback and not name.startswith("https://"))
        self._scheme = "http" if is_plain else "https"
        self._server = DOCKER_HUB_SERVER if registry == DOCKER_HUB else registry
        # The default opener would also follow a registry to `file:` and `ftp:` addresses.
        self._opener = urllib.request.OpenerDirector()
        for handler in (
            urllib.request.ProxyHandler({} if is_loopback else None),
            urllib.request.HTTPHandler(),
            _TlsHandler(registry),
            urllib.request.HTTPRedirectHandler(),
            urllib.request.HTTPErrorProcessor(),
            urllib.request.HTTPDefaultErrorHandler(),
            urllib.request.UnknownHandler(),
        ):
            self._opener.add_handler(handler)

    def pin(self) -> str:
        version = self._reference.version
        if re.fullmatch(DIGEST, version):
            return version
        # Docker Hub does not count HEAD against its limit of pulls.
        with self._explained(), self._request("HEAD", f"manifests/{version}") as response:
            digest = response.headers.get("Docker-Content-Digest", "")
        return digest if re.fullmatch(DIGEST, digest) else digest_of(whole(self.read("manifests", version)))

    def read(self, kind: Kind, digest: str) -> Pieces:
        with self._explained():
            yield from pieces_of(self._request("GET", f"{kind}/{digest}"))

    @cached_property
    def _login(self) -> Login | None:
        return find_login(self._reference) if self._may_log_in else None

    def _request(self, method: str, path: str) -> HTTPResponse:
        url = f"{self._scheme}://{self._server}/v2/{self._reference.repository}/{path}"
        try:
            return self._open(method, url, self._authorization)
        except HTTPError as error:
            if error.code != HTTPStatus.UNAUTHORIZED or error.url != url:  # Only the registry may ask for the login.
                raise
            error.close()
            self._authorization = self._answer(error.headers.get("WWW-Authenticate", ""))
        return self._open(method, url, self._authorization)

    def _open(self, method: str, url: str, authorization: str, body: bytes | None = None) -> HTTPResponse:
        headers = {"User-Agent": "depalma", "Accept": ", ".join((*_MANIFEST_TYPES, "*/*"))}
        request = urllib.request.Request(url, body, headers, method=method)
        if authorization:  # Registries redirect to storage servers, which must not see it.
            request.add_unredirected_header("Authorization", authorization)
        response: HTTPResponse = self._opener.open(request, timeout=self._timeout_s)
        return response

    def _answer(self, challenge: str) -> str:
        """Returns the authorization that a challenge asks for."""
        login = self._login
        basic = login.header if login else ""
        if not challenge.lower().startswith("bearer"):
            return basic
        fields = dict(re.findall(r'(\w+)="([^"]*)"', challenge))
        realm = fields.get("realm", "")
        if not realm.startswith(("https://", f"{self._scheme}://")):
            raise ImageError(f"{self._server} asks for a login at {realm[:200]!r}, which is not an https address")
        query = {"service": fields.get("service", ""), "scope": f"repository:{self._reference.repository}:pull"}
        if login and login.user == TOKEN_USER:
            query |= {"grant_type": "refresh_token", "refresh_token": login.secret, "client_id": "depalma"}
            response = self._open("POST", realm, "", urlencode(query).encode())
        else:
            response = self._open("GET", f"{realm}{'&' if '?' in realm else '?'}{urlencode(query)}", basic)
        token = decode(whole(pieces_of(response)), _Token)
        return f"Bearer {token.token or token.access_token}"

    @contextmanager
    def _explained(self) -> Iterator[None]:
        registry = self._reference.registry
        try:
            yield
        except HTTPError as error:
            error.close()
            if error.code == HTTPStatus.NOT_FOUND:
                raise NotAtOrigin(f"the registry has no image {self.name}") from None
            if error.code not in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
                raise TransferFailed(f"{registry} answers {error.code} ({error.reason}) for {self.name}") from None
            why = "refuses your login" if self._login else "needs a login"
            advice = f"; try `docker login {registry}` or `podman login {registry}`" if self._may_log_in else ""
            raise ImageError(f"the image {self.name} does not exist, or {why}{advice}") from None
        except ImageError:
            raise
        except (OSError, HTTPException, ValueError, OverflowError) as error:
            raise TransferFailed(f"{registry} cannot be reached: {getattr(error, 'reason', error)}") from None
