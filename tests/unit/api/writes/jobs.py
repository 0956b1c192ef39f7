"""Examples of the writes on jobs, tasks and schedules."""

from tests.unit.api.writes.example import Write, example


@example("POST /v1/jobs/cancel")
async def _cancel(bench):
    return Write("/v1/jobs/cancel", {"jobs": [bench.submit()]})
