"""Exec sessions: what users run inside running tasks, and its standard streams.

The user can be slow, leave, or send anything, and none of that may cost the agent its memory or disturb the task. So
flow control is by credits between the two ends, and the masters pass the bytes on unread. A port on each host for
direct connections was rejected, since every workstation would need another certificate and firewall rule
(docs/adr/0050).

The monitor starts and ends the processes; the other ends of their pipes or terminals are here. No more is read from
them than the user has room for, so a process that prints without end waits, as it would for a slow pipe.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import itertools
import logging
import os
import struct
import termios
import time
from collections.abc import Callable, Iterator
from tty import setraw

from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.events import LocalAttempt
from depalma.agent.directory.agent_directory import UNTRUSTED
from depalma.agent.host import owner_activity
from depalma.agent.host.host_facts import printable
from depalma.agent.launch.plan import LaunchPlan, Process
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor.messages import EXEC_REFUSED, EXEC_TASK_ENDED, ExecRequest, ProcessExit
from depalma.agent.monitor_link import MonitorLink
from depalma.agent.runner import Runner, job_slot_variables
from depalma.agent.ssh.command import server_command
from depalma.agent.terminals.feature import viewer
from depalma.common.streams.stream import Stream
from depalma.model import AttemptRef
from depalma.model.protocols import exec_sessions as talk
from depalma.model.protocols.agents import OpenExec, OpenTerminal
from depalma.model.protocols.exec_sessions import (
    MAX_DATA_BYTES,
    MAX_SIDE,
    SIGNALS,
    STDERR,
    STDOUT,
    TERMINAL_WINDOW_BYTES,
    WINDOW_BYTES,
    Exited,
    InFlight,
    ProtocolViolation,
)
from depalma.model.protocols.ssh import SSH_SERVER

log = logging.getLogger(__name__)

#: The monitor's keys for these processes: far from those of the runner, which count from 1.
_FIRST_KEY = 1 << 40
#: Between SIGTERM and SIGKILL when the user is gone.
_GRACE_S = 1.0
#: Signals of one session per second: for each the monitor walks a process tree.
_SIGNALS_PER_S = 20
_END_OF_INPUT = b"\x04"  #: as a terminal reads it at the beginning of a line
_SHELL = "/bin/sh"


class StandardStreams:
    """The agent's ends of a process's standard input, output and error."""

    def __init__(self, *, tty: bool) -> None:
        self.terminal = ""  #: path of the terminal, if it has one
        self._number = 0
        self.far_ends: tuple[int, ...] = ()  #: for the process; the channel to the monitor closes them
        self.reading: dict[int, int] = {}  #: descriptor → stream
        self._held_open: list[int] = []
        if tty:
            master, slave = os.openpty()
            self._held_open = [slave]  # while it is open here, what was written to it can be read
            self._number = os.fstat(slave).st_rdev
            owner_activity.made.add(self._number)  # input there is not that of the owner of the machine
            self.terminal = os.ttyname(slave)
            self.writing, self.reading = os.dup(master), {master: STDOUT}
        else:
            far_in, self.writing = os.pipe()
            out, far_out = os.pipe()
            error, far_error = os.pipe()
            self.far_ends, self.reading = (far_in, far_out, far_error), {out: STDOUT, error: STDERR}
        for fd in (self.writing, *self.reading):
            os.set_blocking(fd, False)

    def resize(self, rows: int, columns: int) -> None:
        """Sets the size of the terminal; the kernel tells the processes on it."""
        if self.terminal and self.writing >= 0:
            fcntl.ioctl(self.writing, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def close_writing(self) -> None:
        """Closes the standard input."""
        if self.writing >= 0:
            asyncio.get_running_loop().remove_writer(self.writing)
            os.close(self.writing)
            self.writing = -1

    def close_reading(self, fd: int) -> None:
        """Closes an output."""
        asyncio.get_running_loop().remove_reader(fd)
        del self.reading[fd]
        os.close(fd)

    def close(self) -> None:
        """Closes everything; on a terminal its processes get SIGHUP."""
        self.close_writing()
        for fd in list(self.reading):
            self.close_reading(fd)
        while self._held_open:
            os.close(self._held_open.pop())
            owner_activity.made.discard(self._number)


class ExecSession:
    """One process inside a task, and the messages between it and its user."""

    def __init__(self, key: int, ref: AttemptRef, user: Stream, *, tty: bool) -> None:
        self.key = key
        self.ref = ref
        self.end_reason = ""  #: if it did not end by itself
        self.marker = ""  #: the file that tells a worker that its task has exec sessions
        self.closed = False  #: the user is gone
        self.streams = StandardStreams(tty=tty)
        self._user = user
        self._exited: Exited | None = None  #: once the process and all that it started are dead
        self._out, self._in = InFlight(TERMINAL_WINDOW_BYTES if tty else WINDOW_BYTES), InFlight()
        self._input = bytearray()
        self._input_ended = False
        self._signals: tuple[int, int] = (0, 0)  #: second, and how many came in it
        self._listen()

    # ------------------------------------------------------------ out

    def _listen(self) -> None:
        for fd in self.streams.reading:
            asyncio.get_running_loop().add_reader(fd, self._readable, fd)

    def _readable(self, fd: int) -> None:
        """Sends the user as much of the process's output as the flow-control window allows; pauses if that is full."""
        room = min(MAX_DATA_BYTES, self._out.room_bytes)
        if not room:
            for each in self.streams.reading:
                asyncio.get_running_loop().remove_reader(each)
            return
        try:
            data = os.read(fd, room)
        except BlockingIOError:
            if self._exited is None:
                return
            data = b""  # every writer is dead: there is nothing more
        except OSError:  # a terminal that no process has open
            data = b""
        if data:
            self._out.add(len(data))
            self._tell(talk.Data(self.streams.reading[fd], data))
        else:
            self.streams.close_reading(fd)
            self._finish()

    def show(self, data: bytes) -> None:
        """Adds a text of the agent to the session's stderr. It is dropped if the flow-control window is full."""
        if len(data) <= self._out.room_bytes:
            self._out.add(len(data))
            self._tell(talk.Data(STDERR, data))

    def exited(self, message: Exited) -> None:
        """Notes that all processes of the session are dead. Their remaining output is sent before `message`."""
        self._exited = message
        self.streams.close_writing()
        for fd in list(self.streams.reading):
            while fd in self.streams.reading and self._out.room_bytes:
                self._readable(fd)  # an end of file may never come: another process may have it open
        self._finish()

    def _finish(self) -> None:
        """Sends the exit and closes the session, once the process is dead and all its output has been sent."""
        if self._exited is not None and not self.streams.reading and not self.closed:
            self._tell(self._exited)
            self._user.finish()
            self.close()

    def close(self) -> None:
        """Closes the streams; nothing more is sent."""
        self.closed = True
        self.streams.close()

    def _tell(self, message: talk.FromTask) -> None:
        if not self.closed:
            self._user.send(talk.encode(message))

    # ------------------------------------------------------------ in

    def take(self, message: talk.FromUser, signal: Callable[[int], None]) -> None:
        """Handles a message of the user. Errors: ProtocolViolation."""
        match message:
            case talk.Data(data=data):
                self._in.add(len(data))
                self._input += data
                self._write()
            case talk.End():
                self._input_ended = True
                self._write()
            case talk.Credit(size_bytes=size_bytes):
                self._out.consumed(size_bytes)
                self._listen()
                if self._exited is not None:
                    self.exited(self._exited)  # goes on with what is left to be sent
            case talk.Size(rows=rows, columns=columns):
                self.streams.resize(rows, columns)
            case talk.Signal(name=name):
                second = int(time.monotonic())
                count = self._signals[1] + 1 if self._signals[0] == second else 1
                self._signals = second, count
                if count > _SIGNALS_PER_S:
                    raise ProtocolViolation(f"more than {_SIGNALS_PER_S} signals in a second")
                signal(SIGNALS[name])

    def _write(self) -> None:
        """Writes as much of the input as the process takes now; what no process can read any more is dropped."""
        fd = self.streams.writing
        taken = len(self._input)
        if fd >= 0 and self._input:
            try:
                taken = os.write(fd, self._input[:MAX_DATA_BYTES])
            except BlockingIOError:
                taken = 0
            except OSError:
                self.streams.close_writing()
        if taken:
            del self._input[:taken]
            self._in.consumed(taken)
            self._tell(talk.Credit(taken))
        fd = self.streams.writing
        if fd >= 0:
            loop = asyncio.get_running_loop()
            loop.remove_writer(fd)
            if self._input:
                loop.add_writer(fd, self._write)
            elif self._input_ended:
                self._end_input()

    def _end_input(self) -> None:
        """Signals the end of input: by closing the pipe, or by Ctrl-D on a terminal, which stays usable."""
        if not self.streams.terminal:
            self.streams.close_writing()
        else:
            self._input_ended = False
            with contextlib.suppress(OSError):
                os.write(self.streams.writing, _END_OF_INPUT)


