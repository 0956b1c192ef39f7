"""Makes the report of an attempt from how its process ended, and from why the agent has ended it. [pure]"""

from __future__ import annotations

from collections.abc import Sequence
from signal import SIGHUP, SIGINT, SIGKILL, SIGTERM, Signals

import msgspec
from msgspec.structs import replace

from depalma.agent.core import events as ev
from depalma.agent.core import warnings
from depalma.agent.core.events import LocalAttempt
from depalma.agent.monitor.messages import LEASE_OVER, STUCK
from depalma.common.files.globs import matches
from depalma.model import Report
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault
from depalma.model.attempts.reports import ERROR_CODES
from depalma.model.data.checkpoints import EXIT, SIGNAL, with_checkpoint_problem
from depalma.model.machines.gpu_fractions import WHOLE
from depalma.model.output.lines import exception_in
from depalma.model.submission.reuse import SEALED
from depalma.model.task_states import CUT_SHORT_STATES, FAILURE_STATES

LEASE_EXPIRED = "its host heard no leader for longer than the task may go on without one"
#: What the error code of a process says about its host. Before the upload, only lost output gives `bad_outputs`.
_FAULTS = {STUCK: Fault(faults.HANGING), "bad_outputs": Fault(faults.LOST_OUTPUT)}
#: The limits that the cluster enforces by a signal. A full scratch directory may have cut any file, though.
_KILLING_LIMITS = ("memory_limit", "cpu_time_limit", "process_limit", "output_limit")


def _forced_code(attempt: LocalAttempt) -> str:
    """Returns the error code of an outcome that the agent brought about."""
    if attempt.forced_outcome == "failed":
        return attempt.limit_code
    return "time_limit" if attempt.forced_outcome == "timed_out" else ""


def bare_report(attempt: LocalAttempt, outcome: str, error: str) -> Report:
    """Returns a report that says nothing of a process."""
    job, task, number = attempt.ref
    digest = attempt.job.template.tree_digest
    return Report(job, task, number, outcome, error=error, code_index=attempt.job.code_index, code_digest=digest)


def note_expiry(attempt: LocalAttempt, error_code: str) -> None:
    """Makes an attempt a lost one if the monitor has seen its lease end before the core did."""
    if error_code == LEASE_OVER and not attempt.is_being_ended:
        attempt.forced_outcome, attempt.reason = "lost", LEASE_EXPIRED


def _has_ended_its_gang(attempt: LocalAttempt, report: Report) -> bool:
    """Returns whether an attempt that was cancelled with its gang was itself the cause, by exceeding its memory limit.

    When the kernel kills a rank for its memory, the crash of a peer may cancel it before the monitor has noticed.
    """
    return bool(attempt.job.spec.hosts) and (attempt.forced_outcome, report.error_code) == ("cancelled", "memory_limit")


def of_exit(attempt: LocalAttempt, report: Report, *, worker_stops: bool) -> Report:
    """Returns the report of a command that has exited, or of a function that has answered."""
    warnings.note_end(attempt)
    if report.error_code in _FAULTS:
        report = msgspec.structs.replace(report, fault=_FAULTS[report.error_code])
    # A task may handle SIGTERM and end well. But a function that returned before its worker got it was in time.
    was_signalled = worker_stops or not attempt.job.is_function or attempt.polls or attempt.notice is not None
    attempt.exit_version, problem = _version_at_exit(attempt, report)
    if attempt.is_being_ended and was_signalled and not _has_ended_its_gang(attempt, report):
        code, error = _forced_code(attempt), attempt.reason
        if report.error_code == STUCK:
            error = f"{error}; {report.error}"
        report = msgspec.structs.replace(
            report, outcome=attempt.forced_outcome, error=error, exception=None, error_code=code
        )
        # The result of such a call would be taken for its exception.
        if report.outcome == "failed" or report.outcome in CUT_SHORT_STATES:
            report = msgspec.structs.replace(report, result=None)
    elif report.error_code == STUCK:
        report = msgspec.structs.replace(report, error_code="")
    # An attempt that has failed keeps its own cause, unless a later one would go on from it without the lost files.
    goes_on = report.outcome in ("succeeded", "moved") or attempt.exit_version
    if attempt.loss and goes_on and report.outcome != "cancelled":
        attempt.exit_version = ""
        return msgspec.structs.replace(
            report, outcome="failed", error=attempt.loss, error_code="bad_outputs", exception=None, result=None
        )
    return _without_version(report, problem) if problem and was_signalled else report


