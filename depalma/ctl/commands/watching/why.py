"""`why`: what keeps a job waiting, what would help, and how a job ended."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from depalma.client.routes import jobs as job_routes
from depalma.ctl import graphs, ids
from depalma.ctl.command import command
from depalma.ctl.commands.watching.search import show_queue
from depalma.ctl.option_values import DURATION, GPUS, MEMORY, MOMENT, Number, Whole
from depalma.ctl.render.output import show_value
from depalma.ctl.render.text_format import clean, count, listed, moment, outage_text
from depalma.ctl.session import CliSession
from depalma.model.output.advice import advice_for
from depalma.model.task_states import FAILURE_STATES, WAITING_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson, WhyWaitingJson


_QUEUE_ROWS = 50
_IN_THE_WAY_ROWS = 5


@command(
    "why",
    examples=("depalmactl why 42", "depalmactl why 42.7", "depalmactl why 42 --memory 8G --group gpu    # what if"),
)
@click.option("-v", "--verbose", is_flag=True, help="Also print every host, and the events of the job.")
@click.option("--memory", "memory_bytes", type=MEMORY, help="Try with this much memory.")
@click.option("--cpus", type=Number(min=0), metavar="N", help="Try with this many CPUs.")
@click.option("--gpus", type=GPUS, metavar="N", help="Try with this many GPUs.")
@click.option("--gpu-memory", "gpu_memory_bytes", type=MEMORY, help="Try with this much GPU memory.")
@click.option("--gpu-model", metavar="MODEL", help="Try with this model of GPU ('': any).")
@click.option("--group", metavar="GROUP", help="Try with this group of hosts ('': any host).")
@click.option("--label", "labels", multiple=True, metavar="RULE", help="Try with these rules on labels ('': none).")
@click.option("--hosts", type=Whole(1), metavar="N", help="Try on this many hosts at once.")
@click.option("--priority", type=int, metavar="N", help="Try with this priority.")
@click.option("--timeout", "timeout_s", type=DURATION, metavar="TIME", help="Try with this time limit.")
@click.option("--at", "start_at", type=MOMENT, help="Try with this earliest start.")
@click.argument("target", type=ids.TARGET_OR_GRAPH, required=False, metavar="[JOB[.TASK]]")
@click.pass_obj
def why(session: CliSession, /, target: ids.Target | ids.Graph | None, verbose: bool, **what_if: Any) -> None:
    """Say why a job or a task waits, or why it ended as it did. Without a job, list the queue.

    Of a graph, or of a job that an earlier one has cancelled, it explains the step that failed.

    The options that try something change nothing. To apply them, give them to `set`.
    """
    if isinstance(target, ids.Graph):
        target = str(graphs.telling_step(session, target.steps)), None
    job, task = target or (None, None)
    what_if["labels"] = "\n".join(what_if["labels"]) if what_if["labels"] else None
    if (job is None or task is not None) and any(value is not None for value in what_if.values()):
        raise click.UsageError("name a whole job to try these options with, such as: why 42 --memory 8G")
    if job is None:
        show_queue(session, _QUEUE_ROWS)
    elif task is not None:
        _why_task(session, ids.job_id(session, job), task)
    else:
        found = session.run(job_routes.why_waiting(job, what_if))
        is_prose = not session.structured and session.output != "name"
        if is_prose and (causes := found["causes"]) and not found["waiting"] and not found["what_if"]:
            click.echo(f"Job {job} was cancelled, or tasks of it were, because {graphs.failures_text(causes)}.\n")
            job = str(causes[0]["id"])
            found = session.run(job_routes.why_waiting(job))
        if is_prose:
            click.echo(("With these changes: " if found["what_if"] else "") + _verdict(found))
        explained = (
            {"lines": session.run(job_routes.explanation(job))["lines"]} if verbose and session.structured else {}
        )
        show_value(session, {**found, **explained}, _details(found), key="job")
        if is_prose and (verbose or found["reuses"] or not found["waiting"]):
            click.echo()
            _explain(session, job)
        if is_prose and found["state"] in FAILURE_STATES:
            _advise(session.run(job_routes.job(found["job"])))


def _advise(job: JobViewJson) -> None:
    """Prints the end of the failed task's stderr, and the commands that help."""
    if stderr := (job["failure"] or {}).get("stderr"):
        click.echo("\n".join(["", *(f"  {clean(line.expandtabs())}" for line in stderr.split("\n"))]))
    if advice := advice_for(job):
        click.echo("\n".join(["", *(clean(f"{one.purpose}: {one.command}") for one in advice)]))


