"""Checks the options of a job that the state takes as they are, since stored jobs may have any value there."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

from msgspec import Struct
from msgspec.structs import astuple

from depalma.api.problems import Problem
from depalma.model import JobSpec
from depalma.model.function_names import check_module_names
from depalma.model.mail import checked_types, recipients_of
from depalma.upgrades.job_variables import retired_variable_problem

_MOST_CHARACTERS = 131_072
_FIELDS = (
    "mail_type", "mail_user", "parent", "log_levels", "keep_state", "private_workers", "submit_directory", "host_cwd",
    "outside_image", "slurm_script", "client", "preload", "calls_per_worker", "unset_env",
)  # fmt: skip
_values_of = attrgetter(*_FIELDS)


def check_options(spec: JobSpec) -> None:
    """Refuses mail that cannot be sent, values that the log or a task cannot hold, and variables that are options now.

    Errors: Problem bad_field.
    """
    if spec.env and (problem := retired_variable_problem(spec.env)):
        raise Problem("bad_field", problem)
    if spec.unset_env and spec.kind != "function":
        raise Problem("bad_field", "unset_env: given for a command; allowed: for functions")
    values = _values_of(spec)
    if not any(values):
        return
    for field, value in zip(_FIELDS, values, strict=True):
        try:
            if value:
                _check(field, value)
        except ValueError as error:
            raise Problem("bad_field", f"{field}: {error}") from None


def _check(field: str, value: object) -> None:
    """Errors: ValueError."""
    parts = list(_parts(value))
    texts = [part for part in parts if isinstance(part, str)]
    if len(joined := "".join(texts)) > _MOST_CHARACTERS or "\0" in joined:
        raise ValueError(f"allowed: at most {_MOST_CHARACTERS} characters together, no NUL")
    if any(isinstance(part, int) and not -(1 << 63) <= part < 1 << 64 for part in parts):
        raise ValueError("allowed: numbers of at most 64 bits")
    if field == "mail_type":
        checked_types(texts)
    elif field == "unset_env" and ("=" in joined or not all(texts)):
        raise ValueError("allowed: names that are not empty and have no '='")
    elif field == "preload":
        check_module_names(texts)
    elif field == "calls_per_worker" and isinstance(value, int) and value < 0:
        raise ValueError("allowed: 0 or more")
    elif field == "mail_user" and joined:
        recipients_of(",".join(texts))


def _parts(value: object) -> Iterator[object]:
    """Yields the texts and numbers within a value."""
    if isinstance(value, dict):
        yield from value
        yield from value.values()
    elif isinstance(value, tuple | Struct):
        for part in value if isinstance(value, tuple) else astuple(value):
            yield from _parts(part)
    else:
        yield value
