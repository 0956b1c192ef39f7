"""One call to the cluster, whichever master answers it: what to send next and when to give up. No I/O here.

The leader may change, freeze or die in the middle of a call. The client cannot tell a lost request from a lost
response, so a plain retry could submit a job twice. Therefore all attempts of one call carry the same Idempotency-Key,
by which the masters recognise a repeated write. That makes retries safe, so the first attempt gets only a short timeout
before another master is asked. If the deadline passes, the error says whether any attempt may have reached a leader.

Timeouts and the deadline measure silence. A leader that needs long sends heartbeats, and is waited for.

A general library for retries was rejected, because the retry policy is part of the protocol (docs/adr/0002). It is
written once, as the state machine `Exchange`, which `connections.py` (threads) and `aio.py` (asyncio) drive: they ask
`next` for the next step, do it, and report the outcome.
"""

from __future__ import annotations

import errno
import json
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol
from urllib.parse import quote, urlencode

from depalma.client.connecting.login import expiry_warning, log_warning, logins
from depalma.common.back_off import pauses
from depalma.errors import DepalmaError, HoldersSilent, NoLeader, Rejected
from depalma.model.protocols.http_headers import HEARTBEAT_HEADER, LOGIN_HEADER, USER_AGENT

if TYPE_CHECKING:
    from depalma.common.security.trust import Trust

JSON = "application/json"
MSGPACK = "application/msgpack"
BYTES = "application/octet-stream"

#: Pause after all masters were tried in vain: doubles from the first to the last value.
BACKOFF_S = (0.02, 0.5)
#: A master that could not be reached is not taken for the leader, whoever says so, for this long.
AVOID_S = 0.4
#: How long the first attempt may stay silent before another master is asked; later ones wait longer.
#: Short, because a frozen leader looks like this, and cheap when wrong, because all attempts carry one key.
ATTEMPT_S = 1.0
#: How often a call gets back the time that a leader has worked before it was lost. The request may be what kills them.
RESTARTS = 3
#: Slowest upload that is still waited for.
UPLOAD_BYTES_PER_S = 4_000_000.0
#: How long a master without room for a large body is waited for, also beyond the deadline: it does answer.
BUSY_S = 120.0
#: Answers that mean "try again": the outcome is unknown, or there is nobody to decide.
_RETRY_STATUS = frozenset({429, 502, 503, 504})
#: How often a proxy is asked for what only the leader serves: it may pass each request to another master.
PROXY_TRIES = 20
UNTRUSTED = "not to be trusted: "
_PROXY_CA = "if a proxy ends TLS there, give the CA of the proxy's certificate (--ca)"
#: What is known of the effect of a write that found no leader.
NOT_DONE = "nothing was changed"
MAYBE_DONE = "whether it was done is not known"
#: Code of a refusal: the write may have been done, so long ago that the masters no longer know.
FORGOTTEN = "request_forgotten"
#: Code of a refusal: the cluster does not have a blob that the request names.
UNKNOWN_BLOB = "unknown_blob"
#: Errors of connections on which nothing was sent.
_NEVER_SENT = frozenset({errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH})
#: msgspec decodes JSON faster than `json`, but a shorter text is not worth its import.
_LONG_BYTES = 1024 * 1024
_WRITES = frozenset({"POST", "PUT", "DELETE", "PATCH"})


class Connections(Protocol):
    """What `Request.carry` may use of the client's `ConnectionPool`, to make requests and connections of its own."""

    endpoints: Endpoints
    trust: Trust | None
    token: str
    holders_hidden_until_s: float

    def call(self, request: Request) -> Response:
        """Sends a request to the leader, and returns the response."""


