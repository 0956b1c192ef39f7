"""Commands about the software on hosts: the code log, and the environments of projects. [pure]

A host's code index rises with its acknowledgements, one an entry. A host that fails at an entry, or does not come on,
is marked as lagging (`Host.lag`); one that lags for too long is kicked out: it gets no work at all. Both end by
themselves once the host has what was newest when it was marked.
"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import AckCode, AddCode, Applied, FailCode, LagCode, LogCommandRejected
from depalma.master.state.commands.code import FailQueuedTasks, NoteEnvironments
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.host_lifecycle import refusal_for, unknown_host
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import bad_digest, bad_field, code_name_problem, range_problem
from depalma.master.state.hosts import KEEP_ACKNOWLEDGEMENTS, KEEP_RUNS, CodeLag, CodeRun, Host
from depalma.master.state.job_tasks import MAX_ERROR
from depalma.master.state.queue.dependencies import settle_in_steps
from depalma.master.state.steps import Steps, batches
from depalma.master.state.task_states import FAILED, QUEUED
from depalma.model.software.code_tree import (
    ARCHIVE_KINDS,
    COMMAND,
    EMPTY,
    CodeEntry,
    CodeLock,
    command_digest,
    lock_of,
    requirements_of,
)

_MAX_WORDS_BYTES = 65_536
_MAX_TIMEOUT_S = 7 * 86_400.0
#: What is kept of a message or of a command's output.
MAX_TEXT = 4096


@handler
def add_code(state: ClusterState, command: AddCode) -> Applied | LogCommandRejected:
    """Appends an entry of any kind to the code log. Host-wide commands and rollbacks are never deduplicated
    by content."""
    known = state.dedup.find("add_code", command.request)
    if known:
        return Applied(known.value, state.version)
    if command.rollback_of or command.kind == EMPTY:
        return _roll_back(state, command)
    return entry_problem(state, command) or _append(state, command)


def entry_problem(state: ClusterState, command: AddCode) -> LogCommandRejected | None:
    """Refuses an invalid entry with files or with a command."""
    wrong = _command_problem(command) if command.kind == COMMAND else _archive_problem(command)
    return wrong or _lock_problem(state, command)


def _archive_problem(command: AddCode) -> LogCommandRejected | None:
    """Refuses an entry of the code log with files if its name, kind or digests are invalid, or if it has a command."""
    wrong = code_name_problem("name", command.name)
    if not wrong and command.kind not in ARCHIVE_KINDS:
        wrong = bad_field("kind", command.kind, ", ".join((*ARCHIVE_KINDS, COMMAND)))
    if not wrong and (command.argv or command.timeout_s):
        wrong = bad_field("argv", list(command.argv), f"nothing, unless the kind is {COMMAND}")
    wrong = wrong or bad_digest("digest", command.digest) or range_problem("size_bytes", command.size_bytes, 0, 1 << 50)
    wrong = wrong or (bad_digest("chunked", command.chunked) if command.chunked else None)
    return wrong or (bad_digest("requirements", command.requirements) if command.requirements else None)


def _lock_problem(state: ClusterState, command: AddCode) -> LogCommandRejected | None:
    """Refuses a lock with invalid digests, or that was not made of exactly the requirements of the new tree."""
    if (lock := command.lock) is None:
        return None
    if not command.requirements:
        return bad_field("lock", lock.environment, "nothing without requirements")
    others = {name: entry for name, entry in state.code_in_force().items() if name != command.name}
    if sorted(lock.requirements) != sorted({command.requirements, *requirements_of(others)}):
        return LogCommandRejected("stale_lock", "the requirements of the code log have changed meanwhile; add it again")
    return next(filter(None, (bad_digest("lock", digest) for digest in lock.blobs)), None)


def _command_problem(command: AddCode) -> LogCommandRejected | None:
    """Refuses an entry of the code log that runs a command on every host, if that command or its digest is invalid."""
    words = command.argv
    if not words or not words[0] or any("\0" in word for word in words):
        return bad_field("argv", list(words), "at least the program's name, no NUL")
    if sum(len(word.encode(errors="surrogateescape")) for word in words) > _MAX_WORDS_BYTES:
        return bad_field("argv", list(words), f"at most {_MAX_WORDS_BYTES} bytes together")
    if command.requirements:
        return bad_field("requirements", command.requirements, f"nothing when the kind is {COMMAND}")
    if command.digest != command_digest(words, command.timeout_s):
        return bad_field("digest", command.digest, "that of the command")
    return code_name_problem("name", command.name) or range_problem("timeout_s", command.timeout_s, 0, _MAX_TIMEOUT_S)


def _roll_back(state: ClusterState, command: AddCode) -> Applied | LogCommandRejected:
    """Appends an entry to the code log that restores the code of an earlier index. The log itself only grows."""
    old = entry_to_restore(state, command.rollback_of)
    if isinstance(old, LogCommandRejected):
        return old
    return _append(
        state,
        AddCode(
            command.request, old.name, old.kind, old.digest, old.size_bytes, command.by, command.at,
            old.requirements, rollback_of=command.rollback_of, chunked=old.chunked,
        ),
    )  # fmt: skip


def entry_to_restore(state: ClusterState, index: int) -> CodeEntry | LogCommandRejected:
    """Returns the entry that a rollback to an index repeats, or the refusal."""
    if not 0 <= index <= state.code_index:
        return LogCommandRejected("unknown_code", f"there is no code index {index}; the newest is {state.code_index}")
    # A host-wide command changes no files, so it is the last entry up to the index that does.
    with_files = (entry for entry in reversed(state.code[:index]) if entry.kind != COMMAND)
    if found := next(with_files, None):
        return found
    if state.replays_before(8):  # Old rule: there is no way back to the empty tree.
        return bad_field("rollback_of", index, "an index at which there was code")
    return CodeEntry(index=index, name="", kind=EMPTY, digest="", size_bytes=0, added_at=0.0, added_by="")


def _lasting_lock(tree: dict[str, CodeEntry], command: AddCode) -> CodeLock | None:
    """Returns the tree's lock, unless the command brings new requirements, or drops the last ones."""
    if command.requirements:
        lasts = command.name in tree and tree[command.name].requirements == command.requirements
    else:
        lasts = any(entry.requirements for name, entry in tree.items() if name != command.name)
    return lock_of(tree) if lasts else None


