"""Whom a worker serves, whether it stays, and how long its end may take. [pure]"""

from depalma.model.jobs import JobSpec

#: How much longer than its `grace_s` a client waits to hear that its workers have ended.
END_SPARE_S = 15.0
#: How long a stopping agent waits for idle workers. It is short, since the machine may be shutting down.
EXIT_AT_AGENT_STOP_S = 3.0
#: With large libraries on a busy host, Python itself needs seconds to exit. A short `grace_s` must not fail it.
_LEAST_EXIT_S = 10.0


def worker_owner(spec: JobSpec, job: int) -> str:
    """Returns the name of the executor, client or job whose workers run a function job. No other may use them."""
    return spec.private_workers or spec.client or f"job {job}"


def workers_end_with_job(spec: JobSpec) -> bool:
    """Returns whether no later job will use the workers of a function job. Those of a client wait for its next one."""
    return bool(spec.private_workers or not spec.client)


def keeps_state(spec: JobSpec) -> bool:
    """Returns whether a job says that its workers are costly to replace, as an initializer or `setup` does.

    Jobs that name no client say so by having private workers.
    """
    return bool(spec.keep_state or (spec.private_workers and not spec.client))


def exit_limit_s(spec: JobSpec) -> float:
    """Returns how long a worker or an isolated task may take to exit before it is killed."""
    return max(spec.grace_s, _LEAST_EXIT_S)
