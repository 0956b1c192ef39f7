"""The part of test_pythons.py that runs in each Python.

The argument names a function. Its arguments come on standard input, and its result goes to standard output, as msgpack.
"""

from __future__ import annotations

import re
import sys
import unicodedata
from collections import defaultdict
from typing import Any

from msgspec import msgpack

from depalma.master.state.commands import Applied
from depalma.master.state.machine import ClusterStateMachine, digest_of


def apply(stage: list[bytes], logs: list[list[bytes]]) -> list[dict[str, Any]]:
    """Applies each log to the state that the commands of `stage` leave."""
    machine = ClusterStateMachine()
    for command in stage:
        machine.apply(command, 0)
    snapshot, results = list(machine.snapshot()), []
    for log in logs:
        outcomes = [machine.apply(command, 0) for command in log]
        has_changed = any(isinstance(outcome, Applied) for outcome in outcomes)
        results.append({"outcomes": outcomes, "state": digest_of(machine.state) if has_changed else None})
        if has_changed:
            machine.restore(snapshot)
    return results


def unicode_tables() -> dict[str, Any]:
    """Returns what this Python knows about characters."""
    everything = "".join(map(chr, [*range(0xD800), *range(0xE000, sys.maxunicode + 1)]))
    by_category = defaultdict(list)
    for character in everything:
        by_category[unicodedata.category(character)].append(character)
    line_breaks = [line[-1] for line in everything.splitlines(keepends=True)]
    return {
        "version": unicodedata.unidata_version,
        "categories": {category: "".join(characters) for category, characters in by_category.items()},
        "printable": "".join(filter(str.isprintable, everything)),
        "separators": [list(filter(str.isspace, everything)), re.findall(r"\s", everything), line_breaks],
    }


if __name__ == "__main__":
    function = {"apply": apply, "unicode_tables": unicode_tables}[sys.argv[1]]
    sys.stdout.buffer.write(msgpack.encode(function(*msgpack.decode(sys.stdin.buffer.read()))))
