"""Workers that keep their state from call to call: which jobs share them, and how long their end may take. [pure]"""

from depalma.model.jobs import JobSpec

#: How much longer than its `grace_s` a client waits to hear that a job's private workers have ended.
END_SPARE_S = 15.0
#: How long a stopping agent waits for idle workers. It is short, since the machine may be shutting down.
EXIT_AT_AGENT_STOP_S = 3.0


def state_name(spec: JobSpec) -> str:
    """Returns the name that the jobs have in common which may share a kept state; empty for a job that keeps none."""
    return spec.private_workers or ("1" if spec.keep_state is True else spec.keep_state or "")
