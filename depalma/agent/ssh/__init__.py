"""The SSH server of `depalmactl ssh`. It runs inside a task, and speaks on its standard input and output."""
