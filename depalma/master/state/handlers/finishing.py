"""The end of attempts, as their agent reports it or with their host: the task has ended, or runs again. [pure]

Reports may come late or twice, and a host may be declared lost while one is on its way. So a report counts only if it
names an attempt that is live on that incarnation of the host. Taking the attempt from the host is the check, which
makes every attempt end exactly once. A stale report does not refuse the whole batch; it is answered as stale, and the
agent forgets it. A failed member of a gang cannot be retried alone, because it cannot run with members that are gone,
so even their success is taken back.

Failures, time-outs and lost hosts each have their own allowance of retries. What was cancelled never runs again. A
gang (`queue/gangs.py`) runs again as a whole, as soon as its last member has left its host, or not at all.
"""

from __future__ import annotations

from itertools import filterfalse
from typing import NamedTuple

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, FinishOutcome, FinishTasks, LogCommandRejected
from depalma.master.state.event_log import MOVED, RETURNED
from depalma.master.state.handlers import checkpoints, gang_files, pruning
from depalma.master.state.handlers.table import handler
from depalma.master.state.hosts import Host
from depalma.master.state.job_record import GangRun
from depalma.master.state.jobs import Attempt, Job
from depalma.master.state.queue import memory_ranges, sources
from depalma.master.state.queue.dependencies import settle_in_steps
from depalma.master.state.queue.gangs import gang_of, members
from depalma.master.state.steps import Steps
from depalma.master.state.task_states import (
    BLOCKED,
    CANCELLED,
    FAILED,
    FAILURES,
    LOST,
    OUTCOMES,
    PRUNED,
    SUCCEEDED,
    TIMED_OUT,
    WORDS,
)
from depalma.model import AttemptRef, Report
from depalma.model.attempts import faults
from depalma.model.data.checkpoints import with_checkpoint_problem
from depalma.model.data.submit_directory import may_repeat_unasked
from depalma.upgrades import checkpoint_failures, results_on_hosts
from depalma.upgrades.task_sentences import upgrade_history

#: The longest pause between two attempts.
MAX_BACKOFF_S = 3600.0
#: A task whose host is lost so many times in a row, each time so soon after its start, is what brings the hosts down.
MOST_QUICK_LOSSES, QUICK_LOSS_S = 50, 600.0
#: Longest reason why the rest of a gang ends.
_MAX_REASON = 300
_BACK_WORDS = {"returned": RETURNED, "moved": MOVED, "succeeded": SUCCEEDED}


class _Decision(NamedTuple):
    """What the end of an attempt means for its task."""

    code: int  #: how the attempt ended, which is the task's state if it is not to run again
    again: bool  #: the task goes back to the queue
    counts: bool  #: against the retries of this kind
    word: str  #: for humans
    back_to: int | None = None  #: the older version of its checkpoint that the task tries next; 0 is the start


class _Endings:
    """The attempts that one log command has ended, collected so that events are batched and each job is
    settled once."""

    __slots__ = ("back", "back_words", "ended", "lost", "touched", "words")

    def __init__(self) -> None:
        self.ended: list[AttemptRef] = []
        self.words = bytearray()  #: the final state of each attempt in `ended`
        self.lost: list[AttemptRef] = []
        self.back: list[AttemptRef] = []  #: attempts whose tasks are requeued
        self.back_words = bytearray()  #: how each of these has ended
        self.touched: dict[int, Job] = {}

    def note(self, ref: AttemptRef, decision: _Decision, *, again: bool) -> None:
        """Collects an ended attempt for the events of `publish`.

        With `again` its task is requeued; else it has ended.
        """
        if again:
            self.back.append(ref)
            self.back_words.append(_BACK_WORDS.get(decision.word, decision.code))
        elif decision.code == LOST:
            self.lost.append(ref)
        else:
            self.ended.append(ref)
            self.words.append(decision.code)

    def publish(self, state: ClusterState, host: Host, at: float, reason: str = "") -> Steps[None]:
        """Adds the events of the finished, lost and requeued tasks, then updates their jobs and the host."""
        add, name = state.events.add, host.name
        detail = {"reason": reason} if reason else None
        if self.ended:
            add("task.finished", at, host=name, refs=tuple(self.ended), words=bytes(self.words), detail=detail)
        if self.lost:
            add("task.lost", at, host=name, refs=tuple(self.lost), detail=detail)
        if self.back:
            add("task.requeued", at, host=name, refs=tuple(self.back), words=bytes(self.back_words), detail=detail)
        for job in self.touched.values():
            yield from settle_in_steps(state, job, at)
            yield
        if self.touched:
            state.settle_host(host, at)


