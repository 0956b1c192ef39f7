"""The join string, with which a new machine joins the cluster, and the messages that are exchanged for it.

The string has the hash of the cluster's CA. The machine sends nothing secret before the other side has proven by
that CA to be a master: by the API's TLS, or, if the API is plain HTTP, by TLS inside a WebSocket
(security/tls_tunnel.py).
"""

from __future__ import annotations

import base64
import binascii
import contextlib
import hashlib
import hmac
import re
import ssl
from collections.abc import Container
from typing import BinaryIO

import msgspec
from msgspec import Struct

from depalma.common.config import Secrets
from depalma.common.security.certificates import member_of
from depalma.common.security.tokens import proof, token_hash
from depalma.common.security.trust import MastersOnly
from depalma.errors import ConfigError, DepalmaError
from depalma.model.machines.hosts import Revocations
from depalma.model.software.code_tree import sign
from depalma.model.text import saved_text

_PREFIX = "depalma-join-1."
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----\s*", re.DOTALL)
_MAX_INPUT_BYTES = 65_536


class UnauthenticatedMaster(DepalmaError):
    """The other side could not prove to be a master of the cluster; no secret was sent to it."""


class JoinString(Struct, frozen=True, array_like=True):
    """The contents of a join string. The secret works once."""

    cluster: str
    host: str
    masters: tuple[str, ...]  #: base URLs
    authority: str  #: SHA-256 of the CA's certificate, in hex
    secret: str

    def text(self) -> str:
        """Encodes the join string for a user to copy."""
        return _PREFIX + base64.urlsafe_b64encode(msgspec.msgpack.encode(self)).rstrip(b"=").decode()

    @classmethod
    def read(cls, text: str) -> JoinString:
        """Parses a join string. Errors: ConfigError, which does not quote it."""
        text = saved_text.pasted_secret("\n".join(text.split())).rstrip(".")
        if not text.startswith(_PREFIX):
            raise ConfigError(f"--join: not a join string; those begin with {_PREFIX}")
        data = text.removeprefix(_PREFIX)
        try:
            raw = base64.b64decode(data + "=" * (-len(data) % 4), altchars=b"-_", validate=True)
            found = msgspec.msgpack.decode(raw, type=cls)
        except binascii.Error, msgspec.MsgspecError, UnicodeDecodeError, ValueError:
            raise ConfigError("--join: the string is damaged: was all of it copied?") from None
        if not (_NAME.fullmatch(found.host) and found.masters):  # the host's name becomes the name of a directory
            raise ConfigError("--join: the string names no host, or no masters")
        return found

    @classmethod
    def read_from(cls, stream: BinaryIO) -> JoinString:
        """Reads lines until they make a join string, which a mail may have wrapped. Errors: ConfigError."""
        data = b""
        while (line := stream.readline(_MAX_INPUT_BYTES)) and (line.strip() or not stream.isatty()):
            data += line
            if len(data) > _MAX_INPUT_BYTES:
                raise ConfigError("--join: the input is too large for a join string")
            with contextlib.suppress(ConfigError):
                return cls.read(saved_text.decode(data, "--join"))
        return cls.read(saved_text.decode(data, "--join"))

    def __repr__(self) -> str:
        """Leaves the secret out."""
        return f"JoinString({self.cluster!r}, {self.host!r})"


class JoinRequest(Struct, frozen=True):
    """The joining machine's message. A repeated request with the same `id` gets the same answer."""

    id: str
    secret: str
    #: signing request for its own certificate (PEM); without it, the machine gets the token that all agents share
    certificate_request: str = ""

    def __repr__(self) -> str:
        """Leaves out all fields, so that the secret gets into no log."""
        return "JoinRequest()"


class JoinAnswer(Struct, frozen=True):
    """The leader's answer. With a `problem`, the rest is empty, and `again` says whether trying again may help."""

    cluster_file: str = ""
    agent_token: str = ""
    authority: str = ""
    problem: str = ""
    again: bool = False
    certificate: str = ""

    def __repr__(self) -> str:
        """Leaves the token out."""
        return f"JoinAnswer(problem={self.problem!r})"


