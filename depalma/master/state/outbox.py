"""Webhooks, and the outbox of events that each has yet to receive. [pure]

A webhook is a target with a filter. An event that the filter lets through gets the target's next id (1, 2, 3, … without
gaps) and waits in its outbox: one entry a command, which shares the record of the event log. The latest `keep` ids
stay, delivered ones too, so that they can be delivered again.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice

from msgspec import Struct

from depalma.master.state.event_log import EventRecord, from_place
from depalma.master.state.jobs import Job
from depalma.model import EventView

#: Events about webhooks go to none: two targets that fail would tell each other so for ever.
OWN_KINDS = "webhook."


class Webhook(Struct, array_like=True, gc=False):
    """A target, as it is stored. Fields are only ever added at the end, with a default."""

    name: str
    url: str
    kinds: tuple[str, ...]
    jobs: tuple[int, ...]
    tags: tuple[str, ...]
    users: tuple[str, ...]
    secret: str
    keep: int
    made_at: float
    by: str
    epoch: int  #: the version of the state that last said where to go on; names what deliveries believe in
    last: int = 0  #: id of the newest entry
    delivered: int = 0  #: id of the last one that was delivered; the next one comes after it
    error: str = ""  #: why the next one could not be delivered
    failing_since: float | None = None
    #: only for mail (`mail.py`): job → task → the last percentage of its time limit that was told
    begun: dict[int, dict[int, int]] = {}
    has_dropped: bool = False  #: `error` is why it has given up the id `delivered` and gone on

    def wants(self, job: Job) -> bool:
        """Returns whether a job passes the webhook's filters by job, user and tag."""
        spec = job.spec
        return (
            (not self.jobs or job.id in self.jobs)
            and (not self.users or spec.user in self.users)
            and (not self.tags or any(tag in self.tags for tag in spec.tags))
        )


class Outgoing(Struct, frozen=True, array_like=True, gc=False):
    """Events of one command that go to one target."""

    first: int  #: id of the first of them
    record: EventRecord
    numbers: tuple[int, ...] = ()  #: of the events, where the filter left some of the command's out


class WebhookOutbox:
    """The latest events for one target, delivered or not."""

    __slots__ = ("count", "entries")

    def __init__(self) -> None:
        self.entries: deque[Outgoing] = deque()
        self.count = 0  #: ids in it

    def put(self, entry: Outgoing, keep: int) -> None:
        """Appends an entry, and evicts the oldest ones beyond `keep` events."""
        self.entries.append(entry)
        self.count += entry.record.count
        self.trim(keep)

    def trim(self, keep: int) -> None:
        """Evicts the oldest entries while at least `keep` events remain. Entries are never split."""
        entries = self.entries
        while len(entries) > 1 and self.count - entries[0].record.count >= keep:
            self.count -= entries.popleft().record.count

    def after(self, last_id: int, limit: int) -> list[tuple[int, EventView]]:
        """Returns up to `limit` kept events with ids above `last_id`, each as a pair of id and event."""
        start = max(0, bisect_right(self.entries, last_id + 1, key=lambda entry: entry.first) - 1)
        opened = (each for entry in from_place(self.entries, start) for each in _open(entry, last_id))
        return list(islice(opened, limit))


def _open(entry: Outgoing, last_id: int) -> Iterator[tuple[int, EventView]]:
    """Yields the id and the event for each event of an outbox entry whose id is above `last_id`."""
    for place in range(max(0, last_id + 1 - entry.first), entry.record.count):
        number = entry.numbers[place] if entry.numbers else entry.record.first + place
        yield entry.first + place, entry.record.event(place, number)


