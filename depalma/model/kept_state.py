"""The variable by which a job asks for workers that keep their state. [pure]"""

#: Jobs with the same value share their workers.
KEEP_STATE = "DEPALMA_KEEP_STATE"
#: How the value begins if only one executor or one map knows it, so that its workers may end with it.
PRIVATE = "private-"
#: How much longer than its `grace_s` a client waits to hear that such workers have ended.
END_SPARE_S = 15.0
#: How long a stopping agent waits for idle workers. It is short, since the machine may be shutting down.
EXIT_AT_AGENT_STOP_S = 3.0


def private_name(variables: dict[str, str]) -> str:
    """Returns the job's value of KEEP_STATE if its workers belong to one executor or one map; otherwise empty."""
    name = variables.get(KEEP_STATE, "")
    return name if name.startswith(PRIVATE) else ""
