"""Workers that end after each call, as they do when it changes a module."""

import os

import pytest

from tests.system.calm import CALM


@pytest.mark.timeout(300)
def test_the_agent_survives_an_exit_that_it_hears_of_before_the_last_answer(fresh_cluster):
    def patch(number):
        os.getlogin = str
        return number

    cluster = fresh_cluster(masters=1, agents=1, slots=4, settings=CALM)
    with cluster.client() as client:
        job = client.map(patch, range(300))
        assert list(job.results(200)) == list(range(300))
        # On a busy machine, tasks that wait for a slot are returned unstarted. A dead agent would leave lost ones.
        states = ("succeeded", "returned")
        assert [attempt for task in job.tasks() for attempt in task.attempts if attempt.state not in states] == []
