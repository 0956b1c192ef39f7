"""Jobs as Slurm sees them, with a row for each task of an array, and their fields by Slurm's names."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from math import ceil
from typing import TYPE_CHECKING

from depalma.client.routes import job_reports
from depalma.ctl.render.working_directories import directories_of
from depalma.ctl.slurm import notation
from depalma.ctl.slurm.filters import FILTERS, Filters
from depalma.ctl.slurm.host_lists import entries, parse_hosts
from depalma.ctl.slurm.lab import UNFINISHED, Lab
from depalma.ctl.slurm.notation import clock_text, size_text
from depalma.model.submission import slurm_arrays, slurm_task_ids
from depalma.model.submission.shell_lines import split_words
from depalma.model.submission.slurm_scripts import DEFAULT_PARTITION, own_script, script_path
from depalma.model.task_states import ACTIVE_STATES, FAILURE_STATES, FINAL_STATES, STATES, UNFINISHED_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobDirectoriesJson, JobUsageJson, JobViewJson, TaskViewJson

CODES = {
    "PENDING": "PD", "RUNNING": "R", "SUSPENDED": "S", "COMPLETED": "CD", "FAILED": "F", "CANCELLED": "CA",
    "TIMEOUT": "TO", "NODE_FAIL": "NF", "OUT_OF_MEMORY": "OOM",
    # These never occur, but may be asked for.
    "COMPLETING": "CG", "CONFIGURING": "CF", "PREEMPTED": "PR", "BOOT_FAIL": "BF", "DEADLINE": "DL", "STOPPED": "ST",
    "REQUEUED": "RQ", "RESIZING": "RS", "REVOKED": "RV",
}  # fmt: skip
ACTIVE = frozenset({"PENDING", "RUNNING", "SUSPENDED"})
#: Of a job with more tasks, the unfinished ones are asked for by state.
_MANY_TASKS = 1000


class Job:
    """What the rows of a job share."""

    def __init__(self, lab: Lab, view: JobViewJson) -> None:
        self.lab, self.view = lab, view
        self.id = view["id"]
        self.nodes = slurm_arrays.tagged_nodes(view["tags"], view["tasks"]["total"])

    @cached_property
    def request(self) -> JobUsageJson:
        """The job's usage report, which has the `cpus`, `memory_bytes` and `timeout_s` that each task asks for."""
        return self.lab.session.run(job_reports.usage(self.id))

    @cached_property
    def _directories(self) -> JobDirectoriesJson:
        return directories_of(self.lab.session, self.id) or {}

    @property
    def directory(self) -> str:
        """The job's working directory. It is empty for a scratch directory, and if the caller may not see it."""
        return self._directories.get("cwd") or self._directories.get("submit_dir", "")

    @property
    def command(self) -> str:
        """The job's command, with the whole path of a script. Within the job, that is the path on its host."""
        is_own = os.environ.get("DEPALMA_JOB_ID") == str(self.id)
        path = (is_own and script_path(own_script(os.environ))) or self._directories.get("script", "")
        name, command = os.path.basename(path), self.view["command"]
        if not (self.view.get("asked") or {}).get("is_shell_line"):
            with contextlib.suppress(ValueError):  # A list may have cut it within quotes.
                command = " ".join(split_words(command))  # Slurm shows words without quotes.
        # A copy with another command inherits the path too.
        return path + command.removeprefix(name) if f"{command} ".startswith(f"{name} ") else command

    def tag(self, name: str) -> str:
        """Returns the value of a Slurm option that the job keeps as a tag `name:value`, such as `account`, or ""."""
        return next((tag.partition(":")[2] for tag in self.view["tags"] if tag.startswith(f"{name}:")), "")

    def rows(self, *, unfinished: bool) -> Iterator[Row]:
        """Yields a row for the job, or for each task of its array. With `unfinished`, ended tasks may be left out."""
        total = self.view["tasks"]["total"]
        indices = slurm_arrays.tagged_indices(self.view["tags"], total // self.nodes)
        if self.nodes > 1:
            yield from self._rows_of_gangs(indices)
            return
        if total == 1:
            yield Row(self, None, indices[0] if indices else None)
            return
        states: Sequence[str | None] = UNFINISHED_STATES if unfinished and total > _MANY_TASKS else [None]
        tasks = {task["index"]: task for state in states for task in self.lab.tasks(self.id, state)}
        for index, task in sorted(tasks.items()):
            yield Row(self, task, indices[index] if index < len(indices) else index)

    def _rows_of_gangs(self, indices: Sequence[int]) -> Iterator[Row]:
        """Yields the rows of a job with several nodes, in which each task of Slurm's array is a gang of our tasks."""
        tasks = list(self.lab.tasks(self.id))
        for number, start in enumerate(range(0, len(tasks), self.nodes)):
            members = tasks[start : start + self.nodes]
            untagged = tasks[0]["index"] + number if len(tasks) > self.nodes else None
            listed = members[0].get("array_index")  # The copy with another array lists its indices itself.
            untagged = untagged if listed is None else listed
            # The first member runs the script. Only the failure of another one says more about the job.
            # A rank that is killed for a limit makes the script fail too, so the limit is the cause.
            telling = min(members, key=lambda task: (task["state"] not in FAILURE_STATES, not task["error_code"]))
            is_over = members[0]["state"] in FINAL_STATES
            yield Row(self, telling if is_over else members[0], indices[number] if indices else untagged, members)


class Row:
    """One line of Slurm's tables: a job, or a task of an array.

    `task` is None for a whole job, whose first task is fetched only when a field needs it.
    """

    def __init__(
        self, job: Job, task: TaskViewJson | None, index: int | None, members: Sequence[TaskViewJson] = ()
    ) -> None:
        self.job, self.index = job, index
        self.view: JobViewJson | TaskViewJson = job.view if task is None else task
        self._task = task
        self._members = members
        self.indices = "" if index is None else str(index)  #: `[3-9]` if it stands for several that wait

    @cached_property
    def task(self) -> TaskViewJson:
        """The row's task. For the row of a whole job it is the first one, which is fetched on first use."""
        return self._task or next(self.job.lab.tasks(self.job.id))

    @property
    def state(self) -> str:
        """The state by Slurm's long name."""
        if self.view["state"] == "failed" and self.task["error_code"] == "memory_limit":
            return "OUT_OF_MEMORY"
        return STATES[(self.task if self.view["state"] == "failed" else self.view)["state"]].slurm_state

    @property
    def members(self) -> Sequence[TaskViewJson]:
        """The row's task on each of its nodes."""
        return self._members or [self.task]

    @property
    def hosts(self) -> str:
        """The names of the row's hosts, separated by commas. A pending row has none."""
        return "" if self.state == "PENDING" else ",".join(task["host"] for task in self.members if task["host"])

    @property
    def restarts(self) -> int:
        """The number of attempts before the last, without those that a host has given back unstarted."""
        returned = sum(attempt["state"] == "returned" for attempt in self.task["attempts"][:-1])
        return max(0, self.task["attempt"] - 1 - returned)

    @property
    def is_on_host(self) -> bool:
        """Whether the task may be running. An assigned task counts, as the masters hear of its start only later."""
        return self.view["state"] in ACTIVE_STATES

    @property
    def elapsed_s(self) -> int:
        started_at = None if self.state == "PENDING" else self.view["started_at"]
        return max(0, int((self.view["finished_at"] or time.time()) - started_at)) if started_at else 0

    @property
    def reason(self) -> str:
        """Slurm's word for why the row waits or has failed."""
        if self.state == "PENDING" and self.job.view["starts_at"] is not None:
            return "BeginTime"
        return STATES[self.view["state"]].slurm_reason

    @property
    def ends_at(self) -> float | None:
        """When the row ended or, while it runs, when it reaches its time limit."""
        if self.state == "RUNNING" and self.task["started_at"] and self.job.request["timeout_s"]:
            return float(self.task["started_at"] + self.job.request["timeout_s"])
        return self.view["finished_at"]

    def time_left(self, used_s: float = 0, *, short: bool = False) -> str:
        """Returns the time limit, less what was used."""
        limit_s = self.job.request["timeout_s"]
        return clock_text(limit_s - used_s, short=short) if limit_s else "UNLIMITED"


def moment_text(at: float | None, unknown: str = "Unknown") -> str:
    """Returns a local time as Slurm prints it."""
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(at)) if at else unknown


