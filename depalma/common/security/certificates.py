"""The cluster's own certificate authorities, and the certificates of masters and hosts.

A member's certificate names it in one URI, `depalma://CLUSTER/master/ID` (docs/adr/0007-mutual-tls-between-masters.md).
`cryptography` is imported only here, in the functions that create or inspect certificates.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote

from msgspec import Struct

from depalma.common.files import whole_files
from depalma.common.security.certificate_names import CA_NAME_PREFIX, MASTER, role_of, uri_hosts
from depalma.common.security.pem_files import read_pem
from depalma.errors import ConfigError

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey, EllipticCurvePublicKey

#: the CA's certificate, or two while it is being replaced; public
CA_FILE = "ca.crt"
#: a line before the CA's certificate: the API of this cluster uses TLS unless the cluster file says otherwise.
#: Only new clusters have it, so that older ones stay as they are.
CA_WANTS_TLS = b"# the API of this cluster speaks TLS\n"
#: its private key: issues certificates; running masters do not need it
CA_KEY_FILE = "ca.key"
#: another CA with its key, for hosts only: masters have the key, and neither masters nor clients accept its
#: certificates as a master's (docs/adr/0011)
HOSTS_FILE, HOSTS_KEY_FILE = "hosts.crt", "hosts.key"
CA_DAYS = 20 * 365.0
MEMBER_DAYS = 2 * 365.0
HOST_DAYS = 90.0
#: certificates are valid from before they are made, for machines whose clocks are slow
BACKDATED = timedelta(hours=1)


class CertificateFiles(Struct, frozen=True, kw_only=True):
    """The certificate files of one master."""

    cluster: str
    authority: Path  #: certificates of all trusted CAs
    member: Path  #: its own certificate and key, in one file, so that both are replaced in one step
    hosts: Path | None = None  #: the CA of agents' certificates, if there is one
    renew_for: str = ""  #: the master's address, if it renews its own certificate

    @classmethod
    def of(cls, directory: Path, cluster: str, member_id: str, renew_for: str = "") -> CertificateFiles:
        """Returns the files of a master in the cluster's directory of secrets."""
        return cls(
            cluster=cluster,
            authority=directory / CA_FILE,
            member=directory / member_file(member_id),
            hosts=directory / HOSTS_FILE,
            renew_for=renew_for,
        )

    def ca_pem(self) -> str:
        """Returns the text of the CA's file. Errors: OSError."""
        return read_pem(self.authority)


def member_file(member_id: str) -> str:
    """Returns the name of a master's file in the directory of secrets."""
    return f"master-{member_id}.pem"


def member_uri(cluster: str, member_id: str) -> str:
    """Returns the URI in the certificate of a master."""
    return f"depalma://{uri_hosts(cluster)[0]}/master/{quote(member_id, safe='')}"


def host_uri(cluster: str, host: str) -> str:
    """Returns the URI in the certificate of a host."""
    return f"depalma://{uri_hosts(cluster)[0]}/host/{quote(host, safe='')}"


def member_of(uri: str, cluster: str) -> str | None:
    """Returns the id of the master that a URI names; None if it names no master of this cluster."""
    member_id = unquote(uri.rpartition("/")[2])
    own = [f"depalma://{host}/master/{quote(member_id, safe='')}" for host in uri_hosts(cluster)]
    return member_id if member_id and uri in own else None


