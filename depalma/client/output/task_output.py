"""Reads the output of tasks, for the Python client and `depalmactl`: all of it, its end, some lines, or as it comes.

Following a task must yield each byte once, although the leader may change, the host may be out of reach for a while,
and the task may be retried elsewhere. So the reader keeps the position itself, as an attempt number and a byte offset,
and each request names both. Any request can then be repeated, at any master. One long read would not do, because a
frozen leader looks like a task that prints nothing; long polls are therefore short. `AttemptOutput` holds the position
within one attempt, and `OutputFollower` moves on from one attempt to the next.

The stream `both` is stdout and stderr in the order of writing.
"""

from __future__ import annotations

import codecs
import time
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from depalma.client.api_call import ApiCall
from depalma.client.routes import job_output
from depalma.client.routes import jobs as job_routes
from depalma.errors import Rejected
from depalma.model.output import lines as output_lines
from depalma.model.task_states import FINAL_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import AttemptViewJson, OutputWindowJson, TaskViewJson


Say = Callable[[str], None]
BOTH = "both"
#: The code of the error that follows output with a gap.
INCOMPLETE = "output_incomplete"
#: How long one read may block. It is short, because a frozen leader looks like a long wait.
_WAIT_S = 3.0
_RETRY_S = 0.3
#: For how long reads are retried if an attempt has ended and its host does not answer.
_UNREACHABLE_S = 5.0
#: How long the host of a lost attempt is asked. If only its agent had died, the restarted agent has the output.
_LOST_S = 2.0
_WINDOW_BYTES = 32 * 1024
_MOST_BYTES = 1024 * 1024


class Line(NamedTuple):
    """A line of output without its line break, and where it begins in its stream."""

    offset: int
    text: str


class Search(NamedTuple):
    """A plain text to look for. As on the hosts, only the case of ASCII letters can be ignored."""

    text: str
    match_case: bool = False

    def is_in(self, line: bytes) -> bool:
        """Returns whether a line of output contains the searched text."""
        wanted = self.text.encode(errors="replace")
        return wanted in line if self.match_case else wanted.lower() in line.lower()


def _attempt_of(view: TaskViewJson, number: int | None) -> AttemptViewJson:
    """Returns what a task's view says about one attempt; an empty dictionary if the view no longer lists it."""
    for attempt in view["attempts"]:
        if attempt["number"] == number:
            return attempt
    return {}


