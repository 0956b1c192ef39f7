"""Twenty years of a master's certificates, and from one CA to the next."""

from __future__ import annotations

import random
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509

from depalma.common.files.durable import replace_file
from depalma.common.security import cross_signing, preissued_certificates, secret_files
from depalma.common.security.certificates import CertificateAuthority, CertificateFiles
from depalma.common.security.cross_signing import cas_in, successor
from depalma.consensus.credentials import CredentialStore
from depalma.ctl.commands.diagnosis.doctor_trust import findings_of
from depalma.errors import ConfigError

DAY_S = 86_400
THEN = datetime.now(UTC) - timedelta(days=1000)


def test_each_month_of_nineteen_years_has_a_certificate_with_time_to_spare() -> None:
    data = first = preissued_certificates.issue(CertificateAuthority.make("lab"), "lab", "m1", "10.0.0.1")
    begin = time.time()
    for now in range(int(begin), int(begin) + 19 * 365 * DAY_S, 30 * DAY_S):
        data = preissued_certificates.advanced(data, now)
        shown = x509.load_pem_x509_certificate(data)
        assert shown.not_valid_before_utc.timestamp() < now < shown.not_valid_after_utc.timestamp() - 330 * DAY_S
    assert preissued_certificates.advanced(data, begin) == first  # the clock was wrong


def old_files(directory: Path) -> tuple[CertificateAuthority, CertificateFiles]:
    ca = CertificateAuthority.make("lab", now=THEN)
    replace_file(directory / "ca.crt", ca.certificate_pem())
    return ca, CertificateFiles.of(directory, "lab", "m1", renew_for="10.0.0.1")


def test_a_running_master_renews_when_the_time_has_come(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ca, files = old_files(tmp_path)
    replace_file(files.member, preissued_certificates.issue(ca, "lab", "m1", ""))
    store, later = CredentialStore(files, "m1"), time.time() + 700 * DAY_S
    store.load()
    assert store._read_if_changed() is None
    monkeypatch.setattr(time, "time", lambda: later)
    renewed = store._read_if_changed()
    assert renewed is not None
    assert renewed.expires_at > later + 330 * DAY_S


def test_a_file_of_the_first_release_gets_a_reserve_where_the_key_is(tmp_path: Path) -> None:
    ca, files = old_files(tmp_path)
    replace_file(files.member, ca.issue("lab", "m1", now=THEN))
    store = CredentialStore(files, "m1")
    store.load()
    assert store.seconds_left() < 0
    replace_file(tmp_path / "ca.key", ca.key_pem())
    store.load()
    assert store.seconds_left() > 700 * DAY_S
    assert (
        preissued_certificates.lasts_until(files.member.read_bytes()) == ca.certificate.not_valid_after_utc.timestamp()
    )


def test_a_damaged_reserve_does_not_replace_the_certificate(tmp_path: Path) -> None:
    ca, files = old_files(tmp_path)
    damaged = preissued_certificates.issue(ca, "lab", "m1", "") + b"# reserve 1 2 AAAA\n"
    files.member.write_bytes(damaged)
    with pytest.raises(ConfigError, match="reserve is damaged"):
        secret_files.keep_renewed(files, "m1")
    assert files.member.read_bytes() == damaged


def test_only_a_master_of_the_trusted_ca_can_endorse() -> None:
    ours, other = CertificateAuthority.make("lab"), CertificateAuthority.make("lab")
    trusted, new = ours.certificate_pem().decode(), other.certificate_pem().decode()
    assert successor(trusted, new) == ""
    assert successor(trusted, cross_signing.cross_sign(new, new, [other.issue("lab", "m1")]) + new) == ""
    assert cross_signing.cross_sign(new, trusted, [ours.sign_host("lab", "h1"), b"garbage"]) == ""


def test_endorsements_lead_forward_only_whatever_happens_to_the_text(tmp_path: Path) -> None:
    directory, rng = tmp_path / "secrets", random.Random(15)
    secret_files.prepare(directory, "lab", ["m1"], api_tls=True)
    first = (directory / "ca.crt").read_text()
    for _ in range(2):
        (directory / "ca.key").unlink()
        secret_files.add_new_ca(directory, "lab", endorsed=True)
        secret_files.renew(directory, "lab", ["m1"])
        secret_files.drop_old_cas(directory, "lab", ["m1"])
    last = (directory / "ca.crt").read_text()
    offered = last + CertificateAuthority.make("lab").certificate_pem().decode()
    assert successor(first, offered) == last
    assert successor(last, cross_signing.comments_of(last) + first) == ""
    for _ in range(300):
        at = rng.randrange(len(offered))
        damaged = offered[:at] + rng.choice(["", "A", "/", "=", " ", "\n", "é"]) + offered[at + 1 :]
        assert cas_in(successor(first, damaged)) in ([], cas_in(last))


@pytest.mark.parametrize(
    ("days", "reserve_days", "authorities", "status", "words"),
    [
        (400, 7000, "a", "ok", "renew by themselves"),
        (400, 400, "a", "warn", "will not renew itself"),
        (10, 7000, "a", "fail", "was not renewed"),
        (400, 7000, "ab", "warn", "old CA"),
    ],
)
def test_doctor(days: int, reserve_days: int, authorities: str, status: str, words: str) -> None:
    one = {"master": "m1", "expires_at": days * DAY_S, "renews_until": reserve_days * DAY_S, "authorities": authorities}
    (found,) = findings_of(
        {"certificates": [one], "clones": {}, "doubled": [], "without_key": [], "revoked": [], "turned_away": []}, 0
    )
    assert found.status == status
    assert words in found.detail