class CertificateAuthority:
    """A certificate authority with its key."""

    def __init__(self, certificate: x509.Certificate, key: EllipticCurvePrivateKey) -> None:
        self.certificate = certificate
        self._key = key

    @classmethod
    def make(cls, cluster: str, *, now: datetime | None = None, days: float = CA_DAYS) -> CertificateAuthority:
        """Returns a new CA. Its subject is unique, so that one bundle can hold two CAs of a cluster."""
        from cryptography import x509

        key = _new_key()
        common_name = f"{CA_NAME_PREFIX}CA {x509.random_serial_number():040x}"
        builder = _begin(key.public_key(), common_name, cluster, now)
        builder = builder.add_extension(_usage(signs_certificates=True), critical=True)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        begin = now or datetime.now(UTC)
        builder = builder.not_valid_after(begin + timedelta(days=days)).issuer_name(_name(common_name, cluster))
        return cls(_sign(builder, key, key.public_key()), key)

    @classmethod
    def load(cls, directory: Path, name: str = CA_FILE, key_name: str = CA_KEY_FILE) -> CertificateAuthority:
        """Returns the CA whose key is in the directory of secrets. Errors: ConfigError."""
        from cryptography.hazmat.primitives.asymmetric import ec
        from cryptography.hazmat.primitives.serialization import load_pem_private_key

        file = directory / key_name
        try:
            key = load_pem_private_key(_read(file), password=None)
        except (ValueError, TypeError) as error:
            raise ConfigError(f"{file}: is not a key: {error}") from error
        for certificate in load_certificates(directory / name):
            if isinstance(key, ec.EllipticCurvePrivateKey) and certificate.public_key() == key.public_key():
                return cls(certificate, key)
        raise ConfigError(f"{file}: belongs to none of the certificates in {directory / name}")

    def certificate_pem(self) -> bytes:
        """Returns what goes into `ca.crt`."""
        return certificate_pem(self.certificate)

    def key_pem(self) -> bytes:
        """Returns what goes into `ca.key`."""
        return _key_pem(self._key)

    def issue(
        self,
        cluster: str,
        member_id: str,
        *,
        address: str = "",
        now: datetime | None = None,
        days: float = MEMBER_DAYS,
    ) -> bytes:
        """Returns a master's certificate, for servers and clients, and its new key, as PEM.

        It is valid for `days`, but no longer than the CA. Depalma checks the URI; other programs that use the
        API (Prometheus, curl) check the address, which may be a name or a number.
        """
        from cryptography.x509.oid import ExtendedKeyUsageOID

        key = _new_key()
        both_ends = [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]
        uri, names = member_uri(cluster, member_id), _addresses(address)
        made = self._certify(key.public_key(), f"master {member_id}", cluster, uri, names, both_ends, now, days)
        return certificate_pem(made) + _key_pem(key)

    def sign_host(
        self,
        cluster: str,
        host: str,
        request: bytes = b"",
        *,
        now: datetime | None = None,
        days: float = HOST_DAYS,
    ) -> bytes:
        """Returns an agent's certificate, for clients only, as PEM.

        Only the key is taken from `request` (see host_request). Without a request, the result includes a new key.
        Errors: ValueError if the request is malformed or was not signed with its key.
        """
        from cryptography import x509
        from cryptography.hazmat.primitives.asymmetric import ec
        from cryptography.x509.oid import ExtendedKeyUsageOID

        made_here = None if request else _new_key()
        public = made_here.public_key() if made_here else None
        if public is None:
            asked = x509.load_pem_x509_csr(request)
            found = asked.public_key()
            if not (isinstance(found, ec.EllipticCurvePublicKey) and isinstance(found.curve, ec.SECP256R1)):
                raise ValueError("it must have a P-256 key")
            if not asked.is_signature_valid:
                raise ValueError("it was not signed with its key")
            public = found
        usage = [ExtendedKeyUsageOID.CLIENT_AUTH]
        certificate = self._certify(public, f"host {host}", cluster, host_uri(cluster, host), [], usage, now, days)
        return certificate_pem(certificate) + (_key_pem(made_here) if made_here else b"")

    def _certify(
        self,
        public: EllipticCurvePublicKey,
        common_name: str,
        cluster: str,
        uri: str,
        names: list[x509.GeneralName],
        usages: list[x509.ObjectIdentifier],
        now: datetime | None,
        days: float,
    ) -> x509.Certificate:
        """Issues a certificate for a public key, with `uri` and `names` as its alternative names.

        It is valid for `days`, but no longer than the CA.
        """
        from cryptography import x509

        builder = _begin(public, common_name, cluster, now).issuer_name(self.certificate.subject)
        end = (now or datetime.now(UTC)) + timedelta(days=days)
        builder = builder.not_valid_after(min(end, self.certificate.not_valid_after_utc))
        for extension, critical in (
            (x509.BasicConstraints(ca=False, path_length=None), True),
            (_usage(signs_certificates=False), True),
            (x509.ExtendedKeyUsage(usages), False),
            (x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri), *names]), False),
        ):
            builder = builder.add_extension(extension, critical=critical)
        return _sign(builder, self._key, self._key.public_key())


