"""Turns the JSON that `client/routes/` returns into the structs that Python programs get."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

import msgspec

from depalma.client.output.notebook_display import Rows

T = TypeVar("T")


def decoded(answer: object, kind: type[T]) -> T:
    """Returns an answer as a struct of `model/`. Fields of a later release are dropped."""
    return msgspec.convert(answer, kind, str_keys=True)


def decoded_rows(answers: Iterable[object], kind: type[T]) -> list[T]:
    """Returns answers as structs, in a list that a notebook shows as a table."""
    return Rows(decoded(answer, kind) for answer in answers)
