"""Commands about webhooks and mail: make, change, remove, replay, and how far deliveries are. [pure]"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import msgspec

from depalma.master.state import mail
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import (
    AddWebhook,
    Applied,
    DeliverWebhooks,
    LogCommandRejected,
    QueueMail,
    RemoveWebhook,
    ReplayWebhook,
    SetWebhook,
    TryWebhook,
)
from depalma.master.state.event_log import Detail
from depalma.master.state.event_secrets import without_paths
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_field, name_problem, range_problem
from depalma.master.state.outbox import Webhook
from depalma.model.submission.mail import MAIL_WEBHOOK
from depalma.model.text.characters import ascii_int

MAX_WEBHOOKS: Final = 100
MAX_KEEP: Final = 1_000_000
MAX_FILTERS: Final = 100
MAX_URL: Final = 2000
MAX_ERROR: Final = 300
MAX_BY: Final = 200
#: The fields of a webhook that can be changed.
SETTINGS: Final = ("url", "kinds", "jobs", "tags", "users", "secret", "keep")
#: By hand: the parsers of different Python versions read the odd URL differently, and replicas must agree.
_URL = re.compile(r"https?://(?:[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(?::(?P<port>[0-9]{1,5}))?(?:[/?][!-~]*)?")
#: In what was meant as a URL: a password, or a path or query, that is long enough to be a secret.
_MAYBE_KEY = re.compile(r"(?<=//).{4,}(?=@)|(?<=[^:/][/?#]).{4,}", re.DOTALL)
_SECRET = re.compile(r"[!-~]{16,200}")
_KIND = re.compile(r"\*|[a-z_]+\.(?:\*|[a-z_]+)")
_KEEP = 10_000


@handler
def add_webhook(state: ClusterState, command: AddWebhook) -> Applied | LogCommandRejected:
    """Adds a webhook with an empty outbox. It gets the events from now on, with ids that begin at 1."""
    if state.dedup.find("add_webhook", command.request):
        return Applied(None, state.version)
    name, webhook = command.name, new_webhook(state, command)
    if isinstance(webhook, LogCommandRejected):
        return webhook
    state.webhooks.add(webhook)
    if state.events.fresh is None:
        state.events.fresh = []
    detail: Detail = {"webhook": name, "url": _shown_url(state, webhook.url), "by": command.by}
    state.events.add("webhook.added", command.at, detail=detail)
    state.changes.webhooks.add(name)
    state.dedup.keep("add_webhook", command.request, None, command.at)
    return Applied(None, state.version)


def new_webhook(state: ClusterState, command: AddWebhook) -> Webhook | LogCommandRejected:
    """Returns the webhook that a log command would add, or the refusal."""
    name, webhooks = command.name, state.webhooks
    if wrong := name_problem("name", name) or _by_problem(command.by):
        return wrong
    if name in webhooks.by_name:
        return LogCommandRejected("name_taken", f"there is a webhook {name} already")
    if len(webhooks.by_name) >= MAX_WEBHOOKS:
        return LogCommandRejected("too_many_webhooks", f"there are {MAX_WEBHOOKS} webhooks, which is the limit")
    webhook = Webhook(
        name, command.url, command.kinds, command.jobs, command.tags, command.users, command.secret, command.keep,
        command.at, command.by, state.version,
    )  # fmt: skip
    return _webhook_problem(webhook) or webhook


@handler
def set_webhook(state: ClusterState, command: SetWebhook) -> Applied | LogCommandRejected:
    """Changes a webhook. A new URL or secret starts a new epoch, so that deliveries in flight are sent again."""
    if state.dedup.find("set_webhook", command.request):
        return Applied(None, state.version)
    new = changed_webhook(state, command)
    if isinstance(new, LogCommandRejected):
        return new
    old = state.webhooks.by_name[new.name]
    if changed := [field for field in SETTINGS if getattr(old, field) != getattr(new, field)]:
        if new.url != old.url or new.secret != old.secret:
            new.epoch = state.version
        state.webhooks.by_name[new.name] = new
        state.webhooks.changed()
        state.webhooks.outboxes[new.name].trim(new.keep)
        detail: Detail = {"webhook": new.name, "fields": ",".join(changed), "by": command.by}
        state.events.add("webhook.changed", command.at, detail=detail)
        state.changes.webhooks.add(new.name)
    state.dedup.keep("set_webhook", command.request, None, command.at)
    return Applied(None, state.version)


def changed_webhook(state: ClusterState, command: SetWebhook) -> Webhook | LogCommandRejected:
    """Returns a copy of a webhook with the settings of a log command, or the refusal."""
    old = state.webhooks.by_name.get(command.name)
    if old is None:
        return _unknown(command.name)
    if old.name == MAIL_WEBHOOK:
        return bad_field("name", old.name, "another one; mail is set up by `smtp` in the cluster file")
    given = {field: getattr(command, field) for field in SETTINGS if getattr(command, field) is not None}
    new: Webhook = msgspec.structs.replace(old, **given)
    return _webhook_problem(new) or _by_problem(command.by) or new


def named_webhook(
    state: ClusterState, command: RemoveWebhook | ReplayWebhook | TryWebhook
) -> Webhook | LogCommandRejected:
    """Returns the webhook that a log command names, or the refusal."""
    webhook = state.webhooks.by_name.get(command.name)
    return _unknown(command.name) if webhook is None else _by_problem(command.by) or webhook


@handler
def remove_webhook(state: ClusterState, command: RemoveWebhook) -> Applied | LogCommandRejected:
    """Removes a webhook with its undelivered events."""
    if state.dedup.find("remove_webhook", command.request):
        return Applied(None, state.version)
    name, webhook = command.name, named_webhook(state, command)
    if isinstance(webhook, LogCommandRejected):
        return webhook
    undelivered = state.webhooks.undelivered(name)
    state.webhooks.remove(name)
    if not state.webhooks.by_name:
        state.events.fresh = None
    detail: Detail = {"webhook": name, "undelivered": undelivered, "by": command.by}
    state.events.add("webhook.removed", command.at, detail=detail)
    state.changes.webhooks.add(name)
    state.dedup.keep("remove_webhook", command.request, None, command.at)
    return Applied(None, state.version)


@handler
def replay_webhook(state: ClusterState, command: ReplayWebhook) -> Applied | LogCommandRejected:
    """Moves a webhook's cursor to `from_id`. A new epoch keeps a delivery in flight from undoing that."""
    if known := state.dedup.find("replay_webhook", command.request):
        return Applied(known.value, state.version)
    name, webhook = command.name, webhook_to_replay(state, command)
    if isinstance(webhook, LogCommandRejected):
        return webhook
    webhook.delivered = command.from_id - 1
    webhook.epoch = state.version
    waiting = state.webhooks.undelivered(name)
    if not waiting:
        webhook.error, webhook.failing_since, webhook.has_dropped = "", None, False  # nothing is left that could fail
    detail: Detail = {"webhook": name, "from": command.from_id, "by": command.by}
    state.events.add("webhook.replayed", command.at, detail=detail)
    state.changes.webhooks.add(name)
    state.dedup.keep("replay_webhook", command.request, waiting, command.at)
    return Applied(waiting, state.version)


