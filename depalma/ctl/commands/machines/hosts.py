"""`host`, `group`, `ps`: the machines and what runs on them."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import groups as group_routes
from depalma.client.routes import hosts as host_routes
from depalma.client.routes import jobs as job_routes
from depalma.client.routes import load as load_routes
from depalma.ctl import ids
from depalma.ctl.command import SubGroup, command
from depalma.ctl.commands.machines.gpus import host_gpus
from depalma.ctl.commands.machines.load import percent
from depalma.ctl.option_values import Whole
from depalma.ctl.render.output import Column, show_rows, show_value
from depalma.ctl.render.text_format import ago, clean, count, duration, listed, moment, size, slots
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import GroupViewJson, HostRowJson, HostTaskJson, HostViewJson, ProcessViewJson

_SEARCH_COLUMNS: Sequence[Column[HostRowJson]] = (
    Column("NAME", lambda host: host["name"]),
    Column("STATE", lambda host: host["state"]),
    Column("SLOTS", lambda host: f"{host['running']}/{host['slots']}", right=True),
    Column("CPU", lambda host: f"{host['cpu_percent']}%", right=True),
    Column("MEMORY", lambda host: f"{host['memory_percent']}%", right=True),
    Column("GROUPS", lambda host: listed(host["groups"]), cut=True),
    Column("USER", lambda host: host["person"]),
    Column("REASON", lambda host: host["reason"], cut=True),
)

_TASK_COLUMNS: Sequence[Column[HostTaskJson]] = (
    Column("TASK", lambda task: task["id"]),
    Column("STATE", lambda task: task["state"]),
    Column("NAME", lambda task: task["name"], cut=True),
    Column("USER", lambda task: task["user"]),
    Column("STARTED", lambda task: ago(task["started_at"])),
    Column("CPUS", lambda task: f"{task['cpus']:g}", right=True),
    Column("MEMORY", lambda task: size(task["memory_bytes"] or None), right=True),
)


def since_heard(host: HostViewJson) -> str:
    """Returns how long ago the leader last heard from the host."""
    return "-" if host["last_seen_s"] is None else f"{duration(host['last_seen_s'])} ago"


def _problems(host: HostViewJson) -> list[str]:
    return [problem["text"] for problem in host["problems"]]


_HOST_COLUMNS: Sequence[Column[HostViewJson]] = (
    Column("NAME", lambda host: host["name"]),
    Column("STATE", lambda host: host["state"]),
    Column("SLOTS", lambda host: slots(host["running"], host["slots"])),
    Column("CPU", lambda host: percent(host["load"]["cpu_percent"]), right=True),
    Column("MEMORY", lambda host: percent(host["load"]["memory_percent"]), right=True),
    Column("CODE", lambda host: host["code_index"], right=True, optional=True),
    Column("GROUPS", lambda host: listed(host["groups"]), cut=True),
    Column("HEARD", since_heard, right=True, optional=True),
    Column("SINCE", lambda host: ago(host["since"] or None), right=True, optional=True),
    Column("VERSION", lambda host: host["version"], optional=True),
    Column("REASON", lambda host: host["reason"] or "; ".join(_problems(host)), cut=True, narrowest=24),
    Column("CPUS", lambda host: host["cpus"], right=True, wide=True),
    Column("SIZE", lambda host: size(host["memory_bytes"]), right=True, wide=True),
    Column("PRIORITY", lambda host: host["priority"], right=True, wide=True),
    Column("LABELS", lambda host: listed(f"{k}={v}" for k, v in host["labels"].items()), wide=True, cut=True),
    Column("PYTHON", lambda host: host["python"], wide=True),
    Column("ADDRESS", lambda host: host["address"], wide=True),
)
_PROCESS_COLUMNS: Sequence[Column[ProcessViewJson]] = (
    Column("TASK", lambda row: row["task"], right=True),
    Column("HOST", lambda row: row["host"]),
    Column("PID", lambda row: row["pid"], right=True),
    Column("PPID", lambda row: row["ppid"], right=True, wide=True),
    Column("USER", lambda row: row["user"]),
    Column("STATE", lambda row: "suspended" if row["suspended"] and row["state"] == "stopped" else row["state"]),
    Column("CPU", lambda row: percent(row["cpu_percent"]), right=True),
    Column("MEMORY", lambda row: size(row["rss_bytes"]), right=True),
    Column("THREADS", lambda row: row["threads"], right=True, wide=True),
    Column("TIME", lambda row: duration(row["elapsed_s"]), right=True),
    Column("COMMAND", lambda row: row["command"], cut=True),
)
_GPU_COLUMNS: Sequence[Column[ProcessViewJson]] = (
    Column("GPU", lambda row: None if row["gpu_percent"] is None else percent(row["gpu_percent"]), right=True),
    Column("GPU MEMORY", lambda row: size(row["gpu_memory_bytes"]), right=True),
)


@click.group(
    "host",
    cls=SubGroup,
    examples=("depalmactl host ls", "depalmactl host drain h1 --deadline 10m", "depalmactl host add h9 --slots 4"),
)
def host() -> None:
    """List and manage the machines that run tasks."""


@host.command(
    "ls", examples=("depalmactl host ls", "depalmactl host ls -o wide", "depalmactl host ls -o json | jq '.[].state'")
)
@click.pass_obj
def host_ls(session: CliSession) -> None:
    """List the hosts with their state and load."""
    from depalma.model.machines.hosts import AGENT_WAITS

    hosts = session.run(host_routes.hosts())
    show_rows(session, hosts, _HOST_COLUMNS, key="name")
    for problem in (each for host in hosts for each in host["problems"]):
        if problem["check"] == AGENT_WAITS:  # The column REASON would truncate the advice.
            session.warn(clean(problem["text"]))
    for line in python_differences(hosts):
        session.warn(line)


def python_differences(hosts: Sequence[HostViewJson]) -> list[str]:
    """Returns a line for each version of Python that some of the hosts have, other than this program's."""
    own, others = f"3.{sys.version_info.minor}", dict[str, list[str]]()
    for one in hosts:
        if one["python"] not in ("", own):
            others.setdefault(one["python"], []).append(one["name"])
    return [
        clean(
            f"functions of this Python, {own}, need a project or an image on {listed(names, limit=10)}, where it is "
            f"{version}; use {version} here, or run: depalmactl cluster up --python PATH"
        )
        for version, names in others.items()
    ]