@handler
def finish_tasks(state: ClusterState, command: FinishTasks) -> Steps[Applied | LogCommandRejected]:
    """Records how attempts ended; a report of an attempt that does not live there any more is stale."""
    host = state.hosts.get(command.host)
    if host is None:
        return LogCommandRejected("unknown_host", f"there is no host {command.host}")
    live = host.attempts if host.incarnation == command.incarnation else {}
    endings = _Endings()
    touched, ended, words = endings.touched, endings.ended, endings.words
    recorded: list[AttemptRef] = []
    stale: list[AttemptRef] = []
    at = command.at
    for report in command.reports:
        job_id = report.job
        ref = (job_id, report.task, report.attempt)
        attempt = live.pop(ref, None)
        if attempt is None:
            stale.append(ref)
            continue
        job = touched.get(job_id)
        if job is None:
            job = touched[job_id] = state.jobs[job_id]
        host.release(ref, attempt, job.request_of(attempt), at)
        recorded.append(ref)
        if report.calls is not None and not report.calls.is_final:  # Only the program has the last word.
            job.count_calls(report.calls)
        if report.rungs:  # It is too late to stop it, but the others are compared with it.
            pruning.enter(state, job, report.task, report.rungs, has_succeeded=report.outcome == "succeeded")
        if report.fault is not None and state.replays_before(5):  # Old rule: faults do not count.
            report = replace(report, fault=None)
        if attempt.stop_orders and (reason := job.stop_reason(report.task, "moved")):
            # A program that asks to be queued again often exits at once, before its agent has heard of that.
            if state.replays_before(6):  # Old rule: the problem is dropped.
                report = replace(report, checkpoint_problem="")
            reason = with_checkpoint_problem(reason, report.checkpoint_problem)
            report = replace(
                report, outcome="moved", error=reason, exception=None, error_code="", result=None, outputs=None
            )
        if job.resumption is not None:
            report = checkpoints.with_earlier_warnings(job, attempt, report)
        if job.spec.checkpoint and not state.replays_before(6):  # Old rule: an earlier refusal is forgotten.
            report = checkpoints.with_earlier_refusal(job, attempt, report)
        if report.outcome == "succeeded" and not job.gangs:  # by far the most
            job.finish_task(report.task, SUCCEEDED, attempt, report, at)
            if job.resumption is not None:
                checkpoints.settle(job, report.task, SUCCEEDED)
            ended.append(ref)
            if job.spec.prune:
                yield from pruning.require_name(state, job, report.task, at)
            # Settling the job would fail the task too, but only after the event of its success.
            lacks_outputs = job.spec.outputs and state.require_outputs(job)
            words.append(FAILED if lacks_outputs else job.states[report.task - job.first])
        else:
            if job.gangs and not state.replays_before(6):  # Old rule: each member checks its own outputs.
                report = gang_files.with_earlier_loss(job, gang_files.check_outputs(job, report))
            _end_attempt(state, job, attempt, report, _decide(state, job, attempt, report), at, endings)
            if job.sources is not None and report.outcome == "returned":
                if state.replays_before(8):  # Old rule: a result that was only on its host is computed again.
                    touched.update((yield from results_on_hosts.task_returned(state, job, report, at)))
                else:
                    yield from sources.watch_again(state, job, report.task, at)
            yield
    yield from endings.publish(state, host, at)
    return Applied(FinishOutcome(tuple(recorded), tuple(stale)), state.version)


