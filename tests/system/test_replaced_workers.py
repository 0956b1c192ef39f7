"""Workers that end right after their answer, as they do when their initializer has failed."""

import pytest

from tests.system.calm import CALM


@pytest.mark.timeout(300)
def test_the_agent_survives_an_exit_that_it_hears_of_before_the_last_answer(fresh_cluster):
    cluster = fresh_cluster(masters=1, agents=1, slots=4, settings=CALM)
    with cluster.client() as client:
        with client.executor(initializer=divmod, initargs=(1, 0)) as executor:
            futures = [executor.submit(int) for _ in range(100)]
        assert {type(future.exception().__cause__) for future in futures} == {ZeroDivisionError}
        # On a busy machine, tasks that wait for a slot are returned unstarted. A dead agent would leave lost ones.
        attempts = [attempt for task in client.job(executor.job_id).tasks() for attempt in task.attempts]
        assert [attempt for attempt in attempts if attempt.state not in ("failed", "returned")] == []
