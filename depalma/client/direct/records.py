"""What a program knows of its calls, values, pilots and hosts. `plan.py` changes it. [pure]"""

from __future__ import annotations

from collections import OrderedDict, deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, Protocol

if TYPE_CHECKING:
    from depalma.model import AttemptRef, JobSpec
    from depalma.model.protocols.blobs import Introduction
    from depalma.model.protocols.direct_calls import LaneName, ToHost
    from depalma.model.protocols.results import TaskResult
    from depalma.shipping.results import Data

#: How a call has ended: the job of its pilot with a result, or an error of the client.
Ending = tuple[int, "TaskResult"] | BaseException


@dataclass(eq=False, slots=True, weakref_slot=True)
class Value:
    """The result of a call, or data of the program: an attachment, or the result of a durable task."""

    key: int
    size_bytes: int = 0
    data: Data | None = None  #: if the program has it
    failure: Ending | None = None  #: why it will never exist
    is_wanted: bool = True  #: The program still has its future, or the attachment.
    copies: dict[Link, str] = field(default_factory=dict)  #: with the secret to read each by
    users: dict[Call, None] = field(default_factory=dict)  #: the unfinished calls that need it
    asked_for: dict[Link, None] = field(default_factory=dict)  #: hosts that wait for a free sender
    arriving: dict[Link, Link | None] = field(default_factory=dict)  #: with the sender; None = the program
    begun: dict[Link, str] = field(default_factory=dict)  #: of these, those that can pass it on, with their secrets
    is_being_kept: bool = False  #: The program downloads it, in order to forget how it was made.
    #: The memory that the program spends on being able to compute it again, unless a later value has taken that over.
    history_bytes: int = 0

    @property
    def exists(self) -> bool:
        """Whether the program or a host has it."""
        return self.data is not None or bool(self.copies)


@dataclass(eq=False, slots=True, kw_only=True)
class Call(Value):
    """A call, and its value. It keeps its sources, so that it can run again if that value is lost."""

    pickled: bytes
    sources: tuple[Value, ...] = ()
    attachments: dict[Value, str] = field(default_factory=dict)  #: with their digests
    lane: Lane = field(init=False)
    future: Any = None  #: until that is completed
    state: Literal["waiting", "sent", "done"] = "done"
    missing: set[Value] = field(default_factory=set)  #: the sources that do not exist
    station: Station | None = None  #: while it is sent
    readers: tuple[Any, ...] = ()  #: who waits to download it
    endings: tuple[str, ...] = ()  #: the states in which its earlier tries have ended


@dataclass(eq=False, slots=True)
class Lane:
    """The calls that can share pilots, since they have the same options and the same code."""

    name: LaneName
    spec: JobSpec  #: with the user's own limits of retries
    owner: Any  #: the executor's job, whose lanes get pilots in the order of their age
    sends_output: bool = False
    unfinished: dict[Call, None] = field(default_factory=dict)
    runnable: set[Call] = field(default_factory=set)  #: those whose sources exist
    ready: OrderedDict[Call, None] = field(default_factory=OrderedDict)  #: of these, those that are not sent
    #: The ready calls again, by the host that should get them; None = any. These may have others, which are skipped.
    queues: dict[Link | None, deque[Call]] = field(default_factory=dict)
    ahead: deque[Call] = field(default_factory=deque)  #: calls that may be able to follow their sources
    stations: dict[Link, Station] = field(default_factory=dict)
    hungry: dict[Station, None] = field(default_factory=dict)  #: those that may have room for a call
    pilot_count: int = 0  #: asked for, and without a result
    leaving_count: int = 0  #: of these, those that take no more calls
    unseen: set[tuple[int, int]] = field(default_factory=set)  #: pilots that have ended before their host named them
    average_s: float = -1.0  #: how long a call takes; negative = unknown


@dataclass(eq=False, slots=True)
class Link:
    """One connection to a host."""

    host: Introduction
    heard_s: float = 0.0
    is_relayed: bool = False  #: It is silent while the leader changes, and ends by itself if its host is lost.
    is_lost: bool = False
    unsent: list[ToHost] = field(default_factory=list)
    freed: list[int] = field(default_factory=list)  #: values that it is still to be told to free
    values: dict[int, Value] = field(default_factory=dict)  #: those that it has, or is to get
    sent: dict[int, Call] = field(default_factory=dict)  #: the calls that it has not answered
    pilots: dict[Pilot, None] = field(default_factory=dict)  #: those that it has not called gone
    unreachable: set[Link] = field(default_factory=set)  #: hosts that it could not fetch from


@dataclass(eq=False, slots=True)
class Station:
    """The pilots of one lane on one host, and the calls that were sent to them."""

    lane: Lane
    link: Link
    pilots: dict[Pilot, None] = field(default_factory=dict)
    sent: dict[Call, None] = field(default_factory=dict)
    moved_s: float = 0.0  #: when a call last ended here, or came to an idle pilot


@dataclass(eq=False, slots=True)
class Pilot:
    """A pilot that the program has taken. It is forgotten once its host has let it go, and the log has its end."""

    ref: AttemptRef
    station: Station
    is_gone: bool = False  #: by the word of its host, or because the connection is lost
    ended_s: float | None = None  #: when the log's word came
    result: TaskResult | None = None  #: None if it has moved
    call: Call | None = None  #: which it ran when it went
    held: tuple[Any, TaskResult] | None = None  #: a future whose result waits for the pilot's output


class Outside(Protocol):
    """What a plan has done. None of these calls the plan in turn."""

    def settle(self, future: Any, lane: Lane, ending: Ending) -> None:
        """Completes the future of a call."""

    def tell(self, reader: Any, place: Data | Link | Ending, secret: str) -> None:
        """Gives a reader the bytes of a value, a host that has it, or why it cannot be computed again."""

    def add_pilots(self, lane: Lane, count: int) -> None:
        """Submits pilots. Each is answered by `Plan.pilot_ended` or `Plan.pilot_failed`."""

    def carry(self, value: Value, source: Link | None, secret: str, target: Link) -> None:
        """Uploads a value to a host, from the program or from another host. A link that fails is lost."""

    def keep(self, call: Call, source: Link, secret: str) -> None:
        """Downloads a value. It is answered by `Plan.kept`."""

    def close(self, link: Link) -> None:
        """Closes a connection."""

    def note_idle(self, lane: Lane) -> None:
        """Hears that a lane has no unfinished call."""
