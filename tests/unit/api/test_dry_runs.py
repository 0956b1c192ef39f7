"""Every route that changes something answers a dry run, and then does what it has shown or nothing."""

import msgspec
import pytest

from depalma.master.api.route import Mode, Permission
from depalma.master.state.machine import digest_of
from depalma.master.web.app import ROUTES
from depalma.model.api.previews import Preview
from tests.unit.api.writes import jobs, machines, stored  # noqa: F401  (They enter their examples.)
from tests.unit.api.writes.example import EXAMPLES

#: The routes that programs of people call, that are no reads, and that have nothing to show beforehand.
WITHOUT_DRY_RUN = {
    "It stores or protects bytes, which are freed again unless a write names them.": (
        "PUT /v1/blobs/{digest}",
        "PUT /v1/blobs/{digest}/manifest",
        "PUT /v1/blobs/{digest}/chunks",
        "POST /v1/blobs/{digest}/commit",
        "POST /v1/blobs/{digest}/holder",
        "POST /v1/attachments",
        "POST /v1/storage/spare",
    ),
    "It opens a stream, and changes nothing but the audit log.": (
        "POST /v1/jobs/{job}/exec",
        "POST /v1/jobs/{job}/tunnel",
        "POST /v1/jobs/{job}/attach",
        "POST /v1/results",
    ),
    "A client looks after its own workers.": ("POST /v1/pilots", "POST /v1/jobs/{job}/end-workers"),
    "It exchanges a secret that is good once. The write that has made the secret had a dry run.": (
        "POST /v1/sign-ins/redeem",
        "POST /v1/join",
    ),
}


def test_each_write_of_the_route_table_has_an_example_or_a_reason():
    writes = {
        f"{route.method} {route.path}"
        for route in ROUTES
        if route.permission not in (Permission.AGENT, Permission.MASTER)
        and (route.mode is Mode.WRITE or (route.mode is not Mode.READ and route.method not in ("GET", "HEAD")))
    }
    excused = {route for routes in WITHOUT_DRY_RUN.values() for route in routes}

    assert writes - excused == set(EXAMPLES)
    assert excused <= writes


@pytest.mark.parametrize("route", EXAMPLES)
async def test_a_write_is_shown_and_done_as_shown(bench, route):
    path, body = await EXAMPLES[route](bench)

    async def send(**mark):
        method, headers = route.split()[0], {"Idempotency-Key": "one"}
        async with bench.http.request(method, bench.url + path, json=body, params=mark, headers=headers) as answer:
            return answer.status, await answer.read()

    def everything():
        return digest_of(bench.master.state), bench.master.replica.is_leader

    before = everything()
    status, answer = await send(dry_run=1)
    assert status == 200, answer
    preview = msgspec.json.decode(answer, type=Preview)
    assert preview.will or preview.loses
    assert all(line.endswith((".", ":")) for line in (*preview.will, *preview.loses, *preview.will_not))

    status, answer = await send(shown="another")
    assert (status, msgspec.json.decode(answer)["code"]) == (409, "preview_changed")
    assert everything() == before

    status, answer = await send(shown=preview.digest)
    assert status < 300, answer
    assert everything() != before

    # The answer may have been lost. The write has itself changed what was shown, and must pass all the same.
    if bench.master.replica.is_leader:
        status, answer = await send(shown=preview.digest)
        assert status < 300, answer
