"""The orders to stop attempts that the state keeps, so that every leader sends them until they are obeyed. [pure]"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import gang_of
from depalma.model.attempts.stop_order import StopOrder


def order_to_stop(state: ClusterState, job: Job, indices: Iterable[int], order: StopOrder) -> None:
    """Gives an order to the live attempts of these tasks. The leader passes it on to their agents."""
    for index in indices:
        job.running[index].add_stop_order(order)
        state.changes.jobs.add(job.id)
        state.changes.stopping.setdefault(job.id, []).append(index)
        if order.outcome != "cancelled" and state.replays_before(8):  # Old rule: the order creates this record.
            job.ensure_resumption()


def stop_orders_of(job: Job, index: int) -> Iterator[StopOrder]:
    """Yields the orders for the live attempt of a task: that of its job, that of its gang, and its own."""
    if job.cancelled:
        yield StopOrder("cancelled", "job cancelled")
    if job.gangs and (run := job.gangs.get(gang_of(job, index))) and run.ending:
        # The checkpoint of an evicted member counts only if the others save theirs too.
        warn = bool(job.spec.checkpoint) and not job.is_cancelled(index)
        if not (warn and job.stop_reason(index, "moved")):  # A requeued member is ended at once, with no time to save.
            yield StopOrder("cancelled", run.ending, warn)
    yield from job.running[index].stop_orders
