"""What the writes on webhooks will do. Only administrators see these sentences, and none of them has a secret."""

from __future__ import annotations

from depalma.master.api.previews import digest_of
from depalma.master.api.problems import accepted
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AddWebhook, RemoveWebhook, ReplayWebhook, SetWebhook, TryWebhook
from depalma.master.state.handlers.webhooks import changed_webhook, named_webhook, new_webhook, webhook_to_replay
from depalma.master.state.outbox import Webhook
from depalma.model.api.previews import Preview
from depalma.model.text.amounts import counted


def of_addition(state: ClusterState, command: AddWebhook) -> Preview:
    new = accepted(new_webhook(state, command))
    will = [f"From now on, these events go to {new.url}: {_selection(new)}.", "Its secret is shown only once."]
    return Preview(will=will, digest=digest_of(new.name))


def of_change(state: ClusterState, command: SetWebhook) -> Preview:
    new = accepted(changed_webhook(state, command))
    old, waiting = state.webhooks.by_name[new.name], state.webhooks.undelivered(new.name)
    will, loses = [], []
    if new.url != old.url:
        will.append(f"Events go to {new.url} instead of {old.url}, also those that wait (now {waiting:,}).")
    if _selection(new) != _selection(old):
        will.append(f"From now on, it gets these events: {_selection(new)}.")
    if new.secret != old.secret:
        will.append("A new secret signs all deliveries. It is shown only once, and the receiver needs it.")
    if new.keep != old.keep:
        will.append(f"It keeps the latest {counted(new.keep, 'event')}.")
    if new.keep < min(old.keep, waiting):
        loses.append(f"Of the {waiting:,} events that wait, the older ones are never delivered.")
    will_not = [] if will else ["Nothing changes, since it has these settings already."]
    return Preview(will=will, loses=loses, will_not=will_not, digest=_digest(old, bool(loses)))


def of_removal(state: ClusterState, command: RemoveWebhook) -> Preview:
    webhook = accepted(named_webhook(state, command))
    waiting = state.webhooks.undelivered(webhook.name)
    loses = f"The webhook to {webhook.url} goes, with its secret and the events that wait (now {waiting:,})."
    return Preview(loses=[loses], digest=_digest(webhook))


def of_replay(state: ClusterState, command: ReplayWebhook) -> Preview:
    webhook, first = accepted(webhook_to_replay(state, command)), command.from_id
    sent, waiting = state.webhooks.kept_after(webhook.name, first - 1), state.webhooks.undelivered(webhook.name)
    will, loses, will_not = [], [], []
    if sent:
        again = f" The receiver has had {sent - waiting:,} of them." if sent > waiting else ""
        will.append(f"It sends {counted(sent, 'event')} to {webhook.url}, from id {first} on.{again}")
    if sent < waiting:
        loses.append(f"It skips {counted(waiting - sent, 'event')} before id {first}, which the receiver has not had.")
    elif not sent:
        will_not.append(f"Nothing is sent, since there is no event from id {first} on.")
    return Preview(will=will, loses=loses, will_not=will_not, digest=_digest(webhook, bool(loses), sent > waiting))


def of_test(state: ClusterState, command: TryWebhook) -> Preview:
    webhook = accepted(named_webhook(state, command))
    waiting = state.webhooks.undelivered(webhook.name)
    will = f"A test event goes to {webhook.url}, after the events that wait (now {waiting:,})."
    return Preview(will=[will], digest=_digest(webhook))


def _selection(webhook: Webhook) -> str:
    """Returns which events a webhook gets, as in `job.finished; only with the tag a or b`."""
    filters = {"of job": webhook.jobs, "with the tag": webhook.tags, "of the user": webhook.users}
    only = [f"only {words} {' or '.join(map(str, values))}" for words, values in filters.items() if values]
    return "; ".join([", ".join(webhook.kinds), *only])


def _digest(webhook: Webhook, *more: object) -> str:
    """Covers which webhook has the name, and what it sends where, but not how far its deliveries are."""
    return digest_of(webhook.made_at, webhook.by, webhook.url, _selection(webhook), *more)
