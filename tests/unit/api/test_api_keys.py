"""What the API shows as its certificate: only what its clients believe, also while files are replaced."""

from __future__ import annotations

import contextlib
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from depalma.common.security.certificates import CertificateAuthority, CertificateFiles
from depalma.common.security.trust import Trust, context_of
from depalma.errors import ConfigError
from depalma.master.api.listener import ServerKeys
from tests.support.certificates import CLUSTER, throwaway_secrets

LONG_AGO = datetime.now(UTC) - timedelta(days=30)


@pytest.fixture
def files(tmp_path: Path) -> CertificateFiles:
    return CertificateFiles.of(throwaway_secrets(tmp_path / "secrets", ["m1"]), CLUSTER, "m1")


def put(file: Path, data: bytes) -> None:
    new = file.with_suffix(".new")
    new.write_bytes(data)
    new.chmod(0o600)
    new.rename(file)


def handshake(server_context: ssl.SSLContext, ca_file: Path) -> None:
    """Connects a client that trusts the CA to the server, in memory."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context_of(ca_file).wrap_bio(to_client, to_server)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()


@pytest.mark.parametrize("wrong", ["another cluster's", "a host's", "half"])
def test_a_certificate_that_no_client_believes_is_not_shown(files: CertificateFiles, wrong: str) -> None:
    keys, good = ServerKeys(files, Trust(files.authority)), files.member.read_bytes()
    shown = keys.context
    put(
        files.member,
        {
            "another cluster's": CertificateAuthority.make(CLUSTER).issue(CLUSTER, "m1"),
            "a host's": CertificateAuthority.load(files.authority.parent).sign_host(CLUSTER, "h1"),
            "half": good[: good.index(b"-----END CERTIFICATE") - 100],  # of the one in use; a reserve follows it
        }[wrong],
    )
    with pytest.raises(ConfigError, match=str(files.member)):
        keys.reload()
    assert keys.context is shown
    put(files.member, good)
    keys.reload()
    assert keys.context is not shown


def test_one_of_a_new_ca_is_shown_as_soon_as_that_is_known(files: CertificateFiles) -> None:
    keys, new = ServerKeys(files, Trust(files.authority)), CertificateAuthority.make(CLUSTER)
    shown = keys.context
    put(files.member, new.issue(CLUSTER, "m1"))
    with pytest.raises(ConfigError):
        keys.reload()
    put(files.authority, new.certificate_pem() + files.authority.read_bytes())
    keys.reload()
    assert keys.context is not shown


def test_an_expired_certificate_is_still_shown_after_a_start(files: CertificateFiles) -> None:
    put(files.member, CertificateAuthority.load(files.authority.parent).issue(CLUSTER, "m1", now=LONG_AGO, days=1))

    keys = ServerKeys(files, Trust(files.authority))

    with pytest.raises(ssl.SSLCertVerificationError, match="certificate has expired"):
        handshake(keys.context, files.authority)
