"""Delivers events to webhooks: to each target one id after the other, and to all targets at once.

The delivered ids of all targets are recorded in the log by common log commands. A new leader continues after these,
which lag behind what was sent. So an id may arrive twice, but the first arrivals are in order.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
import socket
import threading
import urllib.request
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from functools import cache
from typing import Any, NamedTuple

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from depalma.common.files.outside_tls import outside_context
from depalma.consensus import NotLeader, OutcomeUnknown
from depalma.master.leader.context import LeaderContext
from depalma.master.leader.task_failures import with_failures
from depalma.master.leader.webhook_requests import (
    Outcome,
    body_of,
    headers_of,
    missing_before,
    pause_s,
    plain,
    retry_after_s,
    url_of,
)
from depalma.master.state.commands import DeliverWebhooks
from depalma.master.state.event_secrets import without_paths
from depalma.master.state.outbox import Webhook
from depalma.model import EventView
from depalma.model.submission.mail import MAIL_WEBHOOK

log = logging.getLogger(__name__)

#: Timeout from the start of the connection to the headers of the answer.
REQUEST_S = 10.0
#: So much of an answer's body is read, for so long, only to reuse the connection.
READ_BYTES = 4096
READ_S = 1.0
#: An idle connection is kept this long for the next id.
KEEP_S = 2.0
#: The pause between two records of delivered ids, so that a target that accepts a thousand ids a second costs only ten
#: log commands.
RECORD_S = 0.1
#: Events that are read from the outbox at once.
AHEAD = 100
#: The error of a refused test mail stays for so long at least, so that `webhook test` sees it before the next success.
REFUSED_TEST_S = 3.0

Found = list[tuple[Any, Any, int, str, Any]]


class Note(NamedTuple):
    """How far the delivery to one webhook has got."""

    name: str
    epoch: int
    delivered: int  #: the last id that needs no more tries
    error: str
    is_dropped: bool = False  #: that id was given up because of the error


class WebhookDeliveries:
    """Runs one WebhookDelivery for each webhook while this master leads."""

    def __init__(self, context: LeaderContext, ended: Callable[[asyncio.Task[None]], None]) -> None:
        self._context = context
        self._ended = ended  #: the done callback of each asyncio task, which reports its failure
        self._running: dict[str, tuple[WebhookDelivery, asyncio.Task[None]]] = {}
        self._notes: dict[str, Note] = {}  #: by webhook, the progress that is not in the log yet
        self._noted = asyncio.Event()  #: wakes `_record`
        self._recording: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """Starts a delivery for each webhook, and the task that records their progress in the log."""
        self._recording = self._start(self._record(), "webhooks")
        self.changed(self._context.state.webhooks.by_name)

    def end(self) -> None:
        """Cancels all deliveries, and the task that records their progress."""
        if self._recording is not None:
            self._recording.cancel()
        for _, task in self._running.values():
            task.cancel()
        self._running = {}

    def changed(self, names: Iterable[str]) -> None:
        """Wakes, starts or drops the deliveries of webhooks that have new events or were changed."""
        if self._recording is None:
            return
        for name in names:
            delivery, task = self._running.get(name, (None, None))
            if delivery is not None and task is not None and not (delivery.is_over or task.done()):
                delivery.wake()
            elif name in self._context.state.webhooks.by_name:
                delivery = WebhookDelivery(self._context, name, self._note)
                self._running[name] = delivery, self._start(delivery.run(), f"webhook {name}")
            else:
                self._running.pop(name, None)

    def _start(self, work: Coroutine[object, object, None], name: str) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work, name=name)
        task.add_done_callback(self._ended)
        return task

    def _note(self, note: Note) -> None:
        """Queues a webhook's progress for the next log command, in place of its earlier progress."""
        self._notes[note.name] = note
        self._noted.set()

    async def _record(self) -> None:
        """Records the progress of all deliveries, several in one log command."""
        while True:
            await self._noted.wait()
            self._noted.clear()
            notes, self._notes = self._notes, {}
            targets = tuple((note.name, note.epoch, note.delivered, note.error) for note in notes.values())
            dropping = tuple(note.name for note in notes.values() if note.is_dropped)
            try:
                await self._context.execute(DeliverWebhooks(targets, self._context.wall(), dropping))
            except (NotLeader, OutcomeUnknown) as error:
                # This master may still lead: propose what is not recorded again, unless there is newer progress.
                log.info("recording deliveries: %s", error)
                self._notes = notes | self._notes
                self._noted.set()
            await asyncio.sleep(RECORD_S)


