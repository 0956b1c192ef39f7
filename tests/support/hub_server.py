"""A server on loopback that answers as the Hugging Face Hub does, and counts downloads."""

from __future__ import annotations

import hashlib
import json
import re
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

#: This made-up token opens the gated repositories.
TOKEN = "hf_madeUpForTheTestsOfGatedModels"
_LFS_FROM_BYTES = 1_000_000
_REPOSITORY = r"(?P<id>(datasets/)?[^/]+/[^/]+)"
_API = re.compile(rf"/api/(models/)?{_REPOSITORY}/(?P<what>revision|tree)/(?P<revision>[^/]+)")
_FILE = re.compile(rf"/{_REPOSITORY}/(?P<what>resolve)/(?P<revision>[^/]+)/(?P<file>.+)")


class Hub(ThreadingHTTPServer):
    """Repositories are named `ORG/NAME` or `datasets/ORG/NAME`."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.revisions: dict[str, dict[str, str]] = {}  #: by repository, the commit of each revision
        self.commits: dict[str, dict[str, bytes]] = {}
        self.gated: set[str] = set()
        self.downloads: Counter[tuple[str, str]] = Counter()  #: by repository and file
        self.halfway: Callable[[str], None] = lambda file: None  #: is called in the middle of each download

    def push(self, repository: str, files: dict[str, bytes], *tags: str) -> str:
        """Makes these files the main branch, and returns the commit."""
        commit = hashlib.sha1(b"%d" % len(self.commits)).hexdigest()
        self.commits[commit] = files
        self.revisions.setdefault(repository, {}).update(dict.fromkeys(("main", commit, *tags), commit))
        return commit


def _hash_of(data: bytes) -> str:
    if len(data) >= _LFS_FROM_BYTES:
        return hashlib.sha256(data).hexdigest()
    return hashlib.sha1(b"blob %d\0%b" % (len(data), data)).hexdigest()


def _entry(name: str, data: bytes, *, is_masked: bool) -> dict[str, object]:
    entry = {"type": "file", "path": name, "size": len(data), "oid": _hash_of(data)}
    if len(data) >= _LFS_FROM_BYTES:  # Git itself has only a pointer to such a file.
        shown = "*" * 64 if is_masked else entry["oid"]
        entry |= {"oid": _hash_of(b"pointer"), "lfs": {"oid": shown, "size": len(data), "pointerSize": 7}}
    return entry


class _Handler(BaseHTTPRequestHandler):
    server: Hub

    def do_GET(self) -> None:
        hub, path = self.server, urlsplit(self.path).path
        asked = _API.fullmatch(path) or _FILE.fullmatch(path)
        is_barred = bool(asked and asked["id"] in hub.gated and self.headers["Authorization"] != f"Bearer {TOKEN}")
        if asked is None or asked["id"] not in hub.revisions:
            self._refuse(404, "RepoNotFound")
        elif not (commit := hub.revisions[asked["id"]].get(unquote(asked["revision"]))):
            self._refuse(404, "RevisionNotFound")
        elif asked["what"] == "revision":
            gated = asked["id"] in hub.gated and "manual"
            self._send_json({"id": asked["id"], "sha": commit, "private": False, "gated": gated})
        elif asked["what"] == "tree":
            self._send_json([_entry(*file, is_masked=is_barred) for file in hub.commits[commit].items()])
        elif is_barred:
            self._refuse(401, "GatedRepo")
        else:
            self._send_file(asked["id"], commit, unquote(asked["file"]))

    do_HEAD = do_GET

    def _send_file(self, repository: str, commit: str, name: str) -> None:
        data = self.server.commits[commit][name]
        self._begin(200, len(data), {"ETag": f'"{_hash_of(data)}"', "X-Repo-Commit": commit})
        if self.command == "GET":
            self.server.downloads[repository, name] += 1
            self.wfile.write(data[: len(data) // 2])
            self.server.halfway(name)
            self.wfile.write(data[len(data) // 2 :])

    def _send_json(self, value: object) -> None:
        body = json.dumps(value).encode()
        self._begin(200, len(body), {"Content-Type": "application/json"})
        self.wfile.write(body)

    def _refuse(self, status: int, code: str) -> None:
        self._begin(status, 0, {"X-Error-Code": code})

    def _begin(self, status: int, size_bytes: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(size_bytes)}).items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


@contextmanager
def running_hub() -> Iterator[Hub]:
    """Serves a hub without repositories."""
    with Hub() as hub:
        thread = threading.Thread(target=hub.serve_forever)
        thread.start()
        try:
            yield hub
        finally:
            hub.shutdown()
            thread.join()
