"""/v1/tasks/{id}/logs: the output of attempts, from their hosts, or the tail that the masters keep."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import NamedTuple

from aiohttp import web

from depalma.common.back_off import pauses
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from depalma.master.api.request_parsing import query_choice, query_integer, query_wait_s
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.routes.archived_jobs import or_archived
from depalma.master.api.routes.tasks import find_task, no_logs
from depalma.master.blobs.service import UnknownBlob
from depalma.master.state.queries.views import task_view
from depalma.model import FINAL_STATES, TaskView
from depalma.model.output.lines import Search
from depalma.model.output.tail import AttemptTail, OutputTail, unpack
from depalma.model.task_states import OWN_ENDS

_STREAMS = ("stdout", "stderr", "both")
#: Most output bytes in one response; larger pieces would delay the agent's other frames.
MAX_LOG_BYTES = 1024 * 1024
#: How long an agent may take to answer.
ASK_S = 5.0
#: A waiting request asks the host again after the first pause, which grows to the second while there is no output.
_POLL_S = (0.05, 0.25)


class OutputPiece(NamedTuple):
    """A part of an attempt's output."""

    data: bytes
    ended: bool  #: nothing follows
    offset: int  #: of the first byte; beyond the requested one if earlier output is not kept
    kept: bool = False  #: it comes from the masters, because the host cannot be reached or has lost it
    note: str = ""  #: what is missing, and why
    size_bytes: int = 0  #: of the whole output so far
    complete: bool = False  #: the attempt writes no more
    found: tuple[list[tuple[int, str]], int] | None = None  #: instead of data, if the host searched: lines, next offset
    runs: tuple[int, ...] = ()  #: the lengths of the stretches of the data, from stderr and stdout by turns
    lines_before: int | None = None  #: line feeds before the offset, if they are known
    gap_at: int | None = None  #: with a `note`: the offset before which something is missing


