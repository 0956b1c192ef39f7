"""Webhooks, and how far each has been told. [pure]"""

from __future__ import annotations

from depalma.master.state.commands.base import LogCommand


class AddWebhook(LogCommand, frozen=True, tag="webhook.add"):
    """From now on, events of these `kinds` (`job.finished`, `task.*`, `*`) go to `url`; of jobs, tags and users, where
    some are named, to those only. The latest `keep` of them are kept. `secret` signs what is sent."""

    request: str
    name: str
    url: str
    kinds: tuple[str, ...]
    jobs: tuple[int, ...]
    tags: tuple[str, ...]
    users: tuple[str, ...]
    secret: str
    keep: int
    at: float
    by: str = ""


class SetWebhook(LogCommand, frozen=True, tag="webhook.set"):
    """Changes the given fields of a webhook; None leaves a field alone. Its ids and undelivered events stay."""

    request: str
    name: str
    at: float
    url: str | None = None
    kinds: tuple[str, ...] | None = None
    jobs: tuple[int, ...] | None = None
    tags: tuple[str, ...] | None = None
    users: tuple[str, ...] | None = None
    secret: str | None = None
    keep: int | None = None
    by: str = ""


class RemoveWebhook(LogCommand, frozen=True, tag="webhook.remove"):
    """Ends a webhook, with all that it has not delivered."""

    request: str
    name: str
    at: float
    by: str = ""


class ReplayWebhook(LogCommand, frozen=True, tag="webhook.replay"):
    """Makes `from_id` the next event to deliver. Refused if that event is not kept, or if undelivered events would be
    passed over without `skip`. Answers Applied(how many events are to be delivered).
    """

    request: str
    name: str
    from_id: int
    skip: bool
    at: float
    by: str = ""


class TryWebhook(LogCommand, frozen=True, tag="webhook.test"):
    """Makes an event for this webhook only. Answers Applied(its id)."""

    request: str
    name: str
    at: float
    by: str = ""


class DeliverWebhooks(LogCommand, frozen=True, tag="webhook.deliver"):
    """Records how far webhooks are: (name, epoch, last id that was delivered, what is wrong with the next one).
    Those whose epoch is another one (replayed, or made anew, meanwhile) stay as they are. Answers Applied(those that
    were recorded)."""

    targets: tuple[tuple[str, int, int, str], ...]
    at: float
    dropping: tuple[str, ...] = ()  #: the targets whose error is why they have given up their last id and gone on


class QueueMail(LogCommand, frozen=True, tag="mail.queue"):
    """From now on, the mail that jobs ask for is collected; warnings of time limits that are due by `at` are queued."""

    at: float
