"""`scontrol`: shows and controls jobs, and expands lists of hosts."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

import click

from depalma.client.routes import job_control
from depalma.ctl.render.text_format import clean
from depalma.ctl.slurm.host_lists import entries, parse_hosts
from depalma.ctl.slurm.lab import Lab
from depalma.ctl.slurm.notation import clock_text
from depalma.ctl.slurm.options import OptionTable
from depalma.ctl.slurm.rows import ACTIVE, CODES, FIELDS, Row, collapsed, moment_text, select
from depalma.ctl.slurm.steps import job_end
from depalma.model import MAX_TASKS
from depalma.model.attempts.in_task import own_attempt

OPTIONS = OptionTable("a:all M:clusters= d:details h:help o:oneliner Q:quiet usage v:verbose V:version")
_OF_WHOLE_JOBS = ("hold", "release", "suspend", "resume")
#: How long a job that has requeued itself waits for its SIGTERM, and how often it looks.
_SIGTERM_S, _LOOK_EVERY_S = 30.0, 0.1


def main(lab: Lab, options: dict[str, str], words: list[str]) -> int:
    """Use `show job [ID]`, `show hostnames [LIST]`, `show config`, or `requeue|hold|release|suspend|resume ID`."""
    # `show jobid=42` is `show jobid 42`.
    action, *arguments = [part for word in words for part in word.split("=", 1)] or [""]
    action = action.lower()
    entity = arguments.pop(0).lower() if arguments and arguments[0].isalpha() else ""
    listed = ",".join(arguments)
    if action == "show" and entity in ("hostname", "hostnames"):
        hosts = parse_hosts(listed or os.environ.get("SLURM_JOB_NODELIST", ""))
        if not hosts:
            raise ValueError("host list is empty")
        click.echo("\n".join(hosts))
    elif action == "show" and entity in ("job", "jobs", "jobid"):
        _show_jobs(lab, listed, on_one_line="oneliner" in options)
    elif action == "show" and entity == "config":
        click.echo(f"{'ClusterName':23} = {lab.settings['cluster']}\n{'MaxArraySize':23} = {MAX_TASKS}")
    elif action == "requeue":
        _requeue(lab, listed)
    elif action in _OF_WHOLE_JOBS:
        _control(lab, action, listed)
    elif action == "update":
        instead = "host drain HOST" if entity.startswith("node") else "set JOB --timeout 4h"
        raise ValueError(f"'update' is not supported; use, for example: depalmactl {instead}")
    else:
        raise ValueError(f"{' '.join(words[:2])!r} is not supported; see: scontrol --help")
    return 0


def _named_rows(lab: Lab, ids: str) -> list[Row]:
    """Returns the rows of jobs that must exist. Errors: ValueError."""
    rows = []
    for text in entries(ids):
        found = select(lab, text, CODES, {})
        if not found:
            raise ValueError(f"Invalid job id specified: {text}")
        rows += found
    if not rows:
        raise ValueError("No job identification provided")
    return rows


def _requeue(lab: Lab, ids: str) -> None:
    """Queues running tasks again. Of a job that is over, it retries what has failed."""
    for text in entries(ids) or [""]:
        rows = _named_rows(lab, text)
        job = rows[0].job
        if any(row.state in ACTIVE for row in rows):
            tasks = [task for row in rows if row.is_on_host for task in row.members]
            is_own = own_attempt(os.environ)[:2] in ([str(task["job"]), str(task["index"])] for task in tasks)
            with _awaiting_end() if is_own else nullcontext():
                lab.requeue(tasks)
        elif len(rows) * job.nodes < job.view["tasks"]["total"] or not _retry(lab, job.id):
            raise ValueError(
                f"{text} has already finished; a finished job can be requeued only as a whole, if it failed"
            )


@contextmanager
def _awaiting_end() -> Iterator[None]:
    """Waits after the block until a job that has requeued itself is being ended.

    Otherwise its script could end first, and its programs would be killed without time to save.
    """
    # This command has to succeed although the job is ended. A handler would make it pass for a program that saves.
    before = signal.signal(signal.SIGTERM, signal.SIG_IGN)
    try:
        yield
        deadline_s, is_being_ended = time.monotonic() + _SIGTERM_S, False
        while not is_being_ended and time.monotonic() < deadline_s:
            is_being_ended = job_end.is_being_ended()
            time.sleep(_LOOK_EVERY_S)  # also after the last look, since the agent's signal may be on its way
    finally:
        signal.signal(signal.SIGTERM, before)


def _retry(lab: Lab, job: int) -> bool:
    """Runs the failed tasks of a finished job again, and returns whether there were any."""
    return bool(lab.session.run(job_control.change("retry", [job]))["changed"])


def _control(lab: Lab, action: str, ids: str) -> None:
    """Holds, releases, suspends or resumes the listed jobs. Errors: ValueError for a task's id or an unknown job."""
    if any(lab.parse_job_id(text).indices is not None for text in entries(ids)):
        raise ValueError(f"{action} takes whole jobs, not tasks of an array")
    lab.session.run(job_control.change(action, sorted({row.job.id for row in _named_rows(lab, ids)})))


def _show_jobs(lab: Lab, ids: str, *, on_one_line: bool) -> None:
    """Prints `scontrol show job` for the listed jobs or, without ids, for all that have not ended."""
    rows = _named_rows(lab, ids) if ids else select(lab, "", ACTIVE, {})
    if not rows:
        click.echo("No jobs in the system")
    for row in collapsed(rows):
        lines = [clean(line) for line in _job_lines(row)]
        click.echo(" ".join(lines) if on_one_line else "\n   ".join(lines) + "\n")


def _job_lines(row: Row) -> Iterator[str]:
    """Yields the lines of `Key=Value` pairs with which `scontrol show job` describes a job or a task of an array."""
    value = {name: field(row) for name, field in FIELDS.items()}
    array = f" ArrayJobId={row.job.id} ArrayTaskId={row.indices.strip('[]')}" if row.indices else ""
    yield f"JobId={value['raw']}{array} JobName={value['name']}"
    yield f"UserId={value['user']}"
    yield f"Priority={value['priority']} Account={value['account'] or '(null)'} QOS={value['qos']}"
    yield f"JobState={row.state} Reason={row.reason} Dependency={value['dependency'] or '(null)'}"
    yield f"Restarts={value['restarts']} ExitCode={value['exit']}"
    yield f"RunTime={clock_text(row.elapsed_s)} TimeLimit={row.time_left()}"
    yield f"SubmitTime={value['submit']}"
    yield f"StartTime={moment_text(row.view['started_at'])} EndTime={moment_text(row.ends_at)}"
    yield f"Partition={value['partition']}"
    yield f"NodeList={row.hosts or '(null)'}"
    yield f"NumNodes={value['nodes']} NumCPUs={value['cpus']} MinMemoryNode={value['memory']}"
    yield f"Command={row.job.command}"
    yield f"WorkDir={row.job.directory or '(null)'}"