def _verdict(found: WhyWaitingJson) -> str:
    """Returns the master's sentence on why a job waits."""
    return clean(found["verdict"])


def _why_task(session: CliSession, job: int, index: int) -> None:
    """Prints `why JOB.TASK`: why the task waits or how it stands, the masters' explanation, and advice on a failure."""
    if not session.structured:
        task = session.run(job_routes.task(f"{job}.{index}"))
        if task["state"] in WAITING_STATES:
            click.echo(_verdict(session.run(job_routes.why_waiting(job))))
        else:
            where = f" on {task['host']}" if task["host"] else ""
            cause = task["error"].strip().rpartition("\n")[2]
            click.echo(clean(f"Task {task['id']}: {task['state'].replace('_', ' ')}{where}{cause and ': ' + cause}"))
        for warning in task["warnings"]:
            click.echo(clean(f"Warning: {warning}"))
        click.echo()
    _explain(session, job, index)
    if not session.structured and task["failure"]:
        _advise(session.run(job_routes.job(job)) | {"failure": task["failure"]})


def _details(found: WhyWaitingJson) -> list[tuple[str, object]]:
    """Returns the lines of `why` after its first sentence: the job's needs, what blocks it, and when it may start."""
    lines: list[tuple[str, object]] = []
    if found["waiting"]:
        lines += [("Waiting", count(found["waiting"], "task")), ("Needs", found["needs"])]
    for other in found["in_the_way"][:_IN_THE_WAY_ROWS]:
        about = ", ".join(filter(None, (other["name"], other["user"])))
        lines.append(("In the way", f"job {other['id']} ({about}) with {count(other['tasks']['running'], 'task')}"))
    if found["waiting"] and not found["never_starts"]:
        if found["ahead"]:
            more = ", …" if found["ahead_total"] > len(found["ahead"]) else ""
            ahead = listed(each["id"] for each in found["ahead"])
            lines.append(("Before it", f"{count(found['ahead_total'], 'job')}: {ahead}{more}"))
        lines.append(("Start", _start(found)))
    lines += [("Warning", warning) for warning in found["warnings"]]
    lines += [("Outage", outage_text(outage, f"task {outage['task']}")) for outage in found["outages"]]
    for group in found["obstacles"]:
        first = group["hosts"][0]
        lines.append(("Hosts", f"that {group['text']}: {group['count']:,} ({first['name']}: {first['detail']})"))
    if found["refusal"]:
        lines.append(("Cannot apply", found["refusal"]))
    elif found["never_starts"]:
        lines.append(("To change it", f"depalmactl set {found['job']} --help"))
    elif found["what_if"] and found["waiting"]:
        lines.append(("To apply it", f"give the same options to `depalmactl set {found['job']}`"))
    return lines


def _start(found: WhyWaitingJson) -> str:
    """Returns when a waiting job is expected to start, and what the masters base that forecast on."""
    if found["starting"]:
        return f"{count(found['starting'], 'task')} at once"
    when = f"about {moment(found['starts_about'])}" if found["starts_about"] else "unknown"
    return f"{when} ({found['forecast']})"


def _explain(session: CliSession, job: int | str, index: int | None = None) -> None:
    """Prints the masters' explanation of why a job, or its task `index`, waits, ran where it ran, or ended."""
    answer = session.run(job_routes.explanation(job, index))
    if session.structured:
        show_value(session, answer, [], key="lines")
    else:
        for line in answer["lines"]:
            click.echo(clean(line))
