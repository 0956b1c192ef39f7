"""The entry point of `depalmactl`: the list of commands and the global options.

Only click is imported here. Each command's module is imported when that command runs, so that a trivial command
pays for nothing it does not use.
"""

from __future__ import annotations

import os
from typing import NoReturn

import click

from depalma import __version__
from depalma.ctl.command import LazyGroup, Root
from depalma.ctl.option_values import Seconds
from depalma.ctl.session import FORMATS, CliSession

#: Section → command → (where it is below `depalma.ctl`, its line in the overview).
#: The line is also the command's short help.
COMMANDS: dict[str, dict[str, tuple[str, str]]] = {
    "Run work": {
        "submit": ("commands.submit:submit", "Submit a command or a script as a job"),
        "map": ("map.command:map_command", "Submit a job with one task an argument"),
        "cron": ("commands.cron:cron", "Submit jobs on a schedule: add, ls, show, rm"),
        "run": ("commands.run:run", "Submit a command, stream its output, exit with its code"),
        "checkpoint": ("commands.checkpoint:checkpoint", "Inside a task: commit its checkpoint"),
    },
    "Watch and control jobs": {
        "jobs": ("commands.jobs:jobs", "List jobs"),
        "search": ("commands.search:search", "Find, count and sort jobs, and act on all that are found"),
        "queue": ("commands.why:queue", "List waiting jobs in the order of their turn"),
        "show": ("commands.jobs:show", "Show a job or a task"),
        "wait": ("commands.wait:wait", "Wait until jobs are over; exit with the job's code"),
        "logs": ("commands.logs:logs", "Print what tasks wrote"),
        "tail": ("commands.grep:tail", "Print the last lines that tasks wrote"),
        "grep": ("commands.grep:grep", "Search what tasks wrote, on their hosts"),
        "report": ("commands.report:report", "A job at a glance: failures, usage, map, timeline, files"),
        "why": ("commands.why:why", "Group the hosts by what keeps a job away; try other requests"),
        "result": ("commands.result:result", "Print what a function returned"),
        "explain": ("commands.jobs:explain", "Say why a job waits, or why it ended as it did"),
        "cancel": ("commands.cancel:cancel", "Cancel jobs or single tasks"),
        "add": ("commands.open_jobs:add", "Add tasks to an open job"),
        "close": ("commands.open_jobs:close", "Close an open job to further tasks"),
        "hold": ("commands.job_control:hold", "Hold jobs: start no further task of them"),
        "release": ("commands.job_control:release", "Release held jobs"),
        "suspend": (
            "commands.job_control:suspend",
            "Suspend jobs: stop their running tasks where they are",
        ),
        "resume": ("commands.job_control:resume", "Resume suspended jobs"),
        "retry": ("commands.job_control:retry", "Run the failed tasks of jobs again"),
        "set": ("commands.job_control:set_command", "Change priority, name or tags of jobs"),
        "exec": ("commands.exec:exec_command", "Run a command, or a shell, in a running task"),
        "ps": ("commands.hosts:ps", "List the processes of tasks, as the hosts see them"),
    },
    "Look at the cluster": {
        "accounting": (
            "commands.accounting:accounting",
            "Export what jobs used, by job, user, tag, host or day",
        ),
        "usage": ("commands.usage:usage", "Say what to ask for, from what past jobs of a name used"),
        "top": ("commands.top:top", "Live view of the whole cluster"),
        "ui": ("commands.ui:ui", "Open the cluster's web UI"),
        "history": ("commands.history:history", "List what happened to hosts, masters and the code"),
        "rewind": ("commands.history:rewind", "Show the cluster as it was at a moment"),
        "events": ("commands.events:events", "Print what happened, one line an event"),
        "audit": ("commands.audit:audit", "Print who changed what, when and from where"),
        "webhook": ("commands.webhooks:webhook", "Webhooks: add, ls, show, set, remove, replay, test"),
        "load": ("commands.load:load", "Show the load of hosts, now or over the last hour"),
        "host": (
            "commands.host_changes:host",
            "Hosts: ls, show, add, set, remove, drain, pause and more",
        ),
        "group": ("commands.host_changes:group", "Groups of hosts: ls, set, add, remove"),
        "order": ("commands.order:order", "Order of jobs: limits, quotas, shares of users, ageing"),
        "master": ("commands.masters:master", "Masters: ls, add, remove, transfer"),
        "code": ("commands.code:code", "The code log: add, ls, show, diff, status"),
    },
    "Set up": {
        "dev": ("commands.dev:dev", "Start a local cluster of real processes"),
        "cluster": ("commands.cluster:cluster", "A cluster of several machines: init, up, down, status"),
        "snapshot": ("commands.snapshot:snapshot", "Snapshots of the whole state: save, inspect, restore"),
        "user": ("commands.users:user", "Users and their tokens: add, ls, set, token, revoke, remove"),
        "whoami": ("commands.users:whoami", "Show whom your token stands for"),
        "context": ("commands.context:context", "Which cluster to talk to: add, use, ls, rm"),
        "config": ("commands.config:config", "The cluster file: check"),
        "doctor": ("commands.doctor:doctor", "Check the cluster and the connection to it"),
        "selftest": ("selftest.command:selftest", "Show on this cluster that its promises hold"),
        "slurm": ("slurm.commands:slurm", "Install sbatch, squeue and Slurm's other commands"),
        "completion": ("commands.completion:completion", "Print the completion script for a shell"),
        "version": ("commands.version:version", "Print the version"),
    },
}


