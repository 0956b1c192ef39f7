"""Prefers hosts that already hold a job's files or workers, among those that are equally good otherwise. [pure]

Large files are fetched once a host and kept there. The leader knows what each host was told to fetch. It is a
preference only, so a mistake costs nothing.
"""

from __future__ import annotations

from depalma.master.state.jobs import Job
from depalma.model import JobSpec
from depalma.model.attempts.kept_workers import keeps_state

#: Smaller files are not worth filling hosts unevenly.
LEAST_BYTES = 1 << 20
#: So many of a job's last calls tell where its workers are.
_RECENT_CALLS = 1000


def data_of(spec: JobSpec) -> tuple[str, ...]:
    """Returns the digests of the large files that a host must fetch to run the job's tasks."""
    data_sets = [data.tree for data in spec.data if data.tree is not None]
    if data_sets:
        # The largest alone decides. Inputs are new with most jobs, so no host would have everything.
        return (max(data_sets, key=lambda tree: tree.size_bytes).digest,)
    files: tuple[str, ...] = ()
    for payload in (spec.inputs, spec.function_pickle):
        if payload is not None and payload.digest and payload.size_bytes >= LEAST_BYTES:
            files += (payload.digest,)
    return files + spec.attachments.data if spec.function_pickle and spec.attachments else files


def hosts_with_workers(job: Job) -> set[str]:
    """Returns the hosts that have run the initializer or `setup` of a job whose number of workers is limited.

    A call on any other host would start one more worker, whose state begins anew. Workers that hold GPUs or memory are
    left out: the state knows each of them, and `scheduler/kept_workers.py` gives them their calls.
    """
    if not job.spec.max_running or job.request.pool or not keeps_state(job.spec):
        return set()
    recent = job.done.outcomes_in(max(0, job.done.rows - _RECENT_CALLS), job.done.rows)
    return {outcome.host for outcome in recent if outcome.host}