class ExecSessions:
    """The exec sessions of this host."""

    def __init__(self, runner: Runner, link: MonitorLink, core: AgentCore) -> None:
        self._runner = runner
        self._link = link
        self._core = core
        self._by_key: dict[int, ExecSession] = {}  #: those of which something may live
        self._with_stream: set[ExecSession] = set()  #: those whose stream is not over
        self._keys = itertools.count(_FIRST_KEY)
        self._markers: set[str] = set()

    # ------------------------------------------------------------ from the user

    @contextlib.contextmanager
    def over_stream(self, stream: Stream, wanted: OpenExec) -> Iterator[None]:
        """Runs a session whose messages a stream carries, and ends it afterwards."""
        try:
            session = self._open(wanted, stream)
        except (ProtocolViolation, OSError, ValueError, RuntimeError) as error:
            self._remove_markers()
            _refuse(stream, printable(str(error)))
            session = None
        self._link.flush()
        if session is None:
            yield
            return
        stream.on_message = lambda message: self._take(session, stream, message)
        self._with_stream.add(session)
        try:
            yield
        finally:
            self._with_stream.discard(session)
            self._end(session)
            self._link.flush()

    def _take(self, session: ExecSession, stream: Stream, data: memoryview) -> None:
        """Handles a message of the user. One that breaks the protocol ends the session."""
        if session.closed:
            return
        try:
            message = talk.from_user(data)
            if isinstance(message, talk.Data) and session.ref in self._core.attempts:
                self._core.attempts[session.ref].was_used = True
            session.take(message, lambda number: self._signal(session, number))
        except ProtocolViolation as error:
            log.warning("a session of task %d.%d ends: %s", *session.ref[:2], error)
            _refuse(stream, f"what came from the user was refused: {error}")
            self._end(session)
        self._link.flush()

    def _open(self, frame: OpenExec, stream: Stream) -> ExecSession:
        """Starts a session's process inside its task.

        Errors: ProtocolViolation, OSError, ValueError, RuntimeError; their words are for the user.
        """
        ref = (frame.job, frame.task, frame.attempt)
        name = f"task {frame.job}.{frame.task}"
        attempt = self._core.attempts.get(ref)
        if attempt is None or attempt.state != "sent":
            raise ProtocolViolation(f"{name} does not run any more, or not yet")
        if reason := self._core.suspended_tasks().get(f"{frame.job}.{frame.task}"):
            raise ProtocolViolation(f"{name} stands still: {reason}")
        process = self._process_of(ref)
        if process is None:
            raise ProtocolViolation(f"{name} does not run any more, or not yet")
        task_key, slot, marker = process
        plan = self._runner.plan(attempt.job, slot)
        program = self._program(frame, attempt, plan)
        words, variables, cwd = program.encoded_argv, program.encoded_variables, program.cwd or plan.scratch
        isolated = attempt.worker_key is not None and attempt.worker_key.isolated
        inherited = self._runner.inherited_environment(plan)
        session = ExecSession(next(self._keys), ref, stream, tty=frame.tty)
        session.marker = marker
        attempt.was_used = True
        if isinstance(frame, OpenTerminal):
            setraw(session.streams.writing)  # echo and line editing are those of the task's terminal
        session.streams.resize(_side(frame.rows), _side(frame.columns))
        request = ExecRequest(
            session.key, task_key, words, inherited, variables, cwd, session.streams.terminal, isolated
        )
        self._link.send(request, *session.streams.far_ends)
        self._by_key[session.key] = session
        return session

    def _process_of(self, ref: AttemptRef) -> tuple[int, str, str] | None:
        """Returns the monitor's key for an attempt's process, its slot's name and its worker's marker file, or None.

        For a function it creates the marker, which keeps the worker from starting another task.
        """
        runner = self._runner
        slot = runner.command_slot(ref)
        if slot is not None:
            return runner.commands[ref].key, str(slot), ""
        worker = runner.worker_of(ref)
        if worker is None:
            return None
        # The marker is made before the worker's answers are read, and a worker answers before it looks for the marker.
        # So either the attempt is known to be over here, or the worker starts no other one while it has exec sessions.
        marker = f"{runner.spool_of(worker)}.visited"
        os.close(os.open(marker, os.O_WRONLY | os.O_CREAT | UNTRUSTED, 0o600))
        self._markers.add(marker)
        runner.read_answers(worker)
        if runner.worker_of(ref) is not worker:
            return None
        return worker.key, f"w{worker.number}", marker

    def _remove_markers(self) -> None:
        """Removes the marker files of workers without exec sessions."""
        for marker in self._markers - {session.marker for session in self._by_key.values()}:
            with contextlib.suppress(OSError):  # the task may have put anything there
                os.unlink(marker)
            self._markers.discard(marker)

    def _program(self, frame: OpenExec, attempt: LocalAttempt, plan: LaunchPlan) -> Process:
        """Returns a session's process: a terminal's viewer, the ssh server, the user's program or a shell."""
        if isinstance(frame, OpenTerminal):
            return viewer(plan)
        if frame.argv == SSH_SERVER:
            argv = server_command(frame.terminal, in_image=plan.has_own_root)
        else:
            argv = frame.argv or self._shell(attempt, tty=frame.tty)
        extra = {"TERM": frame.terminal or "xterm"} if frame.tty else {}
        if command := self._runner.commands.get(attempt.ref):
            extra |= job_slot_variables(command.job_slot)
        return plan.session(attempt, argv, extra)

    def show_on_terminals(self, ref: AttemptRef, line: str) -> None:
        """Shows a line to those who have a terminal in an attempt."""
        for session in self._with_stream:
            if session.ref == ref and session.streams.terminal:
                session.show(f"\r\n{line}\r\n".encode())

    def _shell(self, attempt: LocalAttempt, *, tty: bool) -> tuple[str, ...]:
        """Returns the command line of a shell for this task."""
        wanted = attempt.job.spec.env.get("SHELL") or os.environ.get("SHELL", "")
        if not tty or not wanted.startswith("/"):
            return (_SHELL,)
        # The process itself checks that this is a program: it may be on a file system that hangs.
        return _SHELL, "-c", '[ -f "$1" ] && [ -x "$1" ] && exec "$1"; exec "$0"', _SHELL, wanted

    # ------------------------------------------------------------ ends

    def _signal(self, session: ExecSession, number: int) -> None:
        self._link.send(msg.SignalSession(session.key, number))

    def _end(self, session: ExecSession) -> None:
        """Ends a session whose user is gone, unless it has ended already."""
        if not session.closed:
            session.close()
            self._link.send(msg.Kill(session.key, _GRACE_S))

    def look(self) -> None:
        """Ends the sessions of attempts that have ended."""
        if not self._with_stream:
            return
        for session in self._with_stream:
            attempt = self._core.attempts.get(session.ref)
            if (attempt is None or attempt.state != "sent") and not (session.end_reason or session.closed):
                session.end_reason = _task_ended(session.ref)
                self._link.send(msg.Kill(session.key, 0.0))
        self._link.flush()

    def exits(self, ended: list[ProcessExit]) -> None:
        """Finishes the sessions whose processes have exited. Other exits are ignored."""
        for end in ended:
            session = self._by_key.pop(end.key, None) if end.key >= _FIRST_KEY else None
            if session is not None:
                session.exited(_exit_message(session, end))
                self._remove_markers()

    def forget_all(self) -> None:
        """Forgets all sessions: everything was killed, or is about to be, and no leader can be told."""
        for session in (*self._by_key.values(), *self._with_stream):
            session.close()
        self._by_key.clear()
        self._with_stream.clear()
        self._remove_markers()


def _refuse(stream: Stream, error: str) -> None:
    """Tells a session's user the error, as an exit without a code, and ends the stream."""
    stream.send(talk.encode(Exited(None, error)))
    stream.finish()


def _exit_message(session: ExecSession, end: ProcessExit) -> Exited:
    """Returns the exit as the user is told it: a shell's exit code, or why the session was refused or killed."""
    error = printable(end.error)
    if end.error_code == EXEC_REFUSED:
        return Exited(None, f"task {session.ref[0]}.{session.ref[1]}: {error}")
    number = os.waitstatus_to_exitcode(end.status)
    if number == -9 and (session.end_reason or end.error_code == EXEC_TASK_ENDED):
        return Exited(None, session.end_reason or _task_ended(session.ref))
    return Exited(128 - number if number < 0 else number, error)


def _task_ended(ref: AttemptRef) -> str:
    return f"attempt {ref[2]} of task {ref[0]}.{ref[1]} has ended, and what was run in it with it"


def _side(number: int) -> int:
    """Clamps the number of rows or columns that a user has sent to a valid terminal size."""
    return min(max(number, 1), MAX_SIDE)