host.add_command(host_gpus)


@host.command("show", examples=("depalmactl host show h1", "depalmactl host show h1 -o yaml"))
@click.argument("name", metavar="HOST")
@click.pass_obj
def host_show(session: CliSession, name: str) -> None:
    """Show one host."""
    view = session.run(host_routes.host(name))
    measured = view["load"]
    lines = [
        ("Host", view["name"]),
        ("State", view["state"]),
        ("Since", f"{moment(view['since'])} ({ago(view['since'])})"),
        ("Reason", view["reason"]),
        *(("Problem", text) for text in _problems(view) if text not in view["reason"]),
        ("Moves at", moment(view["deadline_at"]) if view["deadline_at"] else None),
        *([("User", view["person"])] if view["person"] else []),
        ("Owner", _owner_rules(view)),
        ("Slots", slots(view["running"], view["slots"])),
        ("Resources", _resources(view)),
        ("Groups", listed(view["groups"])),
        ("Labels", listed(f"{key}={value}" for key, value in view["labels"].items())),
        ("Priority", view["priority"]),
        ("Code index", view["code_index"]),
        ("Machine", f"{count(view['cpus'], 'CPU')}, {size(view['memory_bytes'])}"),
        ("Load", f"{measured['load1']:.2f} {measured['load5']:.2f} {measured['load15']:.2f}"),
        ("CPU", percent(measured["cpu_percent"])),
        ("Foreign CPU", percent(measured["foreign_cpu_percent"])),
        ("Memory", f"{percent(measured['memory_percent'])} ({size(measured['memory_used_bytes'])})"),
        ("Heard", since_heard(view)),
        ("Address", view["address"]),
        ("Limits", view["limits"]),
        ("Version", f"{view['version'] or '?'}, Python {view['python'] or '?'}"),
        *(("Python", text) for text in python_differences([view])),
    ]
    show_value(session, view, [line for line in lines if line[1] not in (None, "")], key="name")


def _owner_rules(view: HostViewJson) -> str:
    """Returns the host's owner policy in words, or "" if it has none."""
    import msgspec

    from depalma.model.machines.owner_policy import OwnerPolicy, described

    policy = msgspec.convert(view["owner_policy"] or {}, OwnerPolicy)
    return "" if policy == OwnerPolicy() else described(policy)


