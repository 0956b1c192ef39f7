"""What `forward`, `run --port` and `notebook` say while they forward ports."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress

import click

from depalma.client.forwarding.forwarder import Forwarder, LocalPort, Observer
from depalma.client.forwarding.target import ENDED, Target
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.errors import DepalmaError, Rejected
from depalma.model.api.views import ExecGranted

#: The server of a task may take this long to start before the user is told that it does not answer.
_START_S = 15.0


class Narrator(Observer):
    """Tells the user what a `Forwarder` meets, without repeating a message.

    `announce` is called when a port answers for the first time. A subcommand that `watches_job` says itself why the job
    waits or has ended.
    """

    def __init__(
        self, session: CliSession, announce: Callable[[LocalPort, ExecGranted], None], *, watches_job: bool
    ) -> None:
        self._session = session
        self._announce = announce
        self._watches_job = watches_job
        self._announced: set[LocalPort] = set()
        self._last: dict[object, str] = {}  #: what was said last, by its subject

    def no_tunnel(self, error: DepalmaError) -> None:
        """Tells the user why the forwarder cannot reach the task, unless the subcommand reports the job's state itself.

        The refusal `too_many` is always told, because the job's state does not show it.
        """
        code = error.code if isinstance(error, Rejected) else ""
        if not self._watches_job or code == "too_many":
            then = "waiting for a job with that name" if code in (ENDED, "unknown_job") else "waiting"
            self._say_once("task", f"{error}; {then}")

    def silent(self, port: LocalPort, reason: str, waited_s: float) -> None:
        """Tells the user that the server behind a port does not answer.

        A server that may only be starting, in a new job or after its task has moved, first gets `_START_S`.
        """
        is_starting = self._watches_job or port in self._announced
        if not is_starting or waited_s >= _START_S:
            self._say_once(port, f"{reason}; waiting for its server")

    def answered(self, port: LocalPort, task: ExecGranted) -> None:
        """Announces a port whose server answers for the first time, or else says to which task its URL leads now."""
        self._last.pop("task", None)
        if port in self._announced:
            self._session.narrate(f"{port.url} now leads to task {task.task} on {task.host}")
        else:
            self._announced.add(port)
            self._announce(port, task)

    def refused(self, reason: str) -> None:
        """Tells the user why a connection was not forwarded, unless the last such message was the same."""
        self._say_once("connection", reason)

    def _say_once(self, subject: object, text: str) -> None:
        """Prints a message, unless it repeats the last one about the same subject. The forwarder retries often."""
        if self._last.get(subject) != text:
            self._last[subject] = text
            self._session.narrate(clean(text))


@contextmanager
def beside_job(session: CliSession, job: int, names: Sequence[str], *, in_terminal: bool = False) -> Iterator[None]:
    """Forwards the ports of a job while `run` shows its output, or while it has the terminal."""

    def announce(port: LocalPort, _task: object = None) -> None:
        click.echo(f"port {port.remote}: {port.url}", err=True)  # Also with -q: there is no other way to learn it.

    def warn(ended: Future[None]) -> None:
        """Warns if the forwarder has stopped with an error. The end of the job is its normal end, and no error."""
        error = ended.exception()
        if error is not None and not (isinstance(error, Rejected) and error.code == ENDED):
            session.warn(f"the ports are not forwarded: {clean(str(error))}")

    ports = [LocalPort(name) for name in names]
    if in_terminal:  # Later lines would garble the screen.
        for port in ports:
            announce(port)
    observer = Observer() if in_terminal else Narrator(session, announce, watches_job=True)
    with closing(Forwarder(session.connections, Target(job), ports, observer)) as forwarder:
        forwarder.ended.add_done_callback(warn)
        yield
        if forwarder.has_connections and _has_ended(session, job):  # They may still carry the server's last answers.
            wait_for_end(forwarder)


def wait_for_end(forwarder: Forwarder) -> None:
    """Blocks until the forwarder has stopped by itself."""
    while not forwarder.ended.done():
        with suppress(TimeoutError):  # On Windows, Ctrl-C does not interrupt a wait without end.
            forwarder.ended.exception(timeout=1.0)


def _has_ended(session: CliSession, job: int) -> bool:
    """Returns whether the masters say that the job has ended. Any other error counts as not ended."""
    try:
        session.run(Target(job).find())
    except DepalmaError as error:
        return isinstance(error, Rejected) and error.code == ENDED
    return False
