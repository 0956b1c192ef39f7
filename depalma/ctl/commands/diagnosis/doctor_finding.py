"""The result of one check of `doctor`."""

from __future__ import annotations

from typing import NamedTuple


class Finding(NamedTuple):
    """One line of the report: `status` is ok, warn or fail."""

    status: str
    check: str
    detail: str