def lose_attempts(
    state: ClusterState, host: Host, reason: str, at: float, keep: frozenset[AttemptRef] = frozenset()
) -> Steps[int]:
    """Ends a host's attempts, except `keep`, as lost: each task is queued again if it may be. Returns their number."""
    endings = _Endings()
    gone = sorted(filterfalse(keep.__contains__, host.attempts))
    for ref in gone:
        attempt = host.attempts.pop(ref)
        job = endings.touched.setdefault(ref[0], state.jobs[ref[0]])
        host.release(ref, attempt, job.request_of(attempt), at)
        code = CANCELLED if job.is_cancelled(ref[1]) else LOST
        again = runs_again_if_lost(job, ref[1])
        report = Report(*ref, WORDS[code], error=reason, code_index=job.code_index)
        _end_attempt(state, job, attempt, report, _Decision(code, again, True, "lost"), at, endings)
        yield
    yield from endings.publish(state, host, at, reason)
    return len(gone)


def runs_again_if_moved(job: Job, index: int) -> bool:
    """Returns whether a task is queued again after it was stopped to free its host, which uses no retry."""
    return job.spec.restartable and not job.is_cancelled(index)


def runs_again_if_lost(job: Job, index: int) -> bool:
    """Returns whether a task is queued again after its attempt was lost with its host."""
    return runs_again_if_moved(job, index) and _may_retry(job, index, LOST, None)


def _decide(state: ClusterState, job: Job, attempt: Attempt, report: Report) -> _Decision:
    """Decides from a report whether the task ends or runs again, and whether that uses a retry.

    As a side effect, a task that was killed for memory moves to the next step of its job's memory range.
    """
    outcome, cancelled = report.outcome, job.is_cancelled(report.task)
    if outcome == "succeeded":
        return _Decision(SUCCEEDED, False, False, outcome)
    if outcome == "moved" and (report.started_at or attempt.started_at) is None:
        outcome = "returned"  # it had not started: that costs nobody anything
    if outcome == "returned":
        return _Decision(CANCELLED, not cancelled, False, outcome)
    if outcome == "moved":
        return _Decision(CANCELLED if cancelled else LOST, runs_again_if_moved(job, report.task), False, outcome)
    if outcome == "lost" and not state.replays_before(4):  # Old rule: this outcome is a failure like any other.
        # The lease of this attempt ended, while other attempts on its host went on.
        return _Decision(CANCELLED if cancelled else LOST, runs_again_if_lost(job, report.task), True, outcome)
    lacked_memory = report.error_code == "memory_limit" and not cancelled
    if lacked_memory and memory_ranges.grow(job, report.task, attempt, state.hosts.values(), state.quotas):
        return _Decision(FAILED, True, False, WORDS[FAILED])
    # An outcome that this version does not know is a failure: the attempt is over in any case.
    code = OUTCOMES.get(outcome, FAILED)
    may_go_back = code == FAILED and not state.replays_before(7)  # Old rule: trying another version uses up retries.
    back_to = checkpoints.way_back(job, attempt, report) if may_go_back else None
    # Old rule: going back uses no retry outside a scratch directory either.
    if back_to is not None and (may_repeat_unasked(job.spec) or state.replays_before(8)):
        return _Decision(FAILED, True, False, WORDS[FAILED], back_to)
    counts = code in FAILURES
    ended_with = 128 + report.signal if report.signal else report.exit_code  # as everywhere where a code is shown
    is_final = report.fault is not None and report.fault.is_final
    retry = counts and not is_final and _may_retry(job, report.task, code, ended_with)
    if retry and cancelled:
        code = CANCELLED
    return _Decision(code, retry and not cancelled, counts, WORDS[code], back_to if retry else None)


def _may_retry(job: Job, index: int, code: int, exit_code: int | None) -> bool:
    """Returns whether the task is tried again after an attempt that failed, timed out, or was lost with its host.

    Each reason has its own allowance; time-outs share that of failures unless `timeout_retries` is given.
    """
    spec = job.spec
    history = job.histories.get(index - job.first)
    failures, timeouts, losses = (history.failures, history.timeouts, history.losses) if history else (0, 0, 0)
    if code == LOST:
        return spec.lost_retries < 0 or losses < spec.lost_retries
    if spec.pilots_of:  # Its program repeats the call that has ended it.
        return False
    if code == TIMED_OUT and (history.resumes if history else 0) < spec.resume_on_timeout:
        return True
    if code == TIMED_OUT and spec.timeout_retries >= 0:
        return timeouts < spec.timeout_retries
    if code == FAILED and spec.retry_exit_codes and exit_code not in spec.retry_exit_codes:
        return False
    return failures - (timeouts if spec.timeout_retries >= 0 else 0) < spec.retries


