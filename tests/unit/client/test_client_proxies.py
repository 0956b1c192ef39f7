"""Where a client sends its requests when it was given a proxy or a tunnel."""

from __future__ import annotations

import pytest

from depalma.client.connecting.contexts import resolve
from depalma.client.http.transport import PROXY_TRIES, Endpoints, Exchange, Request, Response, Wait
from depalma.errors import ConfigError

GIVEN, LEADER = "http://gateway:1", "http://m2:1"
HEADERS = {"depalma-master": "m1", "depalma-leader": LEADER, "depalma-masters": f"http://m1:1,{LEADER}"}


def urls_asked(endpoints: Endpoints, server: str, *statuses: int) -> list[str]:
    """Makes one call whose attempts get these statuses; `server` is what the given URL calls itself."""
    now, asked = 0.0, []
    exchange = Exchange(endpoints, Request("GET", "/v1/jobs"), now=now, deadline_s=60)
    for status in statuses:
        while isinstance(step := exchange.next(now), Wait):
            now += step.seconds + 0.001
        asked.append(step.url)
        headers = {**HEADERS, "server": server if step.url == GIVEN else "depalma"}
        exchange.answered(step, Response(status, headers), now)
    return asked


def test_a_tunnel_is_used_until_a_request_needs_the_leader() -> None:
    endpoints = Endpoints([GIVEN])
    assert urls_asked(endpoints, "depalma", 200) == [GIVEN]
    assert urls_asked(endpoints, "depalma", 421, 200) == [GIVEN, LEADER]
    assert urls_asked(endpoints, "depalma", 200) == [LEADER]


def test_a_proxy_is_kept_through_an_election() -> None:
    assert urls_asked(Endpoints([GIVEN]), "nginx", 502, 503, 421, 421, 200) == [GIVEN] * 5


def test_a_proxy_that_knows_only_a_follower_is_left_in_the_end() -> None:
    assert urls_asked(Endpoints([GIVEN]), "nginx", *[421] * PROXY_TRIES, 200)[-2:] == [GIVEN, LEADER]


@pytest.mark.parametrize("ending", ["/a b", "/ä", "/a?b=1", "/ui/#code=1"])
def test_what_cannot_be_the_path_of_a_proxy_is_refused(ending: str) -> None:
    with pytest.raises(ConfigError, match="only a proxy's path"):
        resolve([GIVEN + ending], token="t", environ={})
