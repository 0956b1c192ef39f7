"""Submits jobs and tasks that follow each other closely over a WebSocket: HTTP would be a tenth of a call's time.

The socket knows success only. After anything else the request goes by HTTP with the same key, which finds the job if
there is one, and otherwise makes it, or tells why not.
"""

from __future__ import annotations

import re
import time

import msgspec

from depalma.client.http.connections import FAILURES, ConnectionPool, HttpConnection
from depalma.client.http.transport import ATTEMPT_S, MSGPACK, Exchange, Request, Response, SendTo, new_key
from depalma.model.credential_headers import LOGIN_HEADER
from depalma.model.wire import MAX_SUBMISSION_BYTES, SESSION_HEADER, SUBMISSIONS_PATH, Submission, SubmissionAnswer

#: A submission within this time of the last one goes over the socket. Masters keep an idle one open for longer.
CLOSELY_S = 5.0
#: After the leader has refused a socket, as earlier releases and some proxies do, none is asked for for so long.
PAUSE_S = 60.0
_SUBMITS = re.compile(r"/v1/jobs(?:/([0-9]+)/tasks)?")
_ROOM_BYTES = MAX_SUBMISSION_BYTES - 1024  # for what goes with the spec
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(SubmissionAnswer).decode


class SubmissionSocket:
    """The way of one client's submissions. Its connections rest in the pool, so threads and forks are as safe."""

    def __init__(self, connections: ConnectionPool) -> None:
        self._connections = connections
        # By the wall clock, which goes on while a laptop sleeps.
        self._answered_at = self._refused_at = 0.0
        self._headers: dict[str, dict[str, str]] = {}  #: by master: those of a response

    def call(self, request: Request) -> Response:
        """Does what `ConnectionPool.call` does, for the requests of `calls.submit` and `calls.add_tasks`."""
        pool, now = self._connections, time.time()
        if (submits := _SUBMITS.fullmatch(request.path)) is None:
            return pool.call(request)
        url = pool.endpoints.leader
        is_close = 0 <= now - self._answered_at < CLOSELY_S and not 0 <= now - self._refused_at < PAUSE_S
        if is_close and url and len(request.body) < _ROOM_BYTES and not pool.is_closed:
            response = self._submit(url, request, int(submits[1] or 0))
        else:
            if not is_close and (old := pool.take(url + SUBMISSIONS_PATH)) is not None:
                old.close()
            response = pool.call(request)
        self._answered_at = now
        return response

    def _submit(self, url: str, request: Request, job: int) -> Response:
        pool, endpoints, began = self._connections, self._connections.endpoints, time.monotonic()
        key, seen, was_sent = new_key(), endpoints.seen, False
        session = dict(request.headers).get(SESSION_HEADER, "")
        message = _encode(Submission(job, key, seen, session, msgspec.Raw(request.body)))
        connection, failure = pool.take(url + SUBMISSIONS_PATH), None
        try:
            if connection := connection or self._open(url):
                was_sent = True
                answer = connection.ask(message)
                endpoints.seen = _decode(answer).version
                pool.put(url + SUBMISSIONS_PATH, connection)
                connection = None
                return Response(201, self._headers[url], answer)
        except (*FAILURES, msgspec.MsgspecError) as error:
            failure = error
        finally:
            if connection is not None:
                connection.close()
        again = request._replace(key=key, seen=seen, maybe_done=was_sent)
        exchange = Exchange(endpoints, again, now=began, deadline_s=pool.deadline_s)
        if isinstance(failure, TimeoutError):  # frozen, perhaps: the others are asked first
            self._refused_at = time.time()  # or it is a proxy that agrees to a socket and passes nothing on
            exchange.failed(SendTo(url, ATTEMPT_S), failure, time.monotonic())
        return pool.carry(exchange)

    def _open(self, url: str) -> HttpConnection | None:
        """Makes a WebSocket of an idle connection, if there is one and the master agrees. Errors: FAILURES."""
        pool = self._connections
        if (connection := pool.take(url)) is None:
            return None
        headers = {"Authorization": f"Bearer {pool.token}", LOGIN_HEADER: pool.endpoints.logins}
        try:
            response = connection.upgrade(SUBMISSIONS_PATH, headers, min(ATTEMPT_S, max(0.05, pool.deadline_s)))
        except BaseException:
            connection.close()
            raise
        if response.status == 101:
            self._headers[url] = {"content-type": MSGPACK, "depalma-master": response.getheader("depalma-master")}
            return connection
        connection.close()
        answer = Response(response.status, response.headers)
        pool.endpoints.heard(url, answer)
        # 421 and 503 say that this master does not lead. Through a proxy, the client cannot choose the one that does.
        if answer.is_proxied or answer.status not in (421, 503):
            self._refused_at = time.time()
        return None
