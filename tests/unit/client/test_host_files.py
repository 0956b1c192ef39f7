"""A file that a running task changes between two pieces never arrives as a mixture of two versions."""

from __future__ import annotations

import io
import itertools
from types import SimpleNamespace

import pytest

from depalma.client import api_call
from depalma.client.transfers.host_files import read_consistently


@pytest.mark.parametrize(
    ("version_at", "expected"),
    [
        pytest.param(lambda step: b"abcd" + b"+" * step, b"abcd", id="grows"),
        pytest.param(lambda step: b"NEW!" if step else b"old.", b"NEW!", id="is rewritten"),
        pytest.param(lambda step: b"N" if step else b"old.", b"N", id="shrinks"),
        pytest.param(lambda step: bytes([step]) * 4, None, id="never rests"),
        pytest.param(lambda step: b"", b"", id="is empty"),
    ],
)
def test_a_changing_file(version_at, expected):
    steps, copy = itertools.count(), io.BytesIO()

    def answer(query):
        data = version_at(step := next(steps))
        headers = {"depalma-size": len(data), "depalma-modified-ns": step}
        return SimpleNamespace(body=data[query["offset"] :][:2], headers=headers)

    modified_ns = api_call.run(read_consistently(dict, copy), answer)
    assert (None if modified_ns is None else copy.getvalue()) == expected
