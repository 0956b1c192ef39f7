"""`order`: limits, quotas, shares of users, and ageing."""

from __future__ import annotations

from collections.abc import Sequence
from math import isfinite
from typing import TYPE_CHECKING

import click

from depalma.client.routes import hosts as host_routes
from depalma.client.routes import scheduling_policy as policy_routes
from depalma.ctl.command import SubGroup
from depalma.ctl.option_values import DURATION, Number
from depalma.ctl.render.output import Column, show_rows, show_value
from depalma.ctl.render.text_format import count, size
from depalma.ctl.session import CliSession
from depalma.model.data.storage import STORAGE
from depalma.model.text.quantities import parse_size

if TYPE_CHECKING:
    from depalma.client.routes.json_types import LimitViewJson, QuotaViewJson

_KIND = click.argument("kind", metavar="tag|user|group", type=click.Choice(["tag", "user", "group"]))
_NAME = click.argument("name", metavar="NAME")
#: The amounts of a quota that are sizes, each with its name in the API.
_SIZES = {"memory": "memory_bytes", "storage": STORAGE}
_LIMITS: Sequence[Column[LimitViewJson]] = (
    Column("KIND", lambda row: row["kind"]),
    Column("NAME", lambda row: row["name"]),
    Column("LIMIT", lambda row: row["limit"], right=True),
    Column("TASKS", lambda row: row["tasks"], right=True),
)
_QUOTAS: Sequence[Column[QuotaViewJson]] = (
    Column("KIND", lambda row: row["kind"]),
    Column("NAME", lambda row: row["name"]),
    Column("QUOTA", lambda row: _listed(row["most"])),
    Column("IN USE", lambda row: _listed(row["used"]) if row["name"] != "*" else "-"),
)


def _listed(amounts: dict[str, float]) -> str:
    """Formats the amounts of a quota, such as `slots=20, memory=64 GiB`."""
    parts = (
        f"{what.removesuffix('_bytes')}={size(number)}" if what in _SIZES.values() else f"{what}={number:g}"
        for what, number in amounts.items()
    )
    return ", ".join(parts) or "-"


@click.group("order", cls=SubGroup, examples=("depalmactl order show", "depalmactl order limit tag db 4"))
def order() -> None:
    """Set the scheduling policy: limits, quotas and fair shares.

    To see who uses the cluster, use `depalmactl usage --users`.
    """


@order.command("show", examples=("depalmactl order show", "depalmactl order show -o json"))
@click.pass_obj
def order_show(session: CliSession) -> None:
    """Show the settings of the scheduling policy."""
    view = session.run(policy_routes.policy())
    ageing = (
        f"a low priority may start one task after it has waited for {view['age_s']:g} s" if view["age_s"] else "off"
    )
    lines = [
        ("Half-life", f"usage halves every {view['half_life_s']:g} s"),
        ("Ageing", ageing),
        ("Limits", len(view["limits"])),
        ("Quotas", len(view["quotas"])),
        ("Users", len(view["users"])),
    ]
    show_value(session, view, lines, key="half_life_s")


@order.command("limits", examples=("depalmactl order limits",))
@click.pass_obj
def order_limits(session: CliSession) -> None:
    """List the limits, and how many tasks count towards each."""
    show_rows(session, session.run(policy_routes.policy())["limits"], _LIMITS, key="name")


@order.command(
    "limit",
    examples=(
        "depalmactl order limit tag db 4          # at most four tasks with the tag db, in the whole cluster",
        "depalmactl order limit user '*' 20       # each user",
        "depalmactl order limit user ann none     # no longer limited",
    ),
)
@_KIND
@_NAME
@click.argument("limit", metavar="N|none")
@click.pass_obj
def order_limit(session: CliSession, kind: str, name: str, limit: str) -> None:
    """Limit how many tasks of a tag, user or group run at once.

    Tasks that are already running continue. `user '*'` sets the default for each user. A job counts towards a group if
    it was submitted with `--group`.
    """
    if limit == "none":
        session.run(policy_routes.set_limit(kind, name, None))
    elif limit.isdecimal():
        session.run(policy_routes.set_limit(kind, name, int(limit)))
    else:
        raise click.BadParameter(f"{limit!r} is not a number, or none", param_hint="'N|none'")
    if session.structured or session.output == "name":
        show_value(
            session, {"kind": kind, "name": name, "limit": None if limit == "none" else int(limit)}, [], key="name"
        )
    message = "no limit" if limit == "none" else f"at most {count(int(limit), 'task')} at once"
    session.narrate(f"{kind} {name}: {message}")