def cut_outputs_error(cut_files: Sequence[str], outputs: Sequence[str]) -> str:
    """Returns the error of a command whose killed processes were writing these files; empty if none is an output."""
    for name in cut_files:
        if any(matches(name, f"{glob}/**") for glob in outputs):
            return (
                f"the output {name!r} may be cut: a process in the background had it open for writing, and was killed "
                "when the task ended; `wait` for that process, or keep its file out of --output"
            )
    return ""


def died_with_worker(attempt: LocalAttempt, event: ev.WorkerEnded, age_s: float) -> Report:
    """Returns the report of a function whose worker is gone."""
    outcome = attempt.forced_outcome or "failed"
    error = attempt.reason if attempt.forced_outcome else event.reason
    if attempt.preparation:
        error = f"{error}, while {attempt.preparation} was running"
    if attempt.forced_outcome and event.error_code == STUCK:
        error = f"{error}; {event.reason}"
    report = msgspec.structs.replace(
        bare_report(attempt, outcome, error),
        exit_code=event.exit_code,
        signal=event.signal,
        fault=_FAULTS.get(event.error_code),
        started_at=event.at - age_s,
        finished_at=event.at,
        error_code=_forced_code(attempt) or (event.error_code if event.error_code in ERROR_CODES else ""),
    )
    own_end = msgspec.structs.replace(report, error=event.reason, error_code=event.error_code)
    attempt.exit_version, problem = _version_at_exit(attempt, own_end)
    return _without_version(report, problem) if problem else report


def may_be_neighbours_fault(attempt: LocalAttempt, report: Report) -> bool:
    """Returns whether an attempt's own program has failed on a card that it shares with other tasks."""
    if report.outcome != "failed" or report.error_code or report.fault is not None or not attempt.argument.cards:
        return False
    is_from_outside = report.signal in (SIGHUP, SIGINT, SIGKILL, SIGTERM)  # A full card causes none of these.
    return not is_from_outside and attempt.argument.held_parts(attempt.job.spec) < WHOLE


def after_upload(attempt: LocalAttempt, report: Report, event: ev.Uploaded) -> Report:
    """Returns a report with what was uploaded for it, or with why that has failed."""
    if event.result is not None:
        report = msgspec.structs.replace(report, result=event.result)
    if attempt.exit_version:
        report = _after_version(attempt, report, event.checkpoint_problem)
    if attempt.neighbours_fault and report.outcome == "failed":
        error = f"{report.error.rstrip()}; meanwhile, {attempt.neighbours_fault}"
        report = replace(report, error=error, exception=None, fault=Fault(faults.GPU_NEIGHBOUR))
    if event.error:
        report = msgspec.structs.replace(
            report, outcome="failed", error=event.error, exception=None, error_code=event.error_code, result=None
        )
    else:
        report = msgspec.structs.replace(report, outputs=event.outputs, unwritten_outputs=event.unwritten_outputs)
    if attempt.is_cancelled and (event.error or event.checkpoint_problem):  # It has stopped waiting for room.
        report = msgspec.structs.replace(report, outcome="cancelled", error_code="")
    if event.tail is not None:
        report = msgspec.structs.replace(report, tail=event.tail)
    if event.directory is not None:
        report = msgspec.structs.replace(report, directory=event.directory)
    return report


