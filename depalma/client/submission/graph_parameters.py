"""The parameters of a graph's file, and their values in place of `{NAME}` in a step."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Any

from depalma.client.submission.graph_entries import JobEntry
from depalma.common.files import yaml_files
from depalma.model.submission.map_template import REPLACEMENT, filled, unknown_names, with_constants

#: A step with one of these may have braces replaced again, for each task.
_FILLED_LATER = ("arguments", "csv", "each_file", "after_each", "open", "ports")


def values_of(declared: object, given: Mapping[str, object]) -> dict[str, str]:
    """Returns the value of each parameter that a file declares: the given one, or its default. Errors: ValueError."""
    if not isinstance(declared, dict):
        raise ValueError(f"parameters: {declared!r} given; allowed: a mapping of names to their defaults")
    for name in given.keys() - declared.keys():
        raise ValueError(f"there is no parameter {name!r}; the file has {', '.join(declared) or 'none'}")
    values = {}
    for name, value in (declared | dict(given)).items():
        if not (name.isidentifier() and name.isascii()):
            raise ValueError(f"parameters: {name!r} given; allowed: names of letters, digits and _")
        if value is None:
            raise ValueError(f"the parameter {name} has no default; give it a value, as in --param {name}=VALUE")
        if isinstance(value, dict | list | tuple | set | bytes):
            raise ValueError(f"parameters: {name}: {value!r} given; allowed: one text or number")
        values[name] = str(value)
    return values


def with_values(entry: Mapping[str, Any], values: Mapping[str, str]) -> tuple[dict[str, Any], dict[str, str]]:
    """Returns a step's keywords with the parameters filled in, and those that its readers may see. Errors: ValueError.

    These are the parameters that it uses outside of `env`, whose values are shown to nobody.
    """
    if not values:
        return dict(entry), {}
    found, shown = dict[str, Any](), dict[str, str]()
    is_filled_later = any(map(entry.get, _FILLED_LATER))
    for key, given in entry.items():
        used: dict[str, str] = {}
        found[key] = _filled(given, values, used, is_line=key == "command" and isinstance(given, str))
        if key != "env":
            shown |= used
        if not used or (key == "command" and isinstance(given, str)):
            continue
        for name, value in used.items() if is_filled_later and key not in ("arguments", "csv") else ():
            if REPLACEMENT.search(value) or unknown_names(value, ()):
                raise ValueError(f"{key}: the braces in {name}={value} would be replaced again; use it in a shell line")
        found |= yaml_files.reread({key: found[key]}, JobEntry)  # as if the value stood in the file
    return found, shown


def _filled(given: Any, values: Mapping[str, str], used: dict[str, str], *, is_line: bool = False) -> Any:
    """Fills the texts in a value, and adds the parameters that they have to `used`."""

    def value_of(match: re.Match[str]) -> str:
        used[match[1]] = values[match[1]]
        return filled(match[0], (values[match[1]],), 0, (match[1],))

    if isinstance(given, dict) and len(given) == 1 and given.keys() <= values.keys() and None in given.values():
        given = "{" + next(iter(given)) + "}"  # Without quotes, `{NAME}` is a mapping for YAML.
    if isinstance(given, dict):
        return {key: _filled(one, values, used) for key, one in given.items()}
    if type(given) in (list, tuple):
        return [_filled(one, values, used) for one in given]
    if not isinstance(given, str):
        return os.fspath(given) if isinstance(given, os.PathLike) else given
    place = re.compile(rf"(?<!\$)\{{({'|'.join(values)})(?:\.|//|/\.|/)?\}}")
    return with_constants(given, place, value_of) if is_line else place.sub(value_of, given)