@order.command("quotas", examples=("depalmactl order quotas",))
@click.pass_obj
def order_quotas(session: CliSession) -> None:
    """List the quotas, and how much of each is in use."""
    show_rows(session, session.run(policy_routes.policy())["quotas"], _QUOTAS, key="name")


@order.command(
    "quota",
    examples=(
        "depalmactl order quota user '*' slots=20 gpus=2    # what the tasks of each user take at once",
        "depalmactl order quota group render memory=256G",
        "depalmactl order quota user '*' storage=200G        # the limits of slots and GPUs stay",
        "depalmactl order quota user ann gpus=none          # lift one limit",
        "depalmactl order quota user ann none               # no quota of her own any more",
    ),
)
@_KIND
@_NAME
@click.argument("amounts", nargs=-1, required=True, metavar="WHAT=N…|none")
@click.pass_obj
def order_quota(session: CliSession, kind: str, name: str, amounts: tuple[str, ...]) -> None:
    """Limit the resources that a tag, user or group may use at once.

    WHAT is slots, gpus, memory, storage, or a resource of the hosts. Limits that you do not name stay, and WHAT=none
    lifts one. A user's own quota begins as a copy of that of '*'. Without a limit of storage, a user gets half of the
    store. Tasks that are already running continue.
    """
    changes = None if amounts == ("none",) else _amounts(session, amounts)
    most = session.run(policy_routes.set_quota(kind, name, changes))["most"]
    if session.structured or session.output == "name":
        show_value(session, {"kind": kind, "name": name, "most": most or None}, [], key="name")
    message = f"at most {_listed(most)} at once" if most else "no quota"
    session.narrate(f"{kind} {name}: {message}")


def _is_size(session: CliSession, what: str, text: str) -> bool:
    """Returns whether the value of `what` in a quota is a size in bytes, and not a plain number."""
    # Without a unit, `storage` may also mean a countable resource of that name which hosts offer.
    if what == "storage" and (text == "none" or not text[-1:].isalpha()):
        return not any(what in host["resources"] for host in session.run(host_routes.hosts()))
    return what in _SIZES


def _amounts(session: CliSession, entries: tuple[str, ...]) -> dict[str, float | None]:
    """Parses the `WHAT=N` entries of a quota into amounts under their names in the API. Errors: click.BadParameter."""
    most: dict[str, float | None] = {}
    for entry in entries:
        what, _, text = entry.partition("=")
        is_size = _is_size(session, what, text)
        name = _SIZES[what] if is_size else what
        if name in most:
            raise click.BadParameter(f"{entry!r}: {what} is given twice", param_hint="'WHAT=N…|none'")
        try:
            number = None if text == "none" else parse_size(text) if is_size else float(text)
            if not isfinite(number or 0):
                raise ValueError
            most[name] = number
        except ValueError:
            allowed = "WHAT=NUMBER, such as slots=20, memory=64G or gpus=none"
            raise click.BadParameter(f"{entry!r} is not {allowed}", param_hint="'WHAT=N…|none'") from None
    return most


@order.command("share", examples=("depalmactl order share ann 2",))
@click.argument("user", metavar="USER")
@click.argument("weight", metavar="WEIGHT", type=Number(0, min_open=True))
@click.pass_obj
def order_share(session: CliSession, user: str, weight: float) -> None:
    """Set the fair share of a user.

    Among jobs of equal priority, users get slots in proportion to their weights. The default weight is 1.
    """
    session.run(policy_routes.set_share(user, weight))
    if session.structured or session.output == "name":
        show_value(session, {"user": user, "weight": weight}, [], key="user")
    session.narrate(f"user {user}: weight {weight:g}")


@order.command("set", examples=("depalmactl order set --half-life 6h", "depalmactl order set --age 0"))
@click.option("--half-life", type=DURATION, metavar="TIME", help="Past use counts half after this time (default: 1d).")
@click.option(
    "--age",
    type=DURATION,
    metavar="TIME",
    help="Let a low priority start one task after waiting this long; 0 means never (default: 1h).",
)
@click.pass_context
def order_set(ctx: click.Context, half_life: float | None, age: float | None) -> None:
    """Change how past use and waiting time affect the order of jobs."""
    session = ctx.find_object(CliSession)
    assert session is not None
    values = {"half_life_s": half_life, "age_s": age}
    body = {name: value for name, value in values.items() if value is not None}
    if not body:
        raise click.UsageError("nothing to change: give one of the options", ctx)
    session.run(policy_routes.change(**body))
    if session.structured:
        show_value(session, body, [], key="half_life_s")
    session.narrate("changed the scheduling policy")
