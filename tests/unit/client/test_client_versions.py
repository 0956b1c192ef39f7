"""A client names its version, and explains the refusals of masters that name none."""

from __future__ import annotations

from typing import Any

import pytest

from depalma import Client, Rejected, __version__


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
