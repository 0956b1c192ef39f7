"""`webhook`: sends events to other programs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import webhooks as webhook_routes
from depalma.ctl import failures
from depalma.ctl.command import SubGroup
from depalma.ctl.option_values import DURATION, Whole
from depalma.ctl.questions import YES, confirmed_if_lossy
from depalma.ctl.render.output import Column, show_rows, show_value
from depalma.ctl.render.text_format import ago, clean, count, listed, moment
from depalma.ctl.session import CliSession
from depalma.ctl.standard_streams import protect_stdout

if TYPE_CHECKING:
    from depalma.client.routes.json_types import WebhookSavedJson, WebhookViewJson


def _state(webhook: WebhookViewJson) -> str:
    return "failing" if webhook["error"] else "ok"


def _of(webhook: WebhookViewJson) -> str:
    """Describes a webhook's filters by job, tag and user, such as `tag nightly; user ann`, or `all` without any."""
    filters = (("job", webhook["jobs"]), ("tag", webhook["tags"]), ("user", webhook["users"]))
    parts = [f"{noun} {listed(values)}" for noun, values in filters if values]
    return "; ".join(parts) or "all"


def _missing(webhook: WebhookViewJson) -> str:
    """Returns a webhook's number of missing events as text, or `unknown` if the master does not know it."""
    missing = webhook["missing"]
    return "unknown" if missing is None else str(missing)


_COLUMNS: Sequence[Column[WebhookViewJson]] = (
    Column("NAME", lambda webhook: webhook["name"]),
    Column("STATE", _state),
    Column("KINDS", lambda webhook: listed(webhook["kinds"]), cut=True),
    Column("OF", _of, cut=True),
    Column("LAST", lambda webhook: webhook["last"], right=True),
    Column("NEXT", lambda webhook: webhook["delivered"] + 1, right=True),
    Column("WAITING", lambda webhook: webhook["waiting"], right=True),
    Column("MISSING", _missing, right=True),
    Column("FAILING", lambda webhook: ago(webhook["failing_since"]), right=True),
    Column("ERROR", lambda webhook: webhook["error"], cut=True),
    Column("OLDEST", lambda webhook: webhook["oldest"], right=True, wide=True),
    Column("KEEP", lambda webhook: webhook["keep"], right=True, wide=True),
    Column("URL", lambda webhook: webhook["url"], wide=True, cut=True),
)
_NAME = click.argument("name", metavar="NAME")


@click.group(
    "webhook",
    cls=SubGroup,
    examples=(
        "depalmactl webhook add ci https://ci.example/depalma --event job.finished --tag nightly",
        "depalmactl webhook ls",
        "depalmactl webhook replay ci --from 120",
    ),
)
def webhook() -> None:
    """Send events to other services over HTTP.

    Events are signed, and they arrive in order and at least once.
    """


def _filters[F: Callable[..., Any]](function: F) -> F:
    """Adds the options that select the events of a webhook."""
    for option in (
        click.option("--keep", type=Whole(1), metavar="N", help="Keep the latest N events, delivered or not."),
        click.option(
            "--user",
            "users",
            multiple=True,
            metavar="USER",
            help="Send only events of this user's jobs. May be repeated.",
        ),
        click.option(
            "--tag",
            "tags",
            multiple=True,
            metavar="TAG",
            help="Send only events of jobs with this tag. May be repeated.",
        ),
        click.option(
            "--job",
            "jobs",
            type=Whole(1),
            multiple=True,
            metavar="ID",
            help="Send only events of this job. May be repeated.",
        ),
        click.option(
            "--event",
            "kinds",
            multiple=True,
            metavar="KIND",
            help="Send these events: job.finished, task.*, or * for all. May be repeated.",
        ),
    ):
        function = option(function)
    return function


def _given(**values: Any) -> dict[str, Any]:
    """Returns the options that the user has given. Click passes None or an empty tuple for the others."""
    return {key: value for key, value in values.items() if value not in (None, ())}


def _show_saved(session: CliSession, answer: WebhookSavedJson, message: str) -> None:
    """Prints an added or changed webhook for programs. Humans get one line, and the secret if it is new."""
    name, secret = answer["webhook"]["name"], answer["secret"]
    if secret:
        protect_stdout(session.warn)
    if session.structured or session.output == "name":
        show_value(session, {"name": name, **answer}, [], key="name")
    elif secret:
        click.echo(secret)
    hint = "; its secret is not shown again" if secret else ""
    session.narrate(f"webhook {clean(name)}: {message}{hint}")


@webhook.command(
    "add",
    examples=(
        "depalmactl webhook add ci https://ci.example/depalma > ci.secret",
        "depalmactl webhook add mine http://127.0.0.1:8080/ --event 'task.*' --event job.finished --user ann",
        "depalmactl webhook add done http://10.0.0.5/done --job 42",
    ),
)
@_filters
@_NAME
@click.argument("url", metavar="URL")
@click.pass_obj
def webhook_add(session: CliSession, /, name: str, url: str, **given: Any) -> None:
    """Add a webhook, and print the secret that signs its events.

    By default it gets job.finished, from now on. If you combine --job, --tag and --user, an event must match each of
    them. Events without a job, such as host.lost, match none of these filters.
    """
    _show_saved(session, session.run(webhook_routes.add(name, url, _given(**given))), "added")