class Request(NamedTuple):
    """One HTTP request, whichever master it goes to."""

    method: str
    path: str  #: with the query
    body: bytes = b""
    content_type: str = ""
    accept: str = JSON
    headers: tuple[tuple[str, str], ...] = ()
    wait_s: float = 0.0  #: the server may block for so long on purpose
    raw: bool = False  #: hand any answer below 500 to the caller instead of raising Rejected
    stream: bool = False  #: a successful answer is an endless body that the caller reads
    key: str = ""  #: idempotency key; made here if empty
    #: newest known version before the key was first used; None: unknown, as the caller made the key
    seen: int | None = None
    maybe_done: bool = False  #: it was sent before with this key, with unknown outcome
    #: Carries the request in place of an `Exchange`, as a step of a `Pipeline`. It blocks, and the response is empty.
    carry: Callable[[Connections], None] | None = None


class RepeatRejected(Rejected):
    """A repeated write names a blob that is gone. The first attempt may have been accepted while the blob was there."""

    request: Request  #: continues the same write


class Response(NamedTuple):
    """The response of a master. Header names are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes = b""

    def json(self) -> Any:
        """Returns the decoded body."""
        is_packed = self.headers.get("content-type", "").startswith(MSGPACK)
        if not is_packed and len(self.body) < _LONG_BYTES and "msgspec" not in sys.modules:
            return json.loads(self.body) if self.body else {}
        import msgspec

        return msgspec.msgpack.decode(self.body) if is_packed else msgspec.json.decode(self.body)

    def problem(self) -> dict[str, Any]:
        """Returns the problem+json of a refusal (made up from the status if the body is something else)."""
        try:
            value = json.loads(self.body)
        except (ValueError, RecursionError):
            value = None
        if not isinstance(value, dict):
            text = self.body[:200].decode("utf-8", "replace")
            value = {"title": f"HTTP {self.status}", "detail": text, "code": ""}
        return value

    @property
    def master(self) -> str:
        """The id of the master that answered."""
        return self.headers.get("depalma-master", "")

    @property
    def is_proxied(self) -> bool:
        """Whether the response has passed through a reverse proxy, or was made by one."""
        return "via" in self.headers or self.headers.get("server", "depalma") != "depalma"


class SendTo(NamedTuple):
    """Send the request to this master now."""

    url: str
    timeout_s: float


class Wait(NamedTuple):
    """Wait before asking again."""

    seconds: float


class Endpoints:
    """The masters' base URLs, and which of them is believed to lead. Shared by all calls of a client.

    Races between threads cost at most an attempt at the wrong master.
    """

    def __init__(self, urls: Sequence[str], user_agent: str = USER_AGENT) -> None:
        if not urls:
            raise ValueError("no master given")
        self.urls = tuple(url.rstrip("/") for url in urls)
        self._scheme = self.urls[0].partition("://")[0]
        self.leader = ""  #: the base URL that is asked first: the leader's own, or one that leads there
        self.is_proxied = False  #: whether the last response has come through a reverse proxy
        self.seen = 0  #: version of the state, as last reported by a master
        self.logins = logins()
        self.user_agent = user_agent
        self.warn: Callable[[str], None] | None = log_warning  #: told once that the token ends soon
        self._configured = self.urls
        self._masters = ""  #: the last header that listed the masters, to notice a change
        self._own_urls: list[str] = []  #: of the masters, as they report them
        self._preferred = 0  #: where a round begins in `urls`; it moves on when that master fails
        self._avoid_until: dict[str, float] = {}

    def heard(self, url: str, answer: Response) -> None:
        """Learns from a response of `url` who leads, the version of the state, and whether the token expires soon."""
        headers = answer.headers
        self._avoid_until.pop(url, None)
        self.is_proxied = answer.is_proxied
        self._choose_leader(url, answer)
        if (expires := headers.get("depalma-token-expires")) and (warn := self.warn) is not None:
            self.warn = None
            warn(expiry_warning(expires))
        index = headers.get("depalma-index", "")
        if index.isascii() and index.isdigit():
            self.seen = int(index)  # not the highest one: a cluster that was restored counts from an earlier one

    def _choose_leader(self, url: str, answer: Response) -> None:
        """Chooses the URL for the next request: the leader that the response names, unless a proxy or a tunnel works.

        The user of a proxy or tunnel often cannot reach the masters' own addresses.
        """
        if answer.is_proxied:
            self.leader = self.leader or url
            return
        self.learn(answer.headers.get("depalma-masters", ""))
        is_tunnel = bool(self._own_urls) and url not in self._own_urls  # or just another name of a master
        if is_tunnel and answer.status != 421 and answer.status not in _RETRY_STATUS:
            self.leader = self.leader or url
        else:
            self.follow(answer)

    def follow(self, answer: Response) -> None:
        """Sends the next requests directly to the leader that a response names."""
        leader = answer.headers.get("depalma-leader", "")
        proxy_changes_scheme = answer.is_proxied and not leader.startswith(f"{self._scheme}:")
        if leader and not proxy_changes_scheme:
            self.leader = self._ours(leader)

    def keyed(self, request: Request) -> Request:
        """Returns a write with a new idempotency key and the last version of the state that was seen.

        Reads, and writes that have a key, are unchanged.
        """
        if request.key or request.method not in _WRITES:
            return request
        return request._replace(key=new_key(), seen=self.seen)

    def learn(self, masters: str) -> None:
        """Adds the masters' URLs from a response, where commas separate them, since masters may join or leave.

        The URLs that the user has configured stay first.
        """
        if masters and masters != self._masters:
            self._masters = masters
            self._own_urls = [self._ours(url) for url in masters.split(",")]
            self.urls = tuple(dict.fromkeys([*self._configured, *self._own_urls]))

    def is_direct(self, url: str) -> bool:
        """Returns whether a base URL is a master's own, and so not that of a proxy or a tunnel."""
        return url in self._own_urls

    def way_to(self, master_url: str, now: float) -> str:
        """Returns the base URL by which to reach a certain master.

        If that master is unknown, or the client uses a proxy or tunnel, it returns the URL that ordinary requests use.
        """
        usual, wanted = self.order(now)[0], self._ours(master_url)
        return wanted if self.is_direct(usual) and self.is_direct(wanted) else usual

    def _ours(self, url: str) -> str:
        """Returns a reported URL with the scheme that the user has configured, so that https is never downgraded to
        plain text.
        """
        return f"{self._scheme}://{url.rstrip('/').partition('://')[2]}"

    def unreachable(self, url: str, now: float) -> None:
        """Notes that `url` did not answer, so that it is asked last for the next AVOID_S."""
        self._avoid_until[url] = now + AVOID_S
        if self.leader == url:
            self.leader = ""
        if self.urls[self._preferred % len(self.urls)] == url:
            self._preferred += 1

    def avoided(self, url: str, now: float) -> bool:
        """Returns whether `url` failed a moment ago."""
        return self._avoid_until.get(url, now) > now

    def order(self, now: float) -> list[str]:
        """Returns the masters to ask, best first: the leader, then those that answered last, then those that failed."""
        start = self._preferred % len(self.urls)
        urls = [*self.urls[start:], *self.urls[:start]]
        if self.leader:
            urls = [self.leader, *(url for url in urls if url != self.leader)]
        return sorted(urls, key=lambda url: self.avoided(url, now))