class WebhookDelivery:
    """Delivers events to one target, one at a time and in order."""

    def __init__(self, context: LeaderContext, name: str, note: Callable[[Note], None]) -> None:
        self._context = context
        self._name = name
        self._note = note  #: reports progress, to be recorded in the log
        self._wake = asyncio.Event()
        self.is_over = False  #: the target was removed, and only connections are left to close
        #: of the webhook as last seen; when that changes, delivery restarts from the recorded position
        self._epoch = -1
        self._position = 0  #: the last id that was delivered
        self._failures = 0
        #: events read from the outbox and not delivered yet, with their ids
        self._ahead: deque[tuple[int, EventView]] = deque()
        self._mail = None
        if name == MAIL_WEBHOOK:
            from depalma.master.leader.mail import MailSender  # most masters never need smtplib

            self._mail = MailSender(context)

    def wake(self) -> None:
        """Checks for new events, or a changed webhook."""
        self._wake.set()

    async def run(self) -> None:
        """Delivers until the target is removed or the task is cancelled."""
        async with _client() as http:
            while (webhook := self._context.state.webhooks.by_name.get(self._name)) is not None:
                if webhook.epoch != self._epoch:
                    self._epoch, self._position, self._failures = webhook.epoch, webhook.delivered, 0
                    self._ahead.clear()
                self._wake.clear()
                if not self._ahead:
                    outbox = self._context.state.webhooks.outboxes[self._name]
                    self._ahead.extend(outbox.after(self._position, AHEAD))
                if self._ahead:
                    await self._deliver(http, webhook, *self._ahead[0])
                else:
                    await self._wake.wait()
            self.is_over = True

    async def _deliver(self, http: aiohttp.ClientSession, webhook: Webhook, number: int, event: EventView) -> None:
        """Tries to deliver one event; after a failure it waits before it returns."""
        if self._mail is not None:
            outcome = await self._mail.send(number, event)
        else:
            outcome = await self._post(http, webhook, number, event)
        error = outcome.error
        if not error or outcome.is_dropped:
            self._position, self._failures = number, 0
            self._ahead.popleft()
            self._note(Note(self._name, self._epoch, number, error, outcome.is_dropped))
            if error and event.kind == "webhook.tested":
                await self._pause(REFUSED_TEST_S)
            return
        self._failures += 1
        if (webhook.delivered, webhook.error) != (self._position, error):
            self._note(Note(self._name, self._epoch, self._position, error))
        pause = pause_s(self._failures, random.random(), outcome.retry_after_s)
        log.info("webhook %s: id %d, try %d: %s; next in %.1f s", self._name, number, self._failures, error, pause)
        await self._pause(pause)

    async def _pause(self, pause: float) -> None:
        """Sleeps before the next try, but wakes early if the webhook is changed, replayed or removed."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(pause):
                while True:
                    webhook = self._context.state.webhooks.by_name.get(self._name)
                    if webhook is None or webhook.epoch != self._epoch:
                        return
                    self._wake.clear()
                    await self._wake.wait()

    async def _post(self, http: aiohttp.ClientSession, webhook: Webhook, number: int, event: EventView) -> Outcome:
        """Posts an event once. Whatever goes wrong with the request becomes the outcome's error, and is not raised."""
        (event,) = await with_failures(self._context.state, self._context.blobs, [event])
        state, now = self._context.state, self._context.wall()
        job = state.jobs.get(event.job) if event.job is not None else None
        missing = missing_before(number, self._position)
        body = body_of(webhook, self._context.config.cluster, number, missing, event, job)
        headers = headers_of(webhook, number, event.kind, body, now)
        try:
            async with asyncio.timeout(REQUEST_S) as limit:
                # The URL is not encoded again.
                url = URL(url_of(webhook), encoded=True)
                proxy = _proxy_for(url)
                async with http.post(url, data=body, headers=headers, allow_redirects=False, proxy=proxy) as answer:
                    limit.reschedule(None)
                    asked_s = retry_after_s(answer.headers, self._context.wall())
                    status, reason = answer.status, plain(answer.reason or "", 80)
                    # The status has decided. What the body says, and whether it ever ends, does not matter.
                    with contextlib.suppress(aiohttp.ClientError, OSError, TimeoutError):
                        async with asyncio.timeout(READ_S):
                            await answer.content.read(READ_BYTES)
        except TimeoutError:
            return Outcome(f"no answer within {REQUEST_S:g} s")
        except Exception as error:  # whatever a foreign server does to the HTTP library must not stop the master
            return Outcome(_explained(error))
        if 200 <= status < 300:
            return Outcome()
        hint = " (redirects are not followed)" if 300 <= status < 400 else ""
        return Outcome(f"answered {status} {reason}".rstrip() + hint, asked_s)


