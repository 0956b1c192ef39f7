"""A real leader hands mail to a server that refuses it, for now or for good."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import msgspec
import pytest

from depalma.leader import mail, webhook_requests
from depalma.master import Master
from depalma.model.mail import MAIL_WEBHOOK
from depalma.state.commands import CancelJobs
from tests.mail_server import MailServer, running_mail_server
from tests.support.one_master import COMMAND, eventually, running_master, submit

ANN, BOB = "ann@lab.example", "bob@lab.example"


@pytest.fixture
def server() -> Iterator[MailServer]:
    with running_mail_server() as running:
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