class AttemptOutput:
    """A position in the output of one attempt (None: the latest). All methods may raise Rejected.

    Whoever passes the output on must look at `gap` afterwards.
    """

    def __init__(self, task: str, stream: str, attempt: int | None, offset: int = 0) -> None:
        self._task = task
        self.attempt = attempt
        self.gap = ""  #: what is missing in the output that was returned or searched, and why
        self._stream = stream
        self._offset = offset
        self._is_at_end = False
        self._give_up_at: float | None = None  #: set while an ended attempt's host does not answer

    def _piece(self, wait_s: float) -> ApiCall[bytes]:
        """Reads the next bytes and advances the offset."""
        answer = yield from job_output.logs(
            self._task, self._stream, attempt=self.attempt, offset=self._offset, limit=_MOST_BYTES, wait_s=wait_s
        )
        self.attempt = int(answer.headers.get("depalma-attempt", 0)) or self.attempt
        self.gap = self.gap or answer.headers.get("depalma-note", "")
        # Without waiting, an empty answer means that all output so far is read. A follower has to ask again.
        if answer.headers.get("depalma-ended") == "true" or not (answer.body or wait_s):
            self._is_at_end = True
        elif answer.body:
            self._offset = int(answer.headers["depalma-next-offset"])
        return answer.body

    def read(self) -> ApiCall[bytes]:
        """Returns the next bytes of the output that exists so far, without waiting for more; no bytes at its end."""
        return b"" if self._is_at_end else (yield from self._piece(0.0))

    def follow(self) -> ApiCall[bytes]:
        """Waits for further output and returns it; no bytes when the attempt has ended and all is read."""
        while not self._is_at_end:
            try:
                data = yield from self._piece(_WAIT_S)
                self._give_up_at = None
                if data:
                    return data
            except Rejected as error:
                if error.code != "log_unavailable":
                    raise
                yield from self._wait_for_host(error)
        return b""

    def _wait_for_host(self, error: Rejected) -> ApiCall[None]:
        """Pauses before a read is retried, since the task's host may only be reconnecting to a new leader.

        While the attempt runs, there is no limit to the retries. Once it has ended, `error` is raised after a timeout.
        """
        view, index = yield from job_routes.task_when_changed(self._task, None, 0.0)
        has_ended = view["attempt"] != self.attempt or view["state"] in FINAL_STATES
        if has_ended and self._give_up_at is None:
            is_lost = _attempt_of(view, self.attempt).get("state") == "lost"
            self._give_up_at = time.monotonic() + (_LOST_S if is_lost else _UNREACHABLE_S)
        if self._give_up_at is not None and time.monotonic() >= self._give_up_at:
            raise error
        yield from job_routes.task_when_changed(self._task, index, _RETRY_S)

    def _window(self, limit_bytes: int, before: int | None = None) -> ApiCall[OutputWindowJson]:
        """Returns the lines that precede the offset `before`, by default the last lines of the stream.

        The first answer pins the attempt, so that a retry of the task does not mix two outputs.
        """
        window = yield from job_output.window(self._task, self._stream, self.attempt, limit_bytes, before)
        self.attempt = self.attempt or window["attempt"] or None
        return window

    def find(self, search: Search) -> ApiCall[list[Line]]:
        """Returns the next lines that match; none at the end. The host searches, so only matching lines are sent."""
        while not self._is_at_end:
            found = yield from job_output.search(
                self._task, self._stream, self.attempt, search.text, match_case=search.match_case, offset=self._offset
            )
            self.gap = self.gap or found["note"]
            if found["next"] is None:
                self._is_at_end = True
            else:
                self._offset = found["next"]
            if found["hits"]:
                return [Line(*hit) for hit in found["hits"]]
        return []

    def tail(self, count: int, search: Search | None = None, *, joined: bool = False) -> ApiCall[list[Line]]:
        """Returns the last lines, or the last ones that match. Later reads start at the first returned line.

        With `joined`, one `Line` may hold many, with line feeds between them, which spares an object for each.
        """
        window = yield from self._window(_WINDOW_BYTES)
        # Windows are short, but only they put together a line that the other stream has interrupted.
        if not search and count > output_lines.MAX_LINES and self._stream != BOTH:
            lines = yield from self._many_last_lines(count, window, joined)
        else:
            lines = yield from self._last_matches(count, search, window) if search else self._last_lines(count, window)
        if count and (gap_at := window.get("gap_at")) is not None:  # A gap before the wanted lines does not matter.
            found = sum(line.text.count("\n") + 1 for line in lines)
            self.gap = window["note"] if found < count or gap_at >= lines[0].offset else ""
        self._offset, self._is_at_end = lines[0].offset if lines else window["end"], False
        return lines

    def _many_last_lines(self, count: int, window: OutputWindowJson, joined: bool) -> ApiCall[list[Line]]:
        """Is like `_last_lines`, but reads plain bytes and finds the lines itself."""
        pieces, feeds, end = [b""], 0, window["end"]
        while feeds < count and end > window["first"]:
            start = max(window["first"], end - _MOST_BYTES)
            read = yield from job_output.logs(
                self._task, self._stream, attempt=self.attempt, offset=start, limit=end - start
            )
            if len(read.body) != end - start or int(read.headers["depalma-next-offset"]) != end:
                return (yield from self._last_lines(count, window))  # Output has been lost meanwhile.
            feeds += read.body.count(b"\n", 0, window["end"] - 1 - start)  # No line begins after the last byte.
            pieces.append(read.body)
            end = start
        pieces[-1] = pieces[-1].split(b"\n", max(0, feeds + 1 - count))[-1]
        data = b"".join(reversed(pieces))
        if joined and data:
            return [Line(window["end"] - len(data), data.removesuffix(b"\n").decode(errors="replace"))]
        return list(map(Line._make, output_lines.numbered(data, window["end"] - len(data))))

    def _last_lines(self, count: int, window: OutputWindowJson) -> ApiCall[list[Line]]:
        """Reads backwards from the last `window` until it has `count` lines or the whole stream."""
        limit_bytes, lines = _WINDOW_BYTES, window["lines"][::-1]
        while len(lines) < count and window["offset"] > window["first"]:
            if len(window["lines"]) < output_lines.MAX_LINES:  # Otherwise the master would drop the further bytes.
                limit_bytes = min(2 * limit_bytes, _MOST_BYTES)
            window = yield from self._window(limit_bytes, before=window["offset"])
            lines += reversed(window["lines"])
        return list(map(Line._make, reversed(lines[:count])))

    def _last_matches(self, count: int, search: Search, window: OutputWindowJson) -> ApiCall[list[Line]]:
        """Searches ever longer ends of the stream, so that the matches long before the wanted ones are never sent."""
        lines: deque[Line] = deque(maxlen=count)
        start, span_bytes = window["end"], _WINDOW_BYTES
        while len(lines) < count and start > window["first"]:
            start, span_bytes = max(0, window["end"] - span_bytes), 4 * span_bytes
            self._offset, self._is_at_end = start, False
            lines.clear()
            while found := (yield from self.find(search)):
                # What is found at the very start may be the rest of a line.
                lines.extend(line for line in found if not start or line.offset > start)
        return list(lines)


