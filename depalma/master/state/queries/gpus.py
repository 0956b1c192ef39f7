"""The state of each GPU, and the tasks that have it. [pure]"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Host
from depalma.master.state.queue.eligibility import takes_new_jobs
from depalma.master.state.queue.resource_requests import GPUS, gpu_share
from depalma.model import AttemptRef, Load
from depalma.model.machines.gpu_fractions import WHOLE
from depalma.model.machines.gpus import Card, GpuHolder, GpuState, GpuView

_UNKNOWN = Card("", "", 0)
_BUSY = "other programs use it"


class GpuStatus(NamedTuple):
    """As much of a GPU as lists need for choosing and counting."""

    host: Host
    number: int
    card: Card
    state: GpuState
    reason: str = ""


def statuses(cluster: ClusterState, host: Host, busy: Container[int] = (), problem: str = "") -> Iterator[GpuStatus]:
    """Yields the status of each GPU of a host. The leader supplies those that other programs keep `busy`, and any
    `problem` with the driver.
    """
    offered = host.offered_gpus
    if not problem and not takes_new_jobs(host, cluster.code_index):
        problem = _why_closed(host)
    for gpu, card in enumerate(host.cards or [_UNKNOWN] * len(offered)):
        state: GpuState
        if card.is_missing:
            state, reason = "away", "its agent no longer finds it"
        elif card.is_prohibited:
            state, reason = "kept", "its compute mode is Prohibited; root can change that with `nvidia-smi -c`"
        elif gpu not in offered:
            is_owners = card.uuid in host.withheld_cards
            state, reason = "kept", "its owner keeps it" if is_owners else f"the host offers only {len(offered)}"
        elif problem:
            state, reason = "away", problem
        elif gpu in host.taken:
            state, reason = "shared" if host.taken[gpu] < WHOLE else "taken", _BUSY if gpu in busy else ""
        elif gpu in busy:
            state, reason = "busy", _BUSY
        else:
            state, reason = "free", ""
        yield GpuStatus(host, gpu, card, state, reason)


def _why_closed(host: Host) -> str:
    """Returns why a host takes no new job."""
    if host.takes_work:
        return "its agent is of the previous release" if host.is_outdated else "the host is behind the code log"
    return "its owner uses the host" if host.shown_state == "owner" else f"the host is {host.shown_state}"


def gpu_view(state: ClusterState, status: GpuStatus, load: Load) -> GpuView:
    """Returns a GPU with its holders, and with what its host has measured."""
    host, gpu, card = status.host, status.number, status.card
    measured = host.gpu_loads(load).get(gpu)
    return GpuView(
        host=host.name,
        number=gpu,
        uuid=card.uuid,
        model=card.model,
        memory_bytes=card.memory_bytes,
        state=status.state,
        reason=status.reason,
        free_share=0.0 if status.reason else (WHOLE - host.taken.get(gpu, 0)) / WHOLE,
        busy_percent=measured.busy_percent if measured else None,
        memory_used_bytes=measured.memory_used_bytes if measured else None,
        holders=tuple(_holders(state, host, gpu)) if gpu in host.taken else (),
    )


def unseen_share(state: ClusterState, host: Host, gpu: int) -> float:
    """Returns the share of a GPU that is held by tasks whose own processes have no memory there."""
    return sum(holder.share for holder in _holders(state, host, gpu) if not holder.memory_bytes)


def _holders(state: ClusterState, host: Host, gpu: int) -> Iterator[GpuHolder]:
    """Yields the tasks and kept workers that hold a GPU of the host, with their measured use."""
    for ref, attempt in host.attempts.items():
        if gpu in attempt.gpus and attempt.worker is None:
            job = state.jobs[ref[0]]
            holder = GpuHolder(
                task=f"{job.id}.{ref[1]}",
                job=job.id,
                name=job.spec.name,
                user=job.spec.user,
                share=gpu_share(job.request_of(attempt)) or 1.0,
                since=attempt.assigned_at,
            )
            yield _with_use(state, holder, ref, attempt.gpus.index(gpu))
    for worker in host.workers.values():
        if gpu in worker.gpus:
            call = next(iter(worker.calls), None)
            job_id = call[0] if call else worker.job
            holder = GpuHolder(
                task=f"{job_id}.{call[1]}" if call else "",
                job=job_id,
                name=state.jobs[job_id].spec.name if job_id in state.jobs else "",
                user=worker.user,
                share=min(WHOLE, worker.gpu_parts or dict(worker.needs)[GPUS]) / WHOLE,
                since=worker.since,
            )
            yield _with_use(state, holder, call, worker.gpus.index(gpu)) if call else holder


def _with_use(state: ClusterState, holder: GpuHolder, ref: AttemptRef, place: int) -> GpuHolder:
    """Returns the holder with the measured use of its GPU at `place`, if this attempt has been sampled."""
    sample = state.samples.get(ref[0], {}).get(ref[1])
    if sample is None or sample.attempt != ref[2] or place >= len(sample.cards):
        return holder
    use = sample.cards[place]
    return replace(holder, busy_percent=use.busy_percent, memory_bytes=use.memory_bytes, idle_s=sample.gpu_idle_s)
