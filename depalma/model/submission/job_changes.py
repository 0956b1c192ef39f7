"""What can be changed in a submitted job, and how its attempts keep the resources that they were given. [pure]

Each attempt names its request by a number, its `alternative`. When the resources of a job that has run are changed, the
old requests keep their numbers and the new ones follow them. So hosts, quotas and accounting stay exact.
"""

from __future__ import annotations

from typing import Any

from msgspec import defstruct
from msgspec.structs import asdict, replace

from depalma.model.jobs import OPTIONS, Alternative, JobSpec, first_request, further_requests, spec_as, wants_gpus

#: Most requests that a job remembers. Agents count on numbers below 1,000.
MAX_EARLIER_REQUESTS = 900
#: What 0.4 could change. The events in the replicated state list changes in this order, so the order has to stay.
_FIELDS_OF_0_4 = (
    "cpus", "memory_bytes", "memory_max_bytes", "gpus", "resources", "timeout_s", "group", "on_host", "labels",
    "max_running", "retries", "priority", "start_at", "gpu_memory_bytes", "gpu_model",
)  # fmt: skip
_FIELDS = dict.fromkeys([*_FIELDS_OF_0_4, *(option.field for option in OPTIONS.values() if option.changeable)])
_ChangeableFields: Any = defstruct(
    "ChangeableFields", [(field, JobSpec.__annotations__[field] | None, None) for field in _FIELDS], kw_only=True
)


class JobChanges(_ChangeableFields, frozen=True, omit_defaults=True, forbid_unknown_fields=True):  # type: ignore[misc,call-arg]
    """New values for the changeable fields of a job's specification. What is not given stays as it is."""

    def given(self) -> dict[str, Any]:
        """Returns the new value of each field that is to change."""
        return {name: value for name, value in asdict(self).items() if value is not None}


def changed_spec(spec: JobSpec, changes: dict[str, Any]) -> JobSpec:
    """Returns a job's specification with the changes applied, and without options that they make meaningless."""
    spec = _with_consistent_gpus(replace(spec, **changes), changes, had_gpus=wants_gpus(spec))
    if "memory_max_bytes" not in changes and not 0 < spec.memory_bytes <= spec.memory_max_bytes:
        spec = replace(spec, memory_max_bytes=0)
    if "resume_on_timeout" not in changes and not spec.timeout_s:
        spec = replace(spec, resume_on_timeout=0)
    return spec


def _with_consistent_gpus(spec: JobSpec, changes: dict[str, Any], *, had_gpus: bool) -> JobSpec:
    """Adjusts the GPU fields that a change has not named, so that they do not contradict those that it has.

    `spec` already has the changes. `had_gpus` says whether the job asked for GPUs before them.
    """
    names_cards = "gpu_memory_bytes" in changes or "gpu_model" in changes
    if changes.get("gpus") == 0 and not names_cards:
        spec = replace(spec, gpu_memory_bytes=0, gpu_model="")
    elif had_gpus and "gpus" not in changes and not wants_gpus(spec):
        spec = replace(spec, gpus=1)  # Dropping the model or the memory means any card, not none.
    elif spec.gpu_memory_bytes and 0 < spec.gpus < 1:  # A part is named by fraction or by memory: the changed one wins.
        spec = replace(spec, gpus=changes.get("gpus", 0), gpu_memory_bytes=changes.get("gpu_memory_bytes", 0))
    if spec.idle_gpu_s and "idle_gpu_s" not in changes and not any(map(wants_gpus, requests_of(spec))):
        spec = replace(spec, idle_gpu_s=0.0)
    return spec


def requests_of(spec: JobSpec) -> tuple[Alternative, ...]:
    """Returns all resource requests of a job: the first one, then its alternatives or its steps of memory."""
    return (first_request(spec), *further_requests(spec))


def spec_of_attempt(spec: JobSpec, earlier_requests: tuple[Alternative, ...], number: int) -> JobSpec:
    """Returns the job's specification with the resources of request `number`, which an attempt was given.

    The requests from before changes of the job are numbered first, and the present ones follow them.
    """
    if number < len(earlier_requests):
        return replace(spec, **asdict(earlier_requests[number]))
    return spec_as(spec, number - len(earlier_requests))