Field = Callable[[Row], object]
#: The fields that several of Slurm's commands have.
FIELDS: dict[str, Field] = {
    "id": lambda row: f"{row.job.id}_{row.indices}" if row.indices else row.job.id,
    "raw": lambda row: (
        row.job.id if row.index is None or "[" in row.indices else slurm_task_ids.encode(row.job.id, row.index)
    ),
    "name": lambda row: row.job.view["name"],
    "user": lambda row: row.job.view["user"],
    "partition": lambda row: _partition(row.job),
    "account": lambda row: row.job.tag("account"),
    "qos": lambda row: row.job.tag("qos") or "normal",
    "comment": lambda row: row.job.tag("comment"),
    "cpus": lambda row: ceil(row.job.request["cpus"]) * row.job.nodes,
    "nodes": lambda row: row.job.nodes,
    "memory": lambda row: size_text(row.job.request["memory_bytes"]),
    "priority": lambda row: row.job.view["priority"],
    "submit": lambda row: moment_text(row.job.view["submitted_at"]),
    "dependency": lambda row: row.job.tag("slurm-dependency") if row.view["state"] in ("blocked", "held") else "",
    "restarts": lambda row: row.restarts,
    "exit": lambda row: f"{row.task['exit_code'] or 0}:{row.task['signal'] or 0}",
}


