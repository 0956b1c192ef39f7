"""What the tasks of every job get."""

from __future__ import annotations

import os
import shutil
import sys
from functools import cache
from pathlib import Path

from depalma.agent.core.events import LocalAttempt
from depalma.agent.core.worker_key import thread_variables
from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import LaunchPlan
from depalma.agent.launch.variables import Source
from depalma.agent.monitor.process_tree import OWNER
from depalma.model import JobSpec
from depalma.model.attempts.in_task import AGENT_SOCKET, HIDES_POSITION, JOB_USER, PARENT, REPORT_DIRECTORY, TASK_ID
from depalma.model.attempts.shell_variables import FEW_PROCESSES, MOST_OF_FEW
from depalma.model.data.submit_directory import BY_HOST, SUBMIT_DIR, SUBMIT_DIR_ID, SUBMIT_UMASK, may_run_at_caller
from depalma.model.software.images import HOST_CWD, REQUIRED_CWD
from depalma.model.submission.reuse import hides_position
from depalma.model.submission.slurm_scripts import SCRIPT_PATH, array_index, tells_array_index

#: Names the agent's Python, with which scontrol and scancel run inside a Slurm script.
AGENT_PYTHON = "DEPALMA_PYTHON"


def host_variables(root: Path, host: str) -> dict[str, str]:
    """Returns the variables that say to which agent a process belongs."""
    return {OWNER: str(root), "DEPALMA_HOST": host}


def bash_of(spec: JobSpec) -> tuple[str, ...]:
    """Returns the words that start the shell of a job's line. In an image, the launcher looks whether there is Bash."""
    return ("bash",) if spec.image is not None else _bash_of_host()


@cache
def _bash_of_host() -> tuple[str, ...]:
    # Without --norc, Bash reads ~/.bashrc if the agent was started over ssh.
    bash = shutil.which("bash", path=f"{os.defpath}:{os.environ.get('PATH', '/usr/local/bin')}")
    return (bash, "--norc") if bash else ("/bin/sh",)


class Basics(Feature):
    """Sets the job's own variables, and those that tell a task who and where it is."""

    def __init__(self, root: Path, host: str, socket_name: str) -> None:
        self._of_agent = host_variables(root, host) | {AGENT_SOCKET: socket_name, AGENT_PYTHON: sys.executable}

    def add_to(self, plan: LaunchPlan) -> None:
        spec, variables = plan.spec, plan.variables
        # Buffered output would come late, and be lost when the task is killed.
        variables.set(Source.DEFAULT, {"PYTHONUNBUFFERED": "1"})
        variables.submit(spec.env)
        variables.set(Source.DEFAULT, thread_variables(spec.cpus, variables.submitted))
        variables.set(Source.JOB, _of_options(spec) | _of_directory(spec, plan.scratch))
        variables.withhold(TASK_ID, FEW_PROCESSES, HIDES_POSITION)  # They would be those of a submitting task.
        facts = {
            **self._of_agent,
            "DEPALMA_JOB_ID": str(plan.job.id),
            JOB_USER: spec.user,
            "DEPALMA_CPUS": f"{spec.cpus:g}",
            "DEPALMA_SCRATCH": plan.scratch,
            REPORT_DIRECTORY: f"{plan.directory}/spool",
        }
        if plan.job.alternative or spec.alternatives:
            facts["DEPALMA_ALTERNATIVE"] = str(plan.job.alternative)
        if 0 < spec.max_processes <= MOST_OF_FEW:
            facts[FEW_PROCESSES] = "1"
        if hides_position(spec):
            facts[HIDES_POSITION] = "1"
            plan.attempt_variables.append((Source.TASK, lambda one: {TASK_ID: f"{one.ref[0]}.{one.ref[1]}"}))
        variables.set(Source.TASK, facts)
        if tells_array_index(spec):
            plan.attempt_variables.append((Source.TASK, _of_array))
        if spec.slurm_script is not None:
            plan.attempt_variables.append((Source.TASK, _of_slurm_script))
            if "PATH" in spec.slurm_script.exported and spec.image is None:  # The host's own programs are still found.
                variables.append(Source.JOB, "PATH", *os.get_exec_path())


def _of_options(spec: JobSpec) -> dict[str, str]:
    """Returns the variables that tell a task, and its monitor, by whom and from where its job was submitted."""
    variables = {}
    if (parent := spec.parent) is not None:
        variables[PARENT] = f"{parent.job}.{parent.task}.{parent.attempt}.{parent.fence}"
    if spec.host_cwd is not None:
        variables[HOST_CWD] = spec.host_cwd.path + (REQUIRED_CWD if spec.host_cwd.is_required else "")
    if spec.slurm_script is not None:
        variables[SCRIPT_PATH] = spec.slurm_script.path
    return variables


def _of_directory(spec: JobSpec, scratch: str) -> dict[str, str]:
    """Returns the variables by which the monitor or a worker checks the caller's directory, and adopts the umask."""
    directory = spec.submit_directory
    if directory is None:
        return {}
    if directory.is_shared is False:  # So `cd $SLURM_SUBMIT_DIR` stays there, whatever the host has at that path.
        return dict.fromkeys({SUBMIT_DIR, *(spec.env.keys() & {"SLURM_SUBMIT_DIR"})}, scratch)
    variables = {} if directory.umask is None else {SUBMIT_UMASK: f"{directory.uid}:{directory.umask}"}
    if spec.kind == "function" or may_run_at_caller(spec):
        is_by_host = spec.kind == "command" and directory.is_shared is None
        variables |= {SUBMIT_DIR: directory.path, SUBMIT_DIR_ID: directory.identity + BY_HOST * is_by_host}
    return variables


def _of_array(attempt: LocalAttempt) -> dict[str, str]:
    """Returns the index under Slurm's name too. A script from there would otherwise run all tasks with an empty one."""
    return {"SLURM_ARRAY_TASK_ID": str(array_index(attempt.job.spec, attempt.ref[1]))}


def _of_slurm_script(attempt: LocalAttempt) -> dict[str, str]:
    """Returns what agent/scripts/on_host/job.sh needs to count restarts: an attempt that never began is none."""
    return {"SLURM_DEPALMA_RETURNED": str(attempt.argument.returned_attempts)}
