"""Ctrl-C, SIGTERM and a closed terminal while a subcommand waits: what becomes of the job, and how to return to it."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from types import FrameType

import click

from depalma.client.process.ctrl_c import plain_ctrl_c
from depalma.client.routes import job_control
from depalma.ctl.session import CliSession
from depalma.ctl.waiting import wait_for
from depalma.errors import DepalmaError, NoLeader

#: By number, as Windows has no names for them.
_SIGHUP, _SIGPIPE = 1, 13


class _Signalled(KeyboardInterrupt):
    """Raised for SIGTERM or SIGHUP, with the signal's number as the argument."""


@contextmanager
def watching(jobs: Sequence[int], *, way_back: str = "") -> Iterator[None]:
    """For a subcommand that only watches jobs: if it is interrupted, it says that the jobs continue, and exits."""
    with signals_raise():
        try:
            with plain_ctrl_c():
                yield
        except KeyboardInterrupt as interruption:
            _say(_goes_on(jobs, way_back))
            sys.exit(128 + _signal_of(interruption))


@contextmanager
def attending(session: CliSession, job: int, *, needs_us: bool = False, way_back: str = "") -> Iterator[None]:
    """A context for a subcommand, such as `run`, that acts as if the job ran locally.

    Ctrl-C, SIGTERM and a broken stdout pipe cancel the job, and the process exits with 128 plus the signal. The job
    survives a closed terminal and an error in this process, unless it cannot go on without this process (`needs_us`).
    `way_back` is the command line that returns to the job.
    """
    with signals_raise():
        try:
            # The way back is printed beforehand, since nobody can read it once the terminal is closed.
            later = way_back or f"depalmactl logs -f {job}"
            then = "so does closing the terminal" if needs_us else f"to get back later: {later}"
            session.narrate(f"job {job} (Ctrl-C cancels it; {then})" if sys.stderr.isatty() else f"job {job}")
            with plain_ctrl_c():
                yield
        except (KeyboardInterrupt, BrokenPipeError) as interruption:
            number = _signal_of(interruption)
            if number == _SIGHUP and not needs_us:
                _say(_goes_on([job], way_back))
            else:
                _cancel(session, job)
            sys.exit(128 + number)
        except (DepalmaError, OSError) as error:
            if needs_us and not isinstance(error, NoLeader):
                _cancel(session, job)
            raise


def _goes_on(jobs: Sequence[int], way_back: str) -> str:
    """Returns the message that jobs keep running after an interruption, with how to return to them or cancel them."""
    listed = ",".join(map(str, jobs))
    subject = f"job {listed} continues" if len(jobs) == 1 else "the jobs continue"
    way_back = way_back or f"depalmactl wait {listed}, or depalmactl logs -f {jobs[0]}"
    return f"{subject}; to get back: {way_back}; to stop: depalmactl cancel {listed}"


def _cancel(session: CliSession, job: int) -> None:
    """Cancels the job and waits until it has ended. Another Ctrl-C stops the waiting."""
    taken = False
    try:
        if not session.quiet:
            _say(f"cancelling job {job} (press Ctrl-C again to stop waiting)")
        with plain_ctrl_c():
            session.run(job_control.cancel([job]))
            taken = True
            wait_for(session, job)
    except KeyboardInterrupt:
        how = (
            "is being cancelled" if taken else "may still be running, because no master has confirmed the cancellation"
        )
        _say(f"job {job} {how}; see: depalmactl show {job}")


def _say(text: str) -> None:
    """Prints on stderr. If that fails, stderr is redirected to the null device."""
    try:
        click.echo(text, err=True)
    except OSError:  # the terminal is gone; the flush at exit would fail again, and change the exit code
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())


def _signal_of(interruption: BaseException) -> int:
    """Returns the signal that an exception stands for: SIGTERM or SIGHUP, SIGPIPE for a broken pipe, else SIGINT."""
    if isinstance(interruption, _Signalled):
        return int(interruption.args[0])
    return _SIGPIPE if isinstance(interruption, BrokenPipeError) else signal.SIGINT


@contextmanager
def signals_raise() -> Iterator[None]:
    """Makes SIGTERM and SIGHUP interrupt as Ctrl-C does, unless they are ignored, as under `nohup`."""
    names = ("SIGTERM", "SIGHUP") if threading.current_thread() is threading.main_thread() else ()
    numbers = [getattr(signal, name) for name in names if hasattr(signal, name)]
    before = {one: signal.signal(one, _interrupt) for one in numbers if signal.getsignal(one) != signal.SIG_IGN}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _interrupt(number: int, _frame: FrameType | None) -> None:
    """The handler of SIGTERM and SIGHUP: raises a KeyboardInterrupt that carries the signal's number."""
    if number == _SIGHUP:  # The shell and the kernel each send one, and the second must not interrupt the clean-up.
        signal.signal(number, signal.SIG_IGN)
    raise _Signalled(number)