@click.group(
    "depalmactl",
    cls=Root,
    sections=COMMANDS,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100, "auto_envvar_prefix": "DEPALMA"},
)
@click.version_option(__version__, prog_name="depalmactl", message="%(prog)s %(version)s")
# The environment variables for these (DEPALMA_CONTEXT, DEPALMA_MASTERS, DEPALMA_TOKEN_FILE, DEPALMA_TOKEN, DEPALMA_CA)
# are read where the cluster is resolved, so that an option takes precedence over all of them.
@click.option("--context", metavar="NAME", help="Use this context, not the current one.", allow_from_autoenv=False)
@click.option("--masters", metavar="URL,URL,…", help="Talk to these masters.", allow_from_autoenv=False)
@click.option("--token-file", metavar="FILE", help="Read the access token from here.", allow_from_autoenv=False)
@click.option("--ca", metavar="FILE", help="The cluster's CA (ca.crt), for https.", allow_from_autoenv=False)
@click.option(
    "-o",
    "--output",
    type=click.Choice(FORMATS),
    default="table",
    help="How to print: table, wide, json, jsonl, yaml, name.",
    metavar="FORMAT",
)
@click.option("-q", "--quiet", is_flag=True, help="Print no messages on stderr.")
@click.option("--no-color", is_flag=True, help="No colours (NO_COLOR in the environment does the same).")
@click.option(
    "--timeout",
    type=Seconds(min=0.05),
    default=10.0,
    show_default=True,
    metavar="SECONDS",
    help="How long to try to reach a leader.",
)
@click.pass_context
def cli(
    ctx: click.Context,
    context: str | None,
    masters: str | None,
    token_file: str | None,
    ca: str | None,
    output: str,
    quiet: bool,
    no_color: bool,
    timeout: float,
) -> None:
    """Use a Depalma cluster.

    Data goes to stdout, messages to stderr. Without options, the current context says which cluster.
    """
    session = ctx.ensure_object(CliSession)
    session.context = context
    session.masters = tuple(url.strip() for url in (masters or "").split(",") if url.strip())
    session.token_file = token_file
    session.ca = ca
    session.output = output
    session.quiet = quiet
    session.color = not (no_color or os.environ.get("NO_COLOR"))
    session.timeout_s = timeout
    ctx.call_on_close(session.close)


def main() -> NoReturn:
    """Runs `depalmactl` with the arguments of this process."""
    cli.main(prog_name="depalmactl")
    raise AssertionError("Root.main exits")


__all__ = ["COMMANDS", "LazyGroup", "cli", "main"]
