"""/ui: the files of the web UI, compressed, under a content policy that lets nothing else run."""

from __future__ import annotations

import gzip
import hashlib
import json
import re
from functools import cache
from pathlib import Path
from typing import NamedTuple

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.origins import master_origins
from depalma.master.api.problems import Problem, shown
from depalma.master.api.route import Mode, Permission, Route
from depalma.model.jobs import OPTIONS
from depalma.model.options import GROUPS
from depalma.model.task_states import STATES

STATIC = Path(__file__).with_name("static")
_NAME = re.compile(r"(?:\w[\w.-]*/)*\w[\w.-]*", re.ASCII)
_MAX_DEPTH = 20
_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".json": "application/json",
    ".png": "image/png",
    ".svg": "image/svg+xml",
}
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; worker-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; "
    "trusted-types depalma; connect-src 'self'"
)


class _File(NamedTuple):
    changed_ns: int
    plain: bytes
    compressed: bytes
    etag: str


_files: dict[Path, _File] = {}


async def page(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns a file below /ui/static. Any other path gets index.html, whose script picks the view from the address."""
    path = request.match_info["page"]
    name = path.removeprefix("static/") if path.startswith("static/") else "index.html"
    # The file is not read in a thread: beside a busy event loop, each system call there would wait milliseconds for the
    # GIL.
    file = _read(STATIC / name) if _NAME.fullmatch(name) else None
    if file is None:
        raise Problem("not_found", f"the web UI has no file {shown(name)}")
    if name == "index.html":
        file = _with_relative_links(file, depth=request.rel_url.raw_path.removeprefix("/ui/").count("/"))
    # When its own master dies, the web UI goes on with another.
    others = "".join(f" {origin} ws{origin.removeprefix('http')}" for origin in master_origins(api))
    headers = {
        "Cache-Control": "no-cache",
        "Content-Security-Policy": _POLICY + others,
        "Cross-Origin-Resource-Policy": "same-origin",
        "ETag": file.etag,
        "Referrer-Policy": "same-origin",
        "Vary": "Accept-Encoding",
    }
    if file.etag in request.headers.get("If-None-Match", ""):
        return web.Response(status=304, headers=headers)
    headers["Content-Type"] = _TYPES.get(Path(name).suffix, "text/plain; charset=utf-8")
    if "gzip" in request.headers.get("Accept-Encoding", ""):
        return web.Response(body=file.compressed, headers={**headers, "Content-Encoding": "gzip"})
    return web.Response(body=file.plain, headers=headers)


def _read(path: Path) -> _File | None:
    """Returns a static file from a cache that follows its modification time; None if it cannot be read."""
    if path in GENERATED:
        return GENERATED[path]()
    try:
        changed_ns = path.stat().st_mtime_ns
        if path not in _files or _files[path].changed_ns != changed_ns:
            _files[path] = _packed(changed_ns, path.read_bytes())
    except OSError:
        return None
    return _files[path]


@cache
def _option_table() -> _File:
    """Returns a generated JavaScript module with the job options that forms offer, in the order of the help."""
    rows = [
        {"name": max(one.flags, key=len)[2:], "key": one.field, "kind": one.kind, "label": one.label,
         "placeholder": one.form, "unset": one.default, "changeable": one.changeable}
        for group in GROUPS for one in OPTIONS.values() if one.group == group and one.form is not None
    ]  # fmt: skip
    return _module(rows)


@cache
def _state_table() -> _File:
    """Returns a generated JavaScript module with the table of the states of tasks and jobs."""
    return _module({state: row._asdict() for state, row in STATES.items()})


#: The modules that are no files.
GENERATED = {STATIC / "option-table.js": _option_table, STATIC / "state-table.js": _state_table}


def _module(value: object) -> _File:
    """Returns a JavaScript module whose default export is this value."""
    return _packed(0, f"export default {json.dumps(value)};\n".encode())


def _packed(changed_ns: int, data: bytes) -> _File:
    """Returns a static file as it is cached: its bytes, their gzip form and an ETag."""
    etag = f'W/"{hashlib.sha256(data).hexdigest()[:20]}"'
    return _File(changed_ns, data, gzip.compress(data, mtime=0), etag)


def _with_relative_links(index: _File, depth: int) -> _File:
    """Returns index.html with its links made relative to an address `depth` directories below /ui.

    Absolute links would break behind a proxy that puts a path of its own before /ui.
    """
    if depth > _MAX_DEPTH:
        raise Problem("not_found", "the web UI has no view at so long an address")
    return _packed(index.changed_ns, index.plain.replace(b'"/ui/static/', b'"' + b"../" * depth + b"static/"))


async def to_page(api: Api, request: web.Request) -> web.StreamResponse:
    """Sends a browser to the web UI. The address is relative, to keep the path of a proxy."""
    return web.Response(status=302, headers={"Location": "ui/"})


ROUTES = (
    Route("GET", "/", Permission.ANYBODY, to_page, Mode.LOCAL, "Go to the web UI", status=302),
    Route("GET", "/ui", Permission.ANYBODY, to_page, Mode.LOCAL, "Go to the web UI", status=302),
    Route("GET", "/ui/{page}", Permission.ANYBODY, page, Mode.LOCAL, "The web UI and its files", media="text/html",
          catch_all=True),
)  # fmt: skip
