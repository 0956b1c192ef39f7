"""Decides what becomes of a program's calls that skip the log. [pure]

It waits for their sources, asks for pilots, sends the calls, and computes lost values again. One rule keeps two tries
of a call apart: a call that was sent goes elsewhere only after its host has said that it has ended or will not start,
or after the log has said that every pilot which might run it has ended.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from depalma.client.direct import placement
from depalma.client.direct.copies import Copies
from depalma.client.direct.failures import UNANSWERED, for_dependents, may_repeat
from depalma.client.direct.records import Call, Ending, Lane, Link, Outside, Pilot, Station, Value
from depalma.errors import DepalmaError, JobCancelled, JobLost
from depalma.model import AttemptRef
from depalma.model.protocols import direct_calls as wire
from depalma.model.protocols.results import TaskResult
from depalma.model.task_states import UNDONE_STATES
from depalma.shipping.results import Data

#: A silent host is given up after the first time if the log has the end of one of its pilots, and after the second if
#: it has none. While its pilots live, their leases decide.
SILENT_S, UNUSED_SILENT_S = 3.0, 15.0
#: Calls that were sent ahead come back if no call has ended on their host for so long.
STALLED_S = 0.25
#: Once the calls and arguments behind a value take this much more memory than twice the value, the program keeps the
#: value in their place. A record of a call counts as the second number.
HISTORY_BYTES, _RECORD_BYTES = 256 * 1024 * 1024, 2000


class Plan:
    """The calls of one program. After any events, `advance` sends what can be sent."""

    def __init__(self, outside: Outside) -> None:
        self.slots = 0  #: of the cluster
        self.now = 0.0
        self.refusal: BaseException | None = None  #: why no call may start any more
        self.lanes: dict[wire.LaneName, Lane] = {}  #: those with calls or pilots, oldest first
        self.pilots: dict[AttemptRef, Pilot] = {}
        self.changed: dict[Link, None] = {}  #: the links that have something to send
        self._outside = outside
        self._copies = Copies(outside, self.changed)

    # ------------------------------------------------------------ the program

    def start(self, call: Call) -> None:
        """Has a call run, and before it those of its sources whose values are lost or freed."""
        calls, call.state = [call], "waiting"
        while calls:
            call = calls.pop()
            if call.state == "done":
                continue
            self.lanes.setdefault(call.lane.name, call.lane).unfinished[call] = None
            for value in (*call.sources, *call.attachments):
                value.users[call] = None
                if not value.exists:
                    call.missing.add(value)
            if self.refusal is not None:
                self.fail(call, self.refusal)
                continue
            if failed := next((source for source in call.missing if source.failure is not None), None):
                self.fail(call, for_dependents(failed))
                continue
            for source in call.missing:
                if isinstance(source, Call) and source.state == "done":
                    source.state = "waiting"
                    calls.append(source)
            self._queue(call, is_urgent=False)

    def provide(self, value: Value, data: Data) -> None:
        """Takes the result of a durable task that calls wait for."""
        value.data, value.size_bytes, value.history_bytes = data, len(data), len(data)
        self._exists(value)

    def kept(self, call: Call, data: bytes | None) -> None:
        """Takes a value that `Outside.keep` has downloaded; None if that has failed."""
        call.is_being_kept = False
        if data is not None and call.state == "done" and call.failure is None:
            call.data, call.pickled, call.sources, call.attachments = data, b"", (), {}
        self._copies.tidy(call)

    def refuse_all(self, error: BaseException) -> None:
        """Fails the unfinished calls, and all later ones."""
        self.refusal = self.refusal or error
        for call in [call for lane in self.lanes.values() for call in lane.unfinished]:
            if call.state != "done":
                self.fail(call, error)

    def cancel(self, call: Call) -> None:
        """Ends an unfinished call, and those that need its value."""
        if call.state != "done":
            self.fail(call, JobCancelled("the call depends on another one, which was cancelled"))

    def release(self, value: Value) -> None:
        """Notes that the program has dropped a future or an attachment."""
        value.is_wanted = False
        self._copies.tidy(value)

    def locate(self, call: Call, reader: object) -> None:
        """Tells a reader where the value of a call is, once it exists again."""
        call.readers += (reader,)
        if call.exists or call.failure is not None:
            self._tell_readers(call)
        elif call.state == "done":
            self.start(call)

    def dismiss(self, lane: Lane) -> None:
        """Lets the pilots of a lane go."""
        for station in lane.stations.values():
            for pilot in station.pilots:
                self._copies.send(station.link, wire.Dismiss(pilot.ref))

    def advance(self) -> None:
        """Sends the calls that hosts have room for, and asks for pilots for the others."""
        waiting_owners = []
        for lane in list(self.lanes.values()):
            for call, station in placement.placements(lane):
                self._send(call, station)
            if lane.ready and lane.owner not in waiting_owners:
                waiting_owners.append(lane.owner)
                # Behind each pilot that runs, another is queued. Otherwise its slot would go to a less urgent job.
                most = 2 * (lane.spec.max_running or max(1, int(self.slots / lane.spec.cpus)))
                if (count := min(most, len(lane.runnable)) - lane.pilot_count + lane.leaving_count) > 0:
                    lane.pilot_count += count
                    self._outside.add_pilots(lane, count)
            elif not (lane.unfinished or lane.pilot_count):
                del self.lanes[lane.name]

    def tick(self, links: Iterable[Link]) -> None:
        """Takes calls back from behind a long one, gives up silent hosts, and sends what was put off."""
        for lane in self.lanes.values():
            for station in lane.stations.values():
                if station.sent and (stalled_s := self.now - station.moved_s) > STALLED_S:
                    lane.average_s = max(lane.average_s, stalled_s)
                    self._recall(station.link, list(station.sent)[len(station.pilots) :])
        for link in list(links):
            ends_s = [pilot.ended_s for pilot in link.pilots if pilot.ended_s is not None]
            is_unused = not link.pilots and self.now > link.heard_s + UNUSED_SILENT_S
            is_overdue = ends_s and self.now > max(min(ends_s), link.heard_s) + SILENT_S
            if (is_unused or is_overdue) and not link.is_relayed:
                self.lose(link)
            elif link.freed:
                self.changed[link] = None

    def doubted(self) -> list[AttemptRef]:
        """Returns the pilots of which the leader has to say whether they have moved, since no host may say it."""
        unended = (pilot for pilot in self.pilots.values() if pilot.ended_s is None)
        return [pilot.ref for pilot in unended if pilot.is_gone or self.now > pilot.station.link.heard_s + 1.5]

    # ------------------------------------------------------------ calls

    def _queue(self, call: Call, *, is_urgent: bool) -> None:
        """Has a call that is not sent wait for a pilot, or for its sources."""
        if call.missing:
            placement.note_follower(call)
        else:
            call.lane.runnable.add(call)
            placement.queue(call, is_urgent=is_urgent)

    def _send(self, call: Call, station: Station) -> None:
        link = station.link
        if len(station.sent) < len(station.pilots):
            station.moved_s = self.now
        call.state, call.station = "sent", station
        call.lane.ready.pop(call, None)
        station.sent[call], link.sent[call.key] = None, call
        for value in (*call.sources, *call.attachments):
            if value not in call.missing:
                self._copies.bring(value, link)
        attachments = {value.key: digest for value, digest in call.attachments.items()}
        sources = [source.key for source in call.sources]
        self._copies.send(link, wire.Run(call.key, call.lane.name, call.pickled, sources, attachments))
        for user in call.users:
            placement.note_follower(user)

    def _recall(self, link: Link, calls: list[Call], *, stops: bool = False) -> None:
        if calls:
            self._copies.send(link, wire.Recall([call.key for call in calls], stops))

    def _answered(self, link: Link, key: int) -> Call | None:
        """Takes a call from the station that it was sent to."""
        call = link.sent.pop(key, None)
        if call is not None and (station := call.station) is not None:
            call.station = None
            del station.sent[call]
            call.lane.hungry[station] = None
            self._drop_if_empty(station)
        return call

    def _requeue(self, call: Call) -> None:
        """Queues a call again that runs nowhere. Those that had followed it would wait in vain."""
        if call.state == "sent":
            call.state = "waiting"
            self._queue(call, is_urgent=True)
            self._recall_users(call)

    def _recall_users(self, value: Value) -> None:
        for user in value.users:
            if user.station is not None:
                self._recall(user.station.link, [user])

    def _exists(self, value: Value) -> None:
        """Lets the calls go on that have waited for a value."""
        for user in value.users:
            if value in user.missing:
                user.missing.remove(value)
                if user.station is not None:
                    self._copies.bring(value, user.station.link)
                if user.state == "waiting":
                    self._queue(user, is_urgent=True)
                elif not user.missing:
                    user.lane.runnable.add(user)

    def _finish(self, call: Call, ending: Ending) -> None:
        """Takes a call out of its lane, completes its future, and lets go of its sources."""
        lane, call.state = call.lane, "done"
        lane.unfinished.pop(call, None)
        lane.ready.pop(call, None)
        lane.runnable.discard(call)
        call.missing.clear()
        for value in (*call.sources, *call.attachments):
            value.users.pop(call, None)
            self._copies.tidy(value)
        if call.data is not None or call.failure is not None:  # It will never run again.
            call.pickled, call.sources, call.attachments = b"", (), {}
        future, call.future = call.future, None
        if future is not None:
            self._outside.settle(future, lane, ending)
        self._tell_readers(call)
        if not lane.unfinished:
            self._outside.note_idle(lane)

    def _tell_readers(self, call: Call) -> None:
        readers, call.readers = call.readers, ()
        for reader in readers:
            link, secret = next(iter(call.copies.items()), (None, ""))
            place = call.data if call.data is not None else link or call.failure
            assert place is not None
            self._outside.tell(reader, place, secret)

    def fail(self, value: Value, ending: Ending) -> None:
        """Ends a call without a value, and all that depend on it. One that was sent is stopped."""
        value.failure = ending
        failed, inherited = [value], for_dependents(value)
        for value in failed:
            for user in value.users:
                if user.failure is None:
                    user.failure = inherited
                    failed.append(user)
        for call in failed:
            if isinstance(call, Call) and call.failure is not None:
                if call.station is not None:
                    self._recall(call.station.link, [call], stops=True)
                self._finish(call, call.failure)

    def _try_again(self, call: Call, job: int, result: TaskResult) -> None:
        """Queues a call that has not succeeded again, as far as its job's options allow, or else fails it."""
        if call.state == "sent":
            call.endings += (result.state,)
            if may_repeat(call):
                self._requeue(call)
            else:
                self.fail(call, (job, replace(result, state="lost") if result.state == UNANSWERED else result))

    # ------------------------------------------------------------ hosts

    def receive(self, link: Link, message: wire.FromHost) -> None:
        """Takes a message of a host."""
        match message:
            case wire.Ended():
                self._ended(link, message)
            case wire.Returned():
                for key in reversed(message.calls):
                    if call := self._answered(link, key):
                        self._requeue(call)
            case wire.PilotReady():
                self._take(link, message)
            case wire.PilotGone() if (pilot := self.pilots.get(message.pilot)) in link.pilots:
                assert pilot is not None
                self._gone(pilot, None if message.call is None else self._answered(link, message.call))
            case wire.Arriving() if (value := link.values.get(message.key)) and link in value.arriving:
                value.begun[link] = message.secret
                self._copies.spread(value)
            case wire.Stored() if value := link.values.get(message.key):
                self._copies.end_transfer(value, link)
                self._copies.add(value, link, message.secret)
                self._exists(value)
                self._copies.spread(value)
                self._copies.tidy(value)
            case wire.NotStored() if value := link.values.get(message.key):
                self._not_stored(value, link, message.problem)

    def _ended(self, link: Link, message: wire.Ended) -> None:
        call, result = self._answered(link, message.key), message.result
        if call is None:
            return
        if station := call.lane.stations.get(link):
            station.moved_s = self.now
        placement.learn(call.lane, message.took_s)
        pilot = self.pilots.get((message.job, result.task, result.attempt)) if message.is_output_in_log else None
        is_final = call.state == "sent" and (result.state == "succeeded" or not may_repeat(call, result.state))
        if pilot is not None and is_final and call.future is not None:
            pilot.held, call.future = (call.future, result), None
        if result.state != "succeeded" or result.result is None:
            self._try_again(call, message.job, result)
            return
        self._copies.add(call, link, result.result.digest)
        call.size_bytes = result.result.size_bytes
        if call.state == "sent":
            call.data = None if result.result.digest else result.result.inline
            self._exists(call)
            self._weigh_history(call, link)
            self._finish(call, (message.job, result))
        else:  # It was cancelled too late.
            call.is_wanted = False
        self._copies.tidy(call)

    def _weigh_history(self, call: Call, holder: Link) -> None:
        """Bounds what a chain of calls keeps in this program. What several values share counts for the first."""
        if call.data is not None:
            call.history_bytes = call.size_bytes
            return
        call.history_bytes = len(call.pickled) + _RECORD_BYTES
        for value in (*call.sources, *call.attachments):
            call.history_bytes, value.history_bytes = call.history_bytes + value.history_bytes, 0
        if call.history_bytes > HISTORY_BYTES + 2 * call.size_bytes and not call.is_being_kept:
            call.is_being_kept, call.history_bytes = True, call.size_bytes
            self._outside.keep(call, holder, call.copies[holder])

    def _not_stored(self, value: Value, link: Link, problem: str) -> None:
        if not problem or link in value.copies:
            self._copies.not_fetched(value, link)
            return
        self._copies.forget(value, link)
        for user in [user for user in value.users if user.key in link.sent]:
            self.fail(user, DepalmaError(f"{link.host.name} cannot store an argument of the call: {problem}"))

    def lose(self, link: Link) -> None:
        """Gives up a connection, with the values there. Its calls wait until the log has the end of its pilots."""
        if link.is_lost:
            return
        link.is_lost = True
        self._outside.close(link)
        values = list(link.values.values())
        for value in values:
            self._copies.forget(value, link)
        for value in values:
            if value.users and not value.exists:
                self._compute_again(value)
        stations = {pilot.station for pilot in link.pilots}
        for call in [call for call in link.sent.values() if call.station not in stations]:
            self._answered(link, call.key)
            self._requeue(call)
        for pilot in list(link.pilots):
            self._gone(pilot, None)

    def _compute_again(self, value: Value) -> None:
        """Holds back the calls that need a lost value, until it exists again."""
        for link in list(value.asked_for):
            self._copies.forget(value, link)
        for user in value.users:
            user.missing.add(value)
            user.lane.ready.pop(user, None)
            user.lane.runnable.discard(user)
        self._recall_users(value)
        if isinstance(value, Call) and value.state == "done":
            value.endings += ("lost",)
            if may_repeat(value):
                self.start(value)
            else:
                self.fail(value, JobLost("the value of a call was lost with its host too often"))

    # ------------------------------------------------------------ pilots

    def _take(self, link: Link, message: wire.PilotReady) -> None:
        """Takes a pilot if its lane has calls, and dismisses it otherwise."""
        lane = self.lanes.get(message.lane)
        if lane is None or not lane.unfinished or message.pilot in self.pilots or message.pilot[:2] in lane.unseen:
            self._copies.send(link, wire.Dismiss(message.pilot))
            return
        station = lane.stations.setdefault(link, Station(lane, link))
        pilot = self.pilots[message.pilot] = Pilot(message.pilot, station)
        station.pilots[pilot] = link.pilots[pilot] = lane.hungry[station] = None
        self._copies.send(link, wire.Take(pilot.ref, lane.sends_output))

    def _gone(self, pilot: Pilot, call: Call | None) -> None:
        """Notes that a pilot takes no more calls. `call` is the one that it is known to have been running."""
        station = pilot.station
        pilot.is_gone, pilot.call = True, call
        del station.link.pilots[pilot]
        station.lane.leaving_count += 1
        if station.link.is_lost:
            station.lane.stations.pop(station.link, None)
        else:
            del station.pilots[pilot]
            self._recall(station.link, [] if station.pilots else list(station.sent))
            self._drop_if_empty(station)
        station.lane.hungry.pop(station, None)
        if station.pilots and not station.link.is_lost:
            station.lane.hungry[station] = None
        if call is not None:
            self._recall_users(call)
        self._conclude(pilot)

    def _drop_if_empty(self, station: Station) -> None:
        if station.link.is_lost or not (station.pilots or station.sent):
            station.lane.stations.pop(station.link, None)
            station.lane.hungry.pop(station, None)

    def pilot_moved(self, ref: AttemptRef) -> None:
        """Takes the log's word that an attempt of a pilot has ended without a result."""
        if (pilot := self.pilots.get(ref)) is not None and pilot.ended_s is None:
            pilot.ended_s = self.now
            self._conclude(pilot)

    def pilot_ended(self, lane: Lane, job: int, result: TaskResult) -> None:
        """Takes the result of a pilot. One that has failed before it could take calls fails a call in its place."""
        lane.pilot_count -= 1
        last = self.pilots.get((job, result.task, result.attempt))
        if last is not None and result.host:
            last.result = result
        for attempt in range(result.attempt + 1):
            self.pilot_moved((job, result.task, attempt))
        if last is None:
            lane.unseen.add((job, result.task))
            if result.state in UNDONE_STATES and lane.ready:
                self.fail(next(iter(lane.ready)), (job, result))

    def pilot_failed(self, lane: Lane, error: BaseException, *, was_submitted: bool) -> None:
        """Fails the calls that wait for a pilot that was refused; all of them if no word of pilots comes any more."""
        lane.pilot_count -= 1
        for call in list(lane.unfinished if was_submitted else lane.ready):
            if call.state != "done":
                self.fail(call, error)
        for pilot in [pilot for pilot in self.pilots.values() if was_submitted and pilot.station.lane is lane]:
            self.pilot_moved(pilot.ref)

    def _conclude(self, pilot: Pilot) -> None:
        """Once a pilot is gone and has surely ended, decides about the calls that it may have been running."""
        if not pilot.is_gone or pilot.ended_s is None:
            return
        station, (job, task, attempt) = pilot.station, pilot.ref
        del self.pilots[pilot.ref]
        station.lane.leaving_count -= 1
        end = TaskResult(task, "lost", host=station.link.host.name, attempt=attempt)
        if pilot.held is not None:
            future, result = pilot.held
            is_cut = pilot.result is not None and pilot.result.state == "failed" and result.state == "succeeded"
            self._outside.settle(future, station.lane, (job, pilot.result if pilot.result and is_cut else result))
        if pilot.call is not None and pilot.result is None:
            self._requeue(pilot.call)
        elif pilot.call is not None and pilot.result is not None:
            unanswered = replace(end, state=UNANSWERED, error="its worker has given no answer")
            self._try_again(pilot.call, job, unanswered if pilot.result.state == "succeeded" else pilot.result)
        if pilot in station.pilots:  # The connection is lost.
            del station.pilots[pilot]
            for call in reversed([] if station.pilots else list(station.sent)):
                self._answered(station.link, call.key)
                self._try_again(call, job, replace(end, error="its host, or the connection to it, was lost"))
