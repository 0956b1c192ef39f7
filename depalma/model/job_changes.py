"""What can be changed in a submitted job, and how its attempts keep the resources that they were given. [pure]

Each attempt names its request by a number, its `alternative`. When the resources of a job that has run are changed, the
old requests keep their numbers and the new ones follow them. So hosts, quotas and accounting stay exact.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, replace

from depalma.model.jobs import Alternative, JobSpec, first_request, further_requests, spec_as, wants_gpus

#: Most requests that a job remembers. Agents count on numbers below 1,000.
MAX_EARLIER_REQUESTS = 900


class JobChanges(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, kw_only=True):
    """New values for fields of a job's specification. What is not given stays as it is."""

    cpus: float | None = None
    memory_bytes: int | None = None
    memory_max_bytes: int | None = None
    gpus: int | float | None = None
    resources: dict[str, int] | None = None
    timeout_s: float | None = None
    group: str | None = None
    on_host: str | None = None
    labels: tuple[str, ...] | None = None
    max_running: int | None = None
    retries: int | None = None
    priority: int | None = None
    start_at: float | None = None
    gpu_memory_bytes: int | None = None
    gpu_model: str | None = None

    def given(self) -> dict[str, Any]:
        """Returns the fields that are to change."""
        return {name: value for name, value in asdict(self).items() if value is not None}


def changed_spec(spec: JobSpec, changes: dict[str, Any]) -> JobSpec:
    """Returns a specification with new values. An option that these make meaningless is dropped."""
    spec = _with_consistent_gpus(replace(spec, **changes), changes, had_gpus=wants_gpus(spec))
    if "memory_max_bytes" not in changes and not 0 < spec.memory_bytes <= spec.memory_max_bytes:
        spec = replace(spec, memory_max_bytes=0)
    if "resume_on_timeout" not in changes and not spec.timeout_s:
        spec = replace(spec, resume_on_timeout=0)
    return spec


def _with_consistent_gpus(spec: JobSpec, changes: dict[str, Any], *, had_gpus: bool) -> JobSpec:
    names_cards = "gpu_memory_bytes" in changes or "gpu_model" in changes
    if changes.get("gpus") == 0 and not names_cards:
        spec = replace(spec, gpu_memory_bytes=0, gpu_model="")
    elif had_gpus and "gpus" not in changes and not wants_gpus(spec):
        spec = replace(spec, gpus=1)  # any card will do now, which is not the same as none
    elif spec.gpu_memory_bytes and 0 < spec.gpus < 1:  # of two ways to name a part, the new one counts
        spec = replace(spec, gpus=changes.get("gpus", 0), gpu_memory_bytes=changes.get("gpu_memory_bytes", 0))
    if spec.idle_gpu_s and "idle_gpu_s" not in changes and not any(map(wants_gpus, requests_of(spec))):
        spec = replace(spec, idle_gpu_s=0.0)
    return spec


def requests_of(spec: JobSpec) -> tuple[Alternative, ...]:
    """Returns all that an attempt may be given: the first request, then its alternatives or steps of memory."""
    return (first_request(spec), *further_requests(spec))


def spec_of_attempt(spec: JobSpec, earlier_requests: tuple[Alternative, ...], number: int) -> JobSpec:
    """Returns the specification with the resources of an attempt that has the request of this number."""
    if number < len(earlier_requests):
        return replace(spec, **asdict(earlier_requests[number]))
    return spec_as(spec, number - len(earlier_requests))