def webhook_to_replay(state: ClusterState, command: ReplayWebhook) -> Webhook | LogCommandRejected:
    """Returns the webhook of a replay, or the refusal if it cannot go on from that id."""
    name, webhook = command.name, named_webhook(state, command)
    if isinstance(webhook, LogCommandRejected):
        return webhook
    oldest, newest = state.webhooks.oldest(name), webhook.last + 1
    last = newest if command.skip else webhook.delivered + 1
    if oldest > last:
        return LogCommandRejected(
            "no_longer_kept", f"webhook {name}: nothing is kept up to {last}; the oldest id is {oldest}"
        )
    if not oldest <= command.from_id <= last:
        further = "" if command.skip else f" (with skip, to {newest}: what was not delivered is left out)"
        return bad_field("from", command.from_id, f"{oldest} to {last}{further}")
    return webhook


@handler
def try_webhook(state: ClusterState, command: TryWebhook) -> Applied | LogCommandRejected:
    """Sends a test event to one webhook, whatever its filter."""
    if known := state.dedup.find("test_webhook", command.request):
        return Applied(known.value, state.version)
    webhook = named_webhook(state, command)
    if isinstance(webhook, LogCommandRejected):
        return webhook
    state.events.add("webhook.tested", command.at, detail={"webhook": webhook.name, "by": command.by})
    state.webhooks.put(webhook.name, state.events.records[-1])
    state.changes.webhooks.add(webhook.name)
    state.dedup.keep("test_webhook", command.request, webhook.last, command.at)
    return Applied(webhook.last, state.version)


@handler
def deliver_webhooks(state: ClusterState, command: DeliverWebhooks) -> Applied | LogCommandRejected:
    """Advances the delivery cursors of webhooks. An item of an older epoch, or one that would go back, is skipped."""
    recorded = 0
    for name, epoch, delivered, error in command.targets:
        webhook = state.webhooks.by_name.get(name)
        if webhook is None or webhook.epoch != epoch or not webhook.delivered <= delivered <= webhook.last:
            continue
        recorded += 1
        webhook.delivered, webhook.has_dropped = delivered, name in command.dropping
        _note_health(state, webhook, error[:MAX_ERROR], command.at)
        state.changes.webhooks.add(name)
    return Applied(recorded, state.version)


