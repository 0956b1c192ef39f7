"""Pulls from a registry, by the OCI distribution specification and Docker's token authentication."""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import cached_property, partial
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlencode

from msgspec import Struct

from depalma.common.files.http_downloads import TIMEOUT_S, BadStatus, Headers, RequestFailed, Response, Session
from depalma.common.images.errors import AccessDenied, ImageError, NotAtOrigin, NotCached, Throttled, TransferFailed
from depalma.common.images.logins import TOKEN_USER, Login, find_login
from depalma.common.images.manifests import ImageOrigin, Kind, Pieces, decode, digest_of, whole
from depalma.common.images.references import DOCKER_HUB, DOCKER_HUB_SERVER, Reference, parse_reference
from depalma.model.software.images import DIGEST, Layer, fingerprint

_MANIFEST_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)
_CERTIFICATE_DIRECTORIES = ("~/.config/containers", "~/.docker", "/etc/containers", "/etc/docker")
_LOOPBACK = r"(localhost|127(\.[0-9]+){3}|\[::1\])(:[0-9]+)?"
#: OpenSSL's words for it. Trust would not mend a certificate that has expired, or that is for another name.
_UNKNOWN_AUTHORITY = "self.signed certificate|unable to get (local )?issuer certificate"
#: In `WWW-Authenticate`, the scheme stands at the start, or after a comma that is not within quotes.
_BEARER = r'(?i)(?:(?:[^"]|"[^"]*")*?,)??\s*(bearer\b.*)'
#: Of a challenge. By RFC 9110, the case of its name does not matter, and its value may lack quotes.
_PARAMETER = r'(\w+)\s*=\s*(?:"([^"]*)"|([^\s,]*))'
_DENIALS = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
#: A new token may expire too. Those that do so in a pause which the registry asks for have a limit of their own.
_MAX_TOKENS_PER_REQUEST, _MAX_PAUSES_PER_REQUEST = 2, 7
#: Each new token begins the back-off anew, which must not keep a user waiting for a registry that is down.
_MAX_PAUSES_IN_OUTAGE = 1
_MAX_BYTES = 64 << 20
_MAX_DOCUMENTS = 3000


class _Token(Struct):
    token: str | None = None
    access_token: str | None = None


