"""Workers that hold GPUs or memory from call to call (ADR 0047). [pure]

The jobs that may share such workers are a *pool*. A call of a pool that is assigned like any other task opens a worker,
and its attempt is that worker's name. Later calls are assigned to the worker, and take nothing of the host themselves.
"""

from __future__ import annotations

from hashlib import blake2b

import msgspec
from msgspec import Struct

from depalma.model import AttemptRef, JobSpec
from depalma.model.attempts.kept_workers import keeps_state
from depalma.model.jobs import wants_gpus
from depalma.upgrades.job_variables import variables_in_pool_name

#: The holding time is so many times that of the first call, which includes the loading, within these bounds.
HOLD_FACTOR = 5
LEAST_HOLD_S = 10.0
LONGEST_HOLD_S = 600.0
#: A worker ends when it has had no call for so long, or for its holding time if that is longer.
IDLE_S = 60.0


class KeptWorker(Struct, array_like=True):
    """A worker's claim on its host. It outlasts the process: after a crash, the next call starts a new one."""

    name: AttemptRef
    pool: str
    user: str
    job: int  #: of its last call
    slots: float  #: taken only while it has calls
    needs: tuple[tuple[str, int], ...]  #: taken until its agent has confirmed its end
    gpus: tuple[int, ...]
    gpu_parts: int  #: as of an attempt
    since: float
    used_at: float  #: when its last call ended
    hold_s: float = 0.0  #: for how long after `since` it yields to nobody; 0 until a call has ended
    retiring: bool = False  #: it gets no more calls, and its agent is to end it
    calls: dict[AttemptRef, None] = {}  #: its live attempts, in order; derived

    @property
    def is_idle(self) -> bool:
        """Whether it waits for a call."""
        return not self.calls and not self.retiring

    @property
    def is_warm(self) -> bool:
        """Whether the worker has finished a call, and so has loaded the state that it keeps."""
        return self.hold_s > 0

    def end_call(self, ref: AttemptRef, at: float) -> None:
        """Removes an ended call. The duration of the first call, which includes the loading, sets the holding time."""
        del self.calls[ref]
        self.used_at = at
        if not self.is_warm:
            self.hold_s = min(LONGEST_HOLD_S, max(LEAST_HOLD_S, HOLD_FACTOR * (at - self.since)))


def pool_of(spec: JobSpec, code_index: int) -> str:
    """Returns a hash that is equal for jobs that may share kept workers; empty for a job that does not keep any."""
    if spec.kind != "function" or not (spec.memory_bytes or wants_gpus(spec)) or not _may_hold_resources(spec):
        return ""
    variables = variables_in_pool_name(spec)
    resources = spec.cpus, spec.memory_bytes, spec.gpus, spec.gpu_memory_bytes, spec.gpu_model, spec.resources
    shared = spec.user, code_index, spec.project, variables, resources, spec.max_processes, spec.max_files
    with_image = shared if spec.image is None else (*shared, spec.image, spec.cwd)  # Pools of 0.4 keep their names.
    limits_of_a_call = spec.cpu_time_s, spec.max_output_bytes, spec.scratch_bytes
    whole = (*with_image, spec.client, limits_of_a_call, spec.preload) if spec.client else with_image
    return blake2b(msgspec.msgpack.encode(whole, order="deterministic"), digest_size=12).hexdigest()


def _may_hold_resources(spec: JobSpec) -> bool:
    """Returns whether a job's calls share a process, are placed one by one, and all take the same resources."""
    if spec.isolate or spec.gang or spec.hosts or spec.alternatives or spec.memory_max_bytes:
        return False
    if spec.client:
        return True
    # Old rule: the jobs in old logs name no client, and have kept workers only on request and without these options.
    of_a_call = spec.warn_signal, spec.ports, spec.cpu_time_s, spec.max_output_bytes, spec.scratch_bytes
    return keeps_state(spec) and not any(of_a_call)