def with_notes(attempt: LocalAttempt, report: Report) -> Report:
    """Returns a report with what features have noted on its attempt."""
    if attempt.last_values or attempt.gpu_use:
        report = msgspec.structs.replace(report, values=attempt.last_values, gpu=attempt.gpu_use, rungs=attempt.rungs)
    if attempt.job.spec.reuse and report.outcome == "failed" and report.error_code in ("", "bad_outputs"):
        attempt.warnings["sealed"] = SEALED
    if attempt.calls is not None:
        has_failed = report.outcome in FAILURE_STATES and not attempt.is_between_calls
        report = replace(report, calls=attempt.calls.with_failure(report.error) if has_failed else attempt.calls)
    if attempt.warnings:
        report = msgspec.structs.replace(report, warnings=tuple(attempt.warnings.values()))
    return report


# ------------------------------------------------------------
# What the end of an attempt means for its checkpoint (docs/adr/0073).
#
# Nothing here judges files. A bad version is harmless, since the task goes back from it (state/resumption.py).


def _version_at_exit(attempt: LocalAttempt, report: Report) -> tuple[str, str]:
    """Returns the origin of the version that an attempt leaves, or else why a save that it was asked for is dropped.

    Both may be empty. `report` is the process's own outcome.
    """
    spec = attempt.job.spec
    if not spec.checkpoint or attempt.forced_outcome == "lost":
        return "", ""
    code = report.exit_code if attempt.system_exit is None else attempt.system_exit
    if not report.error_code and (report.outcome == "succeeded" or code in (0, spec.checkpoint_exit_code or 0)):
        # Members of a gang finish at different times, and a final state does not go with that of an evicted member.
        is_alone = spec.gang and not spec.hosts and not attempt.is_being_ended
        return "" if is_alone else EXIT, ""
    if attempt.follows_rank_0:  # However it has ended, it must not cost what rank 0 saves.
        return SIGNAL, ""
    is_killed_by_limit = report.error_code in _KILLING_LIMITS
    if not (attempt.is_being_ended or is_killed_by_limit) or "scratch_limit" in (attempt.limit_code, report.error_code):
        return "", ""
    if not attempt.has_planned_version:
        return SIGNAL, ""
    if report.signal == SIGKILL and attempt.grace_s and not report.error_code:
        return "", "it was killed before it had ended (see --grace and --signal)"
    if is_killed_by_limit or _has_died_of_its_signal(attempt, report):
        return "", ""  # It has not tried to save.
    if report.signal:
        return "", f"it died of signal {report.signal} after its warning"
    if code is not None and not report.error_code:
        return "", f"it exited with {code} after its warning, not with 0"
    return "", f"it failed after its warning, with {report.error_code or exception_in(report.error) or 'an error'}"


def _has_died_of_its_signal(attempt: LocalAttempt, report: Report) -> bool:
    """Returns whether a task had no handler for the signal that it was sent."""
    warning = Signals[f"SIG{attempt.job.spec.warn_signal.rpartition(':')[2] or 'TERM'}"]
    return attempt.was_terminated or report.signal in (SIGTERM, SIGKILL, warning)


def _without_version(report: Report, problem: str) -> Report:
    """Returns the report of an attempt whose last state was not kept. Such an attempt has not succeeded."""
    error, first_problem = with_checkpoint_problem(report.error, problem), report.checkpoint_problem or problem
    report = replace(report, error=error, exception=None, checkpoint_problem=first_problem)
    if report.outcome == "succeeded":  # The result is dropped, or it would be taken for the exception of the call.
        return replace(report, outcome="failed", error_code="bad_outputs", result=None)
    return report


def _after_version(attempt: LocalAttempt, report: Report, problem: str) -> Report:
    """Returns the report of an attempt whose last state has become a version, or (`problem`) has not."""
    if problem:
        # After the checkpoint exit code this stays a failure, or the same work would be done again for ever.
        return _without_version(report, problem)
    wants_to_go_on = report.exit_code and report.exit_code == attempt.job.spec.checkpoint_exit_code
    if attempt.is_being_ended or attempt.exit_version != EXIT or not wants_to_go_on:
        return report
    error = f"exit code {report.exit_code}: it goes on from its checkpoint"
    return replace(report, outcome="moved", error=error, exception=None)
