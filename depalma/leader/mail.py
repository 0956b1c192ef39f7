"""Writes the mail of the outbox (`state/mail.py`), and hands it to the lab's mail server."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import smtplib
import socket
import ssl
import threading
from concurrent.futures import Future
from email.message import EmailMessage
from email.utils import formatdate

from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.leader.context import LeaderContext
from depalma.leader.task_failures import with_failures
from depalma.leader.webhook_requests import plain
from depalma.model import EventView
from depalma.model.mail import MAIL_WEBHOOK, recipients_of, server_of
from depalma.state.commands import QueueMail
from depalma.state.mail import WHOLE_JOB, due_warnings
from depalma.state.queries.views import job_reason, task_view

log = logging.getLogger(__name__)

_LOOK_S = 1.0
_ANSWER_S = 30.0
#: A recipient whom the server puts off holds up the mail of all others, but not for longer than this.
_PUT_OFF_S = 1800.0


async def keep_mail_going(context: LeaderContext) -> None:
    """Has the outbox made, and warnings of time limits queued."""
    while True:
        state = context.state
        is_due = MAIL_WEBHOOK not in state.webhooks.by_name or any(due_warnings(state, context.wall()))
        if is_due and await context.masters_have(QueueMail.since):
            try:
                await context.execute(QueueMail(context.wall()))
            except (NotLeader, OutcomeUnknown) as error:
                log.info("queueing mail: %s", error)
        await asyncio.sleep(_LOOK_S)


async def send(context: LeaderContext, number: int, event: EventView) -> str:
    """Returns why a mail is to be tried again; empty if it was sent, or never can be."""
    server = server_of(context.config.settings.smtp)
    if server is None:
        return f"master {context.master_id} has no setting smtp"
    try:
        message = await _message(context, number, event)
        refused = await _in_own_thread(server, message)
    except ValueError as error:
        log.warning("no mail about job %s is sent: %s", event.job, error)
        return ""
    except OSError as error:  # those of smtplib too
        return plain(f"{context.config.settings.smtp}: {error}")
    is_put_off = len(refused) == len(message["To"].addresses) and any(code < 500 for code, _ in refused.values())
    if is_put_off and context.wall() < event.at + _PUT_OFF_S:
        return plain(f"the mail server puts it off: {refused}")
    if refused:
        log.warning("the mail server has refused mail about job %s: %s", event.job, refused)
    return ""


async def _message(context: LeaderContext, number: int, event: EventView) -> EmailMessage:
    """Errors: ValueError for what is no address."""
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
    """Returns how a job or task ended, if that is what the mail tells and the state still says."""
    job = context.state.jobs.get(event.job or 0)
    if job is None or event.detail["what"] != (job.state_of(index) if index >= 0 else job.state()).replace("_", " "):
        return []
    lines = [""]
    if index == WHOLE_JOB:
        lines += filter(None, [f"Tasks: {job.counts().succeeded} of {job.total} succeeded", job_reason(job)])
        index = job.first if job.total == 1 else job.first_bad
    if index >= 0:
        (task,) = await with_failures(context.state, context.blobs, [task_view(context.state, job, index)])
        if task.started_at and task.finished_at:
            lines.append(f"Task {task.id} ran for {task.finished_at - task.started_at:.0f} s on {task.host}")
        if task.left_files:
            lines.append(f"It has left files: depalmactl result {task.id} --all --output DIR")
        if task.failure:
            lines += [f"Cause: {task.failure.cause}", "", task.failure.stderr or ""]
    return lines


Refused = dict[str, tuple[int, bytes]]


async def _in_own_thread(server: tuple[str, int], message: EmailMessage) -> Refused:
    """A master that stops would wait for a thread of the loop's pool, and so for a server that hangs."""
    done: Future[Refused] = Future()
    done.set_running_or_notify_cancel()

    def run() -> None:
        try:
            done.set_result(_hand_over(server, message))
        except Exception as error:  # whatever a foreign server does to the library must not stop the master
            done.set_exception(OSError(str(error) or type(error).__name__))

    threading.Thread(target=run, name="mail", daemon=True).start()
    return await asyncio.wrap_future(done)


def _hand_over(server: tuple[str, int], message: EmailMessage) -> Refused:
    with contextlib.closing(smtplib.SMTP(*server, socket.gethostname(), _ANSWER_S)) as smtp:
        smtp.ehlo_or_helo_if_needed()
        if smtp.has_extn("starttls"):
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE  # as between mail servers: better than plain
            smtp.starttls(context=tls)
        try:
            refused = smtp.send_message(message)
        except smtplib.SMTPRecipientsRefused as error:
            refused = error.recipients
        except smtplib.SMTPDataError as error:
            refused = {str(one): (error.smtp_code, str(error).encode()) for one in message["To"].addresses}
        with contextlib.suppress(OSError):
            smtp.quit()
        return refused
