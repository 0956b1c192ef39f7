"""What the view of a single job has beyond a row of a list: what it asks for, uses and waits for."""

from __future__ import annotations

import shlex

from aiohttp import web
from msgspec.structs import replace

from depalma.api.context import Api, now
from depalma.api.views.caches import CACHES, dependencies_of
from depalma.event_loop import in_slices
from depalma.model import JobSpec, JobView
from depalma.model.jobs import shown_argv
from depalma.model.views import Asked
from depalma.scheduler import foreign_load
from depalma.state.jobs import Job
from depalma.state.queries.progress import current_use, time_left_s
from depalma.state.queries.verdict import Verdict, is_fetching_data, verdict_of


async def with_details(api: Api, request: web.Request, job: Job, view: JobView) -> JobView:
    """Returns the view of a live or archived job with all its fields filled."""
    state, spec = api.state, job.spec
    return replace(
        view,
        asked=_asked(spec),
        command_line=shlex.join(shown_argv(spec)) or view.command,
        uses=current_use(state, job),
        time_left_s=time_left_s(state, job, now()),
        verdict=(await find_verdict(api, job)).line if job.queued or is_fetching_data(job) else "",
        after=dependencies_of(spec),
        dependents=await in_slices(request.app[CACHES].dependents.of(state, job.id)),
    )


def _asked(spec: JobSpec) -> Asked:
    fields = {name: getattr(spec, name) for name in Asked.__struct_fields__ if name in JobSpec.__struct_fields__}
    fields |= {"resources": spec.resources or {}, "inputs": ()}
    return Asked(**fields, inputs_bytes=spec.inputs.size_bytes if spec.inputs else 0)


async def find_verdict(api: Api, job: Job) -> Verdict:
    """Returns why a job waits, also for reasons that only the leader knows."""
    return await in_slices(verdict_of(api.state, job, _withheld_hosts(api, job) if api.leads else {}))


def _withheld_hosts(api: Api, job: Job) -> dict[str, str]:
    offers = api.services.free_capacity()
    least = foreign_load.least(offer.foreign for offer in offers.values())
    withheld = {}
    for name, host in api.state.hosts.items():
        offer = offers.get(name)
        if offer is None:
            withheld[name] = "its agent is not ready"
        elif offer.busy_gpus and host.choose_gpus(job.request, host.taken, offer.busy_gpus) is None:
            withheld[name] = "other programs use its GPUs"
        elif (
            offer.foreign
            and host.used
            and foreign_load.allowed(offer.slots, offer.foreign, least) < host.used + job.request.slots
        ):
            withheld[name] = "other programs use its CPUs"
    withheld |= api.services.sessions.environments.failed_hosts(job.request.environment)
    return withheld | dict(api.services.sessions.review.pauses.hosts_of(job.id))