class Exchange:
    """One call, from the first attempt to an answer or the deadline."""

    def __init__(self, endpoints: Endpoints, request: Request, *, now: float, deadline_s: float) -> None:
        self.request = endpoints.keyed(request)
        self._endpoints = endpoints
        self._upload_s = len(request.body) / UPLOAD_BYTES_PER_S
        self._deadline = now + deadline_s + request.wait_s + self._upload_s
        self._deadline_s = deadline_s
        self._tried: set[str] = set()  #: the URLs that were asked in this round
        self._pauses = pauses(*BACKOFF_S)
        self._resume_at = 0.0
        self._timeouts = 0
        self._silent_since = now  #: the beginning of the present attempt, or its last heartbeat
        self._worked_s = 0.0  #: for how long the present attempt has had heartbeats
        self._restarts = 0
        self.excused_s = 0.0  #: the time for which leaders have worked before they were lost; it has moved the deadline
        self._was_busy = False
        self._misdirected = 0  #: attempts that a proxy has passed to a follower
        self._errors: dict[str, str] = {}
        self._silent_holders: dict[str, str] = {}  #: by URL, a master's last answer that a blob is out of reach
        self._maybe_done = request.maybe_done  #: some attempt may have reached a leader

    @property
    def again(self) -> Request:
        """The request with which to retry this write in a new exchange.

        It keeps the idempotency key, and says whether an attempt may have taken effect.
        """
        return self.request._replace(maybe_done=self._maybe_done)

    @property
    def headers(self) -> list[tuple[str, str]]:
        """The HTTP headers for the next attempt, without the token."""
        request = self.request
        headers = [("Accept", request.accept), (LOGIN_HEADER, self._endpoints.logins), *request.headers]
        headers.append(("User-Agent", self._endpoints.user_agent))
        headers.append((HEARTBEAT_HEADER, f"{request.wait_s:g}"))
        if request.content_type:
            headers.append(("Content-Type", request.content_type))
        if request.key:
            headers.append(("Idempotency-Key", request.key))
        if request.seen is not None:
            headers.append(("Depalma-Seen", str(request.seen)))
        return headers

    def next(self, now: float) -> SendTo | Wait:
        """Returns the next step. Errors: NoLeader after the deadline, with the last error of each master.

        One attempt is made in any case: a process that was stopped until the deadline has not tried any master yet.
        """
        if now >= self._deadline and self._errors:
            said = next(iter(self._silent_holders.values()), "")
            raise HoldersSilent(said) if said else NoLeader(self._failure())
        if now < self._resume_at:
            return Wait(min(self._resume_at, self._deadline) - now)
        for url in self._endpoints.order(now):
            if url not in self._tried:
                self._tried.add(url)
                self._silent_since, self._worked_s = now, 0.0
                return SendTo(url, self._attempt_timeout_s(now))
        if all(self._errors.get(url, "").startswith(UNTRUSTED) for url in self._endpoints.urls):
            raise NoLeader(f"no master proves to be one: {self._error_list()}; {_PROXY_CA}")  # retrying cannot help
        return self._back_off(now)

    def heartbeat(self, attempt: SendTo, now: float) -> float:
        """Notes that the leader still works on an attempt, and returns how long it may be silent from now on."""
        self._worked_s += now - self._silent_since
        self._silent_since = now
        return max(attempt.timeout_s, ATTEMPT_S)  # The deadline may have cut the attempt short.

    def _excuse_work(self) -> None:
        """Moves the deadline after the loss of a working leader, so that the next one is sought as long as ever."""
        if self._worked_s and self._restarts < RESTARTS:
            self._restarts += 1
            self._deadline += self._worked_s
            self.excused_s += self._worked_s

    def answered(self, attempt: SendTo, answer: Response, now: float) -> bool:
        """Takes a response, and returns True if it is final and False if the request has to be sent again.

        A follower's redirection (421) and temporary failures are retried. So is a write whose key the masters may have
        forgotten, with a new key, if it is certainly not done. Errors: Rejected, DepalmaError (an error of the master).
        """
        if not answer.master:
            _check_foreign(attempt.url, answer)
        self._endpoints.heard(attempt.url, answer)
        status = answer.status
        if status < 400:
            return True
        if status == 421 or status in _RETRY_STATUS:
            problem = answer.problem()
            if problem.get("code") == "busy":
                self._errors[attempt.url] = str(problem.get("detail"))
                self._wait_for_room(now)
                return False
            self._errors[attempt.url] = f"{status} {problem.get('code') or problem.get('title', '')}"
            self._silent_holders.pop(attempt.url, None)
            if problem.get("code") == "blob_unreachable" and self.request.method not in _WRITES:
                self._silent_holders[attempt.url] = str(problem.get("detail", ""))
            self._maybe_done |= status != 421 and problem.get("code") != "no_leader"
            if problem.get("code") in ("no_leader", "outcome_unknown"):
                self._excuse_work()
            if status == 429:
                self._resume_at = now + min(float(problem.get("retry_after_s") or 0.0), BACKOFF_S[1])
            if answer.is_proxied:
                self._ask_proxy_again(attempt, answer, now)
            else:
                self._look_elsewhere(attempt, now)
            return False
        error = refusal(answer)
        if isinstance(error, Rejected) and error.code == FORGOTTEN and self._is_new():
            self.request = self._endpoints.keyed(self.request._replace(key="", seen=None))
            self._tried.discard(attempt.url)
            return False
        if self.request.raw and status < 500:
            return True
        if isinstance(error, Rejected) and error.code == UNKNOWN_BLOB and self._maybe_done and self.request.key:
            error = RepeatRejected(str(error), code=error.code)
            error.request = self.again
        elif self._is_write and (status >= 500 or (self._maybe_done and status != 400)):
            # An earlier attempt may be the very cause of this refusal. Only an invalid request fails alike every time.
            error.args = (f"{error}; {'' if status >= 500 else 'an earlier attempt got no answer, so '}{MAYBE_DONE}",)
        raise error

    @property
    def _is_write(self) -> bool:
        return self.request.method in _WRITES and "dry_run=1" not in self.request.path.partition("?")[2].split("&")

    def _is_new(self) -> bool:
        """Returns whether a write that was refused as `request_forgotten` is certainly not done, and may get a new key.

        The masters refuse a write if its `seen` version is so old that they may have forgotten its key. A new key is
        safe if no earlier attempt can have reached a leader, and helps if a newer version has been seen since.
        """
        seen = self.request.seen
        return seen is not None and not self._maybe_done and self._endpoints.seen > seen

    def failed(self, attempt: SendTo, error: BaseException, now: float) -> None:
        """Notes that an attempt has failed to connect, or has timed out, so that `next` chooses another master."""
        self._errors[attempt.url] = _describe(error)
        self._excuse_work()
        if now < self._deadline:  # An attempt that the deadline has cut short says nothing about its master.
            self._silent_holders.pop(attempt.url, None)
        self._maybe_done |= getattr(error, "errno", None) not in _NEVER_SENT
        self._timeouts += isinstance(error, TimeoutError)
        self._endpoints.unreachable(attempt.url, now)
        leader = self._endpoints.leader
        if leader and not self._endpoints.avoided(leader, now):
            self._tried.discard(leader)

    def unanswered(self) -> None:
        """Notes that an attempt was sent without getting a response, so the write may have taken effect."""
        self._maybe_done = True

    def _wait_for_room(self, now: float) -> None:
        """Plans the retry after `busy`. It begins with the leader again, to which any other master would forward it."""
        self._was_busy = True
        if self._deadline_s < BUSY_S:
            self._deadline += BUSY_S - self._deadline_s
            self._deadline_s = BUSY_S
        self._back_off(now)

    def _ask_proxy_again(self, attempt: SendTo, answer: Response, now: float) -> None:
        """Plans the retry after a proxy has passed the request to a follower, or has failed.

        The other URLs are asked first, and then the proxy again. After PROXY_TRIES followers, the leader is asked
        directly.
        """
        endpoints = self._endpoints
        endpoints.unreachable(attempt.url, now)
        if answer.status != 421:
            return
        self._errors[attempt.url] += ": the proxy must pass this request to the leader, so give it all masters"
        self._misdirected += 1
        if self._misdirected % PROXY_TRIES == 0:
            endpoints.follow(answer)
        else:
            self._tried.discard(attempt.url)

    def _look_elsewhere(self, attempt: SendTo, now: float) -> None:
        """Plans the retry after a master could not serve the request.

        A leader that it has named is asked even if it was tried before, but then after a pause.
        """
        leader = self._endpoints.leader
        if leader and leader != attempt.url and not self._endpoints.avoided(leader, now):
            if leader in self._errors:  # two masters that point at each other must not spin
                self._back_off(now)
            self._tried.discard(leader)

    def _back_off(self, now: float) -> Wait:
        """Begins a new round over all masters after a pause, which grows each time."""
        pause = next(self._pauses)
        self._resume_at = now + pause
        self._tried.clear()
        return Wait(min(pause, max(0.0, self._deadline - now)))

    def _attempt_timeout_s(self, now: float) -> float:
        """Returns the timeout of the next attempt.

        It doubles after each timeout, up to 16 times ATTEMPT_S, and allows for long polls and uploads.
        """
        request = self.request
        patience = ATTEMPT_S * (1 << min(self._timeouts, 4)) + request.wait_s
        return max(0.05, min(patience + self._upload_s, self._deadline - now))

    def _failure(self) -> str:
        """Returns the message of NoLeader: each master's last error, and whether a write may have taken effect."""
        what = "had room for the request" if self._was_busy else "answered"
        message = f"no master that leads {what} within {self._deadline_s:g} s ({self._error_list()})"
        if self.request.method in _WRITES:
            message += f"; {MAYBE_DONE if self._maybe_done and self._is_write else NOT_DONE}"
        return message

    def _error_list(self) -> str:
        return (
            "; ".join(f"{url}: {description}" for url, description in self._errors.items()) or "none was asked in time"
        )


