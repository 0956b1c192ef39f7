"""Expects a refusal by its code, which stays when its sentence is reworded."""

from __future__ import annotations

import pytest

from depalma import Rejected


def rejected(code: str) -> pytest.RaisesExc[Rejected]:
    """`with rejected("unknown_job"):` fails unless the cluster refuses a request with that code."""
    return pytest.RaisesExc(Rejected, check=lambda error: error.code == code)
