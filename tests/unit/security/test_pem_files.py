"""`ca.crt` as editors and mail programs leave it."""

from __future__ import annotations

from pathlib import Path

import pytest

from depalma.common.security.certificates import CertificateAuthority, load_certificates
from depalma.common.security.trust import BadCA, Trust


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("line_end", ["\r\n", "\r", " \n> "])
def test_it_is_the_same_ca(tmp_path: Path, encoding: str, line_end: str) -> None:
    ca, file = CertificateAuthority.make("lab"), tmp_path / "ca.crt"
    file.write_bytes(f"Für dich:\n{ca.certificate_pem().decode()}".replace("\n", line_end).encode(encoding))
    assert len(Trust(file).context.get_ca_certs()) == 1
    assert load_certificates(file) == [ca.certificate]


@pytest.mark.parametrize("data", [b"", b"hello", bytes(range(255))])
def test_anything_else_is_named(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "ca.crt").write_bytes(data)
    with pytest.raises(BadCA, match=r"ca\.crt: .*no certificate"):
        Trust(tmp_path / "ca.crt")
