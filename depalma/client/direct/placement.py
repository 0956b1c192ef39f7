"""Chooses the host of each call that skips the log. It decides about speed only. [pure]

A call with large sources should run where most of these are. Others start in order, except that calls which are sources
themselves go to a host in runs, since neighbours tend to meet in the next call. A host with an idle pilot takes calls
from the end of another's queue, if moving their sources is quicker than waiting.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator

from depalma.client.direct.copies import is_small
from depalma.client.direct.records import Call, Lane, Link, Station

#: Work that is sent ahead to each pilot, in seconds and in calls.
AHEAD_S, _AHEAD_CALLS = 0.05, 128
_SHARE = 16  #: Beyond a second call, a host gets one in so many of those that would be its part of the queue.
_LINK_BYTES_PER_S = 100e6
#: A call that lacks more sources than this does not follow them. Each of their starts would cost a look at all.
_MOST_AWAITED = 8


def depth(lane: Lane) -> int:
    """Returns how many calls each pilot may have."""
    return 1 if lane.average_s < 0 else max(1, min(_AHEAD_CALLS, int(AHEAD_S / max(lane.average_s, 1e-6))))


def learn(lane: Lane, took_s: float) -> None:
    """Updates the duration of a lane's calls. One much longer call replaces it at once."""
    known, before = lane.average_s, depth(lane)
    lane.average_s = took_s if known < 0 or took_s > max(4 * known, AHEAD_S) else 0.8 * known + 0.2 * took_s
    if before == 1 < depth(lane):
        lane.hungry = dict.fromkeys(lane.stations.values())


def queue(call: Call, *, is_urgent: bool) -> None:
    """Queues a call that has become ready. What was returned or waits for a large value goes first."""
    sizes: Counter[Link] = Counter()
    for source in call.sources:
        if not is_small(source):
            sizes.update(dict.fromkeys(source.copies, source.size_bytes))
    home = sizes.most_common(1)[0][0] if sizes else None
    call.lane.ready[call] = None
    calls = call.lane.queues.setdefault(home, deque())
    (calls.appendleft if is_urgent or home else calls.append)(call)


def placements(lane: Lane) -> Iterator[tuple[Call, Station]]:
    """Yields calls with the stations that are to get them. Each has to be sent before the next is taken."""
    if lane.ready:
        most = depth(lane)
        yield from _rounds(lane, 1)
        if most > 1:
            # Only a small share goes ahead. The next calls may yet become sources, or be longer than those so far.
            yield from _rounds(lane, min(most, 2 + len(lane.ready) // (_SHARE * len(lane.stations) or 1)))
        lane.hungry = {each: None for each in lane.hungry if len(each.sent) < most * len(each.pilots)}
    if not lane.ready:
        lane.queues.clear()
        yield from _followers(lane)


def _rounds(lane: Lane, most: int) -> Iterator[tuple[Call, Station]]:
    """Gives one call after the other to each station, up to `most` for each pilot. Those with own calls come first."""
    stations = sorted(lane.hungry, key=lambda station: not lane.queues.get(station.link))
    while stations and lane.ready:
        served = []
        for station in stations:
            if lane.ready and len(station.sent) < most * len(station.pilots):
                call = _first(lane, station.link) or _of_any_host(station) or (_stolen(station) if most == 1 else None)
                if call is not None:
                    served.append(station)
                    yield call, station
        stations = served


def _first(lane: Lane, home: Link | None) -> Call | None:
    calls = lane.queues.get(home)
    while calls:
        if (call := calls.popleft()) in lane.ready:
            return call
    return None


def _of_any_host(station: Station) -> Call | None:
    """Returns the next call without a home. If it is a source, the station also gets its share of those behind it."""
    lane = station.lane
    call = _first(lane, None)
    if call is not None and call.users:
        calls, own = lane.queues[None], lane.queues.setdefault(station.link, deque())
        without_own = sum(not lane.queues.get(link) for link in lane.stations)
        for _ in range((len(calls) + 1) // max(2, without_own) - 1):
            if not calls[0].users:
                break
            own.append(calls.popleft())
    return call


def _stolen(station: Station) -> Call | None:
    """Returns the last call in the longest queue of another host, unless it should wait for that host."""
    lane = station.lane
    for home, calls in sorted(lane.queues.items(), key=lambda item: -len(item[1])):
        while calls and calls[-1] not in lane.ready:
            calls.pop()
        if calls and home is not None:
            there = lane.stations.get(home)
            moved = sum(one.size_bytes for one in calls[-1].sources if station.link not in one.copies)
            if there is None or not there.pilots:
                return calls.pop()
            if (len(calls) + len(there.sent)) * max(lane.average_s, 0) / len(there.pilots) >= moved / _LINK_BYTES_PER_S:
                return calls.pop()
    return None


def note_follower(call: Call) -> None:
    """Notes a call that lacks sources, some of which may have been sent."""
    if call.state == "waiting" and 0 < len(call.missing) <= _MOST_AWAITED:
        call.lane.ahead.append(call)


def _followers(lane: Lane) -> Iterator[tuple[Call, Station]]:
    """Yields the calls whose missing sources were all sent to one station, so that these need no round trip."""
    while lane.ahead:
        call = lane.ahead[0]
        places = {source.station if isinstance(source, Call) else None for source in call.missing}
        station = places.pop() if len(places) == 1 and call.state == "waiting" else None
        if station is not None and station.lane is lane and station.pilots and not station.link.is_lost:
            most = depth(lane)
            if most == 1 or len(station.sent) >= most * len(station.pilots):
                return
            if all(one in call.missing or is_small(one) or station.link in one.copies for one in call.sources):
                yield call, station
        lane.ahead.popleft()
