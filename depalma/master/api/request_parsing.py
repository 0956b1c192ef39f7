"""Reads bodies, query parameters and headers of requests, and checks their sizes, types and ranges."""

from __future__ import annotations

import asyncio
import re
import time
import uuid
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC
from itertools import compress, islice
from typing import Any

import msgspec
from aiohttp import web

from depalma.master.api.body_entries import MAX_ENTRIES, first_entries, has_too_many_entries
from depalma.master.api.caller import CALLER
from depalma.master.api.problems import Problem, bad_field, shown
from depalma.master.state.request_dedup import with_seen
from depalma.model.api.users import HIDDEN
from depalma.model.jobs import MAX_GRAPH, TOO_MANY_JOBS
from depalma.model.text.names import with_normalised_names
from depalma.model.text.quantities import Ambiguous, parse_duration, parse_memory, parse_size, parse_size_range
from depalma.model.text.times import is_compact_date, parse_past

BODY_TIMEOUT_S = 30.0
#: The largest body that is read, or forwarded, without a token.
PUBLIC_BODY_BYTES = 64 * 1024
MAX_WAIT_S = 600.0
MAX_KEY_CHARACTERS = 128
_MOST_DIGITS = 18
MAX_INTEGER = 2**53  # what every JSON reader keeps exact
#: A larger body is decoded in a thread, and its fields are measured before anything looks at what they hold.
LARGE_BODY_BYTES = 32 * 1024
#: No valid field has more characters or entries. Most have a far lower limit, which their own check tells.
_MAX_LENGTH = 16_384
_MAX_LENGTHS = {
    "argv": 131_072, "env": 131_072, "cursors": 131_072, "digests": 131_072, "without": 131_072,
    "reports": 131_072, "line": 131_072, "command_line": 1 << 20, "script_text": 1 << 20,
    "sources": 131_072, "without_values": 131_072,
}  # fmt: skip
#: How msgspec refuses a text in a field that holds a duration or a size. The group is the path of the field.
_TEXT_FOR_QUANTITY = re.compile(r"Expected `(?:int|float)[^`]*`, got `str` - at `\$\.([\w.]+_(?:s|bytes))`")
_NUMBER = re.compile(r"-?\d{1,16}")


async def read_body(request: web.Request, limit_bytes: int) -> bytes:
    """Returns the body. Errors: Problem too_large (before reading, if the length is known), body_timeout."""
    check_encoding(request)
    length = request.content_length
    if length is not None and length > limit_bytes:
        raise too_large(limit_bytes, f"{length} bytes")
    try:
        if request.content.is_eof():  # the usual case: the body arrived with the headers, and no timer is needed
            body = request.content.read_nowait()
            if len(body) > limit_bytes:
                raise too_large(limit_bytes, "more")
            return body
        async with asyncio.timeout(BODY_TIMEOUT_S):
            return await _read_all(request, limit_bytes)
    except TimeoutError:
        raise Problem("body_timeout", f"the body did not arrive within {BODY_TIMEOUT_S:g} s") from None


async def _read_all(request: web.Request, limit_bytes: int) -> bytes:
    """Reads a body of up to `limit_bytes`. aiohttp's `request.read` has one limit for all routes, even public ones."""
    body = bytearray()
    while chunk := await request.content.readany():
        body += chunk
        if len(body) > limit_bytes:
            raise too_large(limit_bytes, "more")
    return bytes(body)


def too_large(limit_bytes: int, given: str) -> Problem:
    """Returns the problem for a body that exceeds the limit."""
    return Problem("too_large", f"body: {given} given; allowed: up to {limit_bytes} bytes")


def check_encoding(request: web.Request) -> None:
    """Refuses compressed bodies, as their true size is unknown until they are unpacked."""
    encoding = request.headers.get("Content-Encoding", "identity")
    if encoding != "identity":
        raise Problem("unsupported_encoding", f"Content-Encoding: {shown(encoding)} given; allowed: identity")


