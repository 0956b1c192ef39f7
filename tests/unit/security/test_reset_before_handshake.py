"""A master that is killed just after it has taken a connection leaves its client no open socket."""

import gc
import select
import socket
import struct

import pytest

from depalma.common.security.certificates import CertificateAuthority
from depalma.common.security.trust import context_from


def test_a_connection_that_is_reset_before_its_handshake_is_closed():
    context = context_from(CertificateAuthority.make("lab").certificate_pem().decode())
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as plain:
        with server.accept()[0] as accepted:
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # Closing resets it.
        poll = select.poll()
        poll.register(plain, select.POLLIN)
        poll.poll()
        with pytest.raises(ConnectionResetError):
            context.wrap_socket(plain)
    gc.collect()  # A socket that is still open warns here, which fails the test.
