"""A client names its version, and explains the refusals of masters that name none."""

from __future__ import annotations

import json
from typing import Any

import pytest
from click.testing import CliRunner

from depalma import Client, Rejected, __version__
from depalma.ctl.main import cli


@pytest.mark.parametrize(
    ("code", "headers", "names_versions"),
    [
        ("bad_field", {}, True),
        ("not_found", {}, True),
        ("unknown_job", {}, False),
        ("bad_field", {"Depalma-Version": __version__}, False),
    ],
)
def test_only_what_an_earlier_master_may_not_know_is_explained_by_versions(
    play: Any, code: str, headers: dict[str, str], names_versions: bool
) -> None:
    refusal = play.problem(400, code, "no such thing")
    refusal.headers.update(headers)
    master = play.master(lambda seen: refusal)
    with Client([master.url], token="t") as client, pytest.raises(Rejected, match="no such thing") as caught:
        client.hosts()

    assert caught.value.code == code
    assert (__version__ in str(caught.value)) == names_versions
    assert [seen.headers["user-agent"] for seen in master.seen] == [f"depalma/{__version__}"]


def test_depalmactl_names_the_versions_if_an_earlier_master_lacks_a_field(play: Any) -> None:
    master = play.master(lambda seen: play.answer({"jobs": []}))
    done = CliRunner().invoke(cli, ["--masters", master.url, "-o", "json", "jobs"], env={"DEPALMA_TOKEN": "t"})

    error = json.loads(done.stderr)["error"]
    assert (done.exit_code, error["code"]) == (5, "client_too_new")
    assert __version__ in error["message"]