class BodyDecoder:
    """Decodes request bodies to one type, from JSON or msgpack by their Content-Type."""

    def __init__[T](self, type_: type[T]) -> None:
        self._type = type_
        self._has_sources = "sources" in getattr(type_, "__struct_fields__", ())
        self._json: msgspec.json.Decoder[Any] = msgspec.json.Decoder(type_)
        self._msgpack: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(type_)

    @property
    def type(self) -> type:
        """The type, for the OpenAPI document."""
        return self._type

    def decode(self, request: web.Request, data: bytes, field: str = "") -> Any:
        """Decodes and validates a body, or its part `field`, and returns the value with normalised names.

        Errors: Problem bad_json, bad_field.
        """
        packed = _is_packed(request)
        with _refusing(data, packed, self._type, field):
            if has_too_many_entries(data, packed=packed, has_sources=self._has_sources):
                detail = f"{field or 'body'}: more than {MAX_ENTRIES} entries given; no field allows so many"
                raise Problem("bad_field", detail)
            value = self._msgpack.decode(data) if packed else self._from_json(data)
        if len(data) > LARGE_BODY_BYTES:
            _check_lengths(value, "body")
        return with_normalised_names(value)

    def _from_json(self, data: bytes) -> Any:
        """Decodes JSON, in which a duration or a size may be a text. A body without such texts is decoded once."""
        while True:
            try:
                return self._json.decode(data)
            except msgspec.ValidationError as error:
                if not (found := _TEXT_FOR_QUANTITY.fullmatch(str(error))):
                    raise
                data = _with_quantity(data, found[1].split("."), found[1])


def _with_quantity(data: bytes, path: list[str], field: str) -> bytes:
    """Returns a JSON object with the number that the text at `path` stands for. Errors: Problem bad_field."""
    values: dict[str, Any] = msgspec.json.decode(data, type=dict[str, msgspec.Raw])
    name, *rest = path
    value = bytes(values.get(name, b""))  # Of a key that is repeated only the last is left, which may hold anything.
    if rest and value.startswith(b"{"):
        values[name] = msgspec.Raw(_with_quantity(value, rest, field))
    elif not rest and value.startswith(b'"'):
        values |= quantity_fields(field, msgspec.json.decode(value))
    return msgspec.json.encode(values)


def quantity_fields(field: str, text: str) -> dict[str, float]:
    """Reads the text of a field that ends in `_s` or `_bytes` as `depalmactl` does, and returns the fields it sets.

    Errors: Problem bad_field.
    """
    name = field.rpartition(".")[2]
    try:
        if name == "memory_bytes" and ".." in text:
            return dict(zip((name, "memory_max_bytes"), parse_size_range(text), strict=True))
        read = parse_duration if name.endswith("_s") else parse_memory if "memory" in name else parse_size
        return {name: read(text)}
    except ValueError as error:
        raise Problem("bad_field", f"{field}: {error}") from None


