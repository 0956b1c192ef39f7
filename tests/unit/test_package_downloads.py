"""Downloads from servers that redirect, ask for logins, are busy, or break connections."""

from __future__ import annotations

import base64
import hashlib
import random
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from depalma.client.project.credentials import Credentials, with_login
from depalma.files.package_downloads import download
from depalma.files.package_files import Unreachable, package_file

CONTENTS = random.Random(1).randbytes(3000)
WHOLE = 200, {}, CONTENTS
CUT = 200, {"Content-Length": len(CONTENTS)}, CONTENTS[:1000]


@contextmanager
def answering(*answers: tuple[int, dict, bytes]) -> Iterator[tuple[str, list]]:
    """Yields the URL of a server that gives these answers and repeats the last, and the headers that it has got."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, headers, body = answers[min(len(requests), len(answers) - 1)]
            requests.append(self.headers)
            self.send_response_only(status)
            for name, value in ({"Content-Length": len(body)} | headers).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def fetch(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("NETRC", raising=False)

    def fetch(url: str, *indexes: str) -> None:
        file = package_file(f"{url}/a.whl", hashlib.sha256(CONTENTS).hexdigest())
        download([file], tmp_path, Credentials([], indexes).headers_for)
        assert (tmp_path / "a.whl").read_bytes() == CONTENTS
        (tmp_path / "a.whl").unlink()

    return fetch


def logins(requests: list, header: str = "Authorization") -> list[str]:
    return [base64.b64decode(one.get(header, "").removeprefix("Basic ")).decode() for one in requests]


def test_a_login_follows_a_redirect_only_on_its_own_server(fetch):
    with answering(WHOLE) as (storage, at_storage):
        redirects = (302, {"Location": "/moved"}, b""), (307, {"Location": storage}, b"")
        with answering(*redirects) as (index, at_index):
            fetch(index, with_login(index, "ann", "p@ss/:"))
    assert (logins(at_index), logins(at_storage)) == (["ann:p@ss/:"] * 2, [""])


def test_two_indexes_on_one_server_have_their_own_logins(fetch):
    with answering(WHOLE) as (url, requests):
        indexes = [with_login(f"{url}/projects/{number}/simple", "token", number) for number in ("1", "12")]
        for number in ("1", "12"):
            fetch(f"{url}/projects/{number}/files", *indexes)
    assert logins(requests) == ["token:1", "token:12"]


def test_a_netrc_that_others_can_read_is_used(fetch, tmp_path):
    (tmp_path / ".netrc").write_text("machine 127.0.0.1 login ann password sesame\n")
    (tmp_path / ".netrc").chmod(0o644)
    with answering(WHOLE) as (url, requests):
        fetch(url)
    assert logins(requests) == ["ann:sesame"]


def test_a_busy_server_gets_the_pause_that_it_asks_for(fetch):
    with answering((429, {"Retry-After": 1}, b""), WHOLE) as (url, _):
        began = time.monotonic()
        fetch(url)
        assert time.monotonic() - began >= 1


@pytest.mark.parametrize("second", [(206, {}, CONTENTS[1000:]), WHOLE], ids=["with ranges", "without ranges"])
def test_a_broken_download_is_resumed(second, fetch):
    with answering(CUT, second) as (url, requests):
        fetch(url)
    assert [one["Range"] for one in requests] == [None, "bytes=1000-"]


@pytest.mark.parametrize(("answer", "words"), [(CUT, "keeps ending"), ((302, {"Location": "/"}, b""), "HTTP 302")])
def test_a_server_that_never_delivers_is_given_up(answer, words, fetch):
    with answering(answer) as (url, _), pytest.raises(Unreachable, match=words):
        fetch(url)


def test_a_proxy_is_used_unless_the_server_is_exempt(fetch, monkeypatch):
    with answering(WHOLE) as (proxy, at_proxy), answering(WHOLE) as (url, at_server):
        monkeypatch.setenv("http_proxy", with_login(proxy, "ann", "p@ss"))
        for exempt in ("", "127.0.0.1"):
            monkeypatch.setenv("no_proxy", exempt)
            fetch(url)
    assert logins(at_proxy + at_server, "Proxy-Authorization") == ["ann:p@ss", ""]
