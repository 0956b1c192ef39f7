"""Keeps the agent's directory off a file server, unless somebody has chosen that."""

from __future__ import annotations

from depalma.config import HostConfig
from depalma.deploy import preflight
from depalma.errors import ConfigError


def check_place(host: HostConfig) -> None:
    """Applies the rule of `cluster up` to an agent that is started in any way. Errors: ConfigError."""
    if not host.dir and (problem := preflight.default_directory_problem(host.name)):
        raise ConfigError(problem)
