"""Commands in their most expensive shapes, for tests and for benchmarks/large_requests.py.

A shape yields commands, each with a few words on it, and is sent their answers. At scale 1 they are at their stated
limits; where there is none, there are 100,000 jobs, or a million tasks that have run.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from math import isqrt
from typing import Any, NamedTuple

from depalma import items
from depalma.master.state import commands as c
from depalma.master.state.handlers.validation import MAX_GANG
from depalma.master.state.steps import batches
from depalma.model import MAX_TASKS, Dependency, JobSpec, Payload, Report
from depalma.model.jobs import MAX_GRAPH
from depalma.model.submission.sources import MAX_SOURCES, SAME_SUBMISSION, Source, SourceGroup
from tests.support.one_master import FACTS

#: Far ahead, so that no real leader finds a timer due.
AT = 4e9
TERM = 1

#: The words are empty for a command that only prepares another one.
Commands = Generator[tuple[str, c.AnyLogCommand], Any]
Shape = Callable[[float], Commands]


class Post(NamedTuple):
    """A request to the API."""

    path: str
    body: object


def post_for(command: c.AnyLogCommand) -> Post | None:
    """Returns the request that proposes a command about jobs; None for other commands."""
    match command:
        case c.SubmitGraph():
            return Post("/v1/graphs", {"jobs": command.specs})
        case c.CancelTasks():
            return Post("/v1/tasks/cancel", {"tasks": [f"{job}.{index}" for job, index in command.tasks]})
        case c.SetJobs():
            return Post("/v1/jobs/set", {"jobs": command.jobs, "priority": command.priority})
        case c.RetryJobs():
            return Post("/v1/jobs/retry", {"jobs": command.jobs, "cancelled": command.cancelled})
        case c.CancelJobs() | c.HoldJobs() | c.ReleaseJobs() | c.SuspendJobs() | c.ResumeJobs():
            return Post("/v1/jobs/" + type(command).__name__.removesuffix("Jobs").lower(), {"jobs": command.jobs})
    return None


def spec(*after: Dependency, **fields: Any) -> JobSpec:
    """Returns a job that no agent gets: only the host of `add_host` fits it."""
    return JobSpec(kind="command", argv=("true",), after=after, **{"on_host": "played", **fields})


def graph(specs: Iterable[JobSpec]) -> c.SubmitGraph:
    """Returns the submission of these jobs."""
    return c.SubmitGraph("", tuple(specs), AT)


def add_host() -> Commands:
    """Adds a host whose agent the shape plays."""
    yield "", c.AddHost("", "played", (), {}, 0, 100_000, 0, AT)
    yield "", c.HostUp("played", "one", FACTS, AT)


def run_tasks(job: int, count: int, outcome: str | None, words: str = "") -> Commands:
    """Gives a job's first tasks to that host, and ends them if there is an outcome."""
    error = "ValueError: no" if outcome == "failed" else ""
    for refs in batches((job, index, 1) for index in range(count)):
        yield "", c.AssignTasks(TERM, "played", "one", tuple(refs), AT)
        if outcome is not None:
            reports = tuple(Report(*ref, outcome, error=error, started_at=AT) for ref in refs)
            yield words, c.FinishTasks("played", "one", reports, AT + 1)


def _chain(scale: float) -> c.SubmitGraph:
    links = (spec(Dependency(-place)) for place in range(1, int(MAX_GRAPH * scale)))
    return graph([spec(restartable=False), *links])


def chain(scale: float) -> Commands:
    """Each job waits for the one before."""
    jobs = yield "submit", _chain(scale)
    for kind in (c.HoldJobs, c.ReleaseJobs, c.SuspendJobs, c.ResumeJobs):
        yield kind.__name__.removesuffix("Jobs").lower(), kind("", jobs, AT)
    yield "cancel the first", c.CancelJobs("", jobs[:1], AT)


def lost_chain(scale: float) -> Commands:
    """The first job of a chain is lost with a host that is full of tasks."""
    yield from add_host()
    jobs = yield "", _chain(scale)
    (array,) = yield "", graph([spec(count=int(100_000 * scale))])
    yield from run_tasks(jobs[0], 1, None)
    yield from run_tasks(array, int(100_000 * scale), None)
    yield "lose the host", c.HostLost("played", "one", "silent", AT)
    yield "retry", c.RetryJobs("", jobs[:1], AT)


def dense_graph(scale: float) -> Commands:
    """Each job of one layer waits for all of another, with as many dependencies as a command holds."""
    width = isqrt(int(200_000 * scale))
    after = [Dependency(-1 - place, "any") for place in range(width)]
    jobs = yield "submit", graph([spec()] * width + [spec(*after)] * width)
    yield "cancel one layer", c.CancelJobs("", jobs[:width], AT)


def fan_of_tasks(scale: float) -> Commands:
    """Many jobs wait for one task each of a huge array."""
    waiters = (spec(Dependency(-1, each=True), first_index=999 * place) for place in range(1, int(MAX_GRAPH * scale)))
    jobs = yield "submit", graph([spec(count=int(MAX_TASKS * scale)), *waiters])
    yield "cancel the array", c.CancelJobs("", jobs[:1], AT)


