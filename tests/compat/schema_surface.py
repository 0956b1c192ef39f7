"""What JSON schemas say of bodies, answers and files. Nobody is promised the names of their components."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from tests.compat.comparison import Facts, Owners

Schema = Mapping[str, Any]


class Schemas:
    """Gives what is taken from users and what is given to them as owners; each component once for either."""

    def __init__(self, components: Mapping[str, Schema]) -> None:
        self._components = components
        self._labels: dict[tuple[str, str], str] = {}
        self._waiting: list[tuple[str, str]] = []

    def kinds(self, schema: Schema, way: str, label: str) -> list[str]:
        """Returns what a value may be. `way` is `takes` or `gives`, `label` says by which way it was reached."""
        if "$ref" in schema:
            key = (way, schema["$ref"].rpartition("/")[2])
            if key not in self._labels:
                self._labels[key] = label
                self._waiting.append(key)
            return [f"@<{self._labels[key]}>"]
        if "anyOf" in schema:
            return [kind for part in schema["anyOf"] for kind in self.kinds(part, way, label)]
        if "enum" in schema:
            return [repr(word) for word in schema["enum"]]
        kind = schema.get("type", "anything")
        if kind == "array":
            parts = schema.get("prefixItems") or [schema.get("items") or {}]
            return [f"array of {', '.join(self._inner(part, way, f'{label}[]') for part in parts)}"]
        if kind == "object":
            return [f"object of {self._inner(schema.get('additionalProperties') or {}, way, f'{label}{{}}')}"]
        return list(kind) if isinstance(kind, list) else [kind]

    def owners(self) -> Owners:
        """Returns what was reached so far, and what is reached from there."""
        return {self._labels[key]: dict(self._members(*key)) for key in self._waiting}  # grows meanwhile

    def _inner(self, schema: Schema, way: str, label: str) -> str:
        return "|".join(self.kinds(schema, way, label)) if isinstance(schema, Mapping) else "anything"

    def _members(self, way: str, name: str) -> Iterator[tuple[str, Facts]]:
        schema, label = self._components[name], self._labels[way, name]
        required = set(schema.get("required", ())) if way == "takes" else set()
        for field, inner in schema.get("properties", {}).items():
            facts: Facts = {way: self.kinds(inner, way, f"{label}.{field}")}
            yield f".{field}", {**facts, "required": True} if field in required else facts
        for position, inner in enumerate(schema.get("prefixItems", ())):
            facts = {way: self.kinds(inner, way, f"{label}[{position}]")}
            needed = way == "takes" and position < schema.get("minItems", 0)
            yield f"[{position}]", {**facts, "required": True} if needed else facts


def http_surface(document: Mapping[str, Any]) -> Owners:
    """Returns the routes of an OpenAPI document, and their bodies and answers."""
    schemas = Schemas(document["components"]["schemas"])
    routes = {
        # What stands in braces is for readers of the document only.
        f"{method.upper()} {_bare(path)}": dict(_route(schemas, operation, f"{method.upper()} {_bare(path)}"))
        for path, operations in sorted(document["paths"].items())
        for method, operation in sorted(operations.items())
    }
    return {**routes, **schemas.owners()}


def _bare(path: str) -> str:
    return "/".join("{}" if part.startswith("{") else part for part in path.split("/"))


def _route(schemas: Schemas, operation: Schema, label: str) -> Iterator[tuple[str, Facts]]:
    if operation.get("security") != []:
        yield "token", {"required": True}
    for parameter in operation["parameters"]:
        if parameter["in"] != "path":
            facts: Facts = {"takes": schemas.kinds(parameter["schema"], "takes", "")}
            yield (
                f"{parameter['in']} {parameter['name']}",
                {**facts, "required": True} if parameter["required"] else facts,
            )
    if body := operation.get("requestBody"):
        for media, content in body["content"].items():
            yield f"body {media}", {"takes": schemas.kinds(content["schema"], "takes", f"{label} body")}
    for status, answer in operation["responses"].items():
        for media, content in answer.get("content", {}).items():
            place = "problem" if status == "default" else f"{label} answer"
            yield f"answer {status} {media}", {"gives": schemas.kinds(content["schema"], "gives", place)}


def file_surface(name: str, kind: Any) -> Owners:
    """Returns the keys of a file that is read as this type."""
    from msgspec.json import schema_components

    (schema,), components = schema_components([kind])
    schemas = Schemas(components)
    whole: dict[str, Facts] = {name: {"takes": schemas.kinds(schema, "takes", name)}}
    return {"a file": whole, **schemas.owners()}