async def logs(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns output of an attempt (by default the last) from `offset` on. With `wait`, waits for more.

    `stream` is `stdout`, `stderr` or `both`. Go on at the header `Depalma-Next-Offset` until `Depalma-Ended` is `true`.
    `Depalma-Attempt` says whose output it is, and `Depalma-Note` always means a gap. If the output comes from the
    masters, who keep the last 64 KiB of each stream, `Depalma-Kept` is the offset of its first byte.
    """
    reader = OutputReader(api, request)
    offset = query_integer(request, "offset", 0)
    limit = query_integer(request, "limit", MAX_LOG_BYTES, least=1, most=MAX_LOG_BYTES)
    piece = await reader.read(offset, limit, query_wait_s(request))
    headers = {
        "Content-Type": "application/octet-stream",
        "Depalma-Attempt": str(reader.attempt),
        "Depalma-Next-Offset": str(piece.offset + len(piece.data)),
        "Depalma-Ended": "true" if piece.ended else "false",
        "Depalma-Index": str(api.state.version),
    }
    if piece.kept:
        headers["Depalma-Kept"] = str(piece.offset)
    if piece.gap_at is not None and piece.gap_at <= piece.offset + len(piece.data):
        headers["Depalma-Note"] = piece.note.encode("ascii", "replace").decode()
    return web.Response(body=piece.data, headers=headers)


class OutputReader:
    """One request for output: finds the attempt and asks its host until there is something to return.

    The request names the task, the `stream` and the `attempt`. A reader `of_lines` also learns the numbers of lines.
    """

    def __init__(self, api: Api, request: web.Request, *, of_lines: bool = False) -> None:
        self._api = api
        found, index = find_task(api, request.match_info["task"])
        self.stream = query_choice(request, "stream", _STREAMS, "stdout")
        job, attempt = found.id, query_integer(request, "attempt", 0)
        if of_lines:  # A view of lines reads several times, and each read must be of the same attempt.
            attempt = attempt or found.last_attempt(index)
        # The masters have only the end of a long output. The rest is with the task that has really run.
        origin = found.origin_of(index)
        self._is_reused = origin is not None
        if origin is not None and attempt <= 1 and origin[0] in api.state.jobs:
            (job, index), attempt = origin, 0
        self._job = job
        self._index = index
        self._count_lines = of_lines
        self._requested = attempt  #: 0: the last one
        self._number = attempt

    @property
    def attempt(self) -> int:
        """The number of the attempt that was read."""
        return 1 if self._is_reused else self._number

    async def read(self, offset: int, limit: int, wait_s: float, search: Search | None = None) -> OutputPiece:
        """Returns the attempt's output from `offset` on, and waits up to `wait_s` if there is none yet.

        With `search`, the host searches the output instead of sending it.

        Errors: Problem log_unavailable, unknown_task, no_leader.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + wait_s
        pauses_s = pauses(*_POLL_S)
        while True:
            view = self._view()
            self._number = self._requested or view.attempt
            host = _host_of(view, self._number)
            if view.reused_from:
                return await self._kept(f"task {view.reused_from}, which has printed it, is gone", offset, limit)
            if not host:
                if view.state in FINAL_STATES:
                    return OutputPiece(b"", True, offset, complete=True)  # it never ran and never will
            else:
                piece = await self._piece(host, offset, limit, search)
                if piece.data or piece.ended or not wait_s:
                    return self._with_note_of_loss(piece, host)
            left_s = deadline - loop.time()
            if left_s <= 0:
                return OutputPiece(b"", False, offset)
            before, pause_s = self._progress(), next(pauses_s)
            # New output does not change the state, so the host of a running task is asked again after a pause.
            await self._api.wait_until(
                partial(self._has_changed, before), (("job", self._job),), min(left_s, pause_s) if host else left_s
            )

    def _with_note_of_loss(self, piece: OutputPiece, host: str) -> OutputPiece:
        """Adds a note to the last piece of output of an attempt that was lost with its host.

        The host never reported the attempt's end, so its output may be incomplete.
        """
        is_last_piece = piece.ended or not piece.data
        if piece.kept or not is_last_piece or self._ending() != ("lost", None):
            return piece
        note = f"{self._where}: the end may be missing, because the attempt was lost with {host}"
        return piece._replace(note=note, gap_at=piece.size_bytes)

    def _ending(self) -> tuple[str, OutputTail | None]:
        """Returns the state in which the attempt ended, and the reference to its saved tail of output, if any."""
        job, index = find_task(self._api, f"{self._job}.{self._index}")
        return job.end_of(index, self._number)

    def _progress(self) -> tuple[str, int] | None:
        """Returns the task's state and the number of its last attempt. A change of either ends a wait for output."""
        job = self._api.state.jobs.get(self._job)
        return None if job is None else (job.state_of(self._index), job.last_attempt(self._index))

    def _has_changed(self, before: tuple[str, int] | None) -> bool:
        return self._progress() != before

    def _view(self) -> TaskView:
        """Returns the task's current view.

        Errors: Problem log_unavailable if it has no attempt of the requested number.
        """
        job, index = find_task(self._api, f"{self._job}.{self._index}")
        view = task_view(self._api.state, job, index)
        if self._requested > view.attempt:
            detail = f"task {view.id} has no attempt {self._requested}; its last is {view.attempt}"
            raise Problem("log_unavailable", detail)
        return view

    @property
    def _where(self) -> str:
        """The stream, task and attempt that are being read, in words for a message."""
        what = "the output" if self.stream == "both" else self.stream
        return f"{what} of task {self._job}.{self._index}, attempt {self._number}"

    async def _piece(self, host: str, offset: int, limit: int, search: Search | None) -> OutputPiece:
        """Reads a piece of output from the attempt's host.

        If that fails and the attempt has ended, the piece comes from the end of the output (its tail), which the
        masters keep.
        """
        ref = (self._job, self._index, self._number)
        known = self._api.state.hosts.get(host)
        here = known is not None and known.state not in ("lost", "down")
        # A host may stay silent for hours, so a silent one is not asked.
        is_silent = known is not None and known.is_silent
        was_over = self._is_over()
        patient = here and was_over  # the host has all of the output, and may just be reconnecting
        ask = self._api.services.sessions.queries.output
        output = None
        if not is_silent:
            output = await ask(
                host,
                ref,
                self.stream,
                offset,
                limit,
                ASK_S,
                patient=patient,
                search=search,
                count_lines=self._count_lines,
            )
        if output is not None and not output.error:
            ended = output.ended and offset + len(output.data) >= output.size_bytes
            found = None if output.hits is None else (list(output.hits), output.searched_to)
            piece = OutputPiece(
                output.data,
                ended,
                offset,
                size_bytes=output.size_bytes,
                complete=output.ended,
                found=found,
                runs=output.runs or (),
                lines_before=output.lines_before,
            )
            if output.gap is not None and output.gap[0] >= offset:
                missing = f"{output.gap[1]:,} bytes in the middle are missing, as it was over output_limit_bytes"
                note = f"{self._where}: {missing}; a file has no limit: use `submit --stdout FILE`, or --output"
                piece = piece._replace(note=note, gap_at=output.gap[0])
            return await self._checked(piece, host, limit) if was_over else piece
        if output is not None:
            problem, there = f"host {host} says: {output.error}", f"host {host} says: {output.error}"
        else:
            if here:
                problem = "does not answer now"
            elif known is not None:
                problem = "is lost"
            else:
                problem = "is not in the cluster"
            problem, there = f"host {host} {problem}", f"is on host {host}, which {problem}"
        if not self._is_over():
            raise Problem("log_unavailable", f"{self._where} {there}")
        return await self._kept(problem, offset, limit)

    async def _checked(self, piece: OutputPiece, host: str, limit: int) -> OutputPiece:
        """Returns a host's piece of an ended attempt, or the masters' copy if that shows the host's to be damaged.

        Hosts do not sync output, so after a power cut its file may be gone, short, or end in zeros.
        """
        _, found = self._ending()
        if found is None or found.lost:
            return piece
        try:
            tail = await self._tail(found)
        except Problem:  # The host's copy is all that is left.
            return piece
        if not tail.shows_damage(self.stream, piece.data, piece.offset, piece.size_bytes):
            return piece
        data, begin = tail.of(self.stream)
        before_tail = piece.data[: max(0, begin - piece.offset)].rstrip(b"\0")
        if before_tail and not self._count_lines:  # The views of lines need output without a gap.
            return OutputPiece(before_tail, False, piece.offset, size_bytes=begin + len(data), complete=True)
        return self._piece_of_tail(tail, f"host {host} has lost output, as happens in a power cut", piece.offset, limit)

    def _is_over(self) -> bool:
        """Returns whether the attempt is no longer running."""
        job = self._api.state.jobs.get(self._job)
        live = job.running.get(self._index) if job is not None else None
        return live is None or live.number != self._number

    async def _kept(self, problem: str, offset: int, limit: int) -> OutputPiece:
        """Returns a piece of the end of the attempt's output (its tail), which the masters keep.

        `problem` says why the whole output cannot be read from the host.

        Errors: Problem log_unavailable.
        """
        state, found = self._ending()
        if found is None and state == "lost":
            text = "and the attempt was lost before its output was saved; it can be read if the host comes back"
            raise Problem("log_unavailable", f"{self._where}: {problem}, {text}")
        if found is None:
            nothing = OutputPiece(b"", True, offset, kept=True, complete=True)
            if state in OWN_ENDS and not offset:  # Its host has reported that it printed nothing.
                return nothing
            note = f"{self._where}: {problem}, and the masters have none of its output"
            return nothing._replace(note=note, gap_at=offset)
        if found.lost:
            raise Problem("log_unavailable", f"{self._where}: {problem}, and its tail was not saved: {found.lost}")
        return self._piece_of_tail(await self._tail(found), problem, offset, limit)

    def _piece_of_tail(self, tail: AttemptTail, problem: str, offset: int, limit: int) -> OutputPiece:
        """Cuts the requested piece from the masters' tail, with a note if output before it is missing."""
        data, begin = tail.of(self.stream)
        size_bytes = begin + len(data)
        start = max(begin, min(offset, size_bytes))
        skipped = start - begin
        some = data[skipped : skipped + limit]
        note = ""
        if start > offset:
            note = f"{self._where}: only the last {len(data)} of {size_bytes} bytes are kept: {problem}"
            if offset:
                note += f"; {start - offset} bytes are missing after the first {offset}"
        stdout_bytes = 0 if self.stream == "stderr" else len(tail.stdout[skipped : skipped + limit])
        return OutputPiece(
            some,
            ended=start + len(some) == size_bytes,
            offset=start,
            kept=True,
            note=note,
            size_bytes=size_bytes,
            complete=True,
            runs=(0, stdout_bytes, len(some) - stdout_bytes),
            lines_before=None if begin else data.count(b"\n", 0, skipped),
            gap_at=start if note else None,
        )

    async def _tail(self, found: OutputTail) -> AttemptTail:
        """Reads and unpacks the saved tail of the attempt's output. Errors: Problem log_unavailable."""
        try:
            data = found.inline or await self._api.services.blobs.item(found.digest, found.item)
            return unpack(data)
        except (UnknownBlob, ValueError, IndexError, OSError) as error:
            raise Problem(
                "log_unavailable", f"{self._where}: its tail was saved but cannot be read: {error}"
            ) from error


def _host_of(view: TaskView, attempt: int) -> str:
    """Returns the host on which an attempt of a task ran; empty if the attempt has no host yet."""
    if attempt == view.attempt and view.host:
        return view.host
    found = next((one.host for one in view.attempts if one.number == attempt), "")
    if attempt and not found and attempt < view.attempt:
        raise Problem("log_unavailable", f"attempt {attempt} of task {view.id} is no longer in its history")
    return found


_LOG_QUERY = READ_QUERY | {"stream", "attempt", "offset", "limit"}

ROUTES = (
    Route("GET", "/v1/tasks/{task}/logs", Permission.OUTPUT, or_archived(logs, no_logs), Mode.READ,
          "Read output of a task", query=_LOG_QUERY),
)  # fmt: skip