def paired_arrays(scale: float) -> Commands:
    """The tasks of a huge array wait for those of another."""
    count = int(MAX_TASKS * scale)
    jobs = yield "submit", graph([spec(count=count), spec(Dependency(-1, each=True), count=count)])
    yield "cancel the first", c.CancelJobs("", jobs[:1], AT)
    yield "submit after its end", graph([spec(Dependency(jobs[0], "any", each=True), count=count)])


def unpaired_array(scale: float) -> Commands:
    """The tasks of a huge array wait for tasks that do not exist."""
    yield "submit", graph([spec(count=0), spec(Dependency(-1, each=True), count=int(MAX_TASKS * scale))])


def scattered_tasks(scale: float) -> Commands:
    """Single tasks all over a huge array are cancelled, and then what is between them."""
    count = int(MAX_TASKS * scale)
    (job,) = yield "", graph([spec(count=count)])
    yield "cancel tasks", c.CancelTasks("", tuple((job, index) for index in range(999, count, 1000)), AT)
    yield "cancel the job", c.CancelJobs("", (job,), AT)


def gangs(scale: float) -> Commands:
    """A huge array of the largest gangs, and one of the smallest."""
    count = int(MAX_TASKS * scale)
    jobs = yield "submit", graph([spec(count=count, gang=MAX_GANG), spec(count=count, gang=1)])
    yield "retry", c.RetryJobs("", jobs, AT)
    yield "cancel a task of each", c.CancelTasks("", tuple((jobs[0], index) for index in range(0, count, MAX_GANG)), AT)


def failed_array(scale: float) -> Commands:
    """All tasks of an array fail, while one array waits for each of them and a huge one for all."""
    yield from add_host()
    count = int(1_000_000 * scale)
    waiters = spec(Dependency(-1, each=True), count=count), spec(Dependency(-1), count=int(MAX_TASKS * scale))
    jobs = yield "", graph([spec(count=count), *waiters])
    yield from run_tasks(jobs[0], count, "failed", "fail")
    yield "retry", c.RetryJobs("", jobs[:1], AT)
    yield "cancel", c.CancelJobs("", jobs[:1], AT)
    yield "retry the cancelled", c.RetryJobs("", jobs[:1], AT, cancelled=True)


def start_deadlines(scale: float) -> Commands:
    """Tasks that were added one by one all miss their start deadlines."""
    (job,) = yield "", graph([spec(count=0, open=True, task_start_within_s=1)])
    for number in range(int(10_000 * scale)):
        yield "", c.AddTasks("", job, Payload(inline=items.pack([b""])), 1, AT + number)
    yield "pass the time", c.PassTime(AT + 20_000, limit=10_000)


def unlike_jobs(scale: float) -> Commands:
    """No two jobs have the same priority or ask for the same labels."""
    numbers = range(int(MAX_GRAPH * scale))
    jobs = yield "submit", graph(spec(on_host="", priority=-each, labels=(f"größe>{each}",)) for each in numbers)
    yield "set the priority", c.SetJobs("", jobs[::-1], AT, priority=0)
    yield "cancel", c.CancelJobs("", jobs, AT)


def unlike_sizes(scale: float) -> Commands:
    """Jobs of all sizes fit every host and find no room; one more waits for twenty of them."""
    count = int(MAX_GRAPH * scale) - 1
    fields = {"on_host": "", "cpus": 1.5, "timeout_s": 60, "preempt": True, "count": 4, "max_running": 2}
    sized = (spec(memory_bytes=count - each, gang=2 * (each % 2), **fields) for each in range(count))
    jobs = yield "submit", graph([*sized, spec(*(Dependency(each - count) for each in range(20)), on_host="")])
    yield "cancel", c.CancelJobs("", jobs, AT)


def futures_as_arguments(scale: float) -> Commands:
    """A chain of calls is cancelled, and with it one call that takes all their results."""
    count = int(MAX_SOURCES * scale)
    call: dict[str, Any] = {"kind": "function", "function": "a:b", "on_host": "played"}
    links = tuple(SourceGroup(task, 1, (Source(0, SAME_SUBMISSION, task - 1),)) for task in range(1, count))
    job = yield "submit the chain", c.SubmitJob("", JobSpec(count=count, sources=links, **call), AT)
    of_all = SourceGroup(0, 1, tuple(Source(task, job, task) for task in range(count)))
    yield "submit the sum", c.SubmitJob("", JobSpec(sources=(of_all,), **call), AT)
    yield "cancel the first", c.CancelTasks("", ((job, 0),), AT)


def many_jobs(scale: float) -> Commands:
    """A limit and a quota are set for the tag of a very long queue."""
    for _ in range(10):
        yield "submit", graph([spec(tags=("all",))] * int(MAX_GRAPH * scale))
    yield "set a limit", c.SetLimit("", "tag", "all", 5, AT)
    yield "set a quota", c.SetQuota("", "tag", "all", {"slots": 5}, AT)


#: Those of which a client can send every command.
CLIENT_SHAPES: tuple[Shape, ...] = (
    chain, dense_graph, fan_of_tasks, paired_arrays, unpaired_array, scattered_tasks, gangs, unlike_jobs,
)  # fmt: skip
SHAPES: tuple[Shape, ...] = (
    *CLIENT_SHAPES,
    lost_chain,
    failed_array,
    start_deadlines,
    unlike_sizes,
    many_jobs,
    futures_as_arguments,
)
WITH_HUGE_ARRAYS = (fan_of_tasks, paired_arrays, unpaired_array, scattered_tasks, gangs, failed_array)
