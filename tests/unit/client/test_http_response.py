"""Responses are read as `http.client` reads them, however they are spelled and cut into packets."""

from __future__ import annotations

import http.client
import io
import socket
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from depalma.client.http.connections import HttpConnection
from depalma.client.http.response import BadResponse, HttpResponse


class Packets(io.RawIOBase):
    def __init__(self, data: bytes, random: Random) -> None:
        self._data, self._random = io.BytesIO(data), random

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return self._data.readinto(memoryview(buffer)[: self._random.choice([1, 3, 50, 10_000])])


def some_response(random: Random) -> tuple[str, bytes, bool]:
    """Returns the method, the response, and whether that says where it ends."""
    pick = random.choice
    method, status = pick(["GET", "POST", "HEAD"]), pick([200, 200, 201, 204, 304, 404, 503])
    pieces = [random.randbytes(random.randint(1, 300)) for _ in range(random.randrange(4))]
    headers = [(b"X-%d" % n, pick([b"", b"a: b", b"http://[::1]:7", b"\xe4"])) for n in range(random.randrange(4))]
    headers += pick([[], [(b"Connection", b"Close")], [(b"Connection", b"keep-alive")]])
    framing, body = pick(["length", "chunks", "close"]) if status not in (204, 304) else "none", b"".join(pieces)
    if framing == "length":
        headers.append((b"Content-Length", b"%d" % len(body)))
    elif framing == "chunks":
        headers.append((b"Transfer-Encoding", pick([b"chunked", b"Chunked"])))
        sizes = [b"%x", b"%X", b"%04x", b"%x;name=value", b"%x "]
        body = b"".join(pick(sizes) % len(piece) + b"\r\n" + piece + b"\r\n" for piece in pieces)
        body += b"0\r\n" + pick([b"", b"Trailer: x\r\n"]) + b"\r\n"
    lines = [b"HTTP/1.%d %d%b" % (pick([0, 1, 1]), status, pick([b"", b" ", b" Some words"]))]
    lines += [
        pick([name, name.lower(), name.upper()]) + pick([b":", b": ", b":\t "]) + value for name, value in headers
    ]
    head = pick([b"", b"HTTP/1.1 100 Continue\r\n\r\n"]) + pick([b"\r\n", b"\n"]).join([*lines, b"", b""])
    return method, head if method == "HEAD" or framing == "none" else head + body, framing != "close"


def test_it_agrees_with_the_standard_library() -> None:
    random = Random(1)
    for _ in range(1000):
        method, data, framed = some_response(random)
        sock: Any = SimpleNamespace(makefile=lambda mode, data=data: io.BytesIO(data))
        theirs = http.client.HTTPResponse(sock, method=method)
        theirs.begin()
        file = io.BufferedReader(Packets(data + b"next" * framed, random))
        ours = HttpResponse(file, method)

        assert ours.headers == {name.lower(): value for name, value in theirs.getheaders()}, data
        assert (ours.status, ours.will_close, ours.read()) == (theirs.status, theirs.will_close, theirs.read()), data
        assert file.read() == b"next" * framed


def test_a_response_that_is_cut_anywhere_is_an_error_and_a_damaged_one_raises_nothing_else() -> None:
    random = Random(2)
    for _ in range(40):
        method, data, framed = some_response(random)
        for end in range(len(data) * framed):
            with pytest.raises((BadResponse, ConnectionResetError)):
                HttpResponse(io.BytesIO(data[:end]), method).read()
            with suppress(BadResponse, ConnectionResetError):
                HttpResponse(io.BytesIO(data[:end] + random.randbytes(1) + data[end + 1 :]), method).read()


def test_early_hints_are_skipped_and_folded_lines_joined() -> None:
    data = b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\nHTTP/1.1 200 OK\r\nA: one\r\n\ttwo\r\n\r\n"

    assert HttpResponse(io.BytesIO(data), "GET").headers == {"a": "one two"}


@pytest.mark.parametrize(
    ("rest", "said"),
    [
        (b"A: b\r\n" * 200, "more than 100 headers"),
        (b"A" * 100_000, "more than 65536 bytes"),
        (b"Content-Length: -1\r\n\r\n", "no number"),
        (b"Content-Length: 99999999999999\r\n\r\nshort", "in the middle"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_limits(rest: bytes, said: str) -> None:
    with pytest.raises(BadResponse, match=said):
        HttpResponse(io.BytesIO(b"HTTP/1.1 200 OK\r\n" + rest), "GET").read()


@pytest.mark.parametrize(("path", "value"), [("/a b", ""), ("/a\r\n", ""), ("/ä", ""), ("/", "a\r\nB: c"), ("/", "\n")])
def test_what_would_be_read_as_another_request_is_not_sent(path: str, value: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        connection = HttpConnection.to(f"http://127.0.0.1:{server.getsockname()[1]}", None, timeout_s=30)
        with pytest.raises(ValueError, match=r"percent-encode|line break"):
            connection.request("GET", path, b"", {"A": value})

    assert connection.sock is None


def test_a_body_is_received_in_place_only_if_it_has_the_expected_size() -> None:
    random = Random(3)
    for _ in range(300):
        method, data, _ = some_response(random)
        body = HttpResponse(io.BytesIO(data), method).read()
        response = HttpResponse(io.BufferedReader(Packets(data, random)), method)
        target = memoryview(bytearray(max(0, len(body) + random.choice([-1, 0, 0, 1]))))
        if len(target) == len(body):
            response.read_into(target)
            assert target == body
        else:
            with pytest.raises(BadResponse):
                response.read_into(target)
