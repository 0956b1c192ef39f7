"""Requests to the remote helper, and finding its reply."""

from __future__ import annotations

from pathlib import Path

import pytest

from depalma.deploy import release_upload
from depalma.deploy.messages import REPLY_MARK, DaemonReport, HelperReply, decode_reply, encode
from depalma.deploy.release_upload import RemotePython
from depalma.deploy.ssh import Ssh


def test_an_answer_is_found_among_what_login_scripts_print() -> None:
    answer = HelperReply(
        version="1", python="3.11", reports=(DaemonReport(role="agent", id="h1", running=True, pid=7),)
    )
    output = b"Welcome!\nno newline at the end\n" + REPLY_MARK.encode() + encode(answer) + b"\nbye\n"

    assert decode_reply(output, HelperReply) == answer
    assert decode_reply(b"Welcome!\n", HelperReply) is None


def test_the_python_of_a_machine_may_have_spaces_in_its_path() -> None:
    output = b"hello\ndepalma-python cpython-312 linux-x86_64 /opt/a b/bin/python3\n"

    assert RemotePython.read(output) == RemotePython("cpython-312", "linux-x86_64", "/opt/a b/bin/python3")
    assert RemotePython.read(b"depalma-python oops\n") is None


def test_scripts_pass_every_login_shell_unchanged(tmp_path: Path) -> None:
    for script in (release_upload.KEEPER, release_upload._INSTALL):
        assert not set(script) & set("'\\!\n")
    with pytest.raises(ValueError, match="login shell"):
        Ssh("host", tmp_path).run("echo 'x'")
