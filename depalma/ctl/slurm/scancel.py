"""`scancel`: cancels or signals jobs and tasks of arrays."""

from __future__ import annotations

import click

from depalma.client.routes import job_control
from depalma.ctl.slurm.filters import FILTERS
from depalma.ctl.slurm.host_lists import entries
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.options import OptionTable
from depalma.ctl.slurm.rows import ACTIVE, CODES, FIELDS, Row, parse_states, select
from depalma.model.attempts.signals import signal_named

OPTIONS = OptionTable(
    """A:account= b:batch M:clusters= f:full help n:name= jobname= me w:nodelist= p:partition= q:qos= Q:quiet s:signal=
    t:state= usage u:user= v:verbose V:version""",
    aliases="jobname=name",
    variables="""SCANCEL_ACCOUNT=account SCANCEL_BATCH=batch SCANCEL_FULL=full SCANCEL_NAME=name SCANCEL_QOS=qos
    SCANCEL_PARTITION=partition SCANCEL_STATE=state SCANCEL_USER=user SCANCEL_VERBOSE=verbose""",
)
_AT_ONCE = 1000
#: A search from this time on also finds the jobs that have ended more than an hour ago.
_LONG_AGO = 1.0
#: The processes that get a signal, by option.
_TARGETS = {"full": "all", "batch": "main"}


def main(lab: Lab, options: dict[str, str], words: list[str]) -> int:
    """Cancel or signal jobs (42), tasks of arrays (42_7, 42_[1-3]), or those of your jobs that the options choose."""
    try:
        signal = signal_named(options.get("signal", "KILL"))
    except ValueError as error:
        raise ValueError(f"--signal: {error}") from error
    ids = {text: lab.parse_job_id(text) for word in words for text in entries(word) or [word]}
    if not ids and not any(options.get(name) for name in (*FILTERS, "state", "nodelist")) and "me" not in options:
        raise ValueError("No job identification provided")
    if not ids and "user" not in options:  # the shared token may cancel everybody's jobs
        options["me"] = ""
    rows = _chosen(lab, ",".join(ids), options)
    partly = {job for job, indices, _ in ids.values() if indices is not None}
    partly -= {job for job, indices, _ in ids.values() if indices is None}
    if options.keys() & {"state", "nodelist"}:
        partly |= {row.job.id for row in rows if row.index is not None}
    found = {row.job.id for row in rows}
    target = next((target for option, target in _TARGETS.items() if option in options), "steps")
    cancelled = rows if signal == "KILL" else []
    if cancelled:
        _cancel(lab, cancelled, partly)
    else:
        lab.signal([task for row in rows if row.is_on_host for task in row.members], f"{target}:{signal}")
    if "verbose" in options:
        for row in cancelled:
            click.echo(f"scancel: Terminating job {FIELDS['id'](row)}", err=True)
    for text, (job, _, _) in ids.items():
        if "quiet" not in options and job not in found and not select(lab, text, CODES, {}):
            click.echo(f"scancel: error: Kill job error on job id {text}: Invalid job id specified", err=True)
    return 0


def _chosen(lab: Lab, ids: str, options: dict[str, str]) -> list[Row]:
    """Returns the unfinished rows that the ids and options choose. Errors: ValueError."""
    names = [options["name"]] if "name" in options else None
    for option in (option for option in FILTERS if "," in options.get(option, "")):
        # A name such as `lr=1,seed=2` is no list if a job has it.
        if option != "name" or not select(lab, "", CODES, {}, exact_names=names, since=_LONG_AGO):
            raise ValueError(f"--{option} takes one value, so nothing was cancelled; run scancel once for each")
    rows = select(lab, ids, ACTIVE & parse_states(options.get("state", "all")), options, exact_names=names)
    # As in Slurm, a job that names several partitions is in none of them until it runs.
    return [row for row in rows if "partition" not in options or row.is_on_host or "," not in row.job.tag("partition")]


def _cancel(lab: Lab, rows: list[Row], partly: set[int]) -> None:
    """Cancels the jobs of the rows; of the jobs in `partly`, only these rows."""
    jobs = sorted({row.job.id for row in rows} - partly)
    tasks = [task["id"] for row in rows if row.job.id in partly for task in row.members]
    for start in range(0, len(jobs), _AT_ONCE):
        lab.session.run(job_control.cancel(jobs[start : start + _AT_ONCE]))
    for start in range(0, len(tasks), _AT_ONCE):
        lab.session.run(job_control.cancel_tasks(tasks[start : start + _AT_ONCE]))
