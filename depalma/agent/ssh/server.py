"""Serves one SSH connection on the standard streams of an exec session (ADR 0052).

It asks for no credentials: only the user whom the leader has let into the task can write to its input.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import threading
from contextlib import suppress
from typing import BinaryIO, cast

import asyncssh

from depalma.agent.ssh.sessions import CHUNK_BYTES, Session, run_session
from depalma.model.attempts.in_task import JOB_IMAGE
from depalma.model.protocols.ssh import SCP_IN_BOTH, SCP_IN_HOME

#: OpenSSH would choose ChaCha20, which costs asyncssh much more for each packet.
_CIPHERS = ("aes128-gcm@openssh.com", "aes256-gcm@openssh.com")
_UNKNOWN_PLACE = (
    "warning: this path is taken to start in the task's directory, even if it began with ~/; "
    "for $HOME, use scp -O, rsync or an absolute path"
)
_TWO_PLACES = "error: scp cannot tell the task which paths start with ~/; use two commands, or scp -O"


class _Server(asyncssh.SSHServer):
    """Connects to whatever the task could. Requests to listen (`ssh -R`) are refused."""

    def begin_auth(self, username: str) -> bool:
        """Tells asyncssh that no authentication is needed: the leader has already let this user into the task."""
        return False

    def connection_requested(self, dest_host: str, dest_port: int, orig_host: str, orig_port: int) -> bool:
        """Lets asyncssh forward any TCP connection (`ssh -L`), since the task could make it too."""
        return True

    def unix_connection_requested(self, dest_path: str) -> bool:
        """Lets asyncssh forward any connection to a Unix socket, since the task could make it too."""
        return True

    def server_requested(self, listen_host: str, listen_port: int) -> bool:
        """Tells asyncssh to refuse `ssh -R` for a TCP port, which would listen on a shared host."""
        return _refuse_to_listen()

    def unix_server_requested(self, listen_path: str) -> bool:
        """Tells asyncssh to refuse `ssh -R` for a Unix socket, which would listen on a shared host."""
        return _refuse_to_listen()


def _refuse_to_listen() -> bool:
    # ssh says so itself only at a level of logging that our entry turns off.
    with suppress(OSError):  # The connection has ended.
        os.write(sys.stderr.fileno(), b"warning: ssh -R is refused, because it would listen on a shared host\r\n")
    return False


class _Files(asyncssh.SFTPServer):
    """Serves sftp, and scp, whose relative paths start where `scp_place` says."""

    def __init__(self, channel: asyncssh.SSHServerChannel[bytes], scp_place: str) -> None:
        super().__init__(channel)
        self._home = os.fsencode(os.environ["HOME"])
        self._scp_place = scp_place
        self._owes_warning = not scp_place

    def map_path(self, path: bytes) -> bytes:
        """Resolves a relative path of scp, which may have begun with `~/` or be meant from the task's directory.

        The client strips `~/`, so `_scp_place` has to say which. If it cannot, the user gets a warning or an error.
        """
        if os.path.isabs(path):
            return path
        if self._scp_place == SCP_IN_HOME:
            return os.path.join(self._home, path)
        if self._scp_place == SCP_IN_BOTH and self._has_two_places():
            self.channel.write_stderr(f"{_TWO_PLACES}\n".encode())
            raise asyncssh.SFTPFailure(_TWO_PLACES)
        if self._owes_warning and self._has_two_places():
            self._owes_warning = False
            self.channel.write_stderr(f"{_UNKNOWN_PLACE}\n".encode())
        return path

    def _has_two_places(self) -> bool:
        """Returns whether the home is not the working directory, so that a relative path of scp is ambiguous."""
        return os.path.realpath(self._home) != os.getcwdb()

    def realpath(self, path: bytes) -> bytes:
        self._owes_warning = False  # sftp begins by asking where it is, and scp never does.
        return os.path.realpath(self.map_path(path))

    def write(self, file_obj: object, offset: int, data: bytes) -> int:
        """Writes all of `data` or raises. asyncssh would report success for the part that fits on a full disk."""
        file, rest = cast(BinaryIO, file_obj), memoryview(data)
        file.seek(offset)
        while rest:
            rest = rest[file.write(rest) :]
        return len(data)

    def exit(self) -> None:
        self.channel.exit(0)  # Without an exit status, scp takes a complete copy for a failure.


async def _serve(sock: socket.socket, scp_place: str) -> None:
    """Serves one SSH connection on a socket until it closes.

    `scp_place` says where the relative paths of scp start, and holds only for the connection's first session.
    """
    places = iter([scp_place])  # Later sessions are those of other programs, which share the connection.

    async def run(session: Session) -> None:
        next(places, "")
        await run_session(session)

    connection = await asyncssh.run_server(
        sock,
        server_factory=_Server,
        server_host_keys=[asyncssh.generate_private_key("ssh-ed25519")],
        encryption_algs=_CIPHERS,
        process_factory=run,
        sftp_factory=lambda channel: _Files(channel, next(places, "")),
        encoding=None,
        line_editor=False,
        agent_forwarding=False,  # Other users' tasks may run under the same account, and could use the keys.
        gss_host=None,  # The default asks DNS for the host's name.
    )
    await connection.wait_closed()


def _pass_input(sock: socket.socket) -> None:
    """Copies this process's stdin, which has the SSH client's bytes, to the server's socket. Runs in a thread."""
    with suppress(OSError):  # The connection has ended.
        while data := os.read(sys.stdin.fileno(), CHUNK_BYTES):
            sock.sendall(data)
        sock.shutdown(socket.SHUT_WR)


def _pass_output(sock: socket.socket) -> None:
    """Copies what the SSH server sends to this process's stdout, and so to the client. Runs in a thread."""
    with suppress(OSError):  # The connection has ended.
        while data := sock.recv(CHUNK_BYTES):
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()


def _ensure_home() -> None:
    """Makes the scratch directory HOME if that is not writable: editors install their server in the home."""
    home = os.environ.get("HOME", "")
    if JOB_IMAGE in os.environ:  # An image may name a home without having it.
        with suppress(OSError):
            os.makedirs(home)
    if not os.access(home, os.W_OK | os.X_OK):
        os.environ["HOME"] = os.environ["DEPALMA_SCRATCH"]


def main(scp_place: str) -> None:
    """Runs until the client leaves. The monitor then ends all that the connection has started."""
    _ensure_home()
    ours, servers = socket.socketpair()  # asyncssh needs a socket, and the standard streams are pipes.
    output = threading.Thread(target=_pass_output, args=(ours,))
    output.start()
    threading.Thread(target=_pass_input, args=(ours,), daemon=True).start()
    try:
        with servers:
            asyncio.run(_serve(servers, scp_place))
    except (asyncssh.Error, OSError) as error:
        sys.exit(f"the SSH connection to the task failed: {error}")
    finally:
        output.join()
