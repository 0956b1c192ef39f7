"""Requests that OpenSSH's programs never make, or that need limits of the server's own process."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import asyncssh
import pytest

from depalma.agent.ssh.command import server_command


@contextlib.asynccontextmanager
async def connected(home: Path, *wrapper: str) -> AsyncIterator[asyncssh.SSHClientConnection]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        near, (far, _) = socket.create_connection(listener.getsockname()), listener.accept()
    with far:
        argv, variables = [*wrapper, *server_command()], os.environ | {"HOME": str(home)}
        server = subprocess.Popen(argv, stdin=far, stdout=far, cwd=home, env=variables)  # noqa: ASYNC220
    with server:
        async with (
            asyncio.timeout(120),
            asyncssh.connect(sock=near, known_hosts=None, config=None, client_keys=None) as connection,
        ):
            yield connection


async def test_a_signal_arrives_after_the_end_of_the_input(tmp_path: Path) -> None:
    async with connected(tmp_path) as connection:
        process = await connection.create_process("cat; echo read; exec sleep 100")
        process.stdin.write_eof()
        assert await process.stdout.readline() == "read\n"
        process.send_signal("TERM")
        assert (await process.wait()).exit_signal[0] == "TERM"


async def test_later_steps_run_after_the_client_has_closed_the_session(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "code")
    async with connected(tmp_path) as connection:
        process = await connection.create_process("yes; seq 100000 >&2; echo $? >code")
        await process.stdout.readline()
        process.close()
        assert (await connection.run("cat code")).stdout == "0\n"


async def test_a_write_that_fits_only_in_part_is_an_error(tmp_path: Path) -> None:
    async with connected(tmp_path, "prlimit", "--fsize=1000") as connection:
        files = await connection.start_sftp_client()
        async with files.open("file", "wb") as file:
            with pytest.raises(asyncssh.SFTPFailure):
                await file.write(bytes(1500))