def has_same_content(entry: CodeEntry, command: AddCode) -> bool:
    return (entry.digest, entry.kind, entry.requirements) == (command.digest, command.kind, command.requirements)


def _append(state: ClusterState, command: AddCode) -> Applied:
    """Appends a validated entry to the code log, unless the same content is in force under its name.
    Answers the index."""
    entry, lock = None, command.lock
    if not command.rollback_of and command.kind in ARCHIVE_KINDS:
        tree = state.code_in_force()
        entry, lock = tree.get(command.name), lock or _lasting_lock(tree, command)
    if entry is None or not has_same_content(entry, command):
        entry = CodeEntry(
            index=state.code_index + 1,
            name=command.name,
            kind=command.kind,
            digest=command.digest,
            size_bytes=command.size_bytes,
            added_at=command.at,
            added_by=command.by,
            requirements=command.requirements,
            argv=command.argv,
            timeout_s=command.timeout_s,
            rollback_of=command.rollback_of,
            chunked=command.chunked,
            lock=lock,
        )
        state.code.append(entry)
        detail: Detail = {"code_index": entry.index, "name": entry.name, "digest": entry.digest, "by": entry.added_by}
        if entry.is_rollback:
            detail = {**detail, "rollback_of": entry.rollback_of}
        state.events.add("code.added", command.at, detail=detail)
        state.changes.code = True
    state.dedup.keep("add_code", command.request, entry.index, command.at)
    return Applied(entry.index, state.version)


# ---------------------------------------------------------------- what hosts say


@handler
def ack_code(state: ClusterState, command: AckCode) -> Applied | LogCommandRejected:
    """Raises the host's code index if its tree digest matches the code log's. Answers Applied(the host's
    code index)."""
    host = _host(state, command.host, command.incarnation)
    if isinstance(host, LogCommandRejected):
        return host
    if not 0 <= command.index <= state.code_index:
        return _unknown_index(state, command.index)
    ours = state.tree_digest(command.index)
    if command.tree_digest != ours:
        return LogCommandRejected(
            "wrong_tree",
            f"host {host.name} has another tree at code index {command.index}: "
            f"{command.tree_digest[:12] or 'none'}, not {ours[:12] or 'none'}",
        )
    if command.index > host.code_index or command.index not in host.acknowledgements:
        _keep(host.acknowledgements, command.index, command.signature, KEEP_ACKNOWLEDGEMENTS)
        if command.exit_code is not None:
            run = CodeRun(command.exit_code, command.output[-MAX_TEXT:], command.at)
            _keep(host.runs, command.index, run, KEEP_RUNS)
    if command.index > host.code_index:
        host.code_index = command.index
        detail: Detail = {"code_index": command.index, "tree_digest": ours}
        if command.exit_code is not None:
            detail = {**detail, "exit_code": command.exit_code}
        state.events.add("code.acknowledged", command.at, host=host.name, detail=detail)
        _note(state, host)
        if host.lag is not None and host.code_index >= host.lag.index:
            detail = {"code_index": host.code_index, "kicked": host.lag.kicked}
            host.lag = None
            state.events.add("code.caught_up", command.at, host=host.name, detail=detail)
    return Applied(host.code_index, state.version)


