"""TLS contexts for clients of the API, which accept only certificates of masters from the cluster's own CA.

A user's client may be given another CA instead, for a reverse proxy that ends TLS.
`context_from` needs the standard library only, as an agent's monitor uses it too.
"""

from __future__ import annotations

import logging
import os
import ssl
from pathlib import Path
from typing import Any

from depalma.common.files.outside_tls import outside_context
from depalma.common.security.certificate_names import MASTER, is_cluster_ca, names_in, role_of

log = logging.getLogger(__name__)


class NotAMaster(ssl.SSLCertVerificationError):
    """The other side has a certificate of the cluster, but not one of a master."""

    def __str__(self) -> str:
        """Returns only the message, without the error number that precedes it in the arguments."""
        return str(self.args[-1])


class BadCA(Exception):
    """The file with the CA's certificate cannot be used; the message names it."""


def _check(certificate: Any) -> None:
    """Raises NotAMaster unless a verified certificate names a master."""
    if role_of(certificate) != MASTER:
        names = ", ".join(names_in(certificate)) or "nobody"
        raise NotAMaster(1, f"the certificate there is for {names}, not for a master")


class _Socket(ssl.SSLSocket):
    def do_handshake(self, block: bool = False) -> None:
        """Performs the TLS handshake of a blocking socket, and raises NotAMaster unless the server is a master."""
        super().do_handshake(block)
        _check(self.getpeercert())

    def recv(self, buflen: int = 1024, flags: int = 0) -> bytes:
        """Also closes a socket that was reset before its handshake, which `wrap_socket` of Python 3.11.2 forgets."""
        try:
            return super().recv(buflen, flags)
        except ConnectionResetError:
            if self.version() is None:
                self.close()
            raise


class _Object(ssl.SSLObject):
    def do_handshake(self) -> None:
        """Performs the TLS handshake for asyncio, and raises NotAMaster unless the server is a master."""
        super().do_handshake()
        _check(self.getpeercert())


class MastersOnly(ssl.SSLContext):
    """A TLS context whose handshake fails unless the server is a master; no data has been sent by then."""

    sslsocket_class = _Socket
    sslobject_class = _Object


def context_from(pem: str) -> ssl.SSLContext:
    """Returns a context that trusts only these CAs. Errors: ssl.SSLError."""
    context = MastersOnly(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # masters are identified by their id in the URI, not by their address
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_verify_locations(cadata=pem)
    return context


def context_of(ca: Path, *, own: Path | None = None) -> ssl.SSLContext:
    """Returns a context that trusts only the CAs of a file, and sends our own certificate if there is one.

    Errors: BadCA.
    """
    return _loaded(ca, own)[0]


def _loaded(ca: Path, own: Path | None, pem: str = "") -> tuple[ssl.SSLContext, str]:
    """Returns a client's TLS context, and the PEM text of the CAs that it trusts. Errors: BadCA.

    `pem`, if given, is used instead of the file `ca`. `own` is the file with the client's certificate and key.
    """
    from depalma.common.security.pem_files import read_pem

    try:
        pem = pem or read_pem(ca)
        context = context_from(pem)
        if own is not None:
            context.load_cert_chain(own)
    except OSError as error:  # ssl.SSLError is one
        what = error.strerror if not isinstance(error, ssl.SSLError) else (error.reason or "it holds no certificate")
        raise BadCA(f"{ca}: the cluster's CA cannot be used: {what}") from error
    return context, pem


class Trust:
    """The TLS context of a client, reloaded when the CA's file or the own certificate changes. Thread-safe."""

    def __init__(
        self, ca: str | os.PathLike[str], own: str | os.PathLike[str] = "", *, allow_proxy: bool = False
    ) -> None:
        """Loads the CAs in the file `ca`, and the client's own certificate if `own` names one. Errors: BadCA.

        With `allow_proxy`, a file without a CA of Depalma is taken for that of a reverse proxy, which is verified by
        its host name.
        """
        self._allow_proxy = allow_proxy
        self.authority = Path(ca).expanduser()
        self.own = Path(own).expanduser() if own else None
        self.show_own = True  #: whether to send the own certificate; takes effect at the next `refresh`
        self._followed: tuple[object, str] = (None, "")  #: a fingerprint of the file, and what counts instead of it
        self._seen = self._look()  #: the state of the files at the last load, by which `refresh` notices a change
        self.context, self.pem = self._read()  #: for new connections

    def refresh(self) -> None:
        """Reloads changed files (blocking). Files that cannot be used are logged and ignored."""
        seen = self._look()
        if seen != self._seen:
            self._seen = seen
            try:
                self.context, self.pem = self._read()
            except BadCA as error:
                log.error("%s; the previous one stays in use", error)

    def follow(self, url: str) -> None:
        """Trusts the new CA of the master at a base URL, if a master of a trusted CA has cross-signed it (blocking).

        The CA's file is updated if it can be written.
        """
        from depalma.common.files.durable import replace_file
        from depalma.common.security import cross_signing

        self.refresh()
        if not isinstance(self.context, MastersOnly):
            return  # the CAs of a proxy are not ours to replace
        offered = cross_signing.offered_at(url)
        if pem := cross_signing.successor(self.pem, offered):
            self._followed = fingerprint(self.authority), pem
            self.context, self.pem = self._read()
            log.info("the cluster's CA was replaced; following it")
            # While a replacement is under way there are two CAs. The file is not updated then, because nothing would
            # ever take the old CA out again.
            if len(cross_signing.cas_in(pem)) == 1:
                try:
                    file = self.authority.resolve()
                    replace_file(file, pem.encode(), file.stat().st_mode & 0o777)
                except OSError as error:
                    log.warning("%s is out of date and cannot be replaced: %s", self.authority, error.strerror)

    def _look(self) -> object:
        """Returns a value that changes whenever the TLS context has to be reloaded."""
        return fingerprint(self.authority), fingerprint(self.own), self.show_own

    def _read(self) -> tuple[ssl.SSLContext, str]:
        """Builds the TLS context, and returns it with the PEM text of its CAs.

        The CAs that `follow` has accepted take the place of the CA's file for as long as that file is unchanged.
        """
        own = self.own if self.own is not None and self.show_own and self.own.exists() else None
        outdated, instead = self._followed
        context, pem = _loaded(self.authority, own, instead if outdated == fingerprint(self.authority) else "")
        if self._allow_proxy and not any(map(is_cluster_ca, context.get_ca_certs())):
            # No master has a certificate of these CAs, so the user means a proxy: ordinary https, by its host name.
            context = outside_context(pem)
        return context, pem


def verifying(trust: Trust | None) -> ssl.SSLContext | bool:
    """Returns the value for the argument `ssl` of aiohttp."""
    return True if trust is None else trust.context


def fingerprint(file: Path | None) -> object:
    """Returns a value that changes when the file is written or replaced, or gets another owner or mode."""
    try:
        found = os.stat(file) if file is not None else None
    except OSError as error:
        return error.errno
    return (found.st_ino, found.st_size, found.st_ctime_ns) if found else None