@webhook.command(
    "set",
    examples=(
        "depalmactl webhook set ci --url https://ci.example/v2",
        "depalmactl webhook set ci --event 'job.*' --no-tags",
        "depalmactl webhook set ci --new-secret > ci.secret",
    ),
)
@click.option("--url", metavar="URL", help="The new URL.")
@_filters
@click.option("--no-jobs", is_flag=True, help="Remove the filter by job.")
@click.option("--no-tags", is_flag=True, help="Remove the filter by tag.")
@click.option("--no-users", is_flag=True, help="Remove the filter by user.")
@click.option("--new-secret", is_flag=True, help="Replace the secret, and print the new one.")
@_NAME
@YES
@click.pass_context
def webhook_set(ctx: click.Context, /, name: str, new_secret: bool, yes: bool, **given: Any) -> None:
    """Change the settings of a webhook.

    Only the settings that you give are changed. New filters apply to new events. Events that still wait go to the new
    URL, signed with the new secret. Event ids keep counting.
    """
    session = ctx.find_object(CliSession)
    assert session is not None
    body: dict[str, Any] = {}
    for field in ("jobs", "tags", "users"):
        if given.pop(f"no_{field}"):
            if given[field]:
                raise click.UsageError(f"--{field[:-1]} and --no-{field} exclude each other", ctx)
            body[field] = []
    body |= _given(**given)
    if not body and not new_secret:
        raise click.UsageError("nothing to change: give one of the options", ctx)
    message = f"set {listed([*body, *(['secret'] if new_secret else [])])}"
    change = partial(webhook_routes.change, name, body, new_secret=new_secret)
    _show_saved(session, confirmed_if_lossy(session, change, f"Change {name}?", yes=yes), message)


@webhook.command("ls", examples=("depalmactl webhook ls", "depalmactl webhook ls -o wide"))
@click.pass_obj
def webhook_ls(session: CliSession) -> None:
    """List the webhooks with their deliveries and problems."""
    show_rows(session, session.run(webhook_routes.webhooks()), _COLUMNS, key="name")


@webhook.command("show", examples=("depalmactl webhook show ci",))
@_NAME
@click.pass_obj
def webhook_show(session: CliSession, name: str) -> None:
    """Show a webhook."""
    view = session.run(webhook_routes.webhook(name))
    since, error = view["failing_since"], view["error"]
    ids = f"last {view['last']}, next {view['delivered'] + 1}; {view['waiting']} waiting, {_missing(view)} missing"
    lines = [
        ("Name", view["name"]), ("URL", view["url"]), ("Kinds", listed(view["kinds"])), ("Of", _of(view)),
        ("State", f"failing for {ago(since).removesuffix(' ago')}: {error}" if error else "ok"),
        ("Ids", ids),
        ("Kept", f"from {view['oldest']} (the latest {view['keep']})"),
        ("Made", f"{moment(view['made_at'])} by {view['by'] or '?'}"),
    ]  # fmt: skip
    show_value(session, view, lines, key="name")


@webhook.command("remove", examples=("depalmactl webhook remove ci",))
@_NAME
@YES
@click.pass_obj
def webhook_remove(session: CliSession, name: str, yes: bool) -> None:
    """Remove a webhook and its undelivered events. At a terminal, it asks first."""
    confirmed_if_lossy(session, partial(webhook_routes.remove, name), f"Remove {name}?", yes=yes)
    if session.structured or session.output == "name":
        show_value(session, {"name": name}, [], key="name")
    session.narrate(f"webhook {clean(name)}: removed")


@webhook.command(
    "replay",
    examples=(
        "depalmactl webhook replay ci --from 120",
        "depalmactl webhook replay ci --from 131 --skip    # leave out 130, which it always refuses",
    ),
)
@click.option(
    "--from", "from_id", type=Whole(0), required=True, metavar="ID", help="Start with the event that has this id."
)
@click.option("--skip", is_flag=True, help="Skip undelivered events before ID.")
@_NAME
@YES
@click.pass_obj
def webhook_replay(session: CliSession, name: str, from_id: int, skip: bool, yes: bool) -> None:
    """Send earlier events again, or skip some that wait.

    `webhook show` says how far back they are kept. At a terminal, it asks before it skips any.
    """
    view = confirmed_if_lossy(session, partial(webhook_routes.replay, name, from_id, skip=skip), "Skip?", yes=yes)
    if session.structured or session.output == "name":
        show_value(session, view, [], key="name")
    if view["waiting"]:
        session.narrate(f"webhook {clean(name)}: sending {count(view['waiting'], 'event')}, starting with id {from_id}")
    else:
        session.narrate(f"webhook {clean(name)}: nothing to send; its next event has id {view['last'] + 1}")


@webhook.command("test", examples=("depalmactl webhook test ci",))
@click.option(
    "--wait",
    "wait_s",
    type=DURATION,
    default="10s",
    show_default=True,
    metavar="TIME",
    help="Wait this long for the delivery, at most 10m.",
)
@_NAME
@click.pass_obj
def webhook_test(session: CliSession, name: str, wait_s: float) -> None:
    """Send a test event, and wait until it is delivered.

    Events that already wait are sent first. If it is not delivered in time, the reason is printed and the exit code is
    1.
    """
    answer = session.run(webhook_routes.send_test_event(name, wait_s))
    number = answer["id"]
    if why := answer["problem"]:
        raise failures.Failure(f"webhook {name}: id {number} is not delivered: {why}", code="not_delivered")
    if session.structured or session.output == "name":
        show_value(session, {"id": number, **session.run(webhook_routes.webhook(name))}, [], key="id")
    session.narrate(f"webhook {clean(name)}: id {number} delivered")
