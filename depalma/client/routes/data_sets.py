"""The routes of data sets. Their files travel as blobs (client/transfers/data_sets.py)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from depalma.client.http.transport import segment
from depalma.client.routes.blobs import MakeBody, post_with_blobs
from depalma.client.routes.plain import get, send

if TYPE_CHECKING:
    from depalma.client.api_call import ApiCall
    from depalma.client.routes.json_types import (
        DataSetListJson,
        DataSetRemovedJson,
        DataSetViewJson,
        JobAddedJson,
        VersionAddedJson,
    )

_PATH = "/v1/data"
#: The leader answers within this time, also while hosts are still packing.
_PACKING_ANSWER_S = 20.0


def data_sets() -> ApiCall[list[DataSetViewJson]]:
    """Returns the data sets, by name."""
    answer: DataSetListJson = yield from get(_PATH)
    return answer["data_sets"]


def data_set(name: str, *, to_replace: bool = False, force: bool = False) -> ApiCall[DataSetViewJson]:
    """Returns the newest version of a data set, or that of `NAME@2`. Errors: Rejected (unknown_data).

    With `to_replace`, the master also refuses a name under which the caller could not add a version.
    """
    return get(f"{_PATH}/{segment(name)}", {"intent": "add" if to_replace else None, "force": 1 if force else None})


def add(make_body: MakeBody) -> ApiCall[VersionAddedJson]:
    """Uploads and adds a version of a data set. The body has `name`, `tree`, `files` and `size_bytes`."""
    added: VersionAddedJson = (yield from post_with_blobs(_PATH, make_body)).json()
    return added


def add_stored(body: Mapping[str, object]) -> ApiCall[VersionAddedJson]:
    """Does what `add` does for a tree that the cluster has already."""
    return send("POST", _PATH, body)


def add_from_job(name: str, job: int, task: int | None, *, force: bool) -> ApiCall[JobAddedJson]:
    """Has the files of a job or task stored as a version of a data set. Repeat it while the answer is `pending`.

    Errors: Rejected (not_finished).
    """
    source = {"job": job, "task": task, "force": force}
    return send("POST", f"{_PATH}/{segment(name)}/from-job", source, extra_time_s=_PACKING_ANSWER_S)


def set_readers(name: str, readers: Sequence[str]) -> ApiCall[object]:
    """Replaces the readers of a data set."""
    return send("PATCH", f"{_PATH}/{segment(name)}", {"readers": readers})


def remove(name: str) -> ApiCall[DataSetRemovedJson]:
    """Removes a data set. The answer names the jobs that still keep a version of it."""
    return send("DELETE", f"{_PATH}/{segment(name)}")
