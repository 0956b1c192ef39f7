"""Every route that changes something answers a dry run, and then does what it has shown or nothing."""

import msgspec
import pytest

from depalma.master.state.machine import digest_of
from depalma.model.api.previews import Preview
from tests.unit.api.writes import jobs, machines, stored  # noqa: F401  (They enter their examples.)
from tests.unit.api.writes.example import EXAMPLES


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
