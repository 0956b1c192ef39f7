"""Makes the same TLS key and certificate on every node, out of the secret of the job's attempt.

on_host/job.sh runs this module of the agent's own installation, so its name and its argument must stay as they are.
"""

from __future__ import annotations

import hmac
import os
import sys
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from depalma.client.gang_secret import gang_secret


def write_identity(path: str, secret: str) -> None:
    """Writes the key and its self-signed certificate into a new file that only its owner can read.

    Ed25519 signs without random numbers, so every node derives the same certificate from the same secret.
    """
    key = Ed25519PrivateKey.from_private_bytes(hmac.digest(secret.encode(), b"depalma steps", "sha256"))
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, key.public_key().public_bytes_raw().hex())])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))  # so the clocks of the hosts need not agree
        .not_valid_after(datetime(9999, 1, 1, tzinfo=UTC))
        .sign(key, None)
    )
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        file.write(certificate.public_bytes(Encoding.PEM))


if __name__ == "__main__":
    write_identity(sys.argv[1], gang_secret())
