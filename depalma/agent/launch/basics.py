"""What the tasks of every job get."""

from __future__ import annotations

import sys
from pathlib import Path

from depalma.agent.core.events import LocalAttempt
from depalma.agent.core.worker_key import thread_variables
from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import LaunchPlan
from depalma.agent.launch.submitting_task import own_variables
from depalma.agent.launch.variables import Source
from depalma.agent.monitor.process_tree import OWNER
from depalma.model.in_task import REPORT_DIRECTORY
from depalma.model.mail import MAIL_TYPE, MAIL_USER
from depalma.model.nesting import AGENT_SOCKET, JOB_USER, TASK_ID
from depalma.model.shell_variables import FEW_PROCESSES, MOST_OF_FEW
from depalma.model.slurm_scripts import SCRIPT_PATH

#: Names the agent's Python, with which scontrol and scancel run inside a Slurm script.
AGENT_PYTHON = "DEPALMA_PYTHON"


def host_variables(root: Path, host: str) -> dict[str, str]:
    """Returns the variables that say to which agent a process belongs."""
    return {OWNER: str(root), "DEPALMA_HOST": host}


class Basics(Feature):
    """Sets the job's own variables, and those that tell a task who and where it is."""

    def __init__(self, root: Path, host: str, socket_name: str) -> None:
        self._of_agent = host_variables(root, host) | {AGENT_SOCKET: socket_name, AGENT_PYTHON: sys.executable}

    def add_to(self, plan: LaunchPlan) -> None:
        spec, variables = plan.spec, plan.variables
        # Buffered output would come late, and be lost when the task is killed.
        variables.set(Source.DEFAULT, {"PYTHONUNBUFFERED": "1"})
        variables.set(Source.DEFAULT, thread_variables(spec.cpus, spec.env))
        variables.set(Source.JOB, own_variables(spec))
        variables.withhold(MAIL_TYPE, MAIL_USER)  # Jobs that a task submits with its variables must not send mail.
        variables.withhold(TASK_ID, FEW_PROCESSES)  # They would be those of the task that has submitted this job.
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
        variables.set(Source.TASK, facts)
        if SCRIPT_PATH in spec.env:
            plan.attempt_variables.append((Source.TASK, _of_slurm_script))


def _of_slurm_script(attempt: LocalAttempt) -> dict[str, str]:
    """Returns what ctl/slurm/on_host/job.sh needs to count restarts: an attempt that never began is none."""
    return {"SLURM_DEPALMA_RETURNED": str(attempt.argument.returned_attempts)}
