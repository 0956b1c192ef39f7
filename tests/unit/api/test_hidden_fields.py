"""The table of audiences is complete, and what it does not name is hidden."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec
import pytest
from msgspec import Struct, structs

from depalma.master.api.caller import NOBODY, Caller
from depalma.master.api.redaction import Redaction, shown_to, structs_in
from depalma.master.api.route import Permission
from depalma.master.web.app import ROUTES
from depalma.model import EventView, JobSpec, Payload
from depalma.model.api.users import HIDDEN
from depalma.model.api.visibility import AUDIENCES, Audience, audience_of
from depalma.model.data.checkpoints import UnusedCheckpoint
from depalma.model.software.images import Image, ImageAnswer, PlatformImage
from depalma.model.submission.job_changes import JobChanges

ADVICE = "say who may see each field: in depalma/model/api/visibility.py, or by `seen_by` in its Option"


def reachable(annotations: Iterable[Any]) -> set[type[Struct]]:
    found = {kind for annotation in annotations for kind in structs_in(annotation)}
    return found and found | reachable(field.type for kind in found for field in structs.fields(kind))


def test_every_field_has_an_audience() -> None:
    for kind in reachable(AUDIENCES):
        assert set(AUDIENCES.get(kind, ())) == set(kind.__struct_fields__), f"{kind.__name__}: {ADVICE}"


def test_every_view_of_a_job_that_viewers_get_is_in_the_table() -> None:
    routes = [route for route in ROUTES if route.permission is Permission.VIEW]
    views = {route.returns for route in routes if "{job}" in route.path or "{task}" in route.path}
    views |= {kind for kind in reachable(one.returns for one in routes) if {"job", "task"} & {*kind.__struct_fields__}}
    lists_of_views_or_sentences = {"TaskList", "JobGraph", "Explanation"}
    lists_of_views_or_sentences |= {"SampleTables", "SampleCell"}  # They are made for their caller, step by step.
    assert {kind.__name__ for kind in views - AUDIENCES.keys()} == lists_of_views_or_sentences, ADVICE


def test_every_changeable_field_is_public() -> None:
    """`why -v` tells everybody the new values."""
    assert {audience_of(JobSpec, field) for field in JobChanges.__struct_fields__} == {Audience.EVERYBODY}


class NewPart(Struct):
    text: str
    number: int
    payload: Payload


class NewView(Struct):
    parts: tuple[NewPart, ...]
    switch: bool = True
    table: dict[str, int] = {}


def test_fields_without_an_audience_are_hidden_even_from_the_owner(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(AUDIENCES, NewView, {"parts": Audience.EVERYBODY})
    view = NewView((NewPart("secret", 7, Payload(b"secret")),), False, {"secret": 1})
    sent = msgspec.json.encode(shown_to(Audience.OWNER, view))
    assert msgspec.json.decode(sent, type=NewView) == NewView((NewPart(HIDDEN, 0, Payload()),))


def test_an_unknown_detail_of_an_event_is_hidden_from_viewers() -> None:
    event = EventView(index=1, at=0.0, kind="job.set", job=1, detail={"by": "ann", "cpus": 2, "new": "secret"})
    assert Redaction(NOBODY, lambda _: None).of(event).detail == {"by": "ann", "cpus": 2, "new": HIDDEN}


def test_viewers_get_no_digest_of_a_checkpoint_that_is_held_after_a_restore() -> None:
    held = UnusedCheckpoint(job=1, task=0, name="", user="ann", version=1, size_bytes=1, digest="secret")
    assert Redaction(NOBODY, lambda _: None).of(held).digest == ""


def test_a_client_that_pins_a_public_image_gets_all_of_it() -> None:
    answer = ImageAnswer((), Image("debian:12", platforms=(PlatformImage("x86_64", env={"PATH": "/bin"}),)))
    assert Redaction(Caller("user", "personal", name="ann"), lambda _: None).of(answer) == answer
