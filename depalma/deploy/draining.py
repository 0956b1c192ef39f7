"""Empties hosts a few at a time, so that their agents can be stopped without ending a task."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Collection, Generator, Iterable, Iterator

from depalma.client.client import Client
from depalma.errors import DepalmaError
from depalma.model import HostView
from depalma.model.machines.releases import RELEASE, release_of

#: The reason of our own drains. It tells them from those of administrators, which must not be undone.
REASON = "cluster up replaces its agent"
POLL_S = 0.2


def emptied(
    client: Client,
    names: Collection[str],
    limit_s: float,
    tell: Callable[[str], None],
    handing_over: Collection[str] = (),
) -> Generator[dict[str, int]]:
    """Drains the named hosts, and yields them in batches as they become empty.

    A batch maps each host to its number of running tasks, which is 0 unless `limit_s` has passed since its drain. Each
    host is yielded once, and stays drained until the next batch is asked for or the generator is closed.

    At most a third of the cluster is drained at a time, the least busy hosts first. A host whose agent is of an earlier
    release gets no tasks anyway, so it does not wait for its turn. On the hosts in `handing_over`, commands that
    outlive their agent are not counted. Errors: those of the client.
    """
    waiting = set(names)
    deadlines: dict[str, float] = {}
    try:
        while waiting or deadlines:
            hosts = {host.name: host for host in client.hosts()}
            tasks = {name: hosts[name].running if name in hosts else 0 for name in names}
            for name in hosts.keys() & handing_over:
                tasks[name] -= hosts[name].outliving
            if batch := {n: tasks[n] for n, at in deadlines.items() if not tasks[n] or time.monotonic() >= at}:
                yield batch
                undrain(client, (host for host in client.hosts() if host.name in batch))
                deadlines = {name: at for name, at in deadlines.items() if name not in batch}
                continue
            at_once = math.ceil(max(len(names), sum(map(is_connected, hosts.values()))) / 3)
            due = sorted(waiting, key=lambda name: (tasks[name], name))[: max(0, at_once - len(deadlines))]
            outdated = [name for name in sorted(waiting & hosts.keys()) if release_of(hosts[name].version) < RELEASE]
            for name in dict.fromkeys((*due, *outdated)):
                waiting.remove(name)
                deadlines[name] = time.monotonic() + limit_s
                if name in hosts and hosts[name].drain_reason is None:
                    client.drain_host(name, reason=REASON)
                if tasks[name]:
                    tell(f"{name}: waiting up to {limit_s:g} s for {count(tasks[name])} to end (--drain)")
            time.sleep(POLL_S)
    finally:
        if deadlines:
            with contextlib.suppress(DepalmaError):  # If this fails, the next `cluster up` undrains them.
                undrain(client, client.hosts())


@contextlib.contextmanager
def one_emptied(
    client: Client, names: Collection[str], limit_s: float, tell: Callable[[str], None], handing_over: Collection[str]
) -> Iterator[bool]:
    """Drains the least busy third of the named hosts that are up, and yields whether one is empty within `limit_s`.

    They stay drained during the block. The masters may be of the previous release. Errors: those of the client.
    """

    def tasks_of(hosts: Iterable[HostView]) -> dict[str, int]:
        return {host.name: host.running - (host.outliving if host.name in handing_over else 0) for host in hosts}

    tasks = tasks_of(host for host in client.hosts() if host.name in names and host.state == "up")
    chosen = sorted(tasks, key=lambda name: (tasks[name], name))[: math.ceil(len(tasks) / 3)]
    deadline = time.monotonic() + limit_s
    try:
        for name in chosen:
            client.drain_host(name, reason=REASON)
        if min(tasks.values(), default=0):
            tell(f"waiting up to {limit_s:g} s for the tasks of {' or '.join(chosen)} to end (--drain)")
        while True:
            fewest = min(tasks_of(host for host in client.hosts() if host.name in chosen).values(), default=0)
            if not fewest or time.monotonic() >= deadline:
                break
            time.sleep(POLL_S)
        yield not fewest
    finally:
        with contextlib.suppress(DepalmaError):  # If this fails, the next `cluster up` undrains them.
            for name in chosen:
                client.undrain_host(name)


def undrain(client: Client, hosts: Iterable[HostView]) -> None:
    """Undrains those of these hosts that `emptied` has drained, and leaves the drains of administrators alone."""
    for host in hosts:
        if host.drain_reason == REASON:
            client.undrain_host(host.name)


def is_connected(host: HostView) -> bool:
    """Returns whether the host's agent is connected to the leader. An unhealthy host is `suspect`, but connected."""
    return host.state not in ("down", "lost") and (host.state != "suspect" or bool(host.failed_check))


def count(tasks: int) -> str:
    """Returns `1 task` or `2 tasks`."""
    return f"{tasks} task{'' if tasks == 1 else 's'}"
