"""The jobs that a graph's file gives."""

from __future__ import annotations

from typing import Any

from depalma.client.submission.graph_dependencies import resolved
from depalma.client.submission.graph_files import steps_of
from depalma.client.submission.specs import PreparedJob


def specs_of(document: object, *layers: dict[str, Any]) -> dict[str, PreparedJob]:
    name, steps = steps_of(document, *layers)
    return resolved(steps, name)
