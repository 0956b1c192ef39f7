"""How a client asks for an SSH server inside a task. [pure]"""

#: The command of an exec session for which the agent starts its own server (agent/ssh/).
SSH_SERVER = ("depalma-sshd",)

#: scp takes `~/` off a path before it sends it, so the client says which paths scp was given for this host: those that
#: start with `~/`, other relative ones, or both. The session has no terminal, so this is its `term`.
SCP_IN_HOME, SCP_IN_TASK, SCP_IN_BOTH = "scp-in-home", "scp-in-task", "scp-in-both"
