"""An asyncio transport whose socket, with its TLS session, can be lent to another thread (docs/adr/0051)."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections import deque
from collections.abc import AsyncIterator, Callable
from typing import Any, TypeVar

T = TypeVar("T")

#: The most that is read, or written, before other connections get a turn.
READ_BYTES, WRITE_BYTES = 64 * 1024, 1024 * 1024
#: The protocol is asked to stop writing above the first, and to go on at the second. They are asyncio's.
_HIGH_BYTES, _LOW_BYTES = 64 * 1024, 16 * 1024
#: TLS gives one record at a time.
_RECORD_BYTES = 16 * 1024
_NOT_NOW = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class SocketTransport(asyncio.Transport):
    """Serves a non-blocking socket, after its TLS handshake if it has one. A `borrowed` socket is left open."""

    def __init__(self, sock: socket.socket, make: Callable[[], asyncio.Protocol], *, borrowed: bool = False) -> None:
        """Errors: OSError if the connection has ended."""
        extra = {"socket": sock, "sockname": sock.getsockname(), "peername": sock.getpeername()}
        if isinstance(sock, ssl.SSLSocket):
            extra.update(sslcontext=sock.context, peercert=sock.getpeercert())
        super().__init__(extra)
        self._loop = asyncio.get_running_loop()
        self._socket = sock
        self._make = make
        self._protocol = make()
        self._is_borrowed = borrowed
        self._unsent: deque[memoryview] = deque()
        self._unsent_bytes = 0
        self._flushed = asyncio.Event()
        self._is_reading_paused = self._is_writing_paused = self._is_lent = self._is_closing = self._has_ended = False
        self._protocol.connection_made(self)
        self._watch_reading()

    @contextlib.asynccontextmanager
    async def lent(self) -> AsyncIterator[socket.socket]:
        """Leaves the socket alone for a while, once all that was written has been sent. Errors: ConnectionError.

        If the transport is closed meanwhile, the borrower sees a broken connection.
        """
        await self.flush()
        if self._is_closing:
            raise ConnectionResetError("the connection has ended")
        self._is_lent = True
        self._watch_reading()
        try:
            yield self._socket
        finally:
            self._is_lent = False
            self._watch_reading()
            if self._has_ended:
                self._socket.close()

    def restart(self, make: Callable[[], asyncio.Protocol] | None = None) -> None:
        """Passes the socket to a new transport and protocol, as if one connection had ended and another begun."""
        if self._is_closing:
            return
        unsent = b"".join(self._unsent)
        self._let_go(None)
        try:
            SocketTransport(self._socket, make or self._make).write(unsent)
        except OSError:  # it has just ended
            self._socket.close()

    # ------------------------------------------------------------ reading

    def is_reading(self) -> bool:
        """Returns whether the protocol gets what arrives."""
        return not (self._is_reading_paused or self._is_lent or self._is_closing)

    def pause_reading(self) -> None:
        """Leaves what arrives to the kernel."""
        self._is_reading_paused = True
        self._watch_reading()

    def resume_reading(self) -> None:
        """Undoes `pause_reading`."""
        if self._is_reading_paused:
            self._is_reading_paused = False
            self._watch_reading()

    def _watch_reading(self) -> None:
        if self.is_reading():
            self._loop.add_reader(self._socket.fileno(), self._read)
            if isinstance(self._socket, ssl.SSLSocket) and self._socket.pending():  # a borrower took half a record
                self._loop.call_soon(self._read)
        elif not self._has_ended:
            self._loop.remove_reader(self._socket.fileno())

    def _read(self) -> None:
        if not self.is_reading():
            return
        pieces, size_bytes, failure = [], 0, None
        is_tls = isinstance(self._socket, ssl.SSLSocket)
        try:
            while size_bytes < READ_BYTES:
                pieces.append(piece := self._socket.recv(_RECORD_BYTES if is_tls else READ_BYTES))
                size_bytes += len(piece)
                if not (piece and is_tls):
                    break
        except _NOT_NOW:
            pass
        except OSError as error:
            failure = error
        if size_bytes:
            self._protocol.data_received(b"".join(pieces))
        if failure is not None:
            self._end(broken(failure))
        elif pieces and not pieces[-1]:
            self._protocol.eof_received()
            self.close()

    # ------------------------------------------------------------ writing

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Sends what the socket takes now, and the rest later."""
        if self._is_closing or not data:
            return
        assert not self._is_lent
        self._unsent.append(memoryview(bytes(data)))
        self._unsent_bytes += len(self._unsent[-1])
        if len(self._unsent) == 1:
            self._send()
            if self._unsent:
                self._loop.add_writer(self._socket.fileno(), self._send_more)
        if self._unsent_bytes > _HIGH_BYTES and not self._is_writing_paused:
            self._is_writing_paused = True
            self._protocol.pause_writing()

    def get_write_buffer_size(self) -> int:
        """Returns how many bytes wait to be sent."""
        return self._unsent_bytes

    async def flush(self) -> None:
        """Returns when the kernel has all that was written, or the connection has ended."""
        while self._unsent:
            self._flushed.clear()
            await self._flushed.wait()

    def _send(self) -> None:
        enough_bytes = max(0, self._unsent_bytes - WRITE_BYTES)
        try:
            while self._unsent_bytes > enough_bytes:
                # After "not now", TLS has to be offered the same bytes again.
                sent_bytes = self._socket.send(self._unsent[0][:WRITE_BYTES])
                self._unsent_bytes -= sent_bytes
                if rest := self._unsent.popleft()[sent_bytes:]:
                    self._unsent.appendleft(rest)
        except _NOT_NOW:
            pass
        except OSError as error:
            self._end(broken(error))

    def _send_more(self) -> None:
        self._send()
        if self._has_ended:
            return
        if not self._unsent:
            self._loop.remove_writer(self._socket.fileno())
            self._flushed.set()
        if self._is_writing_paused and self._unsent_bytes <= _LOW_BYTES:
            self._is_writing_paused = False
            self._protocol.resume_writing()
        if self._is_closing:
            self.close()

    # ------------------------------------------------------------ ending

    def is_closing(self) -> bool:
        """Returns whether the connection has ended, or will when all is sent."""
        return self._is_closing

    def close(self) -> None:
        """Ends the connection when all is sent."""
        self._is_closing = True
        self._watch_reading()
        if not (self._unsent or self._has_ended):
            if isinstance(self._socket, ssl.SSLSocket) and not self._is_lent:
                with contextlib.suppress(OSError):  # sends close_notify, and does not wait for the other side's
                    self._socket.unwrap()
            self._end(None)

    def abort(self) -> None:
        """Ends the connection at once."""
        self._end(None)

    def _end(self, error: ConnectionError | None) -> None:
        if self._has_ended:
            return
        self._let_go(error)
        if self._is_lent or self._is_borrowed:
            shut_down(self._socket)  # closing would free its number while the other thread may still use it
        else:
            self._socket.close()

    def _let_go(self, error: ConnectionError | None) -> None:
        self._is_closing = self._has_ended = True
        self._loop.remove_reader(self._socket.fileno())
        self._loop.remove_writer(self._socket.fileno())
        self._unsent.clear()
        self._unsent_bytes = 0
        self._flushed.set()
        self._loop.call_soon(self._protocol.connection_lost, error)


def broken(error: OSError) -> ConnectionError:
    """Returns any failure of a socket or of its TLS as the one kind that handlers expect."""
    return error if isinstance(error, ConnectionError) else ConnectionResetError(str(error))


def shut_down(sock: socket.socket) -> None:
    """Breaks a connection below its TLS, which another thread may be using."""
    with contextlib.suppress(OSError):  # it has just ended
        socket.socket.shutdown(sock, socket.SHUT_RDWR)


async def when_ready(
    sock: socket.socket, call: Callable[[], T], timeout_s: float | None = None, *, writes: bool = False
) -> T:
    """Repeats a call on a non-blocking socket until it can be done. Errors: OSError; TimeoutError for a standstill."""
    while True:
        try:
            return call()
        except _NOT_NOW as error:
            is_full = writes if isinstance(error, BlockingIOError) else isinstance(error, ssl.SSLWantWriteError)
        loop, ready = asyncio.get_running_loop(), asyncio.Event()
        watch, unwatch = (loop.add_writer, loop.remove_writer) if is_full else (loop.add_reader, loop.remove_reader)
        watch(sock.fileno(), ready.set)
        try:
            async with asyncio.timeout(timeout_s):
                await ready.wait()
        finally:
            unwatch(sock.fileno())
