"""Every payload in a job's spec counts as a reference. Otherwise its blob is freed while the job still needs it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec import inspect

from depalma.master.state.snapshot.new_cluster import blobs_of_spec
from depalma.model import JobSpec, Payload

DIGEST = "a" * 64


def with_one_payload(kind: inspect.Type, path: str) -> Iterator[tuple[str, Any]]:
    """Yields the path of each place for a payload in a type, and a value that has a payload only there."""
    if isinstance(kind, inspect.StructType) and kind.cls is Payload:
        yield path, Payload(digest=DIGEST)
    elif isinstance(kind, inspect.StructType):
        required = {field.name: "" for field in kind.fields if field.required}
        for field in kind.fields:
            for place, value in with_one_payload(field.type, f"{path}.{field.name}"):
                yield place, kind.cls(**required | {field.name: value})
    elif isinstance(kind, inspect.UnionType):
        for member in kind.types:
            yield from with_one_payload(member, path)
    elif isinstance(kind, inspect.CollectionType):
        yield from ((place, (value,)) for place, value in with_one_payload(kind.item_type, path))
    elif isinstance(kind, inspect.DictType):
        yield from ((place, {"key": value}) for place, value in with_one_payload(kind.value_type, path))


SPECS = dict(with_one_payload(inspect.type_info(JobSpec), "spec"))
del SPECS["spec.each_file.data.tree"]  # The leader makes that `each_file.tree` too.


def test_the_search_finds_nested_payloads() -> None:
    assert {"spec.stdin", "spec.project.wheels", "spec.data.tree"} <= SPECS.keys()


@pytest.mark.parametrize("place", SPECS)
def test_a_payload_is_a_reference_to_its_blob(place: str) -> None:
    assert DIGEST in set(blobs_of_spec(SPECS[place]))
