"""CORS: only pages that a master of this cluster has served may use the API from a browser."""

from __future__ import annotations

import re

from aiohttp import web

from depalma.master.api.context import Api
from depalma.master.api.problems import Problem, shown

#: An address that a Content-Security-Policy can name. Others are left out, so nothing is injected into that header.
_ADDRESS = re.compile(r"[a-z0-9._-]+:\d+")
_SCHEMES = {"off": ("http",), "on": ("https",)}
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}
_PREFLIGHT = {
    "Access-Control-Allow-Headers": "Authorization, Content-Type, Depalma-Heartbeat, Depalma-Seen, Idempotency-Key",
    "Access-Control-Allow-Methods": "GET, POST, PUT, PATCH, DELETE",
    "Access-Control-Max-Age": "600",
}


def master_origins(api: Api) -> list[str]:
    """Returns the origins of all masters, as browsers write them."""
    addresses = [url.partition("://")[2].lower() for url in api.master_urls().split(",")]
    return [
        f"{scheme}://{address.removesuffix(_DEFAULT_PORTS[scheme])}"
        for scheme in _SCHEMES.get(str(api.services.config.settings.api_tls), ("http", "https"))
        for address in addresses
        if _ADDRESS.fullmatch(address)
    ]


def check(api: Api, request: web.Request) -> web.Response | None:
    """Refuses a request whose Origin is not this host or a master. Returns the response if it is a CORS preflight.

    Errors: Problem not_authorised.
    """
    if request.method == "GET" and request.path.startswith("/ui/static/"):
        return None  # these files are public, and without them the web UI could not show the refusal below
    origin = request.headers["Origin"]
    if origin.partition("://")[2] != request.headers.get("Host", "?").lower() and origin not in master_origins(api):
        raise Problem(
            "not_authorised",
            f"a page of {shown(origin)} may not use this cluster; open /ui of a master (a proxy must pass on `Host`)",
        )
    return web.Response(status=204, headers=_PREFLIGHT) if request.method == "OPTIONS" else None


def add_headers(api: Api, request: web.Request, response: web.StreamResponse) -> None:
    """Adds the CORS headers with which a page that another master has served can read the response."""
    if request.headers["Origin"] in master_origins(api):
        response.headers["Access-Control-Allow-Origin"] = request.headers["Origin"]
        response.headers["Access-Control-Expose-Headers"] = "*"
