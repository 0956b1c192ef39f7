"""`forward`: brings the ports of a task to this machine."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import AbstractContextManager, closing, nullcontext
from typing import TYPE_CHECKING, Any

import click

from depalma.ctl import ids
from depalma.ctl.command import command
from depalma.ctl.interruptions import signals_raise
from depalma.ctl.session import CliSession
from depalma.model.attempts.ports import HIGHEST_PORT, port_number
from depalma.model.submission.job_names import is_job_name

if TYPE_CHECKING:
    from depalma.client.forwarding.target import Target
    from depalma.model.api.views import ExecGranted


@command(
    "forward",
    examples=(
        "depalmactl forward 42                     # all ports of job 42",
        "depalmactl forward 42.7 web",
        "depalmactl forward llm 8000:api           # your job named llm, on port 8000 here",
        "depalmactl forward 42 6006                # a server that chose its own number",
        "depalmactl exec 42 -- tensorboard --logdir runs --port 6006  # start that one",
        "depalmactl set 42 --share ann             # let ann reach the ports of its --port",
    ),
)
@click.argument("job", metavar="JOB[.TASK]|NAME", shell_complete=ids.JOB.shell_complete)
@click.argument("port", default="", metavar="[[LOCAL:]PORT]")
@click.pass_obj
def forward(session: CliSession, job: str, port: str) -> None:
    """Reach a server in a job from this machine, and print its URL once it answers.

    PORT is a name that the job got by --port, or a number. LOCAL is the port on 127.0.0.1 (default: any free one).
    The URL stays the same if the task moves or the leader changes. With the NAME of a job of yours, it also
    leads to your next job with that name. Ctrl-C stops forwarding, and the job goes on.

    Other users of this machine can connect to the URL, and everybody on the job's host can connect to the port itself.
    So give the server a password.
    """
    from depalma.client.forwarding.forwarder import Forwarder, LocalPort
    from depalma.ctl.forwarding import Narrator, wait_for_end
    from depalma.ctl.render.output import print_document

    def announce(local: LocalPort, task: ExecGranted) -> None:
        if session.structured:
            print_document(session, {"port": local.remote, "url": local.url, "task": task.task, "host": task.host})
        else:
            session.narrate(f"port {local.remote} of task {task.task} on {task.host} (Ctrl-C stops forwarding):")
            click.echo(local.url)

    local_number, remote = _parse_port(port)
    target = target_of(session, job)
    ports = [LocalPort(name, local_number) for name in session.run(target.ports(remote))]
    narrator = Narrator(session, announce, watches_job=False)
    with signals_raise(), closing(Forwarder(session.connections, target, ports, narrator)) as forwarder:
        wait_for_end(forwarder)
        forwarder.ended.result()


def forwarded_ports(
    session: CliSession, job: int, spec: Mapping[str, Any], *, in_terminal: bool = False
) -> AbstractContextManager[None]:
    """Returns a context manager that forwards the `--port` ports of the job that `run` shows, if it has any."""
    if not spec.get("ports"):
        return nullcontext()
    from depalma.ctl.forwarding import beside_job  # It loads aiohttp, which would double the time of a short run.

    return beside_job(session, job, spec["ports"], in_terminal=in_terminal)


def _parse_port(text: str) -> tuple[int, str]:
    """Reads `[LOCAL:]PORT` as the local number, or 0 for any, and the port in the task. Errors: click.UsageError."""
    local, colon, remote = text.rpartition(":")
    if (colon and not (port_number(local) and remote)) or (remote.isdigit() and not port_number(remote)):
        raise click.UsageError(
            f"{text!r} is not a port (such as web, 6006 or 8000:web; numbers go up to {HIGHEST_PORT})"
        )
    return port_number(local) or 0, remote


def target_of(session: CliSession, text: str) -> Target:
    """Returns the job and task that `42`, `42.7`, `last` or a name means.

    A name is kept as a name, so that forwarding can follow it to the user's next job of that name.
    """
    from depalma.client.forwarding.target import Target
    from depalma.client.jobs.named_jobs import find_task

    if not re.fullmatch(r"(last|[0-9]*)(\.[0-9]+)?", text):
        if not re.search(r"\.[0-9]+$", text) or not is_job_name(text):
            return Target(text)
        _, index = session.run(find_task(text))
        return Target(text if index is None else text.rpartition(".")[0], index)
    job, task = ids.TARGET.convert(text, None, click.get_current_context())
    return Target(ids.job_id(session, job), task)


def task_of(session: CliSession, text: str) -> tuple[int, int | None]:
    """Returns the id of the job that `42`, `42.7`, `last` or a name means now, and the task if the text names one."""
    from depalma.client.forwarding.target import id_of_name

    job, task = target_of(session, text)
    return job if isinstance(job, int) else session.run(id_of_name(job)), task
