#!/usr/bin/env python3
"""Writes the table of permissions in docs/reference/permissions.md from the route table."""

from __future__ import annotations

from pathlib import Path

from depalma.api.route_permissions import Permission
from depalma.web.app import ROUTES

PAGE = Path(__file__).parents[1] / "docs" / "reference" / "permissions.md"
HEADING = "| route | what | who may |\n|---|---|---|\n"


def page() -> str:
    """Returns the page as it should be."""
    routes = sorted(ROUTES, key=lambda route: (list(Permission).index(route.permission), route.path, route.method))
    rows = (f"| `{route.method} {route.path}` | {route.summary} | {route.permission.who} |\n" for route in routes)
    return PAGE.read_text().partition(HEADING)[0] + HEADING + "".join(rows)


if __name__ == "__main__":
    PAGE.write_text(page())