def host_request(host: str) -> tuple[bytes, bytes]:
    """Returns a new key for a host and a certificate signing request for it, both as PEM."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.serialization import Encoding

    key = _new_key()
    asked = x509.CertificateSigningRequestBuilder().subject_name(_name(f"host {host}", "")).sign(key, hashes.SHA256())
    return _key_pem(key), asked.public_bytes(Encoding.PEM)


def peer_identity(name: str) -> tuple[bytes, bytes]:
    """Returns a new key and a self-signed certificate, as PEM, by which other hosts recognise one agent process."""
    key = _new_key()
    # The certificate never expires: the leader says for how long it is accepted, so the hosts' clocks need not agree.
    builder = _begin(key.public_key(), name, "", datetime(2000, 1, 1, tzinfo=UTC))
    builder = builder.issuer_name(_name(name, "")).not_valid_after(datetime(9999, 1, 1, tzinfo=UTC))
    return _key_pem(key), certificate_pem(_sign(builder, key, key.public_key()))


def load_certificates(file: Path) -> list[x509.Certificate]:
    """Returns the certificates in a PEM file, at least one; ignores keys. Errors: ConfigError."""
    from cryptography import x509

    try:
        return x509.load_pem_x509_certificates(read_pem(file).encode())
    except OSError as error:
        raise ConfigError(f"{file}: cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{file}: holds no certificate: {error}") from error


def was_issued_by(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    from cryptography.exceptions import InvalidSignature

    try:
        certificate.verify_directly_issued_by(ca)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def sign_as_master(member: bytes, message: bytes) -> tuple[bytes, bytes]:
    """Returns the certificate (DER) in a master's file, and a signature with its key. Errors: ValueError."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

    key = load_pem_private_key(member, password=None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ValueError("not the key of a master")
    certificate = x509.load_pem_x509_certificate(member).public_bytes(Encoding.DER)
    return certificate, key.sign(message, ec.ECDSA(hashes.SHA256()))


def is_signed_by_master(message: bytes, signature: bytes, master: bytes, ca: bytes) -> bool:
    """Returns whether `signature` is by the certificate `master`, which `ca` has issued to a master. Both are DER.

    Expiry is not checked, because the signature may have been made years ago.
    """
    from cryptography import x509
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec

    try:
        certificate = x509.load_der_x509_certificate(master)
        if not was_issued_by(certificate, x509.load_der_x509_certificate(ca)):
            return False
        key = certificate.public_key()
        if not isinstance(key, ec.EllipticCurvePublicKey):
            return False
        key.verify(signature, message, ec.ECDSA(hashes.SHA256()))
    except (ValueError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion):
        return False
    return role_of({"subjectAltName": [("URI", uri) for uri in uris_of(certificate)]}) == MASTER


def problem_of(
    certificate: x509.Certificate,
    cas: Sequence[x509.Certificate],
    cluster: str,
    member_id: str,
    *,
    now: datetime | None = None,
) -> str:
    """Returns why the other masters would not accept this as the member's certificate; empty if they would."""
    if not any(was_issued_by(certificate, ca) for ca in cas):
        return "was issued by no trusted CA"
    wanted, uris = member_uri(cluster, member_id), uris_of(certificate)
    if [member_of(uri, cluster) for uri in uris] != [member_id]:
        return f"is for {', '.join(uris) or 'nobody'}, not for {wanted}"
    if (now or datetime.now(UTC)) > certificate.not_valid_after_utc:
        return f"expired on {certificate.not_valid_after_utc:%Y-%m-%d}"
    return ""


def uris_of(certificate: x509.Certificate) -> list[str]:
    """Returns the URIs among a certificate's alternative names, by which it names a master or a host."""
    from cryptography import x509

    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return names.get_values_for_type(x509.UniformResourceIdentifier)


def certificate_pem(certificate: x509.Certificate) -> bytes:
    from cryptography.hazmat.primitives.serialization import Encoding

    return certificate.public_bytes(Encoding.PEM)


def _read(file: Path) -> bytes:
    try:
        return whole_files.read(file)
    except OSError as error:
        raise ConfigError(f"{file}: cannot be read: {error.strerror}") from error


def _addresses(address: str) -> list[x509.GeneralName]:
    """Returns the alternative names for an address; always with those of the local machine, where tools run too."""
    from cryptography import x509

    found: list[x509.GeneralName] = []
    for each in dict.fromkeys([address, "localhost", "127.0.0.1", "::1"] if address else []):
        try:
            found.append(x509.IPAddress(ipaddress.ip_address(each)))
        except ValueError:
            if each.isascii():
                found.append(x509.DNSName(each))
    return found


def _new_key() -> EllipticCurvePrivateKey:
    from cryptography.hazmat.primitives.asymmetric import ec

    return ec.generate_private_key(ec.SECP256R1())


def _key_pem(key: EllipticCurvePrivateKey) -> bytes:
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _name(common_name: str, cluster: str) -> x509.Name:
    """Returns an X.509 name, with each attribute cut to the 64 characters that the standard allows."""
    from cryptography import x509
    from cryptography.x509.oid import NameOID

    attributes = [x509.NameAttribute(NameOID.COMMON_NAME, common_name[:64])]
    if cluster:
        attributes.append(x509.NameAttribute(NameOID.ORGANIZATION_NAME, cluster[:64]))
    return x509.Name(attributes)


def _begin(
    public: EllipticCurvePublicKey, common_name: str, cluster: str, now: datetime | None
) -> x509.CertificateBuilder:
    """Returns a builder with what all certificates have: subject, key, serial number, and a backdated start."""
    from cryptography import x509

    return (
        x509.CertificateBuilder()
        .subject_name(_name(common_name, cluster))
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before((now or datetime.now(UTC)) - BACKDATED)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    """Returns the key usage of a CA, which signs only certificates and CRLs, or else that of a TLS peer."""
    from cryptography import x509

    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _sign(
    builder: x509.CertificateBuilder, key: EllipticCurvePrivateKey, issuer: EllipticCurvePublicKey
) -> x509.Certificate:
    """Signs a certificate with the issuer's `key`, after adding the identifier of the issuer's public key."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes

    identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer)
    return builder.add_extension(identifier, critical=False).sign(key, hashes.SHA256())
