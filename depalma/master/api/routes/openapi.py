"""/v1/openapi.json: generated from the route table and the types that also serve the requests."""

from __future__ import annotations

import re
from collections.abc import Sequence
from http import HTTPStatus
from typing import Any

import msgspec
from aiohttp import web

import depalma
from depalma.master.api.context import Api
from depalma.master.api.previews import PREVIEW_QUERY
from depalma.master.api.problems import ProblemView
from depalma.master.api.route import ROUTES_BY_HANDLER, Mode, Permission, Route
from depalma.model.api.previews import Preview

_BYTES = {"schema": {"type": "string", "format": "binary"}}
_SCHEMAS = {"application/octet-stream": _BYTES, "application/json": {"schema": {"type": "object"}}}
_PROBLEM = "application/problem+json"


def document(routes: Sequence[Route]) -> dict[str, Any]:
    """Returns the OpenAPI 3.1 document of the public routes."""
    public = [route for route in routes if not route.path.startswith("/internal")]
    types = {route.returns for route in public if route.returns is not None}
    types |= {route.body.type for route in public if route.body is not None}
    ordered = [ProblemView, Preview, *sorted(types, key=lambda type_: type_.__name__)]
    schemas, components = msgspec.json.schema_components(ordered, ref_template="#/components/schemas/{name}")
    schema_of = dict(zip(ordered, schemas, strict=True))
    paths: dict[str, dict[str, Any]] = {}
    for route in public:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, schema_of)
    return {
        "openapi": "3.1.0",
        "info": {"title": "Depalma", "version": depalma.__version__},
        "paths": paths,
        "components": {
            "schemas": components,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{"token": []}],
    }


def _operation(route: Route, schema_of: dict[Any, Any]) -> dict[str, Any]:
    """Returns the OpenAPI operation object of a route. `schema_of` has the JSON schema of each type."""
    operation: dict[str, Any] = {
        "summary": route.summary,
        "description": f"For {route.permission.who}. Answered {route.mode.value}.",
        "parameters": _parameters(route),
        "responses": {
            **{str(status): _response(route, status, schema_of) for status in (route.status, *route.other_statuses)},
            "default": {"description": "error", "content": {_PROBLEM: {"schema": schema_of[ProblemView]}}},
        },
    }
    if route.query >= PREVIEW_QUERY:
        operation["description"] += " With `dry_run=1`, nothing is changed and the answer is a `Preview`."
    if route.body is not None:
        schema = {"schema": schema_of[route.body.type]}
        content = {"application/json": schema, "application/msgpack": schema}
        operation["requestBody"] = {"required": True, "content": content}
    elif route.raw_body:
        operation["requestBody"] = {"required": True, "content": {"application/octet-stream": _BYTES}}
    if not route.permission.roles:
        operation["security"] = []
    return operation


def _response(route: Route, status: int, schema_of: dict[Any, Any]) -> dict[str, Any]:
    response: dict[str, Any] = {"description": HTTPStatus(status).phrase}
    if status in (HTTPStatus.SWITCHING_PROTOCOLS, HTTPStatus.NOT_MODIFIED):
        return response
    if route.returns:
        return {**response, "content": {"application/json": {"schema": schema_of[route.returns]}}}
    return {**response, "content": {route.media: _SCHEMAS.get(route.media, {"schema": {"type": "string"}})}}


def _parameters(route: Route) -> list[dict[str, Any]]:
    """Returns the OpenAPI parameters of a route: those in its path, in its query, and the headers of a write."""
    text = {"type": "string"}
    inside = [
        {"name": name, "in": "path", "required": True, "schema": text} for name in re.findall(r"\{(\w+)\}", route.path)
    ]
    query = [{"name": name, "in": "query", "required": False, "schema": text} for name in sorted(route.query)]
    # A trial takes the same request as the submission that it tries.
    takes_key = route.mode is Mode.WRITE or (route.mode is Mode.READ and route.body is not None)
    headers = [("Idempotency-Key", text), ("Depalma-Seen", {"type": "integer"})] if takes_key else []
    key = [{"name": name, "in": "header", "required": False, "schema": schema} for name, schema in headers]
    return [*inside, *query, *key]


async def openapi(api: Api, request: web.Request) -> web.StreamResponse:
    """Returns the OpenAPI 3.1 document of these routes."""
    return api.reply(request, document(list(request.app[ROUTES_BY_HANDLER].values())))


ROUTES = (
    Route(
        "GET", "/v1/openapi.json", Permission.VIEW, openapi, Mode.LOCAL, "Show this document", media="application/json"
    ),
)