class CertificateRequest(Struct, frozen=True):
    """An agent's request to renew its certificate; its connection proves which host it is."""

    certificate_request: str


class CertificateAnswer(Struct, frozen=True):
    """A host's new certificate, and the present CAs of the masters (PEM)."""

    certificate: str
    authority: str


class CredentialsRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """The request of an agent whose token or certificate is refused."""

    host: str
    key: str
    certificate_request: str = ""

    def __repr__(self) -> str:
        """Leaves the key out."""
        return f"CredentialsRequest({self.host!r})"


class CredentialsAnswer(Struct, frozen=True):
    """What a host needs now; a certificate only if it joined with a string."""

    agent_token: str
    authority: str
    certificate: str

    def __repr__(self) -> str:
        """Leaves out all fields, so that the token gets into no log."""
        return "CredentialsAnswer()"


def host_token(raft_secret: bytes, host: str, generation: int = 0) -> str:
    """Derives the token of one host from the Raft secret, so that masters need not store it.

    `generation` counts how often the host's name was revoked, so each revocation gives another token.
    """
    return hmac.new(raft_secret, f"depalma-host{generation or ''}\0{host}".encode(), hashlib.sha256).hexdigest()


def common_tokens(raft_secret: bytes, first: str, revoked: Container[str]) -> list[str]:
    """Returns the series of the agents' common tokens, from `first` to the valid one, which is the last.

    `revoked` has the hashes of the tokens that were replaced. Masters derive each token from the one before, so they
    agree whichever token their files have, and the log holds no secret.
    """
    tokens = [first]
    while token_hash(tokens[-1]) in revoked:
        tokens.append(proof(raft_secret, f"agents after {tokens[-1]}"))
    return tokens


def is_signed(secrets: Secrets, revoked: Revocations, host: str, index: int, digest: str, signature: str) -> bool:
    """Returns whether `signature` is the host's HMAC for having installed the code tree `digest` at `index`.

    The key may be the host's own token, or any of the tokens that all agents share or have shared.
    """
    keys = common_tokens(secrets.raft_secret, secrets.agent_token, revoked.tokens)
    keys.append(host_token(secrets.raft_secret, host, revoked.generation(host)))
    return any(hmac.compare_digest(sign(key, host, index, digest), signature) for key in keys)


def hash_of(secret: str) -> str:
    """Returns the hash by which the cluster stores the secret of a join string."""
    return hashlib.sha256(secret.encode()).hexdigest()


def ca_hash(bundle: bytes) -> str:
    """Returns the hash of the first certificate in a PEM file, the newest CA. Errors: ValueError."""
    found = _PEM.findall(bundle)
    if not found:
        raise ValueError("no certificate")
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(found[0].decode())).hexdigest()


def trusted_context(bundle: bytes, join_string: JoinString) -> ssl.SSLContext:
    """Returns a TLS context that trusts only the join string's CA. Errors: UnauthenticatedMaster if the bundle lacks
    it."""
    for pem in _PEM.findall(bundle):
        try:
            if ca_hash(pem) == join_string.authority:
                context = MastersOnly(ssl.PROTOCOL_TLS_CLIENT)
                context.minimum_version = ssl.TLSVersion.TLSv1_3
                context.check_hostname = False  # masters have ids, not DNS names (check_master)
                context.load_verify_locations(cadata=pem.decode())
                return context
        except ValueError, ssl.SSLError:
            continue
    raise UnauthenticatedMaster("its CA is not the one that the join string names")


def check_master(certificate: object, cluster: str) -> None:
    """Returns if a verified certificate belongs to a master of the cluster. Errors: UnauthenticatedMaster."""
    names = certificate.get("subjectAltName", ()) if isinstance(certificate, dict) else ()
    uris = [value for kind, value in names if kind == "URI"]
    if len(uris) != 1 or member_of(uris[0], cluster) is None:
        raise UnauthenticatedMaster(
            f"its certificate is for {', '.join(uris) or 'nobody'}, not for a master of {cluster}"
        )
