"""Masters serve the clients of their own release and of the previous one, and all plain HTTP programs."""

from __future__ import annotations

import pytest

from depalma import __version__
from depalma.model.machines.releases import RELEASE, release_name
from tests.unit.api.test_api_users import JOB, Lab, lab

__all__ = ["lab"]


def version_at(distance: int) -> str:
    return f"{release_name(RELEASE + distance)}.3"


async def test_own_and_previous_clients_and_plain_programs_are_served(lab: Lab) -> None:
    clients = [f"depalma/{version_at(0)}", f"depalma/{version_at(-1)}"]
    for name in [*clients, "", "curl/8.5.0", "Mozilla/5.0", "depalma-exporter/0.1", "mine/1 depalma/0.1", "depalma/x"]:
        await lab("ann", "POST /v1/jobs", JOB, 201, User_Agent=name)


@pytest.mark.parametrize(("distance", "code"), [(-2, "client_too_old"), (1, "client_too_new"), (100, "client_too_new")])
async def test_another_client_is_told_both_versions_and_changes_nothing(lab: Lab, distance: int, code: str) -> None:
    version, next_job = version_at(distance), lab.bench.master.state.next_job
    for request in ("POST /v1/jobs", "POST /v1/of-another-release"):
        refusal = await lab("ann", request, JOB, 409, User_Agent=f"depalma/{version}")
        assert refusal["code"] == code
        assert version in refusal["detail"]
        assert __version__ in refusal["detail"]
    assert lab.bench.master.state.next_job == next_job


async def test_a_client_that_names_no_version_is_told_what_to_install(lab: Lab) -> None:
    refusal = await lab("ann", "POST /v1/jobs", JOB, 409, User_Agent="depalma")
    assert refusal["code"] == "client_too_old"
    assert f"install Depalma {release_name(RELEASE)}" in refusal["detail"]


async def test_every_response_names_the_version(lab: Lab) -> None:
    for path in ("/v1/jobs", "/v1/nothing"):
        async with lab.bench.http.get(lab.bench.url + path, headers=lab.headers("ann")) as answer:
            assert answer.headers["Depalma-Version"] == __version__


async def test_the_previous_client_gets_no_snapshot_that_it_would_call_damaged(lab: Lab) -> None:
    refusal = await lab("ada", "GET /v1/snapshot", None, 409, User_Agent=f"depalma/{version_at(-1)}")
    assert refusal["code"] == "client_too_old"
