"""Judges the files of a gang, of which each agent sees only those of its own member. [pure]"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.state.jobs import Job
from depalma.master.state.queue.gangs import gang_of
from depalma.model import Report

_RAN_WITHOUT_FILES = (
    "it ran again without the checkpoint files that it had written before: only those of rank 0 are kept"
)


def check_outputs(job: Job, report: Report) -> Report:
    """Tracks the output files that no member of a gang has written, and fails the last member's report if any remain.

    The failed member keeps the outputs that it does have, because its host has given them away.
    """
    run = job.gangs[gang_of(job, report.task)]
    if run.ending or report.outcome != "succeeded":
        return report
    is_first = run.live == len(run.hosts)
    lacked_so_far = range(len(job.spec.outputs)) if is_first else run.unwritten_outputs
    run.unwritten_outputs = tuple(position for position in lacked_so_far if position in report.unwritten_outputs)
    if run.live > 1 or not run.unwritten_outputs:
        return report
    names = ", ".join(job.spec.outputs[position] for position in run.unwritten_outputs)
    error = f"no rank has written {names} (--output names files that at least one writes in its scratch directory)"
    # The result of a failed call would be taken for its exception.
    return replace(report, outcome="failed", error=error, error_code="bad_outputs", result=None)


def with_earlier_loss(job: Job, report: Report) -> Report:
    """Adds a warning if an earlier attempt has lost checkpoint files. That attempt's own warnings went with it."""
    history = job.histories.get(report.task - job.first)
    if history is None or not history.has_unkept_checkpoint:
        return report
    return replace(report, warnings=(_RAN_WITHOUT_FILES, *report.warnings))
