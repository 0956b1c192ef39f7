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
import sys
import sysconfig
from pathlib import Path

import depalma
from depalma.agent.core.worker_key import WITHOUT_AGENT_PACKAGES, WorkerKey
from depalma.agent.monitor.attempt_packages import PIP_DIRECTORY, PIP_DIRECTORY_NAME, PIP_PYTHON
from depalma.agent.projects import activation
from depalma.agent.projects.directory import EnvironmentDirectory, runtime_directory
from depalma.agent.workers.messages import CALLER_PYTHON
from depalma.model import JobSpec
from depalma.model.environments import digest_of, python_of, user_of

log = logging.getLogger(__name__)

#: The packages that a worker imports. They run on every version of Python.
_FOR_ANY_PYTHON = ("depalma", "cloudpickle")
#: What a task needs besides, to submit jobs. They serve only projects with the agent's version of Python.
_FOR_THIS_PYTHON = ("msgspec", "blake3", "pyfastcdc", "pathspec", "typing_extensions")


class ProjectRuntime:
    """The programs and variables of tasks whose job brings its own Python (`model.environments.python_of`)."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._directory = runtime_directory(root)
        self._scripts = sysconfig.get_path("scripts")
        try:  # At each start, because an upgrade moves the packages.
            for name, package in lent_packages().items():
                replace_link(self._directory / name, package)
            _provide_pip(self._directory / PIP_DIRECTORY_NAME)
        except OSError as error:
            log.warning("tasks may be unable to import Depalma, or to run pip: %s", error)

    def pip_variables(self, spec: JobSpec) -> dict[str, str]:
        """Returns the variables that make pip install for one attempt. An image has its own pip and its own root."""
        return {PIP_DIRECTORY: "" if spec.image else f"{self._directory}/{PIP_DIRECTORY_NAME}", PIP_PYTHON: ""}

    def worker_command(self, python: str, program: str, *arguments: str) -> list[str]:
        """Returns the command that runs one of Depalma's files with that Python, through the linked packages."""
        interpreter = python if os.path.isabs(python) else f"{self._environment(python)}/bin/python"
        in_package = os.path.relpath(program, os.path.dirname(depalma.__file__))
        return [interpreter, f"{self._directory}/site-packages/depalma/{in_package}", *arguments]

    def variables(self, spec: JobSpec, user: str) -> dict[str, str]:
        """Returns the variables that activate the Python of a job; none if it brings none. Errors: OSError."""
        python = python_of(spec, authenticated=bool(user))
        if not python or spec.project is None or spec.image is not None:
            return {}
        variables = {name: spec.env.get(name, "") for name in WITHOUT_AGENT_PACKAGES}
        variables |= {"VIRTUAL_ENV": "", "CONDA_PREFIX": ""}
        if os.path.isabs(python):
            programs = [self._aliases(python), os.path.dirname(python)]
            variables[CALLER_PYTHON] = spec.project.python
        else:
            environment = self._environment(python)
            programs = [f"{environment}/bin"]
            variables["CONDA_PREFIX" if os.path.lexists(f"{environment}/conda-meta") else "VIRTUAL_ENV"] = environment
        inherited = spec.env.get("PATH") or os.environ.get("PATH", os.defpath)
        variables["PATH"] = os.pathsep.join([*programs, inherited, self._scripts])  # The last has `depalmactl`.
        return variables | self._activation(python, spec.env | variables)

    def start_variables(self, key: WorkerKey) -> dict[str, str]:
        """Returns the variables with which the interpreter of a worker is started. The loader reads some only then."""
        try:
            activated = self._activation(key.python, dict(key.environment))
        except OSError:  # `variables` raises this error again, where it fails the task.
            activated = {}
        return key.start_variables | {
            name: one for name, one in activated.items() if name not in WITHOUT_AGENT_PACKAGES
        }

    def _activation(self, python: str, own: dict[str, str]) -> dict[str, str]:
        """Returns what a conda environment adds to a job's own variables. Errors: OSError."""
        if os.path.isabs(python):
            return {}
        stored = EnvironmentDirectory(self._root, user_of(python)).activation(digest_of(python))
        return activation.applied(activation.decode(stored), own)

    def _environment(self, key: str) -> str:
        return EnvironmentDirectory.path_of(self._root, user_of(key), digest_of(key))

    def _aliases(self, interpreter: str) -> str:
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


def lent_packages() -> dict[str, str]:
    """Returns where the agent has the packages that it lends, by the relative paths of their links."""
    version = f"{sys.version_info.major}.{sys.version_info.minor}{sys.abiflags}"
    found = {}
    for site, names in (("site-packages", _FOR_ANY_PYTHON), (f"python{version}/site-packages", _FOR_THIS_PYTHON)):
        for spec in map(importlib.util.find_spec, names):
            if spec is not None and spec.origin is not None:
                package = os.path.dirname(spec.origin) if spec.submodule_search_locations else spec.origin
                found[f"{site}/{os.path.basename(package)}"] = package
    return found


def replace_link(path: Path, target: str) -> None:
    """Makes a symbolic link in one step, because commands of an earlier agent may be using it. Errors: OSError."""
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_name(".new")
    new.unlink(missing_ok=True)
    new.symlink_to(target)
    new.rename(path)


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
