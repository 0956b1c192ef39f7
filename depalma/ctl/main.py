"""The entry point of `depalmactl`, and the list of its subcommands.

A subcommand's module is imported only when that subcommand runs, which keeps the start fast.
"""

from __future__ import annotations

from typing import NoReturn

import click

from depalma import __version__
from depalma.ctl.command import Entry, Root
from depalma.ctl.global_options import root_options

#: The sections of the help. The first one has to fit a terminal of 24 lines, with a line for each of the others.
COMMANDS = {
    "Everyday commands": {
        "run": Entry("commands.submission.run:run", "Run a command or script, and show its output"),
        "submit": Entry("commands.submission.submit:submit", "Start a command or script in the background"),
        "map": Entry("map.command:map_command", "Run a command once for each of many arguments"),
        "jobs": Entry("commands.watching.jobs:jobs", "List and find jobs: running, waiting or failed"),
        "show": Entry("commands.watching.show:show", "Show what a job asked for, what it uses, and how it ended"),
        "why": Entry("commands.watching.why:why", "Say why a job waits, or why it failed"),
        "logs": Entry("commands.watching.logs:logs", "Print, follow or search the output of a job"),
        "result": Entry("commands.files.result:result", "Get the result files or the return value of a job"),
        "set": Entry(
            "commands.control.job_control:set_command", "Change a job: time limit, memory, CPUs, GPUs, priority"
        ),
        "retry": Entry("commands.control.job_control:retry", "Run failed tasks again, for example with more memory"),
        "cancel": Entry("commands.control.cancel:cancel", "Stop jobs or single tasks"),
        "top": Entry("commands.watching.top:top", "Watch the cluster live, and see who uses it"),
    },
    "Control jobs": {
        "wait": Entry("commands.watching.wait:wait", "Wait until jobs have ended"),
        "hold": Entry("commands.control.job_control:hold", "Keep the waiting tasks of jobs from starting"),
        "release": Entry("commands.control.job_control:release", "Let held jobs start"),
        "suspend": Entry("commands.control.job_control:suspend", "Pause running jobs"),
        "resume": Entry("commands.control.job_control:resume", "Continue suspended jobs"),
        "prune": Entry("commands.control.prune:prune", "Stop trials of a sweep without failing it"),
        "rm": Entry("commands.control.rm:rm", "Free the files, results and checkpoints of ended jobs"),
        "add": Entry("commands.submission.open_jobs:add", "Add tasks to an open job"),
        "close": Entry("commands.submission.open_jobs:close", "Say that an open job gets no more tasks"),
        "checkpoint": Entry("commands.files.checkpoint:checkpoint", "Save a checkpoint from inside a task"),
    },
    "Look around": {
        "ui": Entry("commands.watching.ui:ui", "Open the web UI"),
        "usage": Entry(
            "commands.administration.usage:usage", "Show what jobs and users have used, and what to ask for"
        ),
        "origin": Entry("commands.watching.origin:origin", "Show how a file or a result was made"),
        "events": Entry("commands.watching.events:events", "Show what happened, and who changed what"),
        "load": Entry("commands.machines.load:load", "Show the load of the hosts"),
        "ps": Entry("commands.machines.hosts:ps", "List the processes of running tasks"),
        "notebook": Entry("notebook.command:notebook", "Start JupyterLab on the cluster, and open it"),
        "forward": Entry("commands.sessions.forward:forward", "Reach a server in a job from this machine"),
        "attach": Entry("commands.sessions.attach:attach", "Return to the terminal of an interactive job"),
        "exec": Entry("commands.sessions.exec:exec_command", "Run a command or a shell inside a running task"),
        "ssh": Entry("commands.sessions.ssh:ssh", "Connect to a running task with ssh"),
    },
    "Your setup": {
        "dev": Entry("commands.installation.dev:dev", "Start a small cluster on this machine"),
        "context": Entry("commands.context:context", "Choose which cluster to use"),
        "data": Entry("commands.files.data:data", "Upload and manage data sets for your jobs"),
        "cron": Entry("commands.submission.cron:cron", "Submit jobs on a schedule"),
        "doctor": Entry("commands.diagnosis.doctor:doctor", "Check the cluster and your connection to it"),
        "whoami": Entry("commands.administration.users:whoami", "Show your user name and role"),
        "slurm": Entry("slurm.commands:slurm", "Install sbatch, squeue and Slurm's other commands"),
        "completion": Entry("commands.completion:completion", "Set up Tab completion for your shell"),
        "version": Entry("commands.diagnosis.version:version", "Print the versions of this program and of the cluster"),
    },
    "Administration": {
        "host": Entry("commands.machines.host_changes:host", "List hosts, add them, or take them out of service"),
        "group": Entry("commands.machines.host_changes:group", "Manage groups of hosts"),
        "user": Entry("commands.administration.users:user", "Manage users and their tokens"),
        "order": Entry(
            "commands.administration.order:order", "Set the scheduling policy: limits, quotas and fair shares"
        ),
        "code": Entry("commands.files.code:code", "Distribute code to all hosts"),
        "webhook": Entry("commands.administration.webhooks:webhook", "Send events to other services"),
    },
    "Installation": {
        "cluster": Entry(
            "commands.installation.cluster:cluster", "Install, start, upgrade and stop a cluster over ssh"
        ),
        "master": Entry("commands.installation.masters:master", "List, add, replace and remove masters"),
        "snapshot": Entry("commands.installation.snapshot:snapshot", "Back up and restore the state of the cluster"),
        "config": Entry("commands.installation.config:config", "Check a cluster file"),
        "selftest": Entry("selftest.command:selftest", "Test that this cluster survives faults"),
    },
}


@click.group(
    "depalmactl",
    cls=Root,
    sections=COMMANDS,
    params=root_options(),
    examples=(
        "depalmactl dev --detach  # start a cluster on this machine",
        "depalmactl run -- echo hello",
        "depalmactl submit --memory 4G --timeout 2h train.sh",
        "depalmactl submit -h  # the main options of a command; --help has all",
    ),
    context_settings={"max_content_width": 100, "auto_envvar_prefix": "DEPALMA"},
)
@click.version_option(__version__, prog_name="depalmactl", message="%(prog)s %(version)s")
@click.pass_context
def cli(ctx: click.Context, /, **_stored_in_session: object) -> None:
    """Run jobs on a Depalma cluster."""
    ctx.call_on_close(ctx.obj.close)


def main() -> NoReturn:
    """Runs `depalmactl` with the arguments of this process."""
    cli.main(prog_name="depalmactl")
    raise AssertionError("Root.main exits")
