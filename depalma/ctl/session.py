"""One call of `depalmactl`: the global options, and the connections to the cluster."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Callable
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from depalma.ctl.failures import USAGE, Failure
from depalma.errors import ConfigError, HoldersSilent, NoLeader

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.connecting.contexts import ConnectionSettings
    from depalma.client.http.connections import ConnectionPool
    from depalma.client.http.transport import Request, Response
    from depalma.client.routes.blobs import MakeBody

FORMATS = ("table", "wide", "json", "jsonl", "yaml", "name")
#: When no master accepts a connection for this long, the call fails without waiting for --timeout.
NOBODY_S = 1.5
#: Subcommands that wait or follow retry for this long without any leader, as the Python client does.
PATIENCE_S = 300.0


class CliSession:
    """The global options, and the connections of this call (made at the first use)."""

    def __init__(
        self,
        *,
        context: str | None = None,
        masters: tuple[str, ...] = (),
        token_file: str | None = None,
        ca: str | None = None,
        output: str = "table",
        quiet: bool = False,
        color: bool = True,
        timeout_s: float = 10.0,
    ) -> None:
        self.context = context
        self.masters = masters
        self.token_file = token_file
        self.ca = ca
        self.output = output
        self.quiet = quiet
        self.color = color
        self.timeout_s = timeout_s
        #: Whether the subcommand exits with the code of a job; see `failures.report`.
        self.passes_job_code = False
        #: Whether the command line is parsed. Options that are parsed later come from a script.
        self.has_started = False
        self._connection: ConnectionSettings | None = None
        self._connections: ConnectionPool | None = None
        self._uploads: list[Callable[[], object]] = []  #: each repeats an upload for `post_with_uploads`
        #: Whether requests outlast a long time without a leader; see `be_patient`.
        self._patient = False
        self._patient_until: float | None = None
        self._without = False  #: the user has been told that no master answers

    def be_patient(self, until: float | None = None) -> None:
        """Makes later requests retry for up to `PATIENCE_S` without a leader, or until the monotonic time `until`.

        It is for subcommands that have already had an answer, so that the cluster is known to exist.
        """
        self._patient, self._patient_until = True, until

    @property
    def structured(self) -> bool:
        """Whether the output format is one for programs: JSON, JSON lines or YAML."""
        return self.output in ("json", "jsonl", "yaml")

    def narrate(self, text: str) -> None:
        """Prints a line for humans on stderr, unless -q was given."""
        if not self.quiet:
            click.echo(text, err=True)

    def warn(self, text: str) -> None:
        """Prints a line on stderr that -q does not silence: data is missing, or something needs to be done."""
        click.echo(f"warning: {text}", err=True)

    # ------------------------------------------------------------ the cluster

    @property
    def connection(self) -> ConnectionSettings:
        """Which cluster to talk to, and where that was set. Errors: Failure for an unusable option or variable."""
        if self._connection is None:
            from depalma.client.connecting.contexts import resolve

            masters = self.masters or None
            try:
                self._connection = resolve(
                    masters=masters, token_file=self.token_file, context=self.context, ca=self.ca
                )
            except ConfigError as error:
                raise Failure(str(error), exit_code=USAGE, code="usage") from error
        return self._connection

    def connect_to(self, connection: ConnectionSettings) -> None:
        """Makes the session use this cluster, whatever the options say."""
        self._connection = connection

    @property
    def connections(self) -> ConnectionPool:
        """The HTTP connections of this call. Errors: Failure."""
        if self._connections is None:
            from depalma.client.http.connections import ConnectionPool
            from depalma.client.http.transport import Endpoints

            connection = self.connection
            endpoints = Endpoints(connection.masters)
            endpoints.warn = self.warn
            self._connections = ConnectionPool(
                endpoints, connection.token, deadline_s=self.timeout_s, trust=connection.trust
            )
        return self._connections

    def close(self) -> None:
        if self._connections is not None:
            self._connections.close()

    def call(self, request: Request) -> Response:
        """Returns the cluster's answer. Errors: NoLeader, Rejected.

        A request that no master answers is retried until --timeout; for a shorter time if no master even accepts
        connections, and for longer after `be_patient`.
        """
        connections = self.connections
        exchange = connections.exchange(request, deadline_s=min(NOBODY_S, self.timeout_s))
        started = time.monotonic()
        try:
            return connections.carry(exchange)
        except NoLeader as error:
            first = error
        left_s = self._left_s(started + exchange.excused_s, first)
        if left_s <= 0:
            raise _with_advice(first)
        try:
            answer = connections.call(exchange.again, deadline_s=left_s)
        except NoLeader as error:
            raise _with_advice(error) from error
        if self._without:
            self._without = False
            self.narrate("a master answers again")
        return answer

    def _left_s(self, started: float, error: NoLeader) -> float:
        """Returns for how much longer to retry a request that no master has answered since `started`.

        An impatient session gives up at once if no master even accepts connections. A patient one tells the user, once,
        that it keeps trying.
        """
        now = time.monotonic()
        if not self._patient:
            left_s = self.timeout_s - (now - started)
            return left_s if any(listens(url) for url in self.connection.masters) else 0.0
        left_s = max(PATIENCE_S, self.timeout_s) if self._patient_until is None else self._patient_until - now
        if left_s > 0 and not self._without:
            self._without = True
            cause = error if isinstance(error, HoldersSilent) else "no master answers"
            self.narrate(f"{cause}; trying for up to {left_s:.0f} s")
        return left_s

    def run[T](self, call: ApiCall[T]) -> T:
        """Performs the HTTP requests of an API call of the client, retrying as `call` does, and returns its result.

        Errors: NoLeader, Rejected.
        """
        from depalma.client import api_call

        return api_call.run(call, self.call)

    def upload[T](self, store: Callable[[], T]) -> T:
        """Returns the result of `store`, which uploads blobs, and keeps `store` for the next `post_with_uploads`."""
        stored = store()
        self._uploads.append(store)
        return stored

    def post_with_uploads[T](self, route: Callable[[MakeBody], ApiCall[T]], value: object) -> T:
        """Sends `value` as JSON to a route whose body names blobs, and returns the route's result.

        A subcommand uploads its blobs one by one while it builds the value. If the cluster has freed any of them by
        the time of the request, all uploads that went through `upload` are repeated, and then the request.
        """
        from depalma.client.http.transport import JSON
        from depalma.client.routes.blobs import Body

        body = Body(json.dumps(value, ensure_ascii=False).encode(), JSON)

        def make_body(is_repeat: bool) -> ApiCall[Body]:
            """Returns the request's body. Before a repeated request, it first uploads all blobs again."""
            yield from ()  # The uploads make their own requests.
            for store in self._uploads if is_repeat else ():
                store()
            return body

        result = self.run(route(make_body))
        self._uploads = []
        return result


def _with_advice(error: NoLeader) -> NoLeader:
    """Returns the error with a pointer to `depalmactl doctor`."""
    return type(error)(f"{error}; see: depalmactl doctor")


def listens(url: str) -> bool:
    """Returns whether a master accepts connections."""
    parts = urlsplit(url)
    try:
        port = parts.port or (443 if parts.scheme == "https" else 80)
        with socket.create_connection((parts.hostname or "", port), timeout=0.5):
            return True
    except OSError:
        return False
