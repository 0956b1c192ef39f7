#!/usr/bin/env python3
"""Writes docs/configuration.md from the fields of the cluster file and their `#:` comments."""

from __future__ import annotations

import inspect
import json
import re
from pathlib import Path

from msgspec import NODEFAULT, Struct
from msgspec.structs import FieldInfo, fields

from depalma.config import LIMITS, ClusterConfig, HostConfig, MasterConfig, Settings
from depalma.model.owner_policy import OwnerPolicy

PAGE = Path(__file__).parents[1] / "docs" / "configuration.md"
INTRODUCTION = """\
# Configuration: the cluster file

Made by `bin/make_configuration_page.py` from `depalma/config.py`; do not edit.

One YAML file describes a cluster, and masters and agents read the same file.
[`examples/example.yaml`](../examples/example.yaml) is a complete one. `depalmactl config check lab.yaml` names unknown
keys and bad values, and says what is allowed. The unit of a number is in its key. In paths, `~` is expanded, but
variables are not. Run `cluster up` to [apply a change](operations/install.md#change-the-cluster).
"""
SECTIONS: dict[type[Struct], str] = {
    ClusterConfig: "## The file",
    MasterConfig: "## A master",
    HostConfig: "## A host",
    OwnerPolicy: """\
## The owner of a host

A [workstation with an owner](operations/workstations.md) runs tasks while the first four conditions hold. The steps
from `lower_s` to `requeue_s` are counted from the moment one fails, and must be in this order. A step that is `null`
(`never` in `host set`) is skipped. `host set HOST --owner KEY=VALUE` overrides the cluster file.""",
    Settings: "## Settings\n\nThe defaults suit a local network.",
}
#: A field, with the comment that stands above or beside it.
FIELD = re.compile(r"^(?P<above>(?:    #: .*\n)*)    (?P<name>\w+): .*?(?:  #: (?P<beside>.*))?$", re.MULTILINE)


def comments_of(struct: type[Struct]) -> dict[str, str]:
    """Returns the comment of each field that has one."""
    found = FIELD.finditer(inspect.getsource(struct))
    texts = {field["name"]: field["beside"] or field["above"].replace("#:", "") for field in found}
    return {name: " ".join(text.split()) for name, text in texts.items() if text}


def default_of(field: FieldInfo) -> str:
    """Returns a field's default as the cluster file would state it."""
    if field.required:
        return "required"
    value = field.default_factory() if field.default is NODEFAULT else field.default
    if isinstance(value, Struct):
        return "see below"
    if isinstance(value, str):
        return f"`{value}`" if value else "empty"
    if isinstance(value, float):
        return f"`{value:g}`"
    if field.name.endswith("_bytes") and value:
        return f"`{value}` ({f'{value >> 30} GiB' if value >> 30 else f'{value >> 20} MiB'})"
    return f"`{json.dumps(value)}`"


def table_of(struct: type[Struct]) -> str:
    """Returns a row for each field. Errors: KeyError for a field without a comment."""
    comments = comments_of(struct)
    rows = ["| key | default | meaning |", "|---|---|---|"]
    for field in fields(struct):
        meaning = re.sub(r"docs/(\S+\.md)", r"[\1](\1)", comments[field.name])
        if field.name in LIMITS:
            meaning += ". Allowed: {:.16g} to {:.16g}".format(*LIMITS[field.name])
        rows.append(f"| `{field.name}` | {default_of(field)} | {meaning} |")
    return "\n".join(rows)


def page() -> str:
    """Returns the page as it should be."""
    return INTRODUCTION + "".join(f"\n{heading}\n\n{table_of(struct)}\n" for struct, heading in SECTIONS.items())


if __name__ == "__main__":
    PAGE.write_text(page())