def parse_states(text: str) -> frozenset[str]:
    """Returns the long names of `R,pending` or `all`. Errors: ValueError."""
    words = set(text.upper().split(","))
    if unknown := words - {"ALL", *CODES, *CODES.values()}:
        raise ValueError(f"Invalid job state specified: {min(unknown)}; there are: {', '.join(CODES)}")
    return frozenset(name for name, code in CODES.items() if words & {"ALL", name, code})


def select(
    lab: Lab,
    ids: str,
    states: Collection[str],
    options: Mapping[str, str],
    *,
    exact_names: list[str] | None = None,
    **query: object,
) -> list[Row]:
    """Returns the rows in these `states` that pass the filters among `options`, sorted by job.

    `ids` is Slurm's list of job ids, of which unknown ones are skipped. If it is empty, all jobs that the filters in
    `query` find are considered. For `exact_names`, see `Filters`.
    """
    filters = Filters(_with_names_of_users(lab, options), lab.user, exact_names)
    hosts = parse_hosts(options["nodelist"]) if "nodelist" in options else None
    unfinished = ACTIVE.issuperset(states)
    named: dict[int, list[Sequence[int] | None]] = {}
    for number, indices, _ in map(lab.parse_job_id, entries(ids)):
        named.setdefault(number, []).append(indices)
    query |= filters.query()
    views = lab.existing(named) if ids else lab.jobs(state=UNFINISHED if unfinished else None, **query)
    rows = []
    for view in sorted(views, key=lambda view: view["id"]):
        job = Job(lab, view)
        whole = Row(job, None, None)
        if filters.accept({field: str(FIELDS[field](whole)) for field in FILTERS}):
            rows += [
                row
                for row in job.rows(unfinished=unfinished)
                if any(indices is None or row.index in indices for indices in named.get(job.id, [None]))
                and row.state in states
                and (hosts is None or not set(hosts).isdisjoint(row.hosts.split(",")))
            ]
    return rows


def _partition(job: Job) -> str:
    """Returns the partition that a job has named. Of several it has got one group at its submission, if any exists."""
    named, group = job.tag("partition"), job.view["group"]
    if group and group in named.split(","):
        return group
    return named or group or DEFAULT_PARTITION


def _with_names_of_users(lab: Lab, options: Mapping[str, str]) -> Mapping[str, str]:
    """Adds to --user the names for its numeric ids on this machine. The caller's own id means their user here."""
    numbers = [int(word) for word in options.get("user", "").split(",") if word.isdecimal()]
    if not numbers or os.name != "posix":
        return options
    import pwd  # Windows has no such module.

    names = [options["user"]]
    for number in numbers:
        with suppress(KeyError, OverflowError):
            names.append(lab.user if number == os.getuid() else pwd.getpwuid(number).pw_name)
    return {**options, "user": ",".join(names)}


def collapsed(rows: Iterable[Row]) -> list[Row]:
    """Returns the rows with the pending tasks of each array merged into one row, as Slurm shows them: `42_[3-9]`.

    The first such row is kept, and its `indices` are changed in place.
    """
    kept = []
    waiting: dict[int, tuple[Row, list[int]]] = {}
    for row in rows:
        if row.index is not None and row.state == "PENDING":
            first, indices = waiting.setdefault(row.job.id, (row, []))
            indices.append(row.index)
            if first is not row:
                continue
        kept.append(row)
    for first, indices in waiting.values():
        first.indices = f"[{notation.ranges(indices)}]"
    return kept
