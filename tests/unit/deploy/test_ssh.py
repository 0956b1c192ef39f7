"""What the real `ssh` says when it cannot connect."""

from __future__ import annotations

import shutil

import pytest

from depalma.deploy.ssh import ControlSockets, HostFailed, Ssh


@pytest.mark.skipif(shutil.which("ssh") is None, reason="there is no ssh")
def test_the_words_of_a_failing_jump_host_are_shown() -> None:
    jump = "ProxyCommand=sh -c 'echo gate: Permission denied >&2'"
    with ControlSockets() as sockets, pytest.raises(HostFailed, match="gate: Permission denied"):
        Ssh("ws1", sockets, ["-F", "/dev/null", "-o", jump]).run("true")
