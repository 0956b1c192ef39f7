"""A certificate authority as labs make their own."""

from __future__ import annotations

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


def home_made_authority() -> trustme.CA:
    """Returns an authority without a key usage, as `openssl req -x509` makes it."""
    proper = trustme.CA()
    model = x509.load_pem_x509_certificate(proper.cert_pem.bytes())
    key = serialization.load_pem_private_key(proper.private_key_pem.bytes(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    builder = x509.CertificateBuilder().subject_name(model.subject).issuer_name(model.subject).serial_number(1)
    builder = builder.not_valid_before(model.not_valid_before_utc).not_valid_after(model.not_valid_after_utc)
    for extension in model.extensions:
        if not isinstance(extension.value, x509.KeyUsage):
            builder = builder.add_extension(extension.value, extension.critical)
    certificate = builder.public_key(key.public_key()).sign(key, hashes.SHA256())
    return trustme.CA.from_pem(certificate.public_bytes(serialization.Encoding.PEM), proper.private_key_pem.bytes())
