"""`scancel`: cancels jobs and tasks of arrays."""

from __future__ import annotations

import click

from depalma.client import calls
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.notation import entries
from depalma.ctl.slurm.options import OptionTable
from depalma.ctl.slurm.rows import ACTIVE, CODES, FILTERS, parse_states, select

OPTIONS = OptionTable(
    """A:account= b:batch M:clusters= f:full help n:name= jobname= me w:nodelist= p:partition= q:qos= Q:quiet s:signal=
    t:state= usage u:user= v:verbose V:version"""
)
_AT_ONCE = 1000


def main(lab: Lab, options: dict[str, str], words: list[str]) -> int:
    """Cancel jobs (42), tasks of arrays (42_7, 42_[1-3]), or those of your jobs that the options choose."""
    if options.get("signal", "TERM").upper().removeprefix("SIG") not in ("TERM", "KILL", "15", "9"):
        raise ValueError("only TERM and KILL can be sent; see: depalmactl suspend, resume and exec")
    if "jobname" in options:
        options["name"] = options["jobname"]
    ids = {text: lab.parse_job_id(text) for word in words for text in entries(word) or [word]}
    if not ids and not any(options.get(name) for name in (*FILTERS, "state", "nodelist")) and "me" not in options:
        raise ValueError("No job identification provided")
    if not ids and "user" not in options:  # the shared token may cancel everybody's jobs
        options["me"] = ""
    rows = select(lab, ",".join(ids), ACTIVE & parse_states(options.get("state", "all")), options)
    partly = {job for job, indices, _ in ids.values() if indices is not None}
    partly -= {job for job, indices, _ in ids.values() if indices is None}
    if options.keys() & {"state", "nodelist"}:
        partly |= {row.job.id for row in rows if row.index is not None}
    found = {row.job.id for row in rows}
    jobs, tasks = sorted(found - partly), [row.task["id"] for row in rows if row.job.id in partly]
    for start in range(0, len(jobs), _AT_ONCE):
        lab.session.run(calls.cancel(jobs[start : start + _AT_ONCE]))
    for start in range(0, len(tasks), _AT_ONCE):
        lab.session.run(calls.cancel_tasks(tasks[start : start + _AT_ONCE]))
    for text, (job, _, _) in ids.items():
        if "quiet" not in options and job not in found and not select(lab, text, CODES, {}):
            click.echo(f"scancel: error: Kill job error on job id {text}: Invalid job id specified", err=True)
    return 0
