"""A host: a workstation as the cluster knows it. [pure]"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence

from msgspec import Struct

from depalma.master.state.jobs import Attempt
from depalma.master.state.kept_workers import KeptWorker
from depalma.master.state.queue.gpus import BARRED, DriverMismatch, GpuFit, Taken, fit_of
from depalma.master.state.queue.resource_requests import (
    GPUS,
    MEMORY,
    Needs,
    ResourceRequest,
    held,
)
from depalma.model import AttemptRef, GpuLoad, HostFacts, HostState, Load
from depalma.model.machines.gpu_fractions import WHOLE
from depalma.model.machines.gpus import MAX_GPUS, Card, CardFilter
from depalma.model.machines.hosts import HostIdentity, HostProblem
from depalma.model.machines.owner_policy import HostPause, OwnerPolicy
from depalma.model.machines.releases import RELEASE, release_name, release_of

#: Incarnations that are over, remembered so that a late message of one is not taken for a new agent.
KEEP_OVER = 16
#: Acknowledgements kept a host; older ones are implied by `code_index`.
KEEP_ACKNOWLEDGEMENTS = 1000
#: Ends of host-wide commands kept a host.
KEEP_RUNS = 20
_KEEP_FITS = 32
_STEP_WORDS = {
    "lowered": "run at the lowest priority",
    "suspended": "stand still",
    "warned": "were told to end",
    "requeued": "move elsewhere",
}


class CodeLag(Struct, frozen=True, array_like=True, gc=False):
    """Why a host is behind the code log."""

    since: float
    reason: str
    index: int  #: the newest code index at that time; the lag ends when the host reaches it
    kicked: bool = False  #: it gets no work until it has


class CodeRun(Struct, frozen=True, array_like=True, gc=False):
    """How a host-wide command of the code log ended on a host."""

    exit_code: int
    output: str  #: its last lines
    at: float


class Drain(Struct, array_like=True, gc=False):
    """A request that a host gets no new work. It outlasts restarts and losses of the agent, until it is undone."""

    at: float
    deadline_at: float | None  #: seconds since the epoch; what runs then is moved. None = it may end by itself
    reason: str
    by: str
    done_at: float | None = None  #: since when nothing of the host's work is left
    awaits_copies: bool = False  #: other hosts have yet to copy data that it keeps


class OwnerPresence(Struct, frozen=True, array_like=True, gc=False):
    """The owner uses the machine: it gets no new work, and tasks there are slowed down, suspended or moved."""

    since: float
    reason: str
    step: str = ""  #: how far: one of the words of ownership.STEPS
    suspended: bool = False  #: what was not told to end stands still


class Host:
    """A host's replicated record. Only log commands change it.

    `state` is what is known of its agent; what was asked for (`drain`, `removing`) stands beside it, because it holds
    over restarts and losses of the agent. `shown_state` is the one word for humans.

    `attempts` holds exactly the attempts that live there, so "is this report's attempt the live one, here, in this
    incarnation" is one look-up.
    """

    __slots__ = (
        "_fits", "_fits_made_of", "acknowledgements", "added_at", "attempts", "awaiting_room", "by_job", "cards",
        "code_index", "configured_slots", "drain", "environments", "facts", "from_file", "gpus", "groups",
        "incarnation", "installing", "labels", "lag", "name", "over", "owner_given", "owner_policy", "pause", "person",
        "presence", "priority", "problem", "reason", "removing", "resources", "runs", "since", "stamp", "state",
        "taken", "used", "withheld_cards", "workers",
    )  # fmt: skip

    def __init__(
        self,
        name: str,
        groups: tuple[str, ...],
        labels: dict[str, str],
        priority: int,
        slots: int,
        gpus: int,
        added_at: float,
    ) -> None:
        self.name = name
        self.groups = groups
        self.labels = labels
        self.priority = priority
        self.configured_slots = slots  #: 0 = what the agent says
        self.gpus = gpus
        self.cards: tuple[Card, ...] = ()  #: the GPUs that its agent has found, by their numbers
        self.withheld_cards: tuple[str, ...] = ()  #: the UUIDs of those that its owner keeps out
        self._fits: dict[tuple[int, CardFilter], GpuFit] = {}  #: what `gpu_fit` has answered
        self._fits_made_of: object = None
        self.added_at = added_at
        self.state: HostState = "down"
        self.reason = "its agent has not connected yet"
        self.problem: HostProblem | None = None  #: why it is suspect although its agent is heard
        self.since = added_at  #: of the state
        self.incarnation = ""  #: of the agent process that counts; empty = none yet
        self.over: list[str] = []  #: the latest incarnations that will never count again
        self.facts: HostFacts | None = None
        self.code_index = 0  #: highest acknowledged
        self.acknowledgements: dict[int, str] = {}  #: code index → signature
        self.lag: CodeLag | None = None  #: it is behind the code log, and not only for a moment
        self.runs: dict[int, CodeRun] = {}  #: code index → how that command ended here
        self.environments: frozenset[str] = frozenset()  #: the keys of the projects' environments that it has
        self.installing: frozenset[str] = frozenset()  #: the keys of those that it is installing
        self.attempts: dict[AttemptRef, Attempt] = {}
        self.workers: dict[AttemptRef, KeptWorker] = {}  #: by name, oldest first
        self.by_job: dict[int, int] = {}  #: the number of live attempts by job
        self.awaiting_room: Counter[int] = Counter()  #: likewise those that only wait for room in the store
        self.used: float = 0  #: slots that its attempts take, including those queued ahead
        self.resources: dict[str, int] = {}  #: the amount of each counted resource
        self.taken: Taken = {}  #: what its attempts and workers have of all that is counted, and of each GPU
        self.stamp = object()  #: is replaced when the host or `taken` changes (scheduler/placement.py); derived
        self.from_file = True  #: the cluster file lists it; False = added at run time
        self.drain: Drain | None = None
        self.person = ""  #: whose workstation it is
        self.pause: HostPause | None = None  #: asked for through the masters; it may be over
        self.removing = ""  #: why it goes as soon as nothing of it can live; empty = it stays

        self.owner_policy = OwnerPolicy()
        self.owner_given = False  #: `owner_policy` was set, so the cluster file no longer overrides it
        self.presence: OwnerPresence | None = None  #: the agent's word, until it or its next life says more

    @property
    def slots(self) -> int:
        """Returns the host's slots: the configured number, else its agent's, else 0."""
        if self.configured_slots:
            return self.configured_slots
        return self.facts.slots if self.facts else 0

    @property
    def agent_release(self) -> int:
        """The release of the host's last agent; 0 if none has connected."""
        return release_of(self.facts.version) if self.facts is not None else 0

    @property
    def is_outdated(self) -> bool:
        """Whether its last agent is of an earlier release, and may therefore only finish the tasks that it has."""
        return 0 < self.agent_release < RELEASE

    @property
    def takes_work(self) -> bool:
        """Returns whether the host may be given new tasks."""
        kicked = self.lag is not None and self.lag.kicked
        free = self.drain is None and not self.removing and self.presence is None
        return self.state == "up" and free and not kicked

    @property
    def failed_check(self) -> str:
        """Returns the health check that keeps work from the host, such as `disk`; empty if there is none."""
        return self.problem.check if self.problem is not None else ""

    @property
    def is_silent(self) -> bool:
        """Returns whether the host is suspect because its agent is silent, rather than for a failed health check."""
        return self.state == "suspect" and self.problem is None

    @property
    def longest_lease_s(self) -> float:
        """Returns the longest lease that one of its attempts has of its own; 0 if none has one."""
        return max((attempt.lease_s for attempt in self.attempts.values()), default=0.0)

    def suspends(self, *, restartable: bool) -> bool:
        """Returns whether the owner's presence suspends a task on this host. One that is being evicted is not
        suspended.
        """
        presence = self.presence
        if presence is None or not presence.suspended:
            return False
        return presence.step not in ("warned", "requeued") or not (restartable or self.owner_policy.requeue_all)

    @property
    def shown_state(self) -> HostState:
        """Returns the one state that users see. A problem of the agent takes precedence over a drain, the owner and
        lag.
        """
        if self.state == "up" and (self.drain is not None or self.removing):
            return "drained" if self.drain is not None and self.drain.done_at is not None else "draining"
        if self.state == "up" and self.presence is not None:
            return "owner"
        if self.state == "up" and self.lag is not None:
            return "kicked" if self.lag.kicked else "lagging"
        return self.state

    @property
    def shown_reason(self) -> str:
        """Returns the explanation that users see beside `shown_state`."""
        wanted = self.removing
        if self.drain is not None and not wanted:
            wanted = (self.drain.reason or "out of service") + (f" (by {self.drain.by})" if self.drain.by else "")
            if self.awaiting_room:
                wanted += "; it waits until the store has room for the results of its ended tasks"
        if self.state == "up" and self.presence is not None and not wanted:
            step = _STEP_WORDS.get(self.presence.step)
            return self.presence.reason + (f"; tasks {step}" if step else "")
        if self.state == "up" and self.is_outdated and not wanted:
            return self.upgrade_advice
        if self.state == "up":
            return wanted or (self.lag.reason if self.lag is not None else self.reason)
        return "; ".join(text for text in (self.reason, wanted) if text)

    @property
    def upgrade_advice(self) -> str:
        """Says why an outdated host gets no tasks, and what to do."""
        return f"its agent runs {release_name(self.agent_release)} and gets no new tasks; run `depalmactl cluster up`"

    @property
    def shown_since(self) -> float:
        """Returns since when the host has been in its `shown_state`."""
        if self.shown_state in ("lagging", "kicked") and self.lag is not None:
            return self.lag.since
        if self.shown_state == "owner" and self.presence is not None:
            return self.presence.since
        if self.shown_state == self.state or self.drain is None:
            return self.since
        return self.drain.at if self.drain.done_at is None else self.drain.done_at

    @property
    def identity(self) -> HostIdentity:
        """Returns which machine its last agent ran on; all empty if that is not known."""
        return self.facts.identity if self.facts is not None else HostIdentity()

    @property
    def offered_gpus(self) -> Sequence[int]:
        """Returns the numbers of the GPUs that tasks may get."""
        configured = self.gpus or (self.facts.gpus if self.facts is not None else 0)
        if not self.cards:
            return range(min(configured, MAX_GPUS))  # The log takes any number that an agent states.
        usable = [
            gpu
            for gpu, card in enumerate(self.cards)
            if not (card.is_missing or card.is_prohibited or card.uuid in self.withheld_cards)
        ]
        return usable[: configured or None]

    @property
    def gpu_count(self) -> int:
        return len(self.offered_gpus)

    def cards_of(self, gpus: tuple[int, ...]) -> tuple[Card, ...]:
        """Returns the cards with these numbers; none if the numbers were given out before any card was known."""
        return tuple(self.cards[gpu] for gpu in gpus) if max(gpus, default=0) < len(self.cards) else ()

    def gpu_loads(self, load: Load) -> dict[int, GpuLoad]:
        """Returns what its agent has measured, by the numbers of the GPUs."""
        if not self.cards:
            return dict(enumerate(load.gpus))
        by_uuid = {each.uuid: each for each in load.gpus}
        return {gpu: by_uuid[card.uuid] for gpu, card in enumerate(self.cards) if card.uuid in by_uuid}

    def gpu_fit(self, request: ResourceRequest) -> GpuFit:
        """Returns which of the host's GPUs suit a request. The result is cached until the host's cards or
        facts change."""
        made_of = self.cards, self.withheld_cards, self.gpus, self.facts
        if made_of != self._fits_made_of or len(self._fits) > _KEEP_FITS:
            self._fits, self._fits_made_of = {}, made_of
        asked = dict(request.needs)[GPUS], request.cards
        return self._fits.get(asked) or self._fits.setdefault(asked, fit_of(self.cards, self.offered_gpus, *asked))

    def gpu_parts(self, request: ResourceRequest, gpus: Iterable[int]) -> int:
        """Returns the most hundredths that a request by GPU memory takes of any of these GPUs; 0 for other requests."""
        if not request.cards.shares:
            return 0
        parts = self.gpu_fit(request).parts
        return max((parts.get(gpu, 0) for gpu in gpus), default=0)

    def capacity(self, name: str) -> int:
        """Returns the host's total of a resource: bytes of memory, hundredths of GPUs, or a counted resource."""
        if name == MEMORY:
            return self.facts.memory_bytes if self.facts is not None else 0
        if name == GPUS:
            return self.gpu_count * WHOLE
        return self.resources.get(name, 0)

    def cards_differ_for(self, request: ResourceRequest) -> bool:
        """Returns whether it may matter to a request which of this host's cards it gets."""
        return request.cards.names_cards or any(
            card.is_instance or card.is_exclusive or request.cards.unmet_requirement(card) for card in self.cards
        )

    @property
    def runs_images(self) -> bool:
        """Whether its agent may make the user namespaces that container images need."""
        return self.facts is not None and not self.facts.isolation.denies_namespaces

    @property
    def refuses_personal_jobs(self) -> bool:
        """Whether it has no sandbox, and is not allowed to run the jobs of personal tokens without one."""
        return self.facts is not None and self.facts.isolation.refuses_personal_jobs

    @property
    def cannot_seal(self) -> bool:
        """Whether its kernel is known to lack the means to seal tasks."""
        return self.facts is not None and self.facts.isolation.cannot_seal

    def driver_mismatch(self, request: ResourceRequest) -> DriverMismatch | None:
        """Explains a lack of GPUs that is due only to the requirements of the request's image; otherwise None."""
        with_any_driver = self.gpu_fit(request._replace(cards=request.cards._replace(drivers=())))
        if len(with_any_driver.parts) < with_any_driver.needed:
            return None
        for card in self.cards_of(tuple(with_any_driver.parts)):
            if card.driver is not None and (unmet := request.cards.unmet_requirement(card)):
                return DriverMismatch(card.driver.described(), unmet.described(card.driver))
        return None

    def has_room(self, request: ResourceRequest, taken: Mapping[str | int, int]) -> bool:
        """Returns whether one more task with the request may run beside what is `taken`, slots aside."""
        for name, number in request.needs:  # noqa: SIM110 (a generator would slow the dispatcher down)
            if self.free(request, name, taken) < number:
                return False
        return True

    def lacking(self, request: ResourceRequest, taken: Mapping[str | int, int]) -> list[str]:
        """Returns the names of the resources for which `has_room` is false."""
        return [name for name, number in request.needs if self.free(request, name, taken) < number]

    def free(self, request: ResourceRequest, name: str, taken: Mapping[str | int, int]) -> int:
        """Returns how much of the resource `name` tasks with this request can still get, given what is `taken`."""
        left = self.capacity(name) - taken.get(name, 0)
        if name == MEMORY and self.cards:
            return left - sum(self._bytes_of(gpu, taken.get(gpu, 0) % BARRED) for gpu in self.unified_gpus(taken))
        if name != GPUS:
            return left
        places = self.gpu_fit(request).places(self._within_memory(request, taken))
        usable = places * min(WHOLE, dict(request.needs)[GPUS])
        # A host with only a number of GPUs also counts what is held beyond that number, if it was lowered.
        return usable if self.cards else min(usable, left)

    def unified_gpus(self, taken: Mapping[str | int, int]) -> list[int]:
        """Returns the GPUs of which a task's part also counts as memory of the host, except empty barred ones."""
        return [gpu for gpu, card in enumerate(self.cards) if card.is_unified and taken.get(gpu) != BARRED]

    def _bytes_of(self, gpu: int, parts: int) -> int:
        return self.cards[gpu].memory_bytes * parts // WHOLE

    def memory_for(self, request: ResourceRequest, taken: Mapping[str | int, int]) -> int:
        """Returns how much of the host's memory must be free for a task, with its part of a unified GPU."""
        needs = dict(request.needs)
        own = needs.get(MEMORY, 0)
        parts = self.gpu_fit(request).parts if GPUS in needs else {}
        on_gpu = max((self._bytes_of(gpu, parts.get(gpu, 0)) for gpu in self.unified_gpus(taken)), default=0)
        # A whole GPU may be all the memory. A task that also names `--memory` fits if the amounts that it names do.
        return max(min(own + on_gpu, self.capacity(MEMORY)), own + request.cards.memory_bytes) if on_gpu else own

    def _within_memory(self, request: ResourceRequest, taken: Mapping[str | int, int]) -> Mapping[str | int, int]:
        """Returns `taken`, in which a unified GPU has room for no more tasks than the host's memory has."""
        for gpu in self.unified_gpus(taken):
            if (parts := self.gpu_fit(request).parts.get(gpu)) and (needed := self.memory_for(request, taken)):
                tasks = max(0, self.free(request, MEMORY, taken)) // needed
                taken = {**taken, gpu: max(taken.get(gpu, 0), WHOLE - tasks * parts)}
        return taken

    def choose_gpus(
        self,
        request: ResourceRequest,
        taken: Mapping[str | int, int],
        avoid: Container[int] = (),
        wanted: tuple[int, ...] = (),
    ) -> tuple[int, ...] | None:
        """Returns the GPUs for one more task with the request, given what is `taken`; None if there is no room.

        If `wanted` names GPUs, these are only checked. GPUs in `avoid` are never given.
        """
        if GPUS not in dict(request.needs):
            return ()
        fit, taken = self.gpu_fit(request), self._within_memory(request, taken)
        if not wanted:
            return fit.choose(taken, avoid)
        return wanted if fit.allows(taken, wanted) and not any(gpu in avoid for gpu in wanted) else None

    def held_with(self, request: ResourceRequest, gpus: tuple[int, ...]) -> Iterable[tuple[str | int, int]]:
        """Returns what a task with the request holds if it is given these GPUs."""
        return held(request.sized(self.gpu_parts(request, gpus)).needs, gpus)

    def claim(self, request: ResourceRequest, taken: Mapping[str | int, int]) -> Iterable[tuple[str | int, int]]:
        """Returns what one more task with the request would hold beside what is `taken`."""
        return self.held_with(request, self.choose_gpus(request, taken) or ())

    def put(self, ref: AttemptRef, attempt: Attempt, request: ResourceRequest) -> None:
        """Adds a live attempt to the host, and books its slots and resources. A kept worker's call uses the
        worker's."""
        self.attempts[ref] = attempt
        job = ref[0]
        self.by_job[job] = self.by_job.get(job, 0) + 1
        if attempt.awaits_room:
            self.awaiting_room[job] += 1
        if attempt.worker is not None:
            worker = self.workers[attempt.worker]
            if not worker.calls:
                self.used += worker.slots
            worker.calls[ref] = None
            return
        self.used += request.slots
        if request.needs:
            self._count(request.sized(attempt.gpu_parts).needs, attempt.gpus, 1)

    def release(self, ref: AttemptRef, attempt: Attempt, request: ResourceRequest, at: float) -> None:
        """Frees the slots and resources of an attempt that the caller has removed from `attempts`."""
        if attempt.worker is not None:
            worker = self.workers[attempt.worker]
            worker.end_call(ref, at)
            if not worker.calls:
                self.used -= worker.slots
                if self.agent_release < 4:  # Old rule: such an agent would never confirm the worker's end.
                    self.remove_worker(worker.name)
        else:
            self.used -= request.slots
            if request.needs:
                self._count(request.needs, attempt.gpus, -1)
        job = ref[0]
        if attempt.awaits_room:
            self.awaiting_room -= Counter([job])
        left = self.by_job[job] - 1
        if left:
            self.by_job[job] = left
        else:
            del self.by_job[job]

    def add_worker(self, worker: KeptWorker) -> None:
        """Adds a kept worker without calls, and books its memory and GPUs."""
        self.workers[worker.name] = worker
        self._count(worker.needs, worker.gpus, 1)

    def remove_worker(self, name: AttemptRef) -> None:
        """Frees what a kept worker without calls has held."""
        worker = self.workers.pop(name)
        self._count(worker.needs, worker.gpus, -1)

    def _count(self, needs: Needs, gpus: tuple[int, ...], sign: int) -> None:
        """Books (`sign` 1) or frees (-1) resources in `taken`. The new `stamp` invalidates the scheduler's
        GPU cache."""
        self.stamp = object()
        for name, number in held(needs, gpus):
            self.taken[name] = self.taken.get(name, 0) + sign * number
            if not self.taken[name]:
                del self.taken[name]

    def holders(self) -> dict[AttemptRef, Attempt]:
        """Returns the attempts that hold slots or resources. The first call of a kept worker stands for that worker."""
        if not (self.workers or self.awaiting_room):
            return self.attempts
        running = {next(iter(worker.calls), None) for worker in self.workers.values()}
        return {
            ref: attempt
            for ref, attempt in self.attempts.items()
            if (attempt.worker is None and not attempt.awaits_room) or ref in running
        }

    def set_state(self, state: HostState, reason: str, at: float, problem: HostProblem | None = None) -> None:
        self.state = state
        self.problem = problem
        self.reason = reason
        self.since = at

    def retire(self) -> None:
        """Records that the agent's incarnation is over, so that its late messages are refused, and frees its idle
        workers.
        """
        for name in [name for name, worker in self.workers.items() if not worker.calls]:
            self.remove_worker(name)
        if self.incarnation and self.incarnation not in self.over:
            self.over.append(self.incarnation)
            del self.over[:-KEEP_OVER]
