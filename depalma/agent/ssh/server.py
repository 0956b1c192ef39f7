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

import asyncssh

from depalma.agent.ssh.sessions import CHUNK_BYTES, run_session

#: OpenSSH would choose ChaCha20, which costs asyncssh much more for each packet.
_CIPHERS = ("aes128-gcm@openssh.com", "aes256-gcm@openssh.com")


class _Server(asyncssh.SSHServer):
    """Connects to whatever the task could. Requests to listen (`ssh -R`) are refused, as they are by default."""

    def begin_auth(self, username: str) -> bool:
        return False

    def connection_requested(self, dest_host: str, dest_port: int, orig_host: str, orig_port: int) -> bool:
        return True

    def unix_connection_requested(self, dest_path: str) -> bool:
        return True


class _Files(asyncssh.SFTPServer):
    def exit(self) -> None:
        self.channel.exit(0)  # Without an exit status, scp takes a complete copy for a failure.


async def _serve(sock: socket.socket) -> None:
    connection = await asyncssh.run_server(
        sock,
        server_factory=_Server,
        server_host_keys=[asyncssh.generate_private_key("ssh-ed25519")],
        encryption_algs=_CIPHERS,
        process_factory=run_session,
        sftp_factory=_Files,
        encoding=None,
        line_editor=False,
        agent_forwarding=False,  # Other users' tasks may run under the same account, and could use the keys.
        gss_host=None,  # The default asks DNS for the host's name.
    )
    await connection.wait_closed()


def _pass_input(sock: socket.socket) -> None:
    with suppress(OSError):  # The connection has ended.
        while data := os.read(sys.stdin.fileno(), CHUNK_BYTES):
            sock.sendall(data)
        sock.shutdown(socket.SHUT_WR)


def _pass_output(sock: socket.socket) -> None:
    with suppress(OSError):  # The connection has ended.
        while data := sock.recv(CHUNK_BYTES):
            sys.stdout.buffer.write(data)
            sys.stdout.buffer.flush()


def _ensure_home() -> None:
    """Editors install their server in the home directory, which a service account may lack."""
    if not os.access(os.environ.get("HOME", ""), os.W_OK | os.X_OK):
        os.environ["HOME"] = os.environ["DEPALMA_SCRATCH"]


def main() -> None:
    """Runs until the client leaves. The monitor then ends all that the connection has started."""
    _ensure_home()
    ours, servers = socket.socketpair()  # asyncssh needs a socket, and the standard streams are pipes.
    output = threading.Thread(target=_pass_output, args=(ours,))
    output.start()
    threading.Thread(target=_pass_input, args=(ours,), daemon=True).start()
    try:
        with servers:
            asyncio.run(_serve(servers))
    except (asyncssh.Error, OSError) as error:
        sys.exit(f"the SSH connection to the task failed: {error}")
    finally:
        output.join()