def _resources(view: HostViewJson) -> str:
    """Returns the countable resources of the host, and how much of each is in use."""
    taken = view["taken"]
    has = {**({"gpus": view["gpus"]} if view["gpus"] else {}), **view["resources"]}
    words = [f"{name} {taken.get(name, 0)}/{number}" for name, number in has.items()]
    if taken.get("memory_bytes"):
        words.append(f"memory {size(taken['memory_bytes'])}/{size(view['memory_bytes'])}")
    return listed(words)


@click.group("group", cls=SubGroup, examples=("depalmactl group ls", "depalmactl group add render h3"))
def group() -> None:
    """Manage groups of hosts. A job can ask for a group with --group."""


@group.command("ls", examples=("depalmactl group ls", "depalmactl group ls -o json"))
@click.pass_obj
def group_ls(session: CliSession) -> None:
    """List the groups with their hosts and free slots."""
    columns: Sequence[Column[GroupViewJson]] = (
        Column("NAME", lambda row: row["name"]),
        Column("SIZE", lambda row: len(row["hosts"]), right=True),
        Column("FREE", lambda row: f"{row['free_slots']}/{row['slots']}", right=True),
        Column("HOSTS", lambda row: listed(row["hosts"]), cut=True),
    )
    show_rows(session, session.run(group_routes.groups()), columns, key="name")


@command(
    "ps", examples=("depalmactl ps", "depalmactl ps 42", "depalmactl ps -o json | jq '.[] | select(.rss_bytes > 1e9)'")
)
@click.argument("job", metavar="[JOB]", required=False, type=ids.JOB)
@click.pass_obj
def ps(session: CliSession, job: str | None) -> None:
    """List the processes of running tasks.

    To list jobs, use `depalmactl jobs`.
    """
    number = None if job is None else ids.job_id(session, job)
    if number is not None:
        session.run(job_routes.job(number))  # This makes an unknown job an error, and not an empty list.
    answer = session.run(load_routes.processes(number))
    has_gpus = any(row["gpu_memory_bytes"] or row["gpu_percent"] for row in answer["processes"])
    columns = (*_PROCESS_COLUMNS[:-1], *(_GPU_COLUMNS if has_gpus else ()), _PROCESS_COLUMNS[-1])
    show_rows(session, answer["processes"], columns, key="pid")
    if not session.structured:
        still = {row["task"]: row["suspended"] for row in answer["processes"] if row["suspended"]}
        for task, reason in still.items():
            session.narrate(f"task {clean(task)} is paused: {clean(reason)}")
    if answer["missing"]:
        session.warn(f"not shown: {clean(listed(answer['missing']))} did not answer in time")


@host.command(
    "search", examples=("depalmactl host search --state lost,down", "depalmactl host search disk=ssd --sort -cpu")
)
@click.option("--state", metavar="STATES", help="List only hosts in these states, separated by commas.")
@click.option("--group", metavar="GROUP", help="List only the hosts of this group.")
@click.option("--person", metavar="NAME", help="List only the workstations of this user.")
@click.option(
    "--sort", metavar="KEY", help="Sort by name, state, slots, running, cpu or memory. A minus reverses the order."
)
@click.option("--limit", type=Whole(1, 1_000), default=1_000, show_default=True, metavar="N", help="List at most N.")
@click.argument("words", nargs=-1, metavar="[WORD]...")
@click.pass_obj
def host_search(session: CliSession, /, words: tuple[str, ...], **filters: Any) -> None:
    """Find hosts by words in their name, user, groups or labels."""
    found = session.run(host_routes.search(" ".join(words), filters))
    show_rows(session, found["hosts"], _SEARCH_COLUMNS, key="name")
    if found["total"] > len(found["hosts"]):
        session.warn(f"these are the first {len(found['hosts']):,} of {count(found['total'], 'host')}")


@host.command("tasks", examples=("depalmactl host tasks ws17",))
@click.argument("name", metavar="HOST")
@click.pass_obj
def host_tasks(session: CliSession, name: str) -> None:
    """List the tasks on a host, with their users and requests."""
    found = session.run(host_routes.tasks_on(name))
    show_rows(session, found["tasks"], _TASK_COLUMNS, key="id")
    if found["total"] > len(found["tasks"]):
        session.warn(f"these are the first {len(found['tasks'])} of {count(found['total'], 'task')}")
