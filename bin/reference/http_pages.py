"""The reference of the HTTP interface, from the route table, its handlers' docstrings and its types."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from http import HTTPStatus
from typing import Any

import msgspec
from msgspec import inspect as types

from depalma.master.api.previews import PREVIEW_QUERY
from depalma.master.api.problems import STATUS, ProblemView
from depalma.master.api.route import READ_QUERY, Mode, Route
from depalma.master.web.app import ROUTES
from depalma.model.api.previews import Preview
from depalma.model.jobs import OPTIONS, JobSpec
from depalma.model.protocols.results import ResultBatch
from reference import source
from reference.markdown import link, page, prose, table

#: The sections of the page, each with the first parts of its paths after `/v1/`.
SECTIONS = {
    "Jobs": "jobs job-names job-endings graphs trials graph-trials directory-choices results ranking origin queue "
    "accounting archive",
    "Tasks": "tasks exec streams pilots",
    "Searching and watching": "search summary overview alerts events watch history",
    "Schedules": "schedules",
    "Data sets and blobs": "data blobs attachments storage environments images",
    "Code": "code code-log",
    "Hosts": "hosts host-map groups gpus load ps invitations join authority trust",
    "Order of jobs": "order limits quotas shares",
    "Users": "whoami users sign-ins audit",
    "Webhooks and mail": "webhooks mail",
    "Masters": "masters backup snapshot slurm healthz readyz metrics openapi.json ui",
}
PUBLIC_ROUTES = [
    route for route in ROUTES if route.path != "/" and not route.path.startswith(("/internal/", "/v1/agent"))
]

_ROUTES_INTRODUCTION = """\
[The HTTP interface](../api.md) has the rules for all routes. Each route here is of one kind:

| kind | who answers |
|---|---|
| read | The leader. It also takes the parameters `consistency`, `wait` and `index`. |
| write | The leader. It takes the headers `Idempotency-Key` and `Depalma-Seen`. |
| write with a preview | The same, and it [takes `dry_run` and `shown`](../api.md#ask-first). |
| local | The master that you ask, from its own data. |
| leader only | The leader. Other masters do not forward the request, but answer 421. |

Paths that begin with `/v1/agent` or `/internal` are for agents and masters, and are left out."""
_TYPES_INTRODUCTION = """\
The bodies and answers of the [routes](http.md). A field without a default is required in a body, and is part of every
answer. Times are seconds since the epoch. In JSON, bytes are Base64."""
_KINDS = {Mode.READ: "read", Mode.WRITE: "write", Mode.LOCAL: "local", Mode.LEADER: "leader only"}
_PLAIN: dict[type[types.Type], str] = {
    types.AnyType: "any",
    types.RawType: "any",
    types.NoneType: "null",
    types.BoolType: "boolean",
    types.IntType: "integer",
    types.FloatType: "number",
    types.StrType: "string",
    types.BytesType: "bytes",
}
_Record = types.StructType | types.NamedTupleType


def pages() -> dict[str, str]:
    """Returns the text of each page by the name of its file."""
    return {"http.md": page("HTTP routes", _routes()), "http-types.md": page("HTTP types", _types())}


def _routes() -> Iterator[str]:
    section_of = {word: title for title, words in SECTIONS.items() for word in words.split()}
    sections: dict[str, list[Route]] = {title: [] for title in SECTIONS}
    for route in sorted(PUBLIC_ROUTES, key=lambda route: (route.path, route.method)):
        sections[section_of[route.path.removeprefix("/v1").split("/")[1]]].append(route)
    yield _ROUTES_INTRODUCTION
    yield " · ".join(map(link, [*sections, "Error codes"]))
    for title, routes in sections.items():
        yield f"## {title}"
        yield table(["route", "what it does"], [[link(_heading(route)), route.summary] for route in routes])
        for route in routes:
            yield from (f"### {_heading(route)}", prose(inspect.getdoc(route.handler)), "\n".join(_facts(route)))
    yield "## Error codes"
    yield f"An error is a {_link_to(ProblemView)}. A code that is not listed has the status 409."
    codes = {status: [f"`{code}`" for code in STATUS if STATUS[code] == status] for status in STATUS.values()}
    yield table(["status", "`code`"], [[str(status), ", ".join(codes[status])] for status in sorted(codes)])


def _heading(route: Route) -> str:
    return f"`{route.method} {route.path}`"


def _link_to(record: type) -> str:
    return link(record.__name__, "http-types.md")


def _facts(route: Route) -> Iterator[str]:
    """Yields the lines that say who may call a route, what it takes and what it answers."""
    yield f"- Kind: {_KINDS[route.mode]}{' with a preview' if route.query >= PREVIEW_QUERY else ''}"
    yield f"- Who may: {route.permission.who}"
    if query := route.query - PREVIEW_QUERY - (READ_QUERY if route.mode is Mode.READ else set()):
        yield f"- Parameters: {', '.join(f'`{name}`' for name in sorted(query))}"
    if route.body or route.raw_body:
        yield f"- Body: {_link_to(route.body.type) if route.body else 'bytes'}"
    statuses = (route.status, *route.other_statuses)
    if HTTPStatus.SWITCHING_PROTOCOLS in statuses:
        yield "- Answer: a WebSocket"
    else:
        content = _link_to(route.returns) if route.returns else f"`{route.media}`"
        yield f"- Answer: {' or '.join(map(str, statuses))}, {content}"


def _types() -> Iterator[str]:
    used = [route.returns for route in PUBLIC_ROUTES if route.returns]
    used += [route.body.type for route in PUBLIC_ROUTES if route.body]
    records: dict[str, _Record] = {}
    for kind in types.multi_type_info([ProblemView, Preview, ResultBatch, *dict.fromkeys(used)]):
        _name(kind, records)
    yield _TYPES_INTRODUCTION
    for name, record in sorted(records.items()):
        yield f"## {name}"
        yield prose(inspect.cleandoc(vars(record.cls).get("__doc__") or ""))
        if getattr(record, "array_like", True):
            yield "It is an array with these items, in this order."
        comments = {field.name: field.text for cls in source.own_classes(record.cls) for field in source.fields(cls)}
        rows = [
            [
                f"`{field.encode_name}`",
                _name(field.type, records),
                _default(field),
                prose(comments.get(field.name) or _help(record.cls, field.name)),
            ]
            for field in record.fields
        ]
        yield table(["field", "type", "default", "meaning"], rows) or "It has no fields."


def _name(kind: types.Type, records: dict[str, _Record]) -> str:
    """Returns a type in the words of JSON, and adds the structs and named tuples within it to `records`."""
    match kind:
        case types.Metadata():
            return _name(kind.type, records)
        case types.LiteralType():
            return ", ".join(map(_as_json, kind.values))
        case types.UnionType():
            return " or ".join(_name(each, records) for each in kind.types)
        case types.CollectionType():
            return f"list of {_name(kind.item_type, records)}"
        case types.DictType():
            return f"map to {_name(kind.value_type, records)}"
        case types.TupleType():
            return f"array ({', '.join(_name(each, records) for each in kind.item_types)})"
        case types.StructType() | types.NamedTupleType():
            name = kind.cls.__name__
            if name not in records:
                records[name] = kind
                for field in kind.fields:
                    _name(field.type, records)
            assert records[name].cls is kind.cls, f"two types are called {name}"
            return link(name)
    return _PLAIN[type(kind)]


def _default(field: types.Field) -> str:
    if field.required:
        return ""
    value = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    return "left out" if value is msgspec.NODEFAULT or isinstance(value, msgspec.Struct) else _as_json(value)


def _as_json(value: Any) -> str:
    return f"`{msgspec.json.encode(value).decode()}`"


def _help(cls: type, field: str) -> str:
    """Returns the help of the option that fills a field of a job, if there is one."""
    options = (each for each in OPTIONS.values() if cls is JobSpec and each.field == field and each.flags)
    return next((f"Set by `{option.flags[-1]}`: {option.help}" for option in options), "")