class Registry(ImageOrigin):
    """One image in its registry, for one thread at a time.

    Only with `may_log_in` are the logins of this account read. Without `may_pull`, the image is described only from
    the cache. `timeout_s` and `patience_s` are those of `Session`.
    """

    def __init__(
        self,
        name: str,
        *,
        may_log_in: bool = False,
        may_pull: bool = True,
        cache: DocumentCache | None = None,
        timeout_s: float = TIMEOUT_S,
        patience_s: float | None = None,
    ) -> None:
        self.name = name
        self._reference = parse_reference(name)
        self.is_named_by_digest = re.fullmatch(DIGEST, self._reference.version) is not None
        self._may_log_in = may_log_in
        self._may_pull = may_pull
        self._cache = cache
        self._challenge: str | None = None  #: says where tokens come from; empty if the registry takes the login itself
        self._authorization = ""
        self._login_notes: set[str] = set()
        registry = self._reference.registry
        is_loopback = re.fullmatch(_LOOPBACK, registry) is not None
        is_plain = self._reference.is_plain_http or (is_loopback and not name.startswith("https://"))
        self._scheme = "http" if is_plain else "https"
        self._server = DOCKER_HUB_SERVER if registry == DOCKER_HUB else registry
        self._api = f"{self._scheme}://{self._server}/v2/"
        self._session = Session(
            timeout_s=timeout_s,
            patience_s=patience_s,
            authorities=_authorities(registry),
            proxies={} if is_loopback else None,
        )

    def pin(self) -> str:
        """Returns the image's digest. The manifest is downloaded only if the registry does not state its digest."""
        version = self._reference.version
        if self.is_named_by_digest:
            return version
        digest = self.check_manifest(version)
        return digest if re.fullmatch(DIGEST, digest) else digest_of(whole(self.read("manifests", version)))

    def check_manifest(self, version: str) -> str:
        """Raises unless a manifest may be read. Returns its digest, if the registry states that."""
        with self._explained():
            try:  # Docker Hub does not count HEAD against its limit of pulls.
                response = self._request("HEAD", f"manifests/{version}", {})
                response.drain_conn()
            except BadStatus as refusal:
                if refusal.status != HTTPStatus.METHOD_NOT_ALLOWED:
                    raise
                response = self._request("GET", f"manifests/{version}", {})
        with closing(response):
            return response.headers.get("Docker-Content-Digest", "")

    def check_layer(self, layer: Layer) -> None:
        """Raises unless a layer may be read. It requests a single byte, which does not count as a pull."""
        with self._explained():  # HEAD would fail on storage servers with signed URLs.
            self._request("GET", f"blobs/{layer.digest}", {"Range": "bytes=0-0"}).close()

    def read(self, kind: Kind, digest: str) -> Pieces:
        """Yields a manifest or a blob from the registry, unverified. A broken download is resumed."""
        with self._explained():
            yield from self._session.download(partial(self._request, "GET", f"{kind}/{digest}"))

    def _read_document(self, kind: Kind, digest: str) -> bytes:
        """Returns a verified document from the cache, or else from the registry if pulls are allowed."""
        if self._cache is not None and (cached := self._cache.get(self._reference, digest)) is not None:
            return cached
        if not self._may_pull:
            raise NotCached(f"the image {self.name} has not been pulled yet")
        data = super()._read_document(kind, digest)
        if self._cache is not None:
            self._cache.put(self._reference, data)
        return data

    @cached_property
    def _login(self) -> Login | None:
        """The account's Docker or Podman login for this image; None if it has none, or may not use it."""
        return find_login(self._reference, self._login_notes.add) if self._may_log_in else None

    def _request(self, method: str, path: str, headers: Headers) -> Response:
        """Sends a request for a path of the repository, and authenticates and retries if the registry refuses it."""
        url = f"{self._api}{self._reference.repository}/{path}"

        def headers_for(location: str) -> Headers:
            """Returns the headers for one URL along the redirects. Only the registry gets the authorization."""
            chosen = {"Accept": ", ".join((*_MANIFEST_TYPES, "*/*")), **headers}
            if self._authorization and location.startswith(self._api):  # Storage servers must not see it.
                chosen["Authorization"] = self._authorization
            return chosen

        tokens = pauses = 0
        while True:
            try:
                return self._session.request(method, url, headers_for)
            except BadStatus as refusal:
                if refusal.earlier is None:
                    tokens += 1
                else:
                    pauses += 1
                    if pauses > (_MAX_PAUSES_PER_REQUEST if refusal.earlier.is_throttled else _MAX_PAUSES_IN_OUTAGE):
                        raise refusal.earlier from None
                if tokens > _MAX_TOKENS_PER_REQUEST or not self._authorize_after(refusal):
                    raise

    def _authorize_after(self, refusal: BadStatus) -> bool:
        """Gets a new token, or takes the login, after the registry has refused a request.

        Returns whether the authorization has changed, so that a retry may succeed.
        """
        # ECR Public answers an expired token with 400.
        if refusal.status not in (*_DENIALS, HTTPStatus.BAD_REQUEST) or not refusal.url.startswith(self._api):
            return False
        # Only the challenge to a request without a token counts. nvcr.io answers an expired token with another realm,
        # which refuses anonymous clients.
        if self._challenge is None:
            if refusal.status != HTTPStatus.UNAUTHORIZED:
                return False
            self._challenge = _bearer_challenge(refusal.headers.getlist("WWW-Authenticate"))
        refused = self._authorization
        basic = self._login.header if self._login else ""
        self._authorization = f"Bearer {self._new_token(self._challenge)}" if self._challenge else basic
        return self._authorization != refused

    def _new_token(self, challenge: str) -> str:
        """Fetches a bearer token for pulling, from the server that a `WWW-Authenticate` challenge names.

        The login, if there is one, goes only to that URL, and over plain HTTP only if the registry itself uses that.
        """
        # The first of each name counts, since the challenge of another scheme may follow.
        fields = {name.lower(): quoted or bare for name, quoted, bare in reversed(re.findall(_PARAMETER, challenge))}
        realm, login = fields.get("realm", ""), self._login
        if not realm.startswith(("https://", f"{self._scheme}://")):
            raise ImageError(f"{self._server} asks for a login at {realm[:200]!r}, which is not an https address")
        query = {"service": fields.get("service", ""), "scope": f"repository:{self._reference.repository}:pull"}
        if login and login.user == TOKEN_USER:
            query |= {"grant_type": "refresh_token", "refresh_token": login.secret, "client_id": "depalma"}
            method, url, body = "POST", realm, urlencode(query).encode()
            headers = {"Content-Type": "application/x-www-form-urlencoded"}
        else:
            method, url, body = "GET", f"{realm}{'&' if '?' in realm else '?'}{urlencode(query)}", None
            headers = {"Authorization": login.header} if login else {}

        def request(_: Headers) -> Response:
            """Requests the token. The headers, which may have the login, are not sent on after a redirect."""
            return self._session.request(method, url, lambda location: headers if location == url else {}, body)

        received = bytearray()
        try:
            token = decode(whole(self._session.download(request, restart=received.clear), received), _Token)
        except BadStatus as refusal:
            # OAuth refuses an expired refresh token with 400 (RFC 6749, section 5.2).
            if refusal.status in _DENIALS or (body and refusal.status == HTTPStatus.BAD_REQUEST):
                raise self._denial() from None
            raise
        return token.token or token.access_token or ""

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Turns failed requests into the matching subclass of ImageError, with advice for the user."""
        registry = self._reference.registry
        try:
            yield
        except BadStatus as refusal:
            if refusal.status == HTTPStatus.NOT_FOUND:
                raise NotAtOrigin(f"the registry has no image {self.name}") from None
            if refusal.status in _DENIALS and refusal.url.startswith(self._api):
                raise self._denial() from None
            if refusal.is_throttled:
                advice = f", or run `docker login {registry}`" if self._may_log_in and not self._login else ""
                raise Throttled(
                    f"{registry} limits the requests for {self.name} ({refusal}); try again later{advice}"
                ) from None
            may_want_tls = self._scheme == "http" and refusal.status == HTTPStatus.BAD_REQUEST
            advice = "; if it speaks TLS, begin the image's name with https://" if may_want_tls else ""
            raise TransferFailed(f"{registry} answers {refusal} for {self.name}{advice}") from None
        except RequestFailed as error:
            remedy = (
                f"; to trust it, save the certificate of its authority as ~/.docker/certs.d/{registry}/ca.crt, "
                "or name a file that has it in SSL_CERT_FILE"
            )
            advice = remedy if re.search(_UNKNOWN_AUTHORITY, str(error)) else ""
            raise TransferFailed(f"{registry} cannot be reached: {error}{advice}") from None

    def _denial(self) -> AccessDenied:
        """Returns the error for a refused request. Many registries also refuse one for an image that they lack."""
        registry = self._reference.registry
        why = "refuses your login" if self._login else "needs a login"
        advice = f"; try `docker login {registry}` or `podman login {registry}`" if self._may_log_in else ""
        notes = "".join(f"; {note}" for note in sorted(self._login_notes))
        return AccessDenied(f"the image {self.name} does not exist, or {why}{notes}{advice}")


def _bearer_challenge(headers: list[str]) -> str:
    """Returns the `WWW-Authenticate` header that asks for a token, from that scheme on; empty if there is none."""
    matches = (re.match(_BEARER, header) for header in headers)
    return next((match[1] for match in matches if match), "")


def _authorities(registry: str) -> list[str]:
    """Returns the files with the authorities that Docker and Podman trust for a registry."""
    directories = (os.path.expanduser(f"{directory}/certs.d/{registry}") for directory in _CERTIFICATE_DIRECTORIES)
    return [path for directory in directories for path in glob.glob(f"{glob.escape(directory)}/*.crt")]


class DocumentCache:
    """A cache of documents by repository and digest, so none is ever stale. An error of the disk is a cache miss.

    Docker Hub counts each manifest as a pull.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def get(self, reference: Reference, digest: str) -> bytes | None:
        """Returns a cached document if it matches its digest, and marks it as recently used; otherwise None."""
        path = self._path(reference, digest)
        with suppress(OSError):
            data = path.read_bytes()
            if digest_of(data) == digest:
                os.utime(path)
                return data
        return None

    def put(self, reference: Reference, data: bytes) -> None:
        """Stores a document, and evicts the least recently used ones if the cache is full."""
        with suppress(OSError):
            for directory in (self._directory.parent, self._directory):  # `parents` alone would ignore the mode.
                directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._path(reference, digest_of(data)).write_bytes(data)
            newest_first = sorted(os.scandir(self._directory), key=lambda entry: -entry.stat().st_mtime_ns)
            total_bytes = 0
            for number, entry in enumerate(newest_first):
                total_bytes += entry.stat().st_size
                if number >= _MAX_DOCUMENTS or total_bytes > _MAX_BYTES:
                    os.unlink(entry)

    def _path(self, reference: Reference, digest: str) -> Path:
        """Returns the file in which the document with this digest is cached for the image's repository."""
        # Access is granted by repository, so a digest that another repository names must not find the document.
        return self._directory / fingerprint(reference.registry, reference.repository, digest)