def _note_health(state: ClusterState, webhook: Webhook, error: str, at: float) -> None:
    """Records a webhook's delivery error, with an event only when it begins to fail or recovers."""
    since = webhook.failing_since
    webhook.error = error
    if error and since is None:
        webhook.failing_since = at
        following = state.webhooks.outboxes[webhook.name].after(webhook.delivered, 1)
        number = following[0][0] if following else None
        detail: Detail = {"webhook": webhook.name, "id": number, "error": error}
        state.events.add("webhook.failing", at, detail=detail)
    elif not error and since is not None:
        webhook.failing_since = None
        detail = {"webhook": webhook.name, "failed_s": round(max(0.0, at - since), 3)}
        state.events.add("webhook.recovered", at, detail=detail)


def _webhook_problem(webhook: Webhook) -> LogCommandRejected | None:
    return (
        url_problem("url", webhook.url)
        or _list_problem("kinds", webhook.kinds, _KIND, "kinds of events, like job.finished, task.* or *")
        or (None if webhook.kinds else bad_field("kinds", [], "at least one kind of events; * for all"))
        or _jobs_problem(webhook.jobs)
        or _list_problem("tags", webhook.tags, re.compile(r"[^\0]{1,200}"), "tags of 1 to 200 characters")
        or _list_problem("users", webhook.users, re.compile(r"[^\0]{1,200}"), "names of 1 to 200 characters")
        or (None if _SECRET.fullmatch(webhook.secret) else bad_field("secret", "…", "16 to 200 printable characters"))
        or range_problem("keep", webhook.keep, 1, MAX_KEEP)
    )


def url_problem(field: str, url: str) -> LogCommandRejected | None:
    """Refuses what is no http or https URL, or carries a user and a password."""
    match = _URL.fullmatch(url) if len(url) <= MAX_URL else None
    if match is None or "#" in url or not 0 < ascii_int(match["port"] or "1") <= 65_535:
        allowed = f"http://HOST[:PORT][/PATH] or https://…, at most {MAX_URL} characters, without user and fragment"
        return bad_field(field, _MAYBE_KEY.sub("…", url[:MAX_URL]), allowed)
    return None


def _jobs_problem(jobs: tuple[int, ...]) -> LogCommandRejected | None:
    if len(jobs) > MAX_FILTERS or any(job < 1 for job in jobs):
        return bad_field("jobs", list(jobs), f"at most {MAX_FILTERS} numbers of jobs")
    return None


def _list_problem(
    field: str, values: Iterable[str], pattern: re.Pattern[str], allowed: str
) -> LogCommandRejected | None:
    """Refuses a webhook's filter list that is too long, or has an entry that does not match `pattern`."""
    values = list(values)
    if len(values) > MAX_FILTERS:
        return bad_field(field, f"{len(values)} entries", f"at most {MAX_FILTERS}")
    for value in values:
        if not pattern.fullmatch(value):
            return bad_field(field, value, allowed)
    return None


def _by_problem(by: str) -> LogCommandRejected | None:
    return bad_field("by", by, f"at most {MAX_BY} characters") if len(by) > MAX_BY else None


def _shown_url(state: ClusterState, url: str) -> str:
    """Returns the URL without its query, which may be a secret; with users also without its path."""
    return without_paths(url) if state.users.by_name else url.partition("?")[0]


def _unknown(name: str) -> LogCommandRejected:
    return LogCommandRejected("unknown_webhook", f"there is no webhook {name}")


@handler
def queue_mail(state: ClusterState, command: QueueMail) -> Applied | LogCommandRejected:
    """Turns mail on, and queues the warnings about time limits that are due.

    Mail waits in the outbox of a webhook of its own, which the first call creates.
    """
    if MAIL_WEBHOOK not in state.webhooks.by_name:
        state.webhooks.add(Webhook(MAIL_WEBHOOK, "smtp:", (), (), (), (), "", _KEEP, command.at, "", state.version))
        if state.events.fresh is None:
            state.events.fresh = []
    for job, index, percent in list(mail.due_warnings(state, command.at)):
        state.webhooks.by_name[MAIL_WEBHOOK].begun[job.id][index] = percent
        mail.queue(state, job, index, f"has reached {percent}% of its time limit", command.at)
    return Applied(None, state.version)