class _EncodedGraph(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    jobs: msgspec.Raw


class GraphDecoder(BodyDecoder):
    """Only counts and splits the jobs of a graph, which together may have more entries than any other body."""

    def decode(self, request: web.Request, data: bytes, field: str = "") -> list[msgspec.Raw]:
        """Returns the jobs, still encoded. Errors: Problem bad_json, bad_field."""
        packed = _is_packed(request)
        with _refusing(data, packed, self._type, field):
            listed = bytes((msgspec.msgpack.decode if packed else msgspec.json.decode)(data, type=_EncodedGraph).jobs)
        with _refusing(listed, packed, list, "jobs"):
            jobs = first_entries(listed, MAX_GRAPH + 1, packed=packed)
        if len(jobs) > MAX_GRAPH:
            raise Problem("bad_field", TOO_MANY_JOBS)
        return jobs


def _is_packed(request: web.Request) -> bool:
    """Returns whether a request's body is msgpack, and not JSON."""
    return request.headers.get("Content-Type") == "application/msgpack"


@contextmanager
def _refusing(data: bytes, packed: bool, type_: type, field: str) -> Iterator[None]:
    """Turns the errors of decoding `data`, which is the body or its part `field`, into problems."""
    try:
        yield
    except msgspec.ValidationError as error:
        raise Problem("bad_field", _explain(str(error), _raw(data, packed), type_, field)) from None
    except _UNREADABLE as error:
        raise Problem("bad_json", f"body: not {'msgpack' if packed else 'JSON'}: {error}") from None


_SCALARS = frozenset({bool, int, float, bytes})
_SIZED = (str, tuple, list, dict)


def _check_lengths(value: object, field: str) -> None:
    """Refuses a text, list or map so long that checking or quoting it would block the event loop."""
    if isinstance(value, msgspec.Struct):
        values = msgspec.structs.astuple(value)
        for name, inner in compress(zip(value.__struct_fields__, values, strict=True), values):  # most are empty
            if type(inner) not in _SCALARS:
                _check_lengths(inner, name)
    elif isinstance(value, _SIZED):
        most = _MAX_LENGTHS.get(field, _MAX_LENGTH)
        if len(value) > most:
            unit = "characters" if isinstance(value, str) else "entries"
            raise Problem("bad_field", f"{field}: {len(value)} {unit} given; allowed: never more than {most}")
        if not isinstance(value, str):
            for inner in (*value, *value.values()) if isinstance(value, dict) else value:
                _check_lengths(inner, field)


#: What decoders raise for malformed data; RecursionError for too deep nesting.
_UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


def _raw(data: bytes, packed: bool) -> Any:
    """Decodes a body without a type, so that an error message can quote it; None if it is malformed or large."""
    if len(data) > MAX_ENTRIES:  # Without a type, nothing bounds the nesting, so each byte may become an object.
        return None
    try:
        return msgspec.msgpack.decode(data) if packed else msgspec.json.decode(data)
    except _UNREADABLE:
        return None


def _explain(message: str, raw: Any, type_: type, within: str) -> str:
    """Returns msgspec's message with the name of the field, its value, and the allowed fields or values."""
    what, _, place = message.partition(" - at `")
    path = [p for p in re.split(r"\.|\[|\]", place.removesuffix("`").removeprefix("$")) if p]
    value, allowed = raw, msgspec.inspect.type_info(type_)
    for step in path:
        value = _step(value, step)
        allowed = _step_type(allowed, step)
    name = ".".join(filter(None, (within, *path))) or "body"
    if "unknown field" in what and isinstance(allowed, msgspec.inspect.StructType):
        fields = ", ".join(field.encode_name for field in allowed.fields)
        return f"{name}: {_lower(what)}; allowed: {fields}"
    if "missing required field" in what:
        return f"{name}: {_lower(what)}"
    if isinstance(allowed, msgspec.inspect.LiteralType) and raw is not None:
        choices = ", ".join(str(one) or '""' for one in allowed.values)
        return f"{name}: {shown(value)} given; allowed: {choices}"
    if re.fullmatch(r"Expected `int( \| null)?`, got `float`", what) and raw is not None:
        return f"{name}: {shown(value)} given; allowed: a whole number"
    given = "" if raw is None or "env" in path else f"; {shown(_without_env(value))} given"
    return f"{name}: {_lower(what)}{given}"


def _without_env(value: Any, depth: int = 4) -> Any:
    """Shortens a value for an error message, and hides the `env` maps in it, which may hold secrets."""
    if isinstance(value, str):
        return HIDDEN if '"env"' in value else value  # a job that was encoded twice
    if not isinstance(value, list | dict):
        return value
    if not depth:
        return HIDDEN
    if isinstance(value, list):
        return [_without_env(each, depth - 1) for each in value[:50]]
    return {key: HIDDEN if key == "env" else _without_env(value[key], depth - 1) for key in islice(value, 50)}


def _lower(text: str) -> str:
    """Returns msgspec's message for use within a sentence. It is cut, since it may quote a key of any length."""
    return text[:1].lower() + text[1:200]


def _step(value: Any, step: str) -> Any:
    """Follows one step of a msgspec error path into a decoded value; stays at the value if the step does not fit."""
    if isinstance(value, dict):
        return value.get(step, value)
    if isinstance(value, list) and step.isdigit() and int(step) < len(value):
        return value[int(step)]
    return value


def _step_type(type_: Any, step: str) -> Any:
    """Follows one step of a msgspec error path into a type description, and returns the type of that field or item."""
    if isinstance(type_, msgspec.inspect.UnionType):
        type_ = next((t for t in type_.types if isinstance(t, msgspec.inspect.StructType)), type_)
    if isinstance(type_, msgspec.inspect.StructType):
        found = next((field.type for field in type_.fields if field.encode_name == step), type_)
        return _step_type(found, "") if isinstance(found, msgspec.inspect.UnionType) else found
    return getattr(type_, "item_type", type_) if step.isdigit() else type_  # an item of a list


def duration_s(text: str, field: str, *, most_s: float = MAX_WAIT_S) -> float:
    """Returns seconds of `30s`, `500ms`, `2m`, `5` or `0.5`. Errors: Problem bad_field."""
    try:
        seconds = parse_duration(text)
    except Ambiguous as error:
        raise Problem("bad_field", f"{field}: {error}") from None
    except ValueError:
        seconds = -1.0
    if not 0 <= seconds <= most_s:
        raise bad_field(field, text, f"a duration like 30s, 500ms, 2m or 5 (seconds), up to {most_s:g} s")
    return seconds


def query_wait_s(request: web.Request) -> float:
    """Returns `?wait=` in seconds, 0 without it."""
    text = request.query.get("wait")
    return duration_s(text, "wait") if text is not None else 0.0


def integer(text: str, field: str, *, least: int = 0, most: int = MAX_INTEGER) -> int:
    """Returns a whole number in its range. Errors: Problem bad_field."""
    number = int(text) if _NUMBER.fullmatch(text) else least - 1
    if not least <= number <= most:
        upper = f" to {most}" if most != MAX_INTEGER else " or more"
        raise bad_field(field, text, f"a whole number, {least}{upper}")
    return number


def query_integer(request: web.Request, field: str, default: int, *, least: int = 0, most: int = MAX_INTEGER) -> int:
    """Returns a whole number of the query string, or the default."""
    text = request.query.get(field)
    return default if text is None else integer(text, field, least=least, most=most)


def query_choice(request: web.Request, field: str, choices: Sequence[str], default: str = "") -> str:
    """Returns one of the allowed words, or the default."""
    text = request.query.get(field)
    if text is None:
        return default
    if text not in choices:
        raise bad_field(field, text, ", ".join(choices))
    return text


def states_of(query: Mapping[str, str], allowed: Collection[str]) -> frozenset[str]:
    """Returns the states of `state=a,b`."""
    states = frozenset(query["state"].split(",") if "state" in query else ())
    if wrong := states.difference(allowed):
        raise bad_field("state", min(wrong), ", ".join(allowed))
    return states


def query_moment(request: web.Request, field: str) -> float | None:
    """Returns a query parameter's time in seconds since the epoch; None if it is absent. It may be a date or an age."""
    text = request.query.get(field)
    if text is None:
        return None
    try:
        is_number = re.fullmatch(r"-?[0-9]*\.?[0-9]*(?:[eE][-+]?[0-9]+)?", text) and not is_compact_date(text)
        at = float(text) if is_number else parse_past(text, time.time(), UTC)
    except Ambiguous as error:
        raise Problem("bad_field", f"{field}: {error}") from None
    except ValueError:
        at = -1.0
    if not 0 <= at <= 1e11:
        raise bad_field(field, text, "seconds since the epoch, or a time such as 2026-11-27T03:00Z or 2d")
    return at


def query_flag(request: web.Request, field: str) -> bool:
    """Returns whether `?field=1` (or true) is given."""
    return query_choice(request, field, ("1", "true", "0", "false"), "0") in ("1", "true")


def check_query(request: web.Request, allowed: frozenset[str]) -> None:
    """Refuses parameters that the route does not have: they are typing errors."""
    for name in request.query:
        if name not in allowed:
            names = ", ".join(sorted(allowed)) or "none here"
            raise Problem("bad_field", f"unknown query parameter {shown(name)}; allowed: {names}")


def plain_key(request: web.Request) -> str:
    """Returns a request's Idempotency-Key, not yet prefixed with the caller's name; a random key if it has none."""
    key = request.headers.get("Idempotency-Key")
    return uuid.uuid4().hex if key is None else checked_key(key)


def checked_key(key: str) -> str:
    """Returns an Idempotency-Key if its length and characters are valid. Errors: Problem bad_field."""
    if not 1 <= len(key) <= MAX_KEY_CHARACTERS or not key.isprintable():
        raise bad_field("Idempotency-Key", key, f"1 to {MAX_KEY_CHARACTERS} printable characters")
    return key


def idempotency_key(request: web.Request, key: str = "") -> str:
    """Returns the request id by which the state deduplicates a write.

    It consists of the caller's name, the Idempotency-Key (or `key`), and the state's version that the client knew when
    it first sent the request (Depalma-Seen).
    """
    key, seen = CALLER.get().scoped(key or plain_key(request)), request.headers.get("Depalma-Seen")
    if seen is None:
        return key
    if not (seen.isascii() and seen.isdigit() and len(seen) <= _MOST_DIGITS):
        raise bad_field("Depalma-Seen", seen, "the Depalma-Index of a response")
    return with_seen(key, int(seen))
