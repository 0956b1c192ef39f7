"""Turns the futures in pickled calls into the sources of their tasks (model/submission/sources.py)."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from depalma.errors import Rejected
from depalma.model.submission.sources import MAX_SOURCES, Source, SourceGroup
from depalma.shipping.pickling import Packed

if TYPE_CHECKING:
    from depalma.client.executors.futures import TaskFuture, TaskReference
    from depalma.client.http.transport import Endpoints

#: For the futures of the calls that are being sent, the `job` and `task` by which a later one of these names them.
SentTogether = Mapping[Any, tuple[int, int]]


def _packed(pickles: Iterable[bytes]) -> list[Packed]:
    return [one for one in pickles if type(one) is Packed]  # `isinstance` is slow to say no, a million times.


def futures_in(pickles: Iterable[bytes]) -> list[TaskFuture | TaskReference]:
    """Returns the futures that these pickles refer to in place of values, each once."""
    return list(dict.fromkeys(future for one in _packed(pickles) for future in one.futures))


def modules_in(pickles: Iterable[bytes]) -> frozenset[str]:
    """Returns the user's modules that these pickles refer to."""
    return frozenset[str]().union(*(one.modules for one in _packed(pickles)))


def check_cluster(
    futures: Iterable[TaskFuture | TaskReference], endpoints: Endpoints, *, is_durable: bool = True
) -> None:
    """Refuses a future of another cluster, because its job id would mean a different job in this one.

    For a durable call it also refuses a future with `durable=False`, of whose call the cluster knows nothing.

    Errors: ValueError.
    """
    for future in futures:
        if is_durable and getattr(future, "_direct", None) is not None:
            raise ValueError(
                "a future with durable=False ends with this program, and so cannot be an argument of a durable call: "
                "pass its result() in its place, or give both calls the same `durable`"
            )
        theirs = future._pending.endpoints if future._pending is not None else None
        if theirs is not endpoints and (theirs is None or set(theirs.urls).isdisjoint(endpoints.urls)):
            raise ValueError(f"{future!r} belongs to another cluster: pass its result() in its place")


def first_unsent(futures: Iterable[TaskFuture | TaskReference], together: SentTogether) -> BaseException | None:
    """Waits until the futures have tasks, except those that are sent `together` with the caller's.

    Returns the error of the first that never will, or None.
    """
    for future in futures:
        error = None if future in together else future._await_task()
        if error is not None:
            return error
    return None


def source_groups(function: bytes, calls: Sequence[bytes], together: SentTogether) -> tuple[SourceGroup, ...]:
    """Returns for the tasks of these calls their sources: the tasks whose futures they have as arguments.

    Consecutive calls with the same sources form one group. Futures in the job's function are sources of all tasks. It
    waits until the futures have tasks. Errors: that of a future whose call was never submitted; Rejected (too_large).
    """
    futures = futures_in((function, *calls))
    if not futures:
        return ()
    error = first_unsent(futures, together)
    if error is not None:
        raise error
    groups: list[SourceGroup] = []
    total, previous, needed = 0, None, list[Source]()
    for position, call in enumerate(calls):
        keys = getattr(call, "future_keys", None) or {}
        # The function may hold a whole job, whose tasks must not be listed again for each call.
        if (own := (getattr(call, "futures", ()), keys)) != previous:
            previous, before = own, needed
            needed = [
                Source(keys.get(future, future._key), *together.get(future, (future._job, future.index)))
                for future in futures_in((function, call))
            ]
            if needed and needed != before:
                total += len(needed)
                check_count(total)
                groups.append(SourceGroup(position, 1, tuple(needed)))
                continue
        if needed:
            groups[-1] = replace(groups[-1], count=groups[-1].count + 1)
    return tuple(groups)


def check_count(count: int) -> None:
    """Refuses more sources than one submission may have. Errors: Rejected (too_large)."""
    if count > MAX_SOURCES:
        raise Rejected(
            f"at least {count:,} futures are arguments in one submission; allowed: {MAX_SOURCES:,}. "
            f"Submit it in parts, such as job[:{MAX_SOURCES:_}]",
            code="too_large",
        )
