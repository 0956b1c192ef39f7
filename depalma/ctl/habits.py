"""Translates the habits of Slurm, Docker and kubectl users into our subcommands and options.

A habit with one clear meaning is carried out. One that could mean several things gets advice.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

#: Each of our subcommands, with the words of other tools that stand for it.
_COMMANDS = {
    "jobs": ("ls", "list", "status", "job ls", "job list", "get jobs", "get job", "get pods", "get pod"),
    "show": ("describe", "inspect", "describe job", "describe pod", "job show", "seff", "sstat"),
    "logs": ("log", "output"),
    "logs -f": ("follow", "sattach"),
    "cancel": ("kill", "delete job", "delete pod", "job cancel"),
    "retry": ("rerun",),
    "result": ("results",),
    "top": ("stats", "watch"),
    "events": ("get events",),
    "usage --users": ("who",),
    "host": ("node",),
    "host ls": ("nodes", "hosts", "get nodes", "get node", "get hosts"),
    "host show": ("describe node", "describe host"),
    "host drain": ("drain", "cordon"),
    "host undrain": ("undrain", "uncordon"),
    "group ls": ("groups", "partitions"),
    "ui": ("dashboard", "web"),
}
#: The same within a group of subcommands, such as `host`.
_SUBCOMMANDS = {
    "ls": ("list",),
    "show": ("describe", "inspect"),
    "add": ("create",),
    "set": ("update",),
    "rm": ("remove", "delete"),
    "remove": ("rm", "delete"),
    "drain": ("cordon",),
    "undrain": ("uncordon",),
}
_ADVICE = {
    "`cancel JOB` ends a job, and `suspend JOB` pauses it": ("stop", "qdel"),
    "`cancel JOB` ends a job, and `rm JOB` frees the files of one that has ended": ("delete", "remove"),
    "`usage --users` shows what takes disk space, and `rm JOB` frees it": ("clean", "du", "df"),
    "`suspend JOB` pauses a job, and `host pause` frees your workstation": ("pause",),
    "`resume JOB` continues a job, and `host unpause` lends your workstation again": ("unpause",),
    "`retry JOB` runs failed tasks again, and `submit --like JOB` makes a new job": ("restart", "requeue", "resubmit"),
    "`set JOB` changes a job, for example with --timeout 4h": ("update", "edit", "patch", "extend", "scale", "modify"),
    "`submit` starts a job, and `submit -f FILE` starts the jobs of a YAML file": ("apply", "create", "start", "qsub"),
    "`result JOB --output DIR` downloads the files of a job": ("cp", "download", "fetch", "pull"),
    "`run -- bash` opens a shell on a host, and `exec JOB` opens one in a running job": ("salloc", "shell"),
    "`jobs` lists jobs, `host ls` lists hosts, and `show JOB` shows one job": ("get", "job", "qstat"),
    "`top` shows the cluster, and `doctor` checks it": ("info", "cluster-info", "sdiag"),
    "`usage --users` shows who uses the cluster, and `user ls` lists the accounts": ("users", "sreport"),
    "`jobs --waiting` lists waiting jobs in the order in which they start": ("sprio",),
    "`context add` saves the address of a cluster and your token": ("login", "connect"),
}
#: Each of our options, with its names in other tools. These are only suggested, since values differ: Slurm's `--time
#: 10` means minutes.
_OPTIONS = {
    "--memory": ("--mem", "-m", "--mem-per-cpu"),
    "--timeout": ("--time", "-t", "--time-limit", "--walltime"),
    "--cpus": ("-c", "--cpus-per-task", "--cpu"),
    "--gpus": ("--gres", "-G", "--gpu"),
    "--group": ("-p", "--partition", "--queue"),
    "--name": ("-J", "--job-name"),
    "--on-host": ("--nodelist", "--node", "--host"),
    "--host": ("--nodelist", "--node"),
    "--label": ("-C", "--constraint"),
    "--after": ("--dependency",),
    "--at": ("--begin",),
    "--cwd": ("-D", "--chdir", "--workdir"),
    "--env": ("-e", "--export"),
    "--input": ("-v", "--volume", "--mount"),
    "--stderr": ("--error",),
    "--state": ("-t", "--status", "--states", "--filter"),
    "--state running": ("--running",),
    "--waiting": ("--pending", "--queued"),
    "--since": ("-S", "--starttime"),
    "--all": ("-A",),
    "--attempt": ("-p", "--previous"),
    "--follow": ("-w", "--watch"),
    "-o json": ("--json", "--format"),
}
#: By subcommand: the options of other tools whose job is done by a different subcommand here, with the advice.
_OPTION_ADVICE: dict[str, dict[str, tuple[str, ...]]] = {
    "run": {"`submit` starts a job in the background, and --detach a shell": ("-d",)},
    "ps": {"`jobs --all` lists all jobs": ("-a", "--all")},
    "cancel": {"`jobs --me --do cancel` cancels all your jobs": ("-u", "--user", "--me", "-a", "--all")},
    "retry": {"`retry $(depalmactl jobs --me --failed --since 1d -o name)` retries many jobs": ("--failed", "--since")},
}


def command_for(words: Sequence[str], *, is_root: bool, known: Collection[str]) -> list[str] | None:
    """Returns the words with another tool's subcommand replaced by ours, or None if they begin with no such habit."""
    table = _COMMANDS if is_root else _SUBCOMMANDS
    for length in (2, 1):
        typed, rest = " ".join(words[:length]), words[length:]
        for ours, habits in table.items():
            if typed in habits and ours.split()[0] in known:
                return [*_for_one_item(ours, rest).split(), *rest]
    return None


def _for_one_item(command: str, rest: Sequence[str]) -> str:
    """Returns the subcommand that shows one item instead of the one that lists, if `rest` names an item.

    `status` and `get nodes` ask for a list, but `status 42` and `get nodes h1` ask for one item.
    """
    if not rest or rest[0].startswith("-"):
        return command
    if command == "host ls":
        return "host" if rest[0] in ("ls", "list", "show", "drain", "undrain") else "host show"
    if command == "jobs" and (rest[0][:1].isdigit() or rest[0] == "last"):
        return "show"
    return command


def advice_for_command(name: str) -> str | None:
    """Returns what to use instead of a subcommand that `depalmactl` does not have, if that is known."""
    return next((advice for advice, habits in _ADVICE.items() if name in habits), None)


def advice_for_option(flag: str, command: str, known: Collection[str]) -> str | None:
    """Returns what to use instead of an option that a subcommand lacks. `known` are the options that it has."""
    for advice, habits in _OPTION_ADVICE.get(command, {}).items():
        if flag in habits:
            return advice
    for ours, others in _OPTIONS.items():
        if flag in others and ours.split()[0] in known:
            return f"use {ours}"
    return None