@handler
def fail_code(state: ClusterState, command: FailCode) -> Applied | LogCommandRejected:
    """Records why a host cannot apply an entry of the code log, and marks the host as lagging."""
    host = _host(state, command.host, command.incarnation)
    if isinstance(host, LogCommandRejected):
        return host
    if not 1 <= command.index <= state.code_index:
        return _unknown_index(state, command.index)
    if command.index <= host.code_index:
        return LogCommandRejected("stale_report", f"host {host.name} has code index {host.code_index} already")
    if command.exit_code is not None:
        run = CodeRun(command.exit_code, command.output[-MAX_TEXT:], command.at)
        _keep(host.runs, command.index, run, KEEP_RUNS)
    _lag(state, host, command.reason[-MAX_TEXT:], command.at, kicked=False)
    return Applied(None, state.version)


@handler
def lag_code(state: ClusterState, command: LagCode) -> Applied | LogCommandRejected:
    """Marks a host that makes no progress in the code log as lagging, or kicks it out."""
    host = _host(state, command.host, command.incarnation)
    if isinstance(host, LogCommandRejected):
        return host
    if host.code_index != command.index:
        return LogCommandRejected(
            "stale_report", f"host {host.name} has code index {host.code_index}, not {command.index}"
        )
    if host.code_index >= state.code_index:
        return LogCommandRejected("not_behind", f"host {host.name} has all of the code log")
    _lag(state, host, command.reason[-MAX_TEXT:], command.at, kicked=command.kicked)
    return Applied(None, state.version)


def _lag(state: ClusterState, host: Host, reason: str, at: float, *, kicked: bool) -> None:
    """Records why a host is behind the code log. A kicked host stays kicked, and a repeated reason makes no event."""
    before = host.lag
    kicked = kicked or (before is not None and before.kicked)
    lag = CodeLag(before.since if before is not None else at, reason, state.code_index, kicked)
    if before is not None and (before.reason, before.kicked) == (lag.reason, lag.kicked):
        return
    host.lag = lag
    kind = "code.kicked" if kicked and (before is None or not before.kicked) else "code.lagging"
    detail: Detail = {"code_index": host.code_index, "newest": state.code_index, "reason": reason}
    state.events.add(kind, at, host=host.name, detail=detail)
    _note(state, host)


def _note(state: ClusterState, host: Host) -> None:
    """Marks a host and the code log as changed, which wakes the readers that wait for either."""
    state.changes.hosts.add(host.name)
    state.changes.code = True


def _keep(kept: dict[int, str] | dict[int, CodeRun], index: int, value: object, most: int) -> None:
    """Stores a value under a code index, and evicts the lowest indices beyond `most`."""
    kept[index] = value  # type: ignore[assignment]
    while len(kept) > most:
        del kept[min(kept)]


def _host(state: ClusterState, name: str, incarnation: str) -> Host | LogCommandRejected:
    """Returns the host, or a refusal if it is unknown or the report is not from its current incarnation."""
    host = state.hosts.get(name)
    if host is None:
        return LogCommandRejected("unknown_host", f"there is no host {name}")
    if incarnation in host.over:
        return LogCommandRejected("incarnation_over", f"incarnation {incarnation} of host {host.name} is over")
    if incarnation != host.incarnation:
        return LogCommandRejected("stale_incarnation", f"host {host.name} has another incarnation now")
    return host


def _unknown_index(state: ClusterState, index: int) -> LogCommandRejected:
    return LogCommandRejected("unknown_index", f"there is no code index {index}; the newest is {state.code_index}")


@handler
def note_environments(state: ClusterState, command: NoteEnvironments) -> Applied | LogCommandRejected:
    """Records which project environments a host has installed and is installing, as its agent has reported."""
    host = state.hosts.get(command.host)
    refusal = refusal_for(host, command.host, command.incarnation, ("up", "suspect"))
    if host is None or refusal:
        return refusal or unknown_host(command.host)
    host.environments = frozenset(command.ready)
    host.installing = frozenset(command.installing)
    state.changes.hosts.add(host.name)
    return Applied(None, state.version)


@handler
def fail_queued_tasks(state: ClusterState, command: FailQueuedTasks) -> Steps[Applied | LogCommandRejected]:
    """Fails all queued tasks of the named jobs without an attempt, because no host can install their environment.

    Jobs that are not ready any more are skipped.
    """
    if not 0 < len(command.error) <= MAX_ERROR:
        return bad_field("error", len(command.error), f"1 to {MAX_ERROR} characters")
    # They are chosen before any fails, since that may release others.
    jobs = [state.jobs[job] for job in dict.fromkeys(command.jobs) if job in state.jobs and state.jobs[job].ready]
    for job in jobs:
        for positions in batches(job.positions_of(QUEUED)):
            job.fail_queued(positions, command.at, command.error)
            refs = tuple((job.id, job.first + position, 0) for position in positions)
            state.events.add("task.finished", command.at, refs=refs, words=bytes([FAILED]) * len(refs))
            yield
        yield from settle_in_steps(state, job, command.at)
    return Applied(None, state.version)
