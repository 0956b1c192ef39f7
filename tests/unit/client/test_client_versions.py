"""A client names its version, by which masters decide whether they serve it."""

from __future__ import annotations

from typing import Any

from depalma import Client, __version__


def test_a_request_names_the_version(play: Any) -> None:
    master = play.master(lambda seen: play.answer({"hosts": []}))
    with Client([master.url], token="t") as client:
        client.hosts()
    assert [seen.headers["user-agent"] for seen in master.seen] == [f"depalma/{__version__}"]
