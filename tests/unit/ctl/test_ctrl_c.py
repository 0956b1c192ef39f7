"""Ctrl-C ends `depalmactl` with 130, also where `threading` turns it into an error about a lock."""

from __future__ import annotations

import threading

import pytest
from click.testing import CliRunner

from depalma.ctl import interruptions
from depalma.ctl.command import Root
from depalma.ctl.session import CliSession


def interrupt_a_lock(cause=KeyboardInterrupt):
    with threading.Condition(lock := threading.Lock()):
        lock.release()  # as its `wait` does
        raise cause


@pytest.mark.parametrize(("cause", "code"), [(KeyboardInterrupt, 130), (ValueError, 1)])
def test_an_error_about_a_lock_is_taken_for_what_caused_it(cause, code):
    root = Root(sections={})

    @root.command()
    def wait():
        interrupt_a_lock(cause)

    root.get_command = lambda _context, _name: wait
    assert CliRunner().invoke(root, ["wait"]).exit_code == code


def test_a_command_that_stands_for_its_job_cancels_it(monkeypatch):
    cancelled = []
    monkeypatch.setattr(interruptions, "_cancel", lambda _session, job: cancelled.append(job))
    with pytest.raises(SystemExit, match="130"), interruptions.attending(CliSession(), 7):
        interrupt_a_lock()
    assert cancelled == [7]


def test_a_command_that_looks_on_says_that_the_job_goes_on(capsys):
    with pytest.raises(SystemExit, match="130"), interruptions.watching([7]):
        interrupt_a_lock()
    assert "job 7 continues" in capsys.readouterr().err
