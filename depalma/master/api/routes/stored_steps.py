"""/v1/origin/steps: what a client needs to write the jobs behind a result as a graph's file."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Any

import msgspec
from aiohttp import web
from msgspec.structs import replace

from depalma.common.event_loop import Slices
from depalma.master.api.ancestry import Ancestor, jobs_behind
from depalma.master.api.context import Api
from depalma.master.api.permissions import may_copy
from depalma.master.api.route import READ_QUERY, Mode, Permission, Route
from depalma.master.api.views.origin import results_in
from depalma.master.state.task_states import SUCCEEDED
from depalma.model.api.origin_views import STANDINGS
from depalma.model.data.data_sets import is_among
from depalma.model.jobs import jobs_read_by
from depalma.model.submission.graph_steps import StoredStep, doubts_of, obstacles_of, places_in_variable, portable

#: What only a job's user sees. The readers of a graph get it too, since they are meant to have the whole.
_OF_OWNER: dict[str, Any] = dict.fromkeys(("inputs", "stdin", "arguments", "each_file")) | {"script": False, "env": {}}


class StoredSteps(msgspec.Struct, frozen=True):
    steps: list[StoredStep]


async def steps(api: Api, request: web.Request) -> web.StreamResponse:
    """Lists these jobs and those whose results they took, in an order in which they can run.

    `env` names variables, with commas between them. Only their values are sent, and only to a job's own user.
    A value that consists of replacement strings is no secret, and is always sent.
    """
    needed = set(await results_in(api, request.query.get("jobs", "")))
    variables, found, slices = request.query.get("env", "").split(","), [], Slices()
    for one in reversed(await jobs_behind(api, dict.fromkeys(needed))):
        if one.id in needed:  # A data set is an input, so the job that has made it is not needed.
            needed |= jobs_read_by(one.job.spec) if one.job else set()
            found.append(_step(api, one, variables))
            await slices.pause_if_due()
    return api.reply(request, StoredSteps(found[::-1]))


def _step(api: Api, one: Ancestor, variables: Collection[str]) -> StoredStep:
    job = one.job
    name = (job.spec.graph.step if job.spec.graph else job.spec.name) if job else ""
    if job is None or one.standing != "stored":
        return StoredStep(job=one.id, name=name, obstacles=(STANDINGS[one.standing],))
    spec, doubts = portable(job.spec), list(doubts_of(job.spec))
    obstacles = list(obstacles_of(job.spec, has_code_log=bool(api.state.tree_digest(job.code_index))))
    if spec.kind == "command" and not job.reruns().in_a_copy:
        obstacles.append("it got its tasks after its submission")
    has_whole = api.caller.owns(job) or (job.spec.graph and is_among(api.caller.name, job.spec.readers))
    if not has_whole and spec != (public := replace(spec, **_OF_OWNER)):
        spec = public
        obstacles.append("only its user and the readers of a graph may read local inputs, arguments and variables")
    if spec.kind == "function":
        spec = replace(spec, **_OF_OWNER)
    if job.tally[SUCCEEDED] < job.total or not job.total:
        doubts.append(f"only {job.tally[SUCCEEDED]:,} of its {job.total:,} tasks have succeeded")
    given, withheld = {}, []
    for variable, value in spec.env.items():
        places = places_in_variable(job.spec, variable)
        has_only_cells = places and not re.sub("|".join(map(re.escape, places)), "", value)
        if has_only_cells or (variable in variables and may_copy(api.caller, job)):
            given[variable] = value
        elif places:  # Whatever the submitter set instead, all tasks might get the same.
            obstacles.append(f"the value of {variable} differs by task; its user can add it with --env {variable}")
        else:
            withheld.append(variable)
    return StoredStep(
        job=job.id,
        name=name,
        spec=msgspec.to_builtins(replace(spec, env=given)),
        withheld=tuple(withheld),
        obstacles=tuple(obstacles),
        doubts=tuple(doubts),
    )


ROUTES = (
    Route("GET", "/v1/origin/steps", Permission.OUTPUT, steps, Mode.READ, "List the jobs behind a result as steps",
          query=READ_QUERY | {"jobs", "env"}, returns=StoredSteps),
)  # fmt: skip
