"""Lets tasks run with a project's Python, and import the agent's Depalma there.

The agent's own site-packages cannot be put on their path: its compiled packages may be for another Python, and a
project would come to depend on whatever else is installed there. So tasks get directories with links to a few packages,
behind those of the project.
"""

from __future__ import annotations

import hashlib
import importlib.util
import logging
import os
import shlex
from pathlib import Path

from depalma.agent.environments.directory import runtime_directory
from depalma.agent.environments.lent_packages import lent_packages, replace_link
from depalma.agent.monitor.attempt_packages import PIP_DIRECTORY_NAME, PIP_PYTHON

log = logging.getLogger(__name__)

#: From 3.15 on, Python complains at each start if the directory that is lent to it does not exist.
_COMPLAINING_PYTHONS = tuple(f"python3.{minor}{flags}" for minor in range(15, 21) for flags in ("", "t"))


class ProjectRuntime:
    """The links and programs that the agent keeps for tasks."""

    def __init__(self, root: Path) -> None:
        self._directory = runtime_directory(root)
        self.package_directory = f"{self._directory}/site-packages/depalma"  #: Depalma, for any Python
        self.pip_directory = f"{self._directory}/{PIP_DIRECTORY_NAME}"
        try:  # At each start, because an upgrade moves the packages.
            for name, package in lent_packages().items():
                replace_link(self._directory / name, package)
            for python in _COMPLAINING_PYTHONS:
                (self._directory / python / "site-packages").mkdir(parents=True, exist_ok=True)
            _provide_pip(self._directory / PIP_DIRECTORY_NAME)
        except OSError as error:
            log.warning("tasks may be unable to import Depalma, or to run pip: %s", error)

    def aliases(self, interpreter: str) -> str:
        """Returns a directory in which `python` and `python3` run an interpreter, whatever its own name is.

        They are scripts, because a link to a virtual environment's Python leaves that environment.
        """
        directory = self._directory / "aliases" / hashlib.sha256(os.fsencode(interpreter)).hexdigest()[:32]
        for name in ("python", "python3"):
            if not os.access(directory / name, os.X_OK):
                directory.mkdir(parents=True, exist_ok=True)
                (directory / name).write_text(f'#!/bin/sh\nexec {shlex.quote(interpreter)} "$@"\n')
                (directory / name).chmod(0o755)
        return str(directory)


def _provide_pip(directory: Path) -> None:
    """Makes task_pip.py the module `pip` and the programs of that name."""
    directory.mkdir(exist_ok=True)
    spec = importlib.util.find_spec("pip")
    if spec is not None and spec.submodule_search_locations:
        replace_link(directory / "lent" / "pip", spec.submodule_search_locations[0])
    script = f'#!/bin/sh\nexec "${{{PIP_PYTHON}:-python3}}" {shlex.quote(f"{directory}/module/pip.py")} "$@"\n'
    module = Path(__file__).with_name("task_pip.py").read_bytes()
    programs = dict.fromkeys(("bin/pip", "bin/pip3"), os.fsencode(script))
    for name, data in {"module/pip.py": module, **programs}.items():
        new = directory / ".new"
        new.write_bytes(data)
        new.chmod(0o755)
        (directory / name).parent.mkdir(exist_ok=True)
        new.rename(directory / name)