def _end_attempt(
    state: ClusterState, job: Job, attempt: Attempt, report: Report, decision: _Decision, at: float, endings: _Endings
) -> None:
    """Ends an attempt that has left its host: the task ends with it, or goes back to the queue."""
    why_pruned = job.stop_reason(report.task, "pruned")
    if why_pruned and decision.code != SUCCEEDED and not job.is_cancelled(report.task):
        report, decision = _as_pruned(report, why_pruned), _Decision(PRUNED, False, False, WORDS[PRUNED])
    quick_losses = _quick_losses(state, job, attempt, report, decision, at)
    if decision.again and quick_losses >= MOST_QUICK_LOSSES:
        why = f"given up, because its host was lost soon after its start {quick_losses} times in a row"
        report, decision = replace(report, error=f"{why}: {report.error}"), decision._replace(again=False)
    index, again = report.task, decision.again
    if job.resumption is not None:
        if report.fault is not None and report.fault.kind == faults.LOST_VERSION:
            checkpoints.drop_lost_version(job, index, report.fault.blob)
        elif decision.back_to is not None:
            report = checkpoints.go_back(job, attempt, report, decision.back_to)
        elif decision.code == FAILED and decision.counts and state.replays_before(7):  # Old rule: versions alternate.
            checkpoint_failures.note_failure(job, attempt, report)
        elif decision.code == FAILED and not again:
            report = checkpoints.with_versions_of_source(state, job, report)
    if job.gangs:
        again = _end_member(state, job, attempt, report, decision, at)
    elif again:
        job.requeue(index, attempt, report, decision.word, at)
        if decision.word == "returned":
            state.timers.add_returned(job, index - job.first)
        if decision.counts:
            _use_retry(state, job, index - job.first, decision.code, at)
    else:
        job.finish_task(index, decision.code, attempt, report, at)
    if again:
        _keep_old_problems(state, job, index - job.first)
    elif not job.request.gang:  # Another member may still make a gang run again.
        checkpoints.settle(job, index, decision.code)
    if again and decision.word != "returned":
        job.histories[index - job.first].quick_losses = quick_losses
    endings.note((job.id, index, attempt.number), decision, again=again)


def _as_pruned(report: Report, reason: str) -> Report:
    """Returns the report of a task that was to be pruned. Whatever else has ended it first stays in its error."""
    error = report.error if report.error.startswith(reason) else f"{reason}\n{report.error}".strip()
    return replace(report, error=error, exception=None, result=None)


def _keep_old_problems(state: ClusterState, job: Job, position: int) -> None:
    """Completes the history of a task that has gone back to the queue, while an old log is replayed."""
    # Old rule: an attempt has the checkpoint problem that its reason names, which may be that of another member.
    if state.replays_before(7) and position in job.histories:
        upgrade_history(job.histories[position])


def _quick_losses(
    state: ClusterState, job: Job, attempt: Attempt, report: Report, decision: _Decision, at: float
) -> int:
    """Returns how many attempts in a row, including this one, lost their host soon after their start.

    This detects a task that brings hosts down. It is 0 if the job sets its own `lost_retries`.
    """
    is_counted = job.spec.lost_retries < 0 and not state.replays_before(5)  # Old rule: no loss is counted.
    # The masters have waited for the lease of the attempt before they called it lost.
    if not is_counted or decision.word != "lost" or at - attempt.assigned_at > QUICK_LOSS_S + 2 * attempt.lease_s:
        return 0
    history = job.histories.get(report.task - job.first)
    return 1 + (history.quick_losses if history else 0)