class WholeOutput(AttemptOutput):
    """The output of an ended attempt that is here already, so that reading it takes no request."""

    def __init__(self, task: str, stream: str, attempt: int, data: bytes) -> None:
        super().__init__(task, stream, attempt)
        self._data = data

    def _piece(self, wait_s: float) -> ApiCall[bytes]:
        yield from ()
        self._is_at_end = True
        return self._data

    def find(self, search: Search) -> ApiCall[list[Line]]:
        data = yield from self.read()
        wanted = search.text.encode(errors="replace"), search.match_case, len(data)
        return list(map(Line._make, output_lines.search(data, 0, wanted, last=True)[0])) if data else []

    def tail(self, count: int, search: Search | None = None, *, joined: bool = False) -> ApiCall[list[Line]]:
        lines = (yield from self.find(search)) if search else output_lines.numbered(self._data, 0)
        return list(map(Line._make, lines[max(0, len(lines) - count) :]))


class OutputFollower:
    """What a task writes until it ends: each byte once, across retries and changes of the leader.

    It begins with the present attempt (with its last `tail` lines), or with the first. `note` is told when one attempt
    follows another. If output was missing, the last read fails, unless that attempt was lost and another has followed.
    """

    def __init__(
        self,
        task: str,
        stream: str,
        *,
        note: Say,
        from_the_first: bool = False,
        tail: int | None = None,
        search: Search | None = None,
    ) -> None:
        self._task, self._stream = task, stream
        self._note = note
        self._gaps: dict[int, str] = {}  #: by attempt
        self._from_the_first = from_the_first
        self._tail, self._search = tail, search
        self.attempt = 0  #: the attempt that wrote the bytes that were returned last
        self._output: AttemptOutput | None = None
        self._is_last_attempt = False
        self._open_line = b""  #: the unfinished last line, which a search has yet to test
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")

    def read_text(self) -> ApiCall[str]:
        """Is like `read`, but returns text. A character that is split between two pieces stays whole."""
        while True:
            data = yield from self.read()
            text = self._decoder.decode(data, final=not data)
            if text or not data:
                return text

    def read(self) -> ApiCall[bytes]:
        """Waits for further output and returns it; no bytes when the task has ended. Errors: Rejected."""
        while self._output is not None or (yield from self._begin_next_attempt()):
            data = yield from self._next_piece()
            if not data:
                if self._output is not None and self._output.gap:
                    self._gaps[self.attempt] = self._output.gap
                self._output = None
            if self._search is not None:
                data = self._matching_lines(data, self._search)
            if data:
                return data
        if self._gaps:
            raise Rejected("; ".join(self._gaps.values()), code=INCOMPLETE)
        return b""

    def _next_piece(self) -> ApiCall[bytes]:
        """Returns further output of the current attempt; no bytes at its end, or if its host stays out of reach."""
        if self._output is None:
            return b""
        try:
            return (yield from self._output.follow())
        except Rejected as error:
            if error.code != "log_unavailable":
                raise
            self._output.gap = f"the rest is missing: {error}"
            return b""

    def _matching_lines(self, data: bytes, search: Search) -> bytes:
        """Returns the complete lines of `data` that match.

        An unfinished last line is kept for the next call, unless it is very long or the attempt has ended (no `data`).
        """
        lines = (self._open_line + data).splitlines(keepends=True)
        is_open = data and not data.endswith(b"\n") and len(lines[-1]) < _MOST_BYTES
        self._open_line = lines.pop() if is_open else b""
        return b"".join(line.rstrip(b"\r\n") + b"\n" for line in lines if search.is_in(line))

    def _begin_next_attempt(self) -> ApiCall[bool]:
        """Waits for the task's next attempt and prepares to read it. Returns False if the task ends without one."""
        if self._is_last_attempt:
            return False
        view, index = yield from job_routes.task_when_changed(self._task, None, 0.0)
        # The task had started before this follower did. Only then may earlier attempts and lines be skipped.
        is_joining = not self.attempt and view["attempt"] > 0
        while view["attempt"] <= self.attempt:
            if view["state"] in FINAL_STATES:
                return False
            view, index = yield from job_routes.task_when_changed(self._task, index, _WAIT_S)
        if self.attempt:
            earlier = _attempt_of(view, self.attempt)
            if earlier.get("state") == "lost":  # Its output breaks off in any case, and a job must outlive a host.
                self._gaps.pop(self.attempt, None)
            how = _how_it_ended(earlier)
            self._note(f"{self._task}: attempt {self.attempt} has ended ({how}); attempt {self.attempt + 1} follows")
        self.attempt = view["attempt"] if is_joining and not self._from_the_first else self.attempt + 1
        self._is_last_attempt = view["state"] in FINAL_STATES and view["attempt"] == self.attempt
        if _attempt_of(view, self.attempt).get("state") != "returned":  # a returned attempt never began
            self._output = AttemptOutput(self._task, self._stream, self.attempt)
            if is_joining and self._tail is not None:
                yield from self._skip_to_tail(self._output, self._tail)
        return True

    def _skip_to_tail(self, output: AttemptOutput, count: int) -> ApiCall[None]:
        """Moves the reader to the last `count` lines, or the last that match, so that following begins there."""
        try:
            yield from output.tail(count, self._search, joined=True)
        except Rejected as error:
            if error.code != "log_unavailable":  # `follow` waits for the host, and then reads from offset 0
                raise


def read_text(task: str, stream: str, tail: int | None, search: Search | None) -> ApiCall[str]:
    """Returns what a task has written so far: all of it, or the selected lines. Errors: Rejected, also for a gap."""
    output = AttemptOutput(task, stream, None)
    lines, pieces = [], []
    if tail is not None:
        lines = yield from output.tail(tail, search, joined=True)
    elif search is not None:
        while found := (yield from output.find(search)):
            lines += found
    else:
        while data := (yield from output.read()):
            pieces.append(data)
    if output.gap:
        raise Rejected(f"{output.gap}; follow() yields what is left", code=INCOMPLETE)
    return b"".join(pieces).decode("utf-8", "replace") + "".join(f"{line.text}\n" for line in lines)


def _how_it_ended(attempt: AttemptViewJson) -> str:
    """Returns a phrase for the user on how an attempt has ended. `attempt` is empty if the task's view lacks it."""
    if not attempt:
        return "the details are no longer kept"
    reason = f": {attempt['reason']}" if attempt["reason"] else ""
    if attempt["state"] == "returned":
        return f"{attempt['host']} gave it back to the queue, which uses no retry{reason}"
    return f"{attempt['state']} on {attempt['host']}{reason}"
