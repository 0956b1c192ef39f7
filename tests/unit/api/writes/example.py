"""An example of each route that changes something, for test_dry_runs.py."""

from typing import Any, NamedTuple

#: By "METHOD /path" of the route table: an async function that prepares a bench, and returns a `Write` that succeeds.
EXAMPLES = {}


class Write(NamedTuple):
    path: str
    body: Any = None


def example(route):
    def enter(prepare):
        assert route not in EXAMPLES
        EXAMPLES[route] = prepare
        return prepare

    return enter
