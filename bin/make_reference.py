#!/usr/bin/env python3
"""Writes the references of the Python client and of the HTTP interface into docs/reference/, from the source."""

from __future__ import annotations

from pathlib import Path

from reference import http_pages, python_pages

DIRECTORY = Path(__file__).parents[1] / "docs" / "reference"


def pages() -> dict[Path, str]:
    """Returns each page as it should be."""
    return {DIRECTORY / name: text for name, text in (python_pages.pages() | http_pages.pages()).items()}


if __name__ == "__main__":
    for path, text in pages().items():
        path.write_text(text, encoding="utf-8")
