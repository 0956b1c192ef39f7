"""Runs tasks with the Python and in the files of their project."""

from __future__ import annotations

import os
import sysconfig
from functools import partial
from pathlib import Path

import msgspec

from depalma.agent.environments.directory import EnvironmentDirectory
from depalma.agent.images.python_start import PROJECT_PATH
from depalma.agent.launch.feature import Feature, Preparer
from depalma.agent.launch.plan import LaunchPlan
from depalma.agent.launch.variables import IMPORT_VARIABLES, Source
from depalma.agent.monitor.attempt_packages import PIP_DIRECTORY, PIP_PYTHON
from depalma.agent.projects import activation
from depalma.agent.projects.needs import EnvironmentNeed, ProjectSnapshotNeed
from depalma.agent.projects.runtime import ProjectRuntime
from depalma.agent.workers.messages import CALLER_PYTHON
from depalma.agent.workers.project_copy import SOURCE_TREE
from depalma.model.attempts.in_task import COPY_SUFFIX, JOB_PROJECT
from depalma.model.data.submit_directory import SUBMIT_DIR_ID
from depalma.model.jobs import Project
from depalma.model.software.environments import digest_of, python_of, user_of
from depalma.model.software.projects import OWN_PACKAGES

#: This directory has `depalmactl`.
_AGENT_PROGRAMS = sysconfig.get_path("scripts")


class ProjectFeature(Feature):
    """A project's environment and snapshot, and the `pip` with which any task installs for itself alone."""

    def __init__(self, root: Path, check_environment: Preparer, unpack_project: Preparer) -> None:
        self._root = root
        self._runtime = ProjectRuntime(root)
        self.preparers = {EnvironmentNeed: check_environment, ProjectSnapshotNeed: unpack_project}

    def add_to(self, plan: LaunchPlan) -> None:
        pip_directory = "" if plan.has_own_root else self._runtime.pip_directory  # An image has its own pip.
        plan.variables.set(Source.TASK, {PIP_DIRECTORY: pip_directory, PIP_PYTHON: ""})
        plan.variables.withhold(JOB_PROJECT, SOURCE_TREE, PROJECT_PATH)  # They may describe the submitting task.
        project = plan.spec.project
        if project is None:
            return
        plan.variables.set(Source.TASK, {JOB_PROJECT: msgspec.json.encode(project).decode()})
        if not plan.has_own_root and (python := python_of(plan.spec, authenticated=bool(plan.user))):
            self._add_python(plan, project, python)
        if project.source is not None:
            self._add_project_files(plan, project, project.source.digest)

    def _add_python(self, plan: LaunchPlan, project: Project, python: str) -> None:
        """Makes a task run with its project's Python. `python` is an interpreter's path or an environment's key."""
        variables = plan.variables
        variables.set(Source.TASK, {"VIRTUAL_ENV": "", "CONDA_PREFIX": ""})
        if os.path.isabs(python):
            plan.interpreter = python
            variables.prepend(Source.ACTIVATION, "PATH", self._runtime.aliases(python), os.path.dirname(python))
            variables.set(Source.TASK, {CALLER_PYTHON: project.python})
        else:
            self._add_environment(plan, user_of(python), digest_of(python))
        # With the agent's values of these, its packages would come before the project's.
        variables.set(Source.ACTIVATION, dict.fromkeys(IMPORT_VARIABLES, ""))
        variables.append(Source.TASK, "PATH", _AGENT_PROGRAMS)
        plan.package_directory = self._runtime.package_directory

    def _add_environment(self, plan: LaunchPlan, user: str, digest: str) -> None:
        """Activates a user's installed virtual or conda environment for a task: its interpreter and variables."""
        prefix = EnvironmentDirectory.path_of(self._root, user, digest)
        is_conda = os.path.lexists(f"{prefix}/conda-meta")
        plan.interpreter = f"{prefix}/bin/python"
        plan.variables.set(Source.TASK, {"CONDA_PREFIX" if is_conda else "VIRTUAL_ENV": prefix})
        directory = EnvironmentDirectory(self._root, user)
        plan.version_of = partial(directory.version_of, digest)
        activated = activation.decode(directory.activation(digest))
        activated["PATH"] = f"{activated.get('PATH', '')}:{prefix}/bin"
        activation.apply(activated, plan.variables)

    def _add_project_files(self, plan: LaunchPlan, project: Project, digest: str) -> None:
        """Makes a task start in its copy of the project snapshot, and import the project's modules from there."""
        variables, workers_copy = plan.variables, plan.scratch + COPY_SUFFIX
        variables.set(Source.TASK, {SOURCE_TREE: f"{self._root}/trees/{plan.user or '-'}/{digest}"})
        if not plan.cwd:
            variables.withhold(SUBMIT_DIR_ID)  # The snapshot is used even where the original is shared.
            own_copy = plan.scratch if plan.has_staged_files else workers_copy
            plan.cwd = os.path.normpath(f"{own_copy}/{project.directory}")

        top, import_paths = plan.scratch, project.import_paths
        if plan.job.is_function:
            # A worker keeps modules from call to call, so they come from its own copy even if a call has another.
            # The directory of the caller was on the caller's path too.
            top, import_paths = workers_copy, (project.directory, *import_paths)
        if plan.has_own_root:  # An image may hold an older copy of the project.
            paths = project.directory, "", *project.import_paths
            first = dict.fromkeys(os.path.normpath(f"{top}/{path}") for path in paths)
            # The job's relative entries lead to its own files too, so they keep their place.
            own = [entry for entry in plan.spec.env.get("PYTHONPATH", "").split(":") if not os.path.isabs(entry)]
            variables.prepend(Source.TASK, "PYTHONPATH", *own, *first)
            variables.set(Source.TASK, {PROJECT_PATH: ":".join(first)})
        elif import_paths:
            variables.append(Source.TASK, "PYTHONPATH", *(os.path.normpath(f"{top}/{path}") for path in import_paths))
            variables.prepend(Source.TASK, "PATH", f"{top}/{OWN_PACKAGES}/bin")
