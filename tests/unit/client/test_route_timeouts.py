"""Requests that a master may answer late get more time than the others."""

from __future__ import annotations

import pytest

from depalma.client.project.images import ImageSender
from depalma.client.routes import jobs
from depalma.errors import NoLeader
from depalma.model.software.images import Image


def test_a_long_poll_tells_the_master_its_time_and_a_slow_search_does_not() -> None:
    for wait_s in (0.0, 2.0):
        poll = next(jobs.job_when_over(7, wait_s))
        assert (poll.path, poll.wait_s) == (f"/v1/jobs/7?until=final&wait={wait_s:.3f}s", wait_s)
    search = next(jobs.search_page({}, extra_time_s=30))
    assert (search.path, search.wait_s) == ("/v1/search/jobs", 30)


def test_the_master_gets_time_to_make_the_layers_of_an_image_durable() -> None:
    requests = []

    def run(call):
        requests.append(next(call))
        raise NoLeader

    with pytest.raises(NoLeader):
        ImageSender("lab", run, print)._with_blobs(Image("debian", "sha256:0"), None)
    assert [(request.path, request.wait_s > 60) for request in requests] == [("/v1/attachments", True)]
