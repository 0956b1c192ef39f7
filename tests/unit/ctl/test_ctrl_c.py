"""Ctrl-C ends `depalmactl` with 130, also where `threading` turns it into an error about a lock."""

from __future__ import annotations

import threading

import pytest
from click.testing import CliRunner

from depalma.ctl.command import Root


@pytest.mark.parametrize(("cause", "code"), [(KeyboardInterrupt, 130), (ValueError, 1)])
def test_an_error_about_a_lock_is_taken_for_what_caused_it(cause, code):
    root = Root(sections={})

    @root.command()
    def wait():
        with threading.Condition(lock := threading.Lock()):
            lock.release()  # as its `wait` does
            raise cause

    root.get_command = lambda _context, _name: wait
    assert CliRunner().invoke(root, ["wait"]).exit_code == code
