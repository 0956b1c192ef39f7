"""Computes what a job used from its attempts, for accounting. [pure]"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Sequence

from msgspec.structs import astuple, replace

from depalma.master.state.jobs import Job
from depalma.master.state.task_states import FINAL_CODES, WORDS
from depalma.model import slots_of
from depalma.model.api.accounting import ENDS, HostUse, JobUse, accounted_as
from depalma.model.jobs import Alternative, fixed_gpus, further_requests
from depalma.model.machines.gpu_fractions import WHOLE
from depalma.model.machines.gpus import GpuUse
from depalma.model.submission.job_changes import requests_of

#: CPUs, memory and GPUs.
Asked = tuple[float, int, float]
#: Rows and histories between two yields: 1 or 2 ms of work.
SLICE = 1_000
#: The column of each final state among a host's numbers, which are attempts, seconds, and then tasks by ENDS.
_COLUMN = {code: 2 + ENDS.index(accounted_as(WORDS[code])) for code in FINAL_CODES}


class StoredHostUse(HostUse, frozen=True):
    """A `HostUse` with further stored fields.

    They cannot go into that struct: scripts rely on its length in the API.
    """

    gpu_busy_s: float = 0.0


def tally_of(job: Job) -> tuple[int, ...]:
    """Returns the numbers of the tasks that have ended, by ENDS."""
    tally = [0] * len(ENDS)
    for code, column in _COLUMN.items():
        tally[column - 2] += job.tally[code]
    return tuple(tally)


def host_uses(job: Job, now: float) -> Generator[None, None, tuple[StoredHostUse, ...]]:
    """Returns what the attempts of a job have used so far, by host; yields between slices of the work.

    Attempts without a known start are counted without their time. Of a task with more than 20 attempts, only the latest
    have times. Tasks that never left the queue are under the host "".
    """
    found: dict[str, list[float]] = {}
    by_alternative: dict[str, list[float]] = {}
    count = len(job.earlier_requests) + len(further_requests(job.spec))

    part_s: dict[str, float] = defaultdict(float)
    busy_s: dict[str, float] = defaultdict(float)

    def add_time(host: str, alternative: int, seconds: float, gpu: GpuUse | None) -> None:
        """Adds an attempt's seconds to its host's GPU time, and to the time of the alternative request it ran with.

        `alternative` is 0 for the job's first request, whose time is not summed here.
        """
        if gpu is not None:
            part_s[host] += seconds * gpu.parts / WHOLE
            busy_s[host] += gpu.busy_s or 0.0
        if alternative:
            (by_alternative.get(host) or by_alternative.setdefault(host, [0.0] * count))[alternative - 1] += seconds

    done, states, first = job.done, job.states, job.first
    for start in range(0, done.rows, SLICE):
        for index, note, started, finished in done.attempts(start, start + SLICE):
            use = found.get(note.host) or found.setdefault(note.host, [0.0] * 7)
            use[0] += 1
            # NaN, which is unequal to itself, stands for an unknown start.
            if started == started:
                use[1] += max(0.0, finished - started)
                add_time(note.host, note.alternative, max(0.0, finished - started), note.gpu)
            column = _COLUMN.get(states[index - first])
            if column is not None:
                use[column] += 1
        yield
    for number, history in enumerate(list(job.histories.values()), 1):
        for past in history.attempts:
            use = found.get(past.host) or found.setdefault(past.host, [0.0] * 7)
            use[0] += 1
            if past.started_at is not None:
                use[1] += max(0.0, past.finished_at - past.started_at)
                add_time(past.host, past.alternative, max(0.0, past.finished_at - past.started_at), past.gpu)
        if number % SLICE == 0:
            yield
    for attempt in job.running.values():
        use = found.get(attempt.host) or found.setdefault(attempt.host, [0.0] * 7)
        use[0] += 1
        if attempt.started_at is not None:
            use[1] += max(0.0, now - attempt.started_at)
            gpu = GpuUse(parts=attempt.gpu_parts)
            add_time(attempt.host, attempt.alternative, max(0.0, now - attempt.started_at), gpu)
    queued = [ended - sum(use[column] for use in found.values()) for column, ended in enumerate(tally_of(job), 2)]
    if any(queued):
        found[""] = [0.0, 0.0, *queued]
    rows: dict[str, StoredHostUse] = {}
    for host, (attempts, seconds, *tasks) in found.items():
        succeeded, failed, timed_out, cancelled, lost = map(int, tasks)
        rows[host] = StoredHostUse(
            host, int(attempts), round(seconds, 3), succeeded, failed, timed_out, cancelled, lost
        )
    for host, times_s in by_alternative.items():
        rows[host] = replace(rows[host], ways_s=tuple(round(each, 3) for each in times_s))
    for host, seconds in part_s.items():
        rows[host] = replace(rows[host], gpu_s=round(seconds, 3), gpu_busy_s=round(busy_s[host], 3))
    return tuple(rows[host] for host in sorted(rows))


def asked_for(cpus: float, memory_bytes: int, gpus: float, alternatives: Sequence[Alternative]) -> list[Asked]:
    """Returns the CPUs, memory and GPUs that the job asks for, then those of each of its alternatives."""
    others = [(one.cpus, one.memory_bytes, fixed_gpus(one)) for one in alternatives]
    return [(cpus, memory_bytes, gpus), *others]


def job_use(job: Job, hosts: tuple[StoredHostUse, ...], now: float) -> JobUse:
    """Returns the accounting row of a live job."""
    spec = job.spec
    first, *others = job.earlier_requests + requests_of(spec)
    return use_row(
        job.id, spec.name, spec.user, spec.tags, spec.group, job.state(),
        (job.submitted_at, job.started_at, job.finished_at), (job.total, *tally_of(job)),
        asked_for(first.cpus, first.memory_bytes, fixed_gpus(first), others), hosts, now, job.paused_until(now),
    )  # fmt: skip


def use_row(
    job: int,
    name: str,
    user: str,
    tags: tuple[str, ...],
    group: str,
    state: str,
    times: tuple[float, float | None, float | None],
    tasks: Sequence[int],
    asked: Sequence[Asked],
    hosts: tuple[StoredHostUse, ...],
    now: float,
    paused_s: float,
) -> JobUse:
    """Returns the accounting row of a live or archived job.

    `times` are those of submission, start and end. `tasks` has the total, and then the numbers that succeeded, failed,
    timed out, were cancelled and were lost. `asked` comes from `asked_for`.
    """
    uses = tuple(_with_amounts(use, asked) for use in hosts)
    submitted, started, finished = times
    attempt_s = sum(use.attempt_s for use in hosts)
    end = now if finished is None else finished
    return JobUse(
        job=job,
        name=name,
        user=user,
        tags=tags,
        group=group,
        state=state,
        submitted_at=submitted,
        started_at=started,
        finished_at=finished,
        wait_s=round(max(0.0, (end if started is None else started) - submitted), 3),
        run_s=0.0 if started is None else round(max(0.0, end - started - paused_s), 3),
        tasks=tasks[0],
        succeeded=tasks[1],
        failed=tasks[2],
        timed_out=tasks[3],
        cancelled=tasks[4],
        lost=tasks[5],
        attempts=sum(use.attempts for use in hosts),
        attempt_s=round(attempt_s, 3),
        slot_s=round(sum(use.slot_s for use in uses), 3),
        memory_byte_s=round(sum(use.memory_byte_s for use in uses), 3),
        gpu_s=round(sum(use.gpu_s for use in uses), 3),
        hosts=uses,
        gpu_busy_s_by_host={use.host: use.gpu_busy_s for use in hosts if use.gpu_busy_s},
        gpu_busy_s=round(sum(use.gpu_busy_s for use in hosts), 3),
    )


def _with_amounts(use: StoredHostUse, asked: Sequence[Asked]) -> HostUse:
    """Adds to a host's usage the resources that were reserved, multiplied by time."""
    first_s = use.attempt_s - sum(use.ways_s)
    times = list(zip((first_s, *use.ways_s), asked, strict=False))
    return replace(
        HostUse(*astuple(use)[: len(HostUse.__struct_fields__)]),
        slot_s=sum(seconds * slots_of(cpus) for seconds, (cpus, _, _) in times),
        memory_byte_s=sum(seconds * memory for seconds, (_, memory, _) in times),
        gpu_s=use.gpu_s + sum(seconds * gpus for seconds, (_, _, gpus) in times),
    )
