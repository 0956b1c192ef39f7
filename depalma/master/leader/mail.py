"""Writes the mail of the outbox (`state/mail.py`), and hands it to the lab's mail server."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import smtplib
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from email.message import EmailMessage
from email.utils import formatdate
from functools import partial
from typing import NamedTuple

from depalma.common.files.outside_tls import outside_context
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.task_failures import with_failures
from depalma.master.leader.webhook_requests import Outcome, plain
from depalma.master.state.commands import QueueMail
from depalma.master.state.mail import WHOLE_JOB, due_warnings
from depalma.master.state.queries.views import job_reason, task_view
from depalma.model import EventView
from depalma.model.api.quotes import ALL_QUOTES
from depalma.model.submission.mail import MAIL_WEBHOOK, recipients_of, server_of

log = logging.getLogger(__name__)

_LOOK_S = 1.0
_ANSWER_S = 30.0
#: A recipient whom the server defers holds up the mail of all others, but not for longer than this.
_DEFERRAL_S = 1800.0
#: On this port, a connection begins with TLS (RFC 8314).
_TLS_PORT = 465


class Refusal(NamedTuple):
    """Why the server has not taken a mail for a recipient."""

    code: int
    text: bytes

    @property
    def is_temporary(self) -> bool:
        return self.code < 500


async def keep_mail_going(context: LeaderContext) -> None:
    """Proposes `QueueMail` whenever the mail outbox has to be created or a warning of a time limit is due.

    Never returns.
    """
    while True:
        state = context.state
        if MAIL_WEBHOOK not in state.webhooks.by_name or any(due_warnings(state, context.wall())):
            try:
                await context.execute(QueueMail(context.wall()))
            except (NotLeader, OutcomeUnknown) as error:
                log.info("queueing mail: %s", error)
        await asyncio.sleep(_LOOK_S)


class MailSender:
    """Sends one mail after the other. Between the tries of a mail it remembers which recipients still lack it."""

    def __init__(self, context: LeaderContext) -> None:
        self._context = context
        self._number: int | None = None  #: of the mail that some recipients still wait for
        self._refusals: dict[str, Refusal] = {}  #: of that mail, by recipient
        #: Deferrals count from then at the earliest: mail that has waited for a server still outlasts its greylisting.
        self._reachable_since = context.wall()

    async def send(self, number: int, event: EventView) -> Outcome:
        """Tries once to deliver an event as mail.

        Recipients that the server defers are retried for up to `_DEFERRAL_S`.
        """
        context = self._context
        server = server_of(context.config.settings.smtp)
        if server is None:
            return Outcome(f"master {context.master_id} has no setting smtp")
        try:
            await self._try(server, number, await _message(context, number, event))
        except ValueError as error:
            return _dropped(number, str(error))
        except OSError as error:  # those of smtplib too
            self._reachable_since = context.wall()
            return Outcome(plain(f"{context.config.settings.smtp}: {error}"))
        reasons = "; ".join(
            f"{recipient}: {refusal.code} {refusal.text.decode(errors='replace')}"
            for recipient, refusal in self._refusals.items()
        )
        if self._deferred() and context.wall() < max(event.at, self._reachable_since) + _DEFERRAL_S:
            return Outcome(plain(f"the mail server defers it: {reasons}"))
        self._number = None  # a replay goes to all recipients again
        return _dropped(number, reasons) if reasons else Outcome()

    def _deferred(self) -> list[str]:
        """Returns the recipients that the mail server has refused only temporarily, and that are to be retried."""
        return [recipient for recipient, refusal in self._refusals.items() if refusal.is_temporary]

    async def _try(self, server: tuple[str, int], number: int, message: EmailMessage) -> None:
        """Hands a mail to the server, and stores the refusals.

        A retry goes only to the recipients that were deferred.
        """
        if number == self._number:
            recipients = self._deferred()
            permanent = {name: refusal for name, refusal in self._refusals.items() if not refusal.is_temporary}
        else:
            recipients = [address.addr_spec for address in message["To"].addresses]
            permanent = {}
        hand_over = partial(_hand_over, server, message, recipients, uses_tls=self._context.config.settings.smtp_tls)
        self._refusals = permanent | await _in_own_thread(hand_over)
        self._number = number


def _dropped(number: int, reason: str) -> Outcome:
    """Logs that a mail is given up, and returns the outcome that skips it."""
    error = plain(f"dropped id {number}: {reason}")
    log.warning("mail: %s", error)
    return Outcome(error, is_dropped=True)


async def _message(context: LeaderContext, number: int, event: EventView) -> EmailMessage:
    """Composes the mail for an event. Errors: ValueError if a sender or recipient is not an address."""
    given, detail = context.config.settings.mail_from, event.detail
    sender = given or f"depalma@{socket.gethostname()}"
    domain = sender.partition("@")[2]
    if event.job is None:  # `depalmactl webhook test`
        to, subject, lines = [sender], "mail works", []
    else:
        to, index = recipients_of(str(detail["to"])), int(str(detail["task"]))
        noun, name = ("job", str(event.job)) if index == WHOLE_JOB else ("task", f"{event.job}.{index}")
        subject = f"{noun} {name} ({plain(str(detail['name']))}) {detail['what']}"
        lines = [*await _ending(context, event, index), "", f"More: depalmactl show {name}"]
    message = EmailMessage()
    message["From"] = sender
    message["To"] = ", ".join(dict.fromkeys(f"{one}@{domain}" if given and "@" not in one else one for one in to))
    # The library would decode what looks like an encoded word in a job's name, line breaks included.
    message["Subject"] = f"[{plain(context.config.cluster)}] {subject}".replace("=?", "= ?")
    message["Date"] = formatdate(event.at)
    message["Message-ID"] = f"<depalma.{number}.{event.at:.6f}@{domain}>"  # the same if it is sent twice
    message["Auto-Submitted"] = "auto-generated"
    message.set_content("\n".join([subject, *lines]), cte="quoted-printable")
    return message


async def _ending(context: LeaderContext, event: EventView, index: int) -> list[str]:
    """Returns the lines on how a job or task ended; none if the event is no end, or the state has moved on."""
    job = context.state.jobs.get(event.job or 0)
    if job is None or event.detail["what"] != (job.state_of(index) if index >= 0 else job.state()).replace("_", " "):
        return []
    lines = [""]
    if index == WHOLE_JOB:
        lines += filter(
            None, [f"Tasks: {job.counts().succeeded} of {job.total} succeeded", job_reason(job, ALL_QUOTES)]
        )
        index = job.first if job.total == 1 else job.first_bad
    if index >= 0:
        (task,) = await with_failures(context.state, context.blobs, [task_view(context.state, job, index)])
        if task.started_at and task.finished_at:
            lines.append(f"Task {task.id} ran for {task.finished_at - task.started_at:.0f} s on {task.host}")
        if task.left_files and task.left_files.names:
            # A mail may be read days later, so it cannot promise that they are still there.
            lines.append(f"It left files on {task.host}. To see which of them remain: depalmactl show {task.id}")
        if task.failure:
            lines += [f"Cause: {task.failure.cause}", "", task.failure.stderr or ""]
    return lines


async def _in_own_thread(hand_over: Callable[[], dict[str, Refusal]]) -> dict[str, Refusal]:
    """Sends a mail from a daemon thread, and returns the refusals by recipient. Errors: OSError.

    A master that stops would wait for a thread of the event loop's pool, and so for a mail server that hangs.
    """
    done: Future[dict[str, Refusal]] = Future()
    done.set_running_or_notify_cancel()

    def run() -> None:
        try:
            done.set_result(hand_over())
        except Exception as error:  # whatever a foreign server does to the library must not stop the master
            done.set_exception(OSError(str(error) or type(error).__name__))

    threading.Thread(target=run, name="mail", daemon=True).start()
    return await asyncio.wrap_future(done)


def _hand_over(
    server: tuple[str, int], message: EmailMessage, recipients: list[str], *, uses_tls: bool
) -> dict[str, Refusal]:
    """Sends a mail by SMTP, and returns the refusal for each recipient who has not got it. Blocks."""
    with _connected(server, uses_tls=uses_tls) as smtp:
        try:
            refused = smtp.send_message(message, to_addrs=recipients)
        except smtplib.SMTPRecipientsRefused as error:
            # Nobody has got it. After a 421 smtplib hangs up, and names only those who were refused until then.
            refused = dict.fromkeys(recipients, (421, b"the server hung up")) | error.recipients
        except smtplib.SMTPDataError as error:
            refused = dict.fromkeys(recipients, (error.smtp_code, os.fsencode(error.smtp_error)))
        with contextlib.suppress(OSError):
            smtp.quit()
        return {recipient: Refusal(*answer) for recipient, answer in refused.items()}


@contextlib.contextmanager
def _connected(server: tuple[str, int], *, uses_tls: bool) -> Iterator[smtplib.SMTP]:
    """Yields a connection. Errors: OSError, which names the remedy if TLS has failed.

    Going on in plain text after a failure would let anybody on the path read the mail, by causing that failure.
    """
    if server[1] == _TLS_PORT:
        try:
            secured = smtplib.SMTP_SSL(*server, timeout=_ANSWER_S, context=outside_context())
        except ssl.SSLError as error:
            raise OSError(f"{_tls_failure(error)}; mend its TLS, or name another port") from error
        with contextlib.closing(secured):
            yield secured
        return
    with contextlib.closing(smtplib.SMTP(*server, timeout=_ANSWER_S)) as smtp:
        smtp.ehlo_or_helo_if_needed()
        if uses_tls:
            try:
                smtp.starttls(context=outside_context())
            except OSError as error:
                remedy = "mend its TLS, or set smtp_tls: false to send plain text"
                raise OSError(f"{_tls_failure(error)}; {remedy}") from error
        yield smtp


def _tls_failure(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted ({plain(error.verify_message, 60)})"
    return f"TLS has failed ({plain(str(error), 70)})"