def _proxy_for(url: URL) -> URL | None:
    """Returns the proxy that HTTPS_PROXY and NO_PROXY choose. Errors: ValueError.

    aiohttp's `trust_env` would also send passwords from the master's .netrc to receivers.
    """
    setting = urllib.request.getproxies().get("https") if url.scheme == "https" else None
    if not setting or urllib.request.proxy_bypass(f"{url.host}:{url.port}"):
        return None
    with contextlib.suppress(ValueError):  # its message may quote the password
        proxy = URL(setting if "://" in setting else f"http://{setting}")
        if proxy.scheme in ("http", "https") and proxy.host:
            return proxy
    raise ValueError("the leader's HTTPS_PROXY is not the URL of an HTTP proxy")


def _explained(error: Exception) -> str:
    """Describes in one line an error that came before any answer."""
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return plain(f"the proxy of HTTPS_PROXY answered {error.status} {error.message}")
    if isinstance(error, aiohttp.ClientResponseError):  # its own text has the URL, which may hold a proxy's password
        return plain(f"{type(error).__name__}: {error.message}")
    cause = getattr(error, "os_error", None)
    if isinstance(error, aiohttp.ClientConnectorError) and isinstance(cause, OSError):
        number = None if isinstance(cause, socket.gaierror) else cause.errno
        why = cause.strerror or str(cause) if number is None else os.strerror(number)
        return plain(f"cannot connect to {error.host}:{error.port}: {why}")
    return plain(without_paths(f"{type(error).__name__}: {error}"))


# Loading the system's authorities is slow, and their copy is large.
_shared_tls_context = cache(outside_context)


def _client() -> aiohttp.ClientSession:
    """Returns an HTTP client for one target, so that a target that hangs delays no other."""
    # A receiver may close a connection that was idle for long just when it is used, which would count as a failure.
    connector = aiohttp.TCPConnector(
        ssl=_shared_tls_context(), limit=1, resolver=DnsResolver(), use_dns_cache=False, keepalive_timeout=KEEP_S
    )
    return aiohttp.ClientSession(
        connector=connector,
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        timeout=aiohttp.ClientTimeout(total=None),
    )


class DnsResolver(AbstractResolver):
    """Resolves host names in threads of their own.

    So a name server that hangs delays only its own webhook, and not the end of the process. It does one look-up at a
    time; a repeated question waits for the one in progress.
    """

    def __init__(self) -> None:
        self._asked: tuple[tuple[str, int, int], asyncio.Future[Found]] | None = None

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        """Returns the addresses. Errors: OSError."""
        question = (host, port, int(family))
        if self._asked is None or self._asked[0] != question or self._asked[1].done():
            self._asked = question, _ask(question)
        found = await asyncio.shield(self._asked[1])
        flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            ResolveResult(hostname=host, host=address[0], port=address[1], family=kind, proto=proto, flags=flags)
            for kind, _, proto, _, address in found
        ]

    async def close(self) -> None:
        """Does nothing: a look-up that hangs is abandoned with its thread."""


def _ask(question: tuple[str, int, int]) -> asyncio.Future[Found]:
    """Starts `getaddrinfo` for (host, port, family) in a daemon thread, and returns a future of its result.

    The event loop's own thread pool is avoided, since a look-up that hangs there would delay the exit of the process.
    """
    loop = asyncio.get_running_loop()
    answer: asyncio.Future[Found] = loop.create_future()

    def tell(found: Found | None, error: OSError | None) -> None:
        """Completes the future on the event loop's thread."""
        if answer.cancelled():
            return
        if error is None:
            answer.set_result(found or [])
        else:
            answer.set_exception(error)
            answer.exception()  # marks it as retrieved: the caller may be gone

    def look_up() -> None:
        host, port, family = question
        found: Found | None = None
        problem: OSError | None = None
        try:
            found = socket.getaddrinfo(host, port, family=family, type=socket.SOCK_STREAM)
        except OSError as error:
            problem = error
        except UnicodeError as error:
            problem = OSError(f"{host!r} is no name of a host: {error}")
        with contextlib.suppress(RuntimeError):  # the event loop is closed
            loop.call_soon_threadsafe(tell, found, problem)

    threading.Thread(target=look_up, name="webhook name look-up", daemon=True).start()
    return answer
