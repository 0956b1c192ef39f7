"""A real leader hands mail to a server that refuses it, for now or for good."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pytest
import trustme

from depalma.master.daemon import Master
from depalma.master.leader import mail, webhook_requests
from depalma.master.state.commands import CancelJobs
from depalma.model.submission.mail import MAIL_WEBHOOK
from tests.mail_server import MailServer, running_mail_server, tls_for
from tests.support.authorities import home_made_authority
from tests.support.one_master import COMMAND, eventually, running_master, submit

ANN, BOB = "ann@lab.example", "bob@lab.example"


@pytest.fixture
def ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> trustme.CA:
    """The CA that the master trusts."""
    made = home_made_authority()
    made.cert_pem.write_to_path(tmp_path / "mail-ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "mail-ca.pem"))
    return made


@pytest.fixture
def server(ca: trustme.CA) -> Iterator[MailServer]:
    with running_mail_server() as running:
        running.tls = tls_for("127.0.0.1", ca)
        yield running


@pytest.fixture
async def master(server: MailServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Master]:
    monkeypatch.setattr(webhook_requests, "BACKOFF_S", (0.01, 0.01))
    async with running_master(tmp_path, smtp=server.setting) as running:
        await eventually(lambda: MAIL_WEBHOOK in running.state.webhooks.by_name)
        yield running


async def send_mail(master: Master, *, age_s: float = 0.0) -> str:
    """Ends a job that asks for mail to Ann and Bob; returns the error of the outbox once it is empty."""
    job = await submit(master, msgspec.structs.replace(COMMAND, mail_type=("end",), mail_user=(ANN, BOB)))
    await master.execute(CancelJobs("", (job,), master.wall() - age_s, "ann"))
    await eventually(lambda: master.state.webhooks.undelivered(MAIL_WEBHOOK) == 0)
    return master.state.webhooks.by_name[MAIL_WEBHOOK].error


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        ("another CA", "unable to get local issuer"),
        ("another name", "mismatch"),
        ("expired", "expired"),
        ("not offered", "not supported"),
        ("refused", "454"),
    ],
)
async def test_mail_waits_until_the_tls_of_the_server_is_mended(
    master: Master, server: MailServer, ca: trustme.CA, fault: str, words: str
) -> None:
    good = server.tls
    if fault == "refused":
        server.refusals["STARTTLS"] = ["454 4.7.0 TLS not available due to local problem"] * 100_000
    server.tls = {
        "another CA": tls_for("127.0.0.1", trustme.CA()),
        "another name": tls_for("mail.example.org", ca),
        "expired": tls_for("127.0.0.1", ca, not_after=datetime(2020, 1, 1, tzinfo=UTC)),
        "not offered": None,
    }.get(fault, good)
    sending = asyncio.create_task(send_mail(master))
    await eventually(lambda: words in master.state.webhooks.by_name[MAIL_WEBHOOK].error)
    assert master.state.webhooks.by_name[MAIL_WEBHOOK].error.endswith("set smtp_tls: false to send plain text")
    assert not server.mails

    server.tls, server.refusals = good, {}
    assert await sending == ""
    assert (server.delivered_to, server.plain_mails) == ([ANN, BOB], 0)


async def test_port_465_begins_with_tls_and_checks_the_certificate(
    master: Master, server: MailServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mail, "_TLS_PORT", server.server_address[1])  # Only root may listen on 465.
    good, server.tls, server.begins_with_tls = server.tls, tls_for("127.0.0.1", trustme.CA()), True
    sending = asyncio.create_task(send_mail(master))
    await eventually(lambda: "certificate is not accepted" in master.state.webhooks.by_name[MAIL_WEBHOOK].error)
    assert "smtp_tls" not in master.state.webhooks.by_name[MAIL_WEBHOOK].error

    server.tls = good
    assert await sending == ""
    assert (server.delivered_to, server.plain_mails) == ([ANN, BOB], 0)


async def test_the_administrator_may_choose_plain_text(server: MailServer, tmp_path: Path) -> None:
    server.refusals["STARTTLS"] = ["454 4.7.0 TLS not available due to local problem"]
    async with running_master(tmp_path, smtp=server.setting, smtp_tls=False) as master:
        await eventually(lambda: MAIL_WEBHOOK in master.state.webhooks.by_name)
        assert await send_mail(master) == ""
    assert server.plain_mails == 1


async def test_each_recipient_gets_a_deferred_mail_once(master: Master, server: MailServer) -> None:
    for refusals in (
        {BOB: ["450 greylisted"]},
        {ANN: ["421 busy"]},  # the server hangs up before it has heard of Bob
        {BOB: ["421 busy"]},  # it hangs up after it has agreed to Ann
        {BOB: ["450 greylisted", "421 busy"], "DATA": ["451 try again"]},
    ):
        server.refusals, server.delivered_to = refusals, []
        assert await send_mail(master) == ""
        assert server.delivered_to == [ANN, BOB]


async def test_a_mail_that_has_waited_for_hours_outlasts_greylisting(master: Master, server: MailServer) -> None:
    server.refusals = {ANN: ["450 greylisted"], BOB: ["450 greylisted"]}
    assert await send_mail(master, age_s=7200) == ""
    assert server.delivered_to == [ANN, BOB]


async def test_a_dropped_mail_is_shown_until_another_gets_through(
    master: Master, server: MailServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.refusals = {ANN: ["550 unknown user"], BOB: ["450 greylisted"]}
    assert await send_mail(master) == f"dropped id 1: {ANN}: 550 unknown user"
    server.refusals = {"DATA": ["554 spam"]}
    assert await send_mail(master) == f"dropped id 2: {ANN}: 554 spam; {BOB}: 554 spam"
    monkeypatch.setattr(mail, "_DEFERRAL_S", 0.0)
    server.refusals = {BOB: ["452 mailbox full"]}
    assert await send_mail(master) == f"dropped id 3: {BOB}: 452 mailbox full"
    assert server.delivered_to == [BOB, ANN]
    assert await send_mail(master) == ""


async def test_the_master_greets_with_its_full_name(
    master: Master, server: MailServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "getfqdn", lambda: "m1.lab.example")
    await send_mail(master)
    assert server.greeted_by == "m1.lab.example"
