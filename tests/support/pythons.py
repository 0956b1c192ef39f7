"""Finds a second Python for tests of projects."""

from __future__ import annotations

import sys

import pytest

from depalma.agent.environments import pythons


def other_python() -> tuple[str, str]:
    """Returns the version and the path of a Python that is not the agent's."""
    for minor in sorted(set(range(11, 16)) - {sys.version_info.minor}):
        for directory in pythons.directories_with(f"3.{minor}", pythons.search_path()):
            return f"3.{minor}", f"{directory}/python3.{minor}"
    pytest.skip("this needs a second Python on PATH or in pyenv")
