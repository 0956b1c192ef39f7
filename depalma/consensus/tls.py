"""Mutual TLS 1.3 between members: credentials, verification of the peer, and one connection's records. See DESIGN.md.

It uses only the standard library's ssl module, not the library that makes certificates.
"""

from __future__ import annotations

import ssl
from enum import StrEnum
from typing import Any, Final, NamedTuple

from depalma.common.security.certificates import CertificateFiles, member_of
from depalma.errors import ConfigError
from depalma.model.machines.releases import RELEASE, release_name

#: Masters of two releases must never share a log, so the handshake between them fails.
ALPN: Final = f"depalma-raft/{release_name(RELEASE)}"
#: more than a handshake with our certificates needs
MAX_HANDSHAKE_BYTES = 64 << 10
_RECORD_BYTES = 16 << 10
#: the first byte from a TLS peer: a handshake record or an alert
_FIRST_BYTES = (22, 21)
#: OpenSSL's verification errors: not yet valid, expired; not issued for this purpose
_EXPIRED_CODES, _PURPOSE_CODE = (9, 10), 26
_NO_CHECK_TIME = 0x200000
_RENEW = "a new one is made by: depalmactl cluster init -f FILE --renew"


class Reason(StrEnum):
    """Why a connection was refused; refusals are counted under these names."""

    PLAIN_TEXT = "plain_text"  #: the peer does not speak TLS
    NO_CERTIFICATE = "no_certificate"
    WRONG_CA = "wrong_ca"  #: the certificate was not issued by a CA of this cluster
    EXPIRED = "expired"  #: or not valid yet
    WRONG_NAME = "wrong_name"  #: the certificate names no master of this cluster, or not the one that was dialled
    NOT_A_MEMBER = "not_a_member"  #: the certificate names a master that is not a member
    PROTOCOL = "protocol"  #: TLS before 1.3, malformed TLS, or a master of another release
    TIMEOUT = "timeout"  #: the handshake took too long
    CLOSED = "closed"  #: the peer closed the connection before it was authenticated
    CROWDED = "crowded"  #: closed in favour of a newer one, because too many were not authenticated
    REFUSED_US = "refused_us"  #: the peer refused our certificate


class Refusal(Exception):
    """The peer failed authentication or violated the protocol."""

    def __init__(self, reason: Reason, why: str) -> None:
        super().__init__(why)
        self.reason = reason


class Credentials(NamedTuple):
    """A member's certificate, key and trusted CAs, loaded for both ends of a connection."""

    cluster: str
    dialing: ssl.SSLContext
    accepting: ssl.SSLContext
    expires_at: float  #: when our own certificate expires, seconds since 1970


def load(files: CertificateFiles, me: str) -> Credentials:
    """Load the files and check them with a handshake, so that other members accept them unless they have expired.

    An expired certificate is no error: a replica can start with it and get a new one while it runs.
    Raises ConfigError, which names the file and the next step.
    """
    try:
        if files.member.stat().st_mode & 0o077:
            raise ConfigError(f"{files.member}: others may read the key; run: chmod 600 {files.member}")
        contexts = [_context(protocol, files) for protocol in (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER)]
    except OSError as error:
        raise ConfigError(_unreadable(files, error)) from error
    dialing, accepting = contexts
    try:
        certificate = _try_handshake(dialing, accepting)
    except ssl.SSLError as error:
        raise ConfigError(f"{files.member}: does not fit {files.authority}: {_message_of(error)}; {_RENEW}") from error
    uris = _uris(certificate)
    if [member_of(uri, files.cluster) for uri in uris] != [me]:
        names = ", ".join(uris) or "nobody"
        raise ConfigError(f"{files.member}: is for {names}, not for master {me} of {files.cluster!r}; {_RENEW}")
    return Credentials(files.cluster, dialing, accepting, ssl.cert_time_to_seconds(certificate["notAfter"]))


