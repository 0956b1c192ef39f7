"""Writes the steps of a graph's file, so that reading them gives back the same texts (graph_entries.py)."""

from __future__ import annotations

import re
import sys
import textwrap
from collections.abc import Iterable, Mapping
from typing import Any

import yaml

from depalma.client.submission.graph_entries import KEYWORDS, PATHS

#: Goes before the name of a variable whose value the file lacks. The submitter's own PATH must not slip in unnoticed.
VALUE_OF = "VALUE_OF_"


class _Dumper(yaml.SafeDumper):
    def ignore_aliases(self, data: object) -> bool:
        """Writes equal values out each time."""
        return True

    def represent_text(self, text: str) -> yaml.ScalarNode:
        """Writes lines as a block, and escapes what is not printable, some of which YAML would take for line breaks."""
        # A block that ends in empty lines would take the one between two steps too.
        is_block = "\n" in text.strip() and text.replace("\n", "").isprintable() and not text.endswith("\n\n")
        style = "|" if is_block else None if text.isprintable() else '"'
        return self.represent_scalar("tag:yaml.org,2002:str", text, style)

    def represent_block(self, mapping: dict[str, Any]) -> yaml.MappingNode:
        """Writes a key on each line."""
        return self.represent_mapping("tag:yaml.org,2002:map", mapping, flow_style=False)


_Dumper.add_representer(str, _Dumper.represent_text)
_Dumper.add_representer(dict, _Dumper.represent_block)


def step_text(name: str, step: Mapping[str, Any], withheld: Iterable[str] = ()) -> str:
    """Returns the lines of a step, as they stand below `jobs`. The submitter is to give the `withheld` variables."""
    entry = {key: _escaped(KEYWORDS[key], value) for key, value in step.items()}
    if asked := {name: f"${{{VALUE_OF}{name}}}" for name in withheld}:
        entry["env"] = entry.get("env", {}) | asked
    for key in entry.keys() & {"input", "output", "data", "after", "after-each"}:
        entry[key] = entry[key][0] if len(entry[key]) == 1 else entry[key]
    text = yaml.dump(
        {name: entry}, Dumper=_Dumper, default_flow_style=None, allow_unicode=True, sort_keys=False, width=sys.maxsize
    )
    return textwrap.indent(text, "  ", lambda _: True)


def _escaped(keyword: str, value: Any, *, is_in_list: bool = False) -> Any:
    """Undoes `with_variables`."""
    if isinstance(value, dict):
        return {name: _escaped(keyword, one) for name, one in value.items()}
    if isinstance(value, list):
        return [_escaped(keyword, one, is_in_list=True) for one in value]
    if isinstance(value, str) and (keyword in PATHS or keyword == "env"):
        return "$" * value.startswith("~/") + value.replace("$", "$$")
    if keyword in ("command", "arguments") and is_in_list and re.match(r"\$+(HOME|\{HOME\})(/|\Z)", value):
        return f"${value}"
    return value


def comment(text: str, indent: str = "") -> str:
    """Returns lines of comment. Nothing in the text can end them."""
    printable = "".join(one if one.isprintable() else " " for one in text)
    lines = textwrap.wrap(printable, 110, break_long_words=False, break_on_hyphens=False)  # Paths stay whole.
    return "".join(f"{indent}# {line}\n" for line in lines)