def _describe(error: BaseException) -> str:
    """Returns a short reason for a failed connection.

    It begins with UNTRUSTED if TLS has failed in a way that no retry can mend.
    """
    ssl = sys.modules.get("ssl")  # a client of plain http does without it
    if isinstance(error, TimeoutError):
        return "no answer in time"
    if isinstance(error, getattr(ssl, "SSLCertVerificationError", ())):
        return f"{UNTRUSTED}{getattr(error, 'verify_message', '') or error}"
    if "TLSV1_ALERT_PROTOCOL_VERSION" in str(error):  # aiohttp passes on only the text
        return f"{UNTRUSTED}its version of TLS is too old; masters speak 1.3"
    if getattr(error, "reason", None) in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
        return "it does not speak TLS"
    return str(getattr(error, "strerror", None) or error) or type(error).__name__


def _check_foreign(url: str, answer: Response) -> None:
    """Raises an error with advice if a response is from a proxy or another web server, and a retry cannot help.

    Errors: DepalmaError, Rejected.
    """
    status, content_type = answer.status, answer.headers.get("content-type", "")
    is_our_refusal = status >= 400 and bool(answer.problem().get("code"))
    if is_our_refusal or status == 421 or status in _RETRY_STATUS:
        return
    if 300 <= status < 400:
        location = quote(answer.headers.get("location", "").partition("/v1/")[0][:200], safe="/:?&=%[]")
        raise DepalmaError(
            f"{url} redirects to {location} (HTTP {status}); redirects are not followed, since the token would go "
            "along: give the final address as the master"
        )
    if status == 413:
        raise Rejected(
            f"{url}: a proxy refuses a request of this size (HTTP 413); raise its limit (nginx: client_max_body_size)",
            code="too_large",
        )
    if content_type.startswith("text/html"):
        message = f"{url}: the answer is HTTP {status}, and not from a master; check the URL, its path and the proxy"
        if status in (401, 403):
            raise Rejected(f"{message}, which must pass the header Authorization on", code="not_authorised")
        if 400 <= status < 500:
            raise Rejected(message, code="rejected")
        raise DepalmaError(message)


def refusal(answer: Response) -> DepalmaError:
    """Returns the exception for a problem+json response."""
    problem = answer.problem()
    text = str(problem.get("detail") or problem.get("title") or f"HTTP {answer.status}")
    if answer.status >= 500:
        return DepalmaError(f"the master failed: HTTP {answer.status}: {text}")
    code = str(problem.get("code") or ("not_authorised" if answer.status in (401, 403) else "rejected"))
    return Rejected(text, code=code, cause=str(problem.get("cause", "")))


def new_key() -> str:
    """Returns a fresh idempotency key."""
    return os.urandom(16).hex()


def with_query(path: str, params: Mapping[str, object]) -> str:
    """Returns the path with a query of those params that are not None (True becomes 1, False is left out)."""
    values = {k: 1 if v is True else v for k, v in params.items() if v is not None and v is not False}
    return f"{path}?{urlencode(values)}" if values else path


def segment(value: object) -> str:
    """Returns a value quoted for use as one path segment."""
    return quote(str(value), safe="")