def _context(protocol: int, files: CertificateFiles) -> ssl.SSLContext:
    """Return a TLS 1.3 context for one end of a connection, which presents our certificate and requires the peer's."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # a member is identified by its id (see TlsChannel), not by its address
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.set_alpn_protocols([ALPN])
    context.load_verify_locations(cadata=files.ca_pem())
    context.load_cert_chain(files.member)
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # a resumed session would skip the check of the certificate
    return context


def _unreadable(files: CertificateFiles, error: OSError) -> str:
    """Return the error message for certificate files that could not be loaded, naming a missing one."""
    for file in (files.authority, files.member):
        if not file.exists():
            return f"{file}: is missing; it is made by: depalmactl cluster init -f FILE"
    return f"{files.member} or {files.authority}: cannot be used: {_message_of(error)}"


def _try_handshake(dialing: ssl.SSLContext, accepting: ssl.SSLContext) -> dict[str, Any]:
    """Do a handshake between both contexts, ignoring expiry; returns our certificate."""
    to_dialer, to_acceptor = ssl.MemoryBIO(), ssl.MemoryBIO()
    flags = dialing.verify_flags
    dialing.verify_flags = accepting.verify_flags = ssl.VerifyFlags(flags | _NO_CHECK_TIME)
    try:
        dialer = dialing.wrap_bio(to_dialer, to_acceptor)
        acceptor = accepting.wrap_bio(to_acceptor, to_dialer, server_side=True)
        # In turn: the dialer's hello, the acceptor's answer, the dialer's certificate, and its check by the acceptor.
        _advance_handshake(dialer)
        _advance_handshake(acceptor)
        _advance_handshake(dialer)
        acceptor.do_handshake()
    finally:
        dialing.verify_flags = accepting.verify_flags = flags
    return dialer.getpeercert() or {}


def _advance_handshake(side: ssl.SSLObject) -> bool:
    """Continue the handshake with the bytes received so far; returns whether it is complete."""
    try:
        side.do_handshake()
    except ssl.SSLWantReadError:
        return False
    return True


def _uris(certificate: dict[str, Any]) -> list[str]:
    return [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]


def _message_of(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    if isinstance(error, ssl.SSLError) and error.reason:
        return error.reason.lower().replace("_", " ")
    return error.strerror or str(error)


class TlsChannel:
    """Encrypts and decrypts one connection, without doing I/O.

    `peer` is the peer's id once its certificate is verified: issued by one of our CAs, valid now, and for a
    master of our cluster. Before that no content passes in either direction.
    """

    def __init__(self, credentials: Credentials, *, accepting: bool) -> None:
        self.peer: str | None = None
        self._cluster = credentials.cluster
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = credentials.accepting if accepting else credentials.dialing
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=accepting)
        self._handshake_bytes = 0
        if not accepting:
            _advance_handshake(self._tls)

    def receive(self, data: bytes) -> bytes:
        """Decrypt bytes from the network; returns no content during the handshake.

        Raises Refusal. Send what `take` returns even then: it tells the peer why.
        """
        try:
            self._incoming.write(data)
            if self.peer is None and not self._shake_hands(data):
                return b""
            return self._read()
        except ssl.SSLError as error:
            raise Refusal(_reason(error), _message_of(error)) from error

    def send(self, content: bytes) -> None:
        """Encrypt content; call it only once `peer` is known."""
        left = memoryview(content)
        while left:
            left = left[self._tls.write(left) :]

    def take(self) -> bytes:
        """Returns the bytes to send over the network now."""
        return self._outgoing.read()

    def _read(self) -> bytes:
        """Decrypt all complete records that have been received. Raises Refusal if the peer has closed the session."""
        pieces = []
        try:
            while self._incoming.pending or self._tls.pending():
                pieces.append(self._tls.read(_RECORD_BYTES))
                if not pieces[-1]:
                    raise Refusal(Reason.CLOSED, "it ended the connection")
        except ssl.SSLWantReadError:
            pass  # the record is not complete yet
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def _shake_hands(self, data: bytes) -> bool:
        """Continue the handshake; once it is complete, set `peer` from the certificate and return True.

        `data` has just been received, and is only checked for plain text and for its size. Raises Refusal,
        ssl.SSLError.
        """
        if not self._handshake_bytes and data[0] not in _FIRST_BYTES:
            raise Refusal(Reason.PLAIN_TEXT, f"it does not speak TLS, but begins with {data[:16]!r}")
        self._handshake_bytes += len(data)
        if self._handshake_bytes > MAX_HANDSHAKE_BYTES:
            raise Refusal(Reason.PROTOCOL, f"a handshake of more than {MAX_HANDSHAKE_BYTES} bytes")
        if not _advance_handshake(self._tls):
            return False
        if self._tls.selected_alpn_protocol() != ALPN:
            raise Refusal(Reason.PROTOCOL, f"it does not speak {ALPN}")
        uris = _uris(self._tls.getpeercert() or {})
        self.peer = member_of(uris[0], self._cluster) if len(uris) == 1 else None
        if self.peer is None:
            raise Refusal(Reason.WRONG_NAME, f"its certificate is for {', '.join(uris) or 'nobody'}")
        return True


def _reason(error: ssl.SSLError) -> Reason:
    """Map an error of OpenSSL to the reason under which the refusal is counted."""
    reason = error.reason or ""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in _EXPIRED_CODES:
            return Reason.EXPIRED
        return Reason.WRONG_NAME if error.verify_code == _PURPOSE_CODE else Reason.WRONG_CA
    if reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return Reason.NO_CERTIFICATE
    return Reason.REFUSED_US if "_ALERT_" in reason else Reason.PROTOCOL
