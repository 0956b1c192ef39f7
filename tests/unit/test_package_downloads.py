"""Downloads from servers that redirect, ask for logins, are busy, or break connections."""

from __future__ import annotations

import base64
import hashlib
import random
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import trustme

from depalma.client.project.credentials import Credentials, with_login
from depalma.common.files import http_downloads
from depalma.common.files.package_downloads import download
from depalma.common.files.package_files import Unreachable, package_file
from tests.support.authorities import home_made_authority

CONTENTS = random.Random(1).randbytes(3000)
WHOLE = 200, {}, CONTENTS
CUT = 200, {"Content-Length": len(CONTENTS)}, CONTENTS[:1000]


@contextmanager
def answering(*answers: tuple[int, dict, bytes], authority: trustme.CA | None = None) -> Iterator[tuple[str, list]]:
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
        if authority:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            authority.issue_cert("127.0.0.1").configure_cert(context)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"{'https' if authority else 'http'}://127.0.0.1:{server.server_port}", requests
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


@pytest.fixture
def pauses(monkeypatch):
    """The seconds of each pause, which takes no time."""
    made = []
    monkeypatch.setattr(http_downloads, "sleep", made.append)
    monkeypatch.setattr(http_downloads, "_JITTER", 0)
    return made


def logins(requests: list, header: str = "Authorization") -> list[str]:
    return [base64.b64decode(one.get(header, "").removeprefix("Basic ")).decode() for one in requests]


def test_a_login_follows_a_redirect_only_on_its_own_server(fetch):
    with answering(WHOLE) as (storage, at_storage):
        redirects = (302, {"Location": "/moved"}, b""), (307, {"Location": storage}, b"")
        with answering(*redirects) as (index, at_index):
            fetch(index, with_login(index, "ann", "p@ss/:"))
    assert (logins(at_index), logins(at_storage)) == (["ann:p@ss/:"] * 2, [""])


def test_an_insecure_host_does_not_cover_the_server_to_which_it_redirects():
    with (
        answering(WHOLE, authority=trustme.CA()) as (storage, at_storage),
        answering((307, {"Location": storage}, b""), authority=trustme.CA()) as (index, at_index),
        pytest.raises(http_downloads.CertificateRejected),
    ):
        http_downloads.Session(insecure_hosts=[index]).request("GET", index, lambda _: {})
    assert (len(at_index), len(at_storage)) == (1, 0)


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
def test_a_server_that_never_delivers_is_given_up(answer, words, fetch, pauses):
    with answering(answer) as (url, _), pytest.raises(Unreachable, match=words):
        fetch(url)


def test_a_proxy_is_used_unless_the_server_is_exempt(fetch, monkeypatch):
    with answering(WHOLE) as (proxy, at_proxy), answering(WHOLE) as (url, at_server):
        monkeypatch.setenv("http_proxy", with_login(proxy, "ann", "p@ss"))
        for exempt in ("", "127.0.0.1"):
            monkeypatch.setenv("no_proxy", exempt)
            fetch(url)
    assert logins(at_proxy + at_server, "Proxy-Authorization") == ["ann:p@ss", ""]


@pytest.mark.parametrize(
    ("retry_after", "expected"), [("soon", [0, 1, 2, 4, 8, 16, 32]), (10, [10] * 5 + [16, 32]), (3600, [])]
)
def test_pauses_grow_and_end(retry_after, expected, fetch, pauses):
    with answering((429, {"Retry-After": retry_after}, b"")) as (url, _), pytest.raises(Unreachable, match="429"):
        fetch(url)
    assert pauses == expected


def test_a_retry_waits_for_a_date_and_asks_for_a_new_redirect(fetch, pauses):
    busy = 503, {"Retry-After": formatdate(time.time() + 100, usegmt=True)}, b""
    with answering(busy, WHOLE) as (storage, _), answering((307, {"Location": storage}, b"")) as (index, at_index):
        fetch(index)
    assert len(at_index) == 2
    assert 0 < pauses[0] <= 100


def test_a_file_without_a_hash_is_not_joined_from_two_versions(tmp_path):
    with answering(CUT, (200, {}, b"new")) as (url, requests):
        download([package_file(f"{url}/a.whl", "")], tmp_path)
    assert ((tmp_path / "a.whl").read_bytes(), requests[1]["Range"]) == (b"new", None)


@pytest.mark.parametrize("location", ["file:///a.whl", "http://[", "http://127.0.0.1:99999/"])
def test_a_redirect_to_no_web_address_is_explained(location, fetch):
    with answering((302, {"Location": location}, b"")) as (url, _), pytest.raises(Unreachable, match="the address"):
        fetch(url)


@pytest.mark.parametrize(
    ("entry", "exempt", "not_exempt"),
    [
        ("lab.example", "a.lab.example", "slab.example"),
        ("*.Lab.example", "a.lab.example:5000", "slab.example"),
        ("*.lab.example:5000", "a.lab.example:5000", "a.lab.example"),
        ("lab.example:443", "lab.example", "lab.example:5000"),
        ("192.0.2.0/25", "192.0.2.7:5000", "192.0.2.200"),
        ("2001:db8::1", "[2001:db8::1]", "[2001:db8::2]"),
    ],
)
def test_the_forms_of_no_proxy(entry, exempt, not_exempt, monkeypatch):
    monkeypatch.setenv("no_proxy", f"other.example, {entry}")
    assert [http_downloads.is_exempt_from_proxy(f"https://{host}/") for host in (exempt, not_exempt)] == [True, False]


def test_the_password_of_a_proxy_may_be_unescaped_and_is_never_shown(fetch, monkeypatch):
    monkeypatch.setenv("no_proxy", "")
    with answering(WHOLE) as (url, requests):
        monkeypatch.setenv("http_proxy", url.replace("http://", "ann:a#b/€@"))
        fetch(url)
        assert logins(requests, "Proxy-Authorization") == ["ann:a#b/€"]
        monkeypatch.setenv("http_proxy", "http://ann:sesame@127.0.0.1:port")
        with pytest.raises(Unreachable, match=r"downloaded: HTTP_PROXY is not the URL of an HTTP proxy$"):
            fetch(url)


@pytest.mark.parametrize("kind", ["home-made", "intermediate"])
def test_every_python_accepts_the_authorities_that_docker_accepts(kind, fetch, pauses, tmp_path, monkeypatch):
    authority = home_made_authority() if kind == "home-made" else trustme.CA().create_child_ca()
    authority.cert_pem.write_to_path(tmp_path / "ca.crt")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.crt"))
    monkeypatch.setattr(http_downloads, "_shared_tls_context", http_downloads._new_tls_context)
    with answering(WHOLE, authority=authority) as (url, _):
        fetch(url)
        monkeypatch.setenv("no_proxy", "")
        monkeypatch.setenv("https_proxy", "")
        monkeypatch.setenv("http_proxy", url)  # The same authorities count for a proxy that is reached over TLS.
        fetch(url.replace("https", "http"))
        with pytest.raises(Unreachable, match="certificate verify failed"):
            fetch(url.replace("127.0.0.1", "localhost"))
    with answering(WHOLE, authority=trustme.CA()) as (url, _), pytest.raises(Unreachable, match="verify failed"):
        fetch(url)
    assert pauses == []