class Routes:
    """An index of the webhooks that want one kind of event. Each is filed under the most selective part of its filter,
    so that an event is not compared with every webhook.
    """

    __slots__ = ("by_job", "by_tag", "by_user", "filtered", "unfiltered")

    def __init__(self, webhooks: Iterable[Webhook]) -> None:
        self.unfiltered: list[str] = []
        self.by_job: dict[int, list[str]] = {}
        self.by_tag: dict[str, list[str]] = {}
        self.by_user: dict[str, list[str]] = {}
        for webhook in webhooks:
            name = webhook.name
            if webhook.jobs:
                _file(self.by_job, webhook.jobs, name)
            elif webhook.tags:
                _file(self.by_tag, webhook.tags, name)
            elif webhook.users:
                _file(self.by_user, webhook.users, name)
            else:
                self.unfiltered.append(name)
        self.filtered = bool(self.by_job or self.by_tag or self.by_user)

    def candidates(self, job: Job) -> list[str]:
        """Returns the names of the filtered webhooks that may want a job's events. `Webhook.wants` decides."""
        found: list[str] = []
        if self.by_job:
            found += self.by_job.get(job.id, ())
        if self.by_user:
            found += self.by_user.get(job.spec.user, ())
        if self.by_tag:
            for tag in job.spec.tags:
                found += self.by_tag.get(tag, ())
        return found if len(found) < 2 else list(dict.fromkeys(found))


def _file[K](index: dict[K, list[str]], keys: Iterable[K], name: str) -> None:
    """Lists a webhook's name in an index under each of the keys."""
    for key in keys:
        index.setdefault(key, []).append(name)


class Webhooks:
    """All targets, in the order in which they were made."""

    __slots__ = ("_routes", "by_name", "outboxes")

    def __init__(self) -> None:
        self.by_name: dict[str, Webhook] = {}
        self.outboxes: dict[str, WebhookOutbox] = {}
        self._routes: dict[str, Routes] = {}  #: derived, by kind of event

    def add(self, webhook: Webhook) -> None:
        """Adds a webhook with an empty outbox."""
        self.by_name[webhook.name] = webhook
        self.outboxes[webhook.name] = WebhookOutbox()
        self._routes.clear()

    def remove(self, name: str) -> None:
        """Drops a target and its outbox."""
        del self.by_name[name], self.outboxes[name]
        self._routes.clear()

    def changed(self) -> None:
        """Invalidates the cached routes. Call it after a webhook's filter has changed."""
        self._routes.clear()

    def routes(self, kind: str) -> Routes:
        """Returns the index of the webhooks that subscribe to a kind of event, building it on first use."""
        found = self._routes.get(kind)
        if found is None:
            wanting = [each for each in self.by_name.values() if any(matches(pattern, kind) for pattern in each.kinds)]
            found = self._routes[kind] = Routes(wanting)
        return found

    def oldest(self, name: str) -> int:
        """Returns the oldest id in a webhook's outbox, or the next id to be given out if the outbox is empty."""
        entries = self.outboxes[name].entries
        return entries[0].first if entries else self.by_name[name].last + 1

    def undelivered(self, name: str) -> int:
        """Returns how many ids are kept and wait to be delivered."""
        return self.kept_after(name, self.by_name[name].delivered)

    def kept_after(self, name: str, last_id: int) -> int:
        """Returns how many ids above `last_id` a webhook has kept."""
        outbox = self.outboxes[name]
        if not outbox.entries or last_id < outbox.entries[0].first:
            return outbox.count
        # Between two kept ids there is a gap only if the cluster was restored; then the newer ones are few.
        span = self.by_name[name].last - last_id
        return span if span <= outbox.count else len(outbox.after(last_id, outbox.count))

    def all_entries(self) -> Iterator[tuple[str, Outgoing]]:
        """Yields every entry that is kept, with the name of its target."""
        for name, outbox in self.outboxes.items():
            for entry in outbox.entries:
                yield name, entry

    def put(self, name: str, record: EventRecord, numbers: tuple[int, ...] = ()) -> None:
        """Gives a record's events the webhook's next ids, and adds them to its outbox."""
        webhook = self.by_name[name]
        self.outboxes[name].put(Outgoing(webhook.last + 1, record, numbers), webhook.keep)
        webhook.last += record.count

    def jump(self, by: int, epoch: int) -> None:
        """Skips `by` ids of each webhook after a restore, so that ids given out since the backup are not used twice."""
        for webhook in self.by_name.values():
            webhook.last += by
            webhook.epoch = epoch


def matches(pattern: str, kind: str) -> bool:
    """Returns whether events of the kind are meant by `job.finished`, `job.*` or `*`."""
    if kind.startswith(OWN_KINDS):
        return False
    return pattern in ("*", kind) or (pattern.endswith(".*") and kind.startswith(pattern[:-1]))
