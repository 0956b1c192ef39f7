"""`host add`, `remove`, `drain`, `undrain`, `set`, and `group set`, `add`, `remove`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import groups as group_routes
from depalma.client.routes import hosts as host_routes
from depalma.ctl import failures
from depalma.ctl.commands.installation.revoke import host_revoke
from depalma.ctl.commands.machines.host_pause import owner_fields, pause, unpause
from depalma.ctl.commands.machines.hosts import group, host
from depalma.ctl.commands.machines.invite import host_invite
from depalma.ctl.option_values import DURATION, Whole, parse_counts
from depalma.ctl.questions import YES, confirmed, confirmed_if_lossy
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import clean, count, listed
from depalma.ctl.session import CliSession

if TYPE_CHECKING:
    from depalma.client.routes.json_types import GroupChangedJson, HostViewJson

__all__ = ["group", "host", "host_invite", "pause", "unpause"]

host.add_command(host_revoke)

#: The length of one long poll. A longer wait is made of several.
_SLICE_S = 5.0


def _labels(_ctx: click.Context, _parameter: click.Parameter, entries: Sequence[str]) -> dict[str, str]:
    """Parses the `KEY=VALUE` entries of --label. Errors: click.BadParameter."""
    labels = {}
    for entry in entries:
        key, equals, value = entry.partition("=")
        if not key or not equals:
            raise click.BadParameter(f"{entry!r} is not KEY=VALUE")
        labels[key] = value
    return labels


_GROUPS = click.option(
    "--group", "groups", multiple=True, metavar="GROUP", help="Put it in this group. May be repeated."
)
_LABELS = click.option(
    "--label", "labels", multiple=True, metavar="K=V", callback=_labels, help="Set a label. May be repeated."
)
_PRIORITY = click.option("--priority", type=int, metavar="N", help="Tasks go to hosts of the highest priority first.")
_SLOTS = click.option(
    "--slots", type=Whole(0), metavar="N", help="Run this many tasks at once (0: let the agent decide)."
)
_GPUS = click.option("--gpus", type=Whole(0), metavar="N", help="Offer this many GPUs (0: let the agent count them).")
_RESOURCES = click.option(
    "--resource",
    "resources",
    multiple=True,
    metavar="NAME=N",
    callback=parse_counts,
    help="Offer a countable resource, such as licences. 0 removes it. May be repeated.",
)
_NAME = click.argument("name", metavar="HOST")


def _show(session: CliSession, view: HostViewJson, message: str) -> None:
    """Prints the changed host for programs, and one line for humans."""
    if session.structured or session.output == "name":
        show_value(session, view, [], key="name")
    session.narrate(f"host {clean(view['name'])}: {message}")


@host.command(
    "add",
    examples=(
        "depalmactl host add h9",
        "depalmactl host add h9 --slots 4 --group render --label os=debian --priority 10",
        "depalmactl host add h10 --gpus 2 --resource licence=3",
    ),
)
@_GROUPS
@_LABELS
@_PRIORITY
@_SLOTS
@_GPUS
@_RESOURCES
@_NAME
@click.pass_obj
def host_add(
    session: CliSession,
    name: str,
    groups: tuple[str, ...],
    labels: dict[str, str],
    priority: int | None,
    slots: int | None,
    gpus: int | None,
    resources: dict[str, int],
) -> None:
    """Add a host to the cluster.

    The host is `down` until its agent connects. Start that on the machine with `depalma-agent --config FILE --name
    HOST`. Any cluster file that lists the masters will do.
    """
    settings = {
        "groups": groups, "labels": labels, "priority": priority or 0, "slots": slots or 0, "gpus": gpus or 0,
        "resources": resources,
    }  # fmt: skip
    _show(session, session.run(host_routes.add(name, settings)), "added")


@host.command(
    "set",
    examples=(
        "depalmactl host set h1 --slots 8",
        "depalmactl host set ws17 --person ann",
        "depalmactl host set h1 --label disk=ssd --remove-label old --priority 20",
        "depalmactl host set h1 --group render --group night    # these groups, and no other",
        "depalmactl host set h1 --owner idle_s=15m --owner cpu_percent=20 --owner suspend_s=0",
        "depalmactl host set h1 --owner 'hours=mon-fri 18:00-08:00, sat-sun' --owner suspend_s=never",
    ),
)
@_GROUPS
@click.option("--no-groups", is_flag=True, help="Remove it from all groups.")
@_LABELS
@click.option("--remove-label", "dropped", multiple=True, metavar="K", help="Remove this label. May be repeated.")
@_PRIORITY
@_SLOTS
@_GPUS
@click.option(
    "--owner",
    "owner",
    multiple=True,
    metavar="FIELD=VALUE",
    callback=owner_fields,
    help="Set a field of its owner policy (see docs/configuration.md). May be repeated.",
)
@click.option(
    "--person", metavar="NAME", help="Let this user drain and pause it, and set its owner policy. '' means nobody."
)
@click.option("--no-owner", is_flag=True, help="Remove its owner policy.")
@_RESOURCES
@YES
@_NAME
@click.pass_context
def host_set(
    ctx: click.Context,
    name: str,
    groups: tuple[str, ...],
    no_groups: bool,
    labels: dict[str, str],
    dropped: tuple[str, ...],
    priority: int | None,
    slots: int | None,
    gpus: int | None,
    owner: dict[str, Any],
    no_owner: bool,
    person: str | None,
    resources: dict[str, int],
    yes: bool,
) -> None:
    """Change the settings of a host.

    Only the settings that you give are changed. Running tasks continue, even if the host now has fewer slots or other
    groups. At a terminal, it asks before an owner policy may stop work.
    """
    session = ctx.find_object(CliSession)
    assert session is not None
    if groups and no_groups:
        raise click.UsageError("--group and --no-groups exclude each other", ctx)
    body: dict[str, Any] = {
        key: value for key, value in (("priority", priority), ("slots", slots), ("gpus", gpus)) if value is not None
    }
    if groups or no_groups:
        body["groups"] = groups
    if labels or dropped:
        body["labels"] = {**dict.fromkeys(dropped), **labels}
    if person is not None:
        body["person"] = person
    if resources:
        body["resources"] = resources
    if owner or no_owner:
        if body or (owner and no_owner):
            raise click.UsageError("--owner and --no-owner cannot be combined with other options", ctx)
        change = partial(host_routes.change_owner_policy, name, owner)
        call = change if owner else partial(host_routes.remove_owner_policy, name)
        view = confirmed_if_lossy(session, call, f"Change {name}?", yes=yes)
        _show(session, view, f"set {listed(owner)}" if owner else "has no owner policy now")
        return
    if not body:
        raise click.UsageError("nothing to change: give one of the options", ctx)
    _show(session, session.run(host_routes.change(name, body)), f"set {listed(body)}")


@host.command(
    "remove",
    examples=(
        "depalmactl host remove h9",
        "depalmactl host drain h9 --deadline 10m --wait && depalmactl host remove h9",
        "depalmactl host remove h9 --force          # the machine is gone, or must be free now",
    ),
)
@click.option("--force", is_flag=True, help="Remove it even if tasks run there. They are stopped.")
@YES
@_NAME
@click.pass_obj
def host_remove(session: CliSession, name: str, force: bool, yes: bool) -> None:
    """Remove a host for good.

    To take it out only for a while, use `host drain`. The agent of a removed host exits with code 3, and only `host
    add` brings the host back.

    A busy host needs --force. Its restartable tasks start elsewhere when its agent has stopped them, or when their
    lease has expired. At a terminal, it names the work and data that are lost, and asks first.
    """
    answer = confirmed(session, partial(host_routes.remove, name, force=force), f"Remove {name}?", yes=yes)
    if session.structured:
        show_value(session, {"name": name, **answer}, [], key="name")
    elif session.output == "name":
        show_value(session, {"name": name}, [], key="name")
    if "warning" in answer:
        session.warn(clean(answer["warning"]))
    if answer["removed"]:
        session.narrate(f"host {clean(name)}: removed")
    else:
        session.narrate(f"host {clean(name)} will be removed after the end of {count(answer['waits_for'], 'task')}")


@host.command(
    "drain",
    examples=(
        "depalmactl host drain h1",
        "depalmactl host drain h1 --deadline 10m --reason 'new kernel'",
        "depalmactl host drain h1 --deadline 10m --wait && ssh h1 sudo reboot",
    ),
)
@click.option(
    "--deadline",
    "deadline_s",
    type=DURATION,
    metavar="TIME",
    help="After this time, stop the remaining tasks (default: let them finish).",
)
@click.option("--keep-deadline", is_flag=True, help="Keep the deadline of the drain that is under way.")
@click.option("--reason", default="", metavar="TEXT", help="Show this reason with the host.")
@click.option(
    "--wait",
    is_flag=True,
    help="Wait until no task runs on the host and its data is copied. Fail if it is off and data is missing.",
)
@YES
@_NAME
@click.pass_obj
def host_drain(
    session: CliSession, name: str, deadline_s: float | None, keep_deadline: bool, reason: str, wait: bool, yes: bool
) -> None:
    """Take a host out of service, for example for maintenance.

    It gets no new tasks until `host undrain`, even after a reboot. Its state is `draining` while tasks still run, and
    then `drained`. At the deadline, tasks get SIGTERM and later SIGKILL. They run again elsewhere, but those that are
    not restartable end as lost. At a terminal, it asks before it loses work or stops the tasks of others. Repeat the
    command to change the deadline.
    """
    from depalma.model.machines.hosts import HELD_LEFT

    drain = partial(host_routes.drain, name, deadline_s, reason, keep_deadline=keep_deadline)
    view = confirmed_if_lossy(session, drain, f"Drain {name}?", yes=yes)
    if wait:
        view = _drained(session, name, view)
    for problem in view["problems"]:
        if problem["check"] == HELD_LEFT:
            session.warn(clean(f"host {name}: {problem['text']}"))
    left = f", {count(view['running'], 'task')} left" if view["running"] else ""
    _show(session, view, f"{view['state']}{left}")


def _drained(session: CliSession, name: str, view: HostViewJson) -> HostViewJson:
    """Waits until the host is drained, and returns its last view.

    Errors: Failure if somebody has cancelled the drain, or if the host has data that no other machine has.
    """
    from depalma.model.machines.hosts import DATA_LEFT

    told = ""
    while view["state"] == "draining" or view["running"]:
        view = session.run(host_routes.host_when_drained(name, _SLICE_S))
        if view["state"] == "up":
            raise failures.Failure(f"host {name} is up again: somebody has ended the drain", code="undrained")
        if view["state"] == "draining" and not view["running"] and view["reason"] != told:
            told = view["reason"]  # No task is left, but the host's data is still being copied to others.
            session.narrate(clean(f"host {name}: {told}"))
    for problem in view["problems"]:
        if problem["check"] == DATA_LEFT:
            text = f"host {name} is {view['state']}, and {problem['text']}; see depalmactl doctor"
            raise failures.Failure(text, code="undrained")
    return view


@host.command("undrain", examples=("depalmactl host undrain h1",))
@_NAME
@click.pass_obj
def host_undrain(session: CliSession, name: str) -> None:
    """Put a drained host back into service."""
    view = session.run(host_routes.undrain(name))
    _show(session, view, view["state"])


@host.command("lost", examples=("depalmactl host lost h2",))
@YES
@_NAME
@click.pass_obj
def host_lost(session: CliSession, name: str, yes: bool) -> None:
    """Declare that a silent host is off, so that its tasks move now.

    Normally a long task moves only after its deadline, because it may still be running. Be sure that the machine is
    off: if it has only lost its network, its tasks run twice until that deadline.
    """
    confirmed_if_lossy(session, partial(host_routes.declare_lost, name), f"Declare {name} lost?", yes=yes)
    if session.structured or session.output == "name":
        show_value(session, {"name": name, "state": "lost"}, [], key="name")
    session.narrate(f"host {clean(name)}: lost")


# ---------------------------------------------------------------- groups

_HOSTS = click.argument("hosts", nargs=-1, required=True, metavar="HOST…")
_GROUP = click.argument("name", metavar="GROUP")


def _show_group(session: CliSession, name: str, answer: GroupChangedJson) -> None:
    """Prints the changed group for programs, and one line with its hosts for humans."""
    if session.structured or session.output == "name":
        show_value(session, {"name": name, **answer}, [], key="name")
    session.narrate(f"group {clean(name)}: {clean(listed(answer['hosts'], limit=20)) or 'no host'}")


@group.command("set", examples=("depalmactl group set render h1 h2",))
@_GROUP
@_HOSTS
@click.pass_obj
def group_set(session: CliSession, name: str, hosts: tuple[str, ...]) -> None:
    """Replace the hosts of a group."""
    _show_group(session, name, session.run(group_routes.set_hosts(name, hosts)))


@group.command("add", examples=("depalmactl group add render h3", "depalmactl group add night h1 h2 h3"))
@_GROUP
@_HOSTS
@click.pass_obj
def group_add(session: CliSession, name: str, hosts: tuple[str, ...]) -> None:
    """Add hosts to a group, and create the group if it is new.

    A job that asks for a group that does not exist yet waits for it.
    """
    _show_group(session, name, session.run(group_routes.add_hosts(name, hosts)))


@group.command(
    "remove",
    examples=(
        "depalmactl group remove render h3",
        "depalmactl group remove render            # all of it",
        "depalmactl group remove render --force    # although jobs wait for it",
    ),
)
@click.option("--force", is_flag=True, help="Do it even if queued jobs need the group. They keep waiting.")
@_GROUP
@click.argument("hosts", nargs=-1, metavar="[HOST…]")
@click.pass_obj
def group_remove(session: CliSession, name: str, hosts: tuple[str, ...], force: bool) -> None:
    """Remove hosts from a group, or remove the whole group.

    Without HOST the group is removed. If queued jobs need the group, its last host is removed only with --force.
    Running tasks continue.
    """
    _show_group(session, name, session.run(group_routes.remove_hosts(name, hosts, force=force)))