def _use_retry(state: ClusterState, job: Job, position: int, code: int, at: float) -> None:
    """Charges a requeued task one retry, and delays it by an exponential back-off unless its host was lost.

    A time-out that `resume_on_timeout` covers costs neither.
    """
    if code == TIMED_OUT and job.histories[position].resumes < job.spec.resume_on_timeout:
        job.histories[position].resumes += 1
        return
    history = job.use_retry(position, code)
    if code != LOST and job.spec.backoff_s > 0:
        # The exponent is capped, because a large one would overflow a float.
        until = at + min(MAX_BACKOFF_S, job.spec.backoff_s * 2 ** min(50, history.failures - 1))
        job.delay(position, until)
        state.timers.add(until, job.id, position)


# ---------------------------------------------------------------- gangs


def _end_member(
    state: ClusterState, job: Job, attempt: Attempt, report: Report, decision: _Decision, at: float
) -> bool:
    """Ends the attempt of a gang's member, and returns whether the task is to run again.

    The first member that does not succeed decides that for the whole gang. Those that run again stay blocked until the
    last member has left its host, and are then queued together.
    """
    number = gang_of(job, report.task)
    run = job.gangs[number]
    run.live -= 1
    if decision.code == LOST and not job.spec.restartable and run.again:
        # What was to run again cannot: a member that may not be run twice was lost meanwhile.
        run.again = False
        for position in members(job, number):
            if job.states[position] == BLOCKED:
                job.cancel_waiting([position], at, run.ending)
    back = (run.again if run.ending else decision.again) and not job.cancelled
    _note_first_bad_end(job, attempt, report, decision)
    if back:
        job.requeue(report.task, attempt, report, decision.word, at, run.ending, wait=True)
        if report.has_unkept_checkpoint and not state.replays_before(6):  # Old rule: that is not remembered.
            job.histories[report.task - job.first].has_unkept_checkpoint = True
    else:
        job.finish_task(report.task, decision.code, attempt, report, at)
    if not run.live:
        del job.gangs[number]
        if run.again and not job.cancelled:
            _run_gang_again(state, job, number, run, at)
        else:
            for position in members(job, number):
                checkpoints.settle(job, job.first + position, FAILED if run.ending else SUCCEEDED)
    return back


def end_gang_before_report(state: ClusterState, job: Job, attempt: Attempt, report: Report) -> None:
    """Tells a gang to end because of a member that waits for room in the store, whose report may be days away."""
    decision = _decide(state, job, attempt, report)
    if decision.back_to is not None:
        report = checkpoints.go_back(job, attempt, report, decision.back_to)
    _note_first_bad_end(job, attempt, report, decision)


def _note_first_bad_end(job: Job, attempt: Attempt, report: Report, decision: _Decision) -> None:
    """Lets a gang's first unsuccessful member decide why the others end, and whether the gang runs again."""
    run = job.gangs[gang_of(job, report.task)]
    if not run.ending and decision.code != SUCCEEDED:
        run.ending = _why_gang_ends(job, attempt, report, decision.word)
        run.again = decision.again
        if decision.again and decision.counts and not job.cancelled:
            run.code = decision.code


def _why_gang_ends(job: Job, attempt: Attempt, report: Report, word: str) -> str:
    """Returns the reason that the other members of a gang get: which member has ended how (`word`), and its error."""
    lines = report.error.strip().splitlines()
    if lines:
        why = lines[-1]
    elif report.exit_code:
        why = f"exit code {report.exit_code}"
    else:
        why = ""
    text = f"gang member {word.replace('_', ' ')}: task {job.id}.{report.task} on {attempt.host}"
    return f"{text}: {why}"[:_MAX_REASON] if why else text


def _run_gang_again(state: ClusterState, job: Job, number: int, run: GangRun, at: float) -> None:
    """Queues a whole gang after its last member has left its host. Members that had succeeded run again too, because
    the others need them as peers.
    """
    for position in members(job, number):
        if job.states[position] == SUCCEEDED:
            ref = (job.id, job.first + position, job.reopen_task(position, reason=run.ending, wait=True))
            _keep_old_problems(state, job, position)
            state.events.add(
                "task.requeued", at, refs=(ref,), words=bytes([SUCCEEDED]), detail={"reason": run.ending}
            )  # fmt: skip
    for position in members(job, number):
        job.unblock(position)
        if run.code:
            _use_retry(state, job, position, run.code, at)
