"""How a client asks for an SSH server inside a task. [pure]"""

#: The command of an exec session for which the agent starts its own server (agent/ssh/).
SSH_SERVER = ("depalma-sshd",)
