"""`run`: runs a command on the cluster as if it were local."""

from __future__ import annotations

import io
import sys
import threading
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from depalma.client.output.task_output import INCOMPLETE
from depalma.client.routes import job_output, jobs
from depalma.client.routes import jobs as job_routes
from depalma.ctl import failures
from depalma.ctl.command import PASS_THROUGH, command
from depalma.ctl.commands.sessions.forward import forwarded_ports
from depalma.ctl.follow_output import follow_task
from depalma.ctl.interactive import attend_terminal, run_interactive, submit_detached, wants_terminal, with_terminal
from depalma.ctl.interruptions import attending
from depalma.ctl.render.computed_anew import findings
from depalma.ctl.render.failed_tasks import failure_report
from depalma.ctl.render.job_ending import cause, ending, exit_code
from depalma.ctl.render.text_format import clean
from depalma.ctl.render.working_directories import tell_directories
from depalma.ctl.session import CliSession
from depalma.ctl.spec.command_words import job_spec, read_command
from depalma.ctl.spec.flags import OPTION_GROUPS, main_spec_options, spec_options
from depalma.ctl.spec.post_job import post_job
from depalma.ctl.spec.similar_job import LIKE, Earlier, changes_of, find_earlier, post_copy
from depalma.ctl.standard_streams import is_input_redirected, unbuffered
from depalma.ctl.waiting import WaitingNotice
from depalma.errors import DepalmaError
from depalma.model.software.images import IMAGE_COMMAND
from depalma.model.task_states import FINAL_STATES

if TYPE_CHECKING:
    from depalma.client.routes.json_types import AskedJson, JobViewJson

_MAIN_OPTIONS = main_spec_options(
    "--data", "--input", "--output", "--checkpoint", "--port", "--after", "--like", "--detach"
)
del _MAIN_OPTIONS["--cpus"]  # The screen is full, and the first example shows this one.

#: A job that ends within this time needs no threads and no further connections.
_AT_ONCE_S = 0.05
#: This much fits into any pipe's buffer, so writing one stream cannot block while the reader waits for the other.
_SHORT_BYTES = 4096
#: How often to check whether the reader of our output is gone.
_SLICE_S = 1.0


@command(
    "run",
    context_settings=PASS_THROUGH,
    option_groups=OPTION_GROUPS,
    main_options=_MAIN_OPTIONS,
    examples=(
        "depalmactl run --cpus 2 --name hello -- echo hello",
        "depalmactl run --project . -- python train.py",
        "depalmactl run --cwd . --cpus 2 --timeout 10m -- make -j2 test",
        "depalmactl run --gpus 1 -- bash",
        "depalmactl run --port web -- tensorboard --logdir runs --port {port}",
        "depalmactl run --gpus 1 --detach --idle 2h -- bash",
        "depalmactl run --on-host h1 -- hostname",
        "depalmactl run 'ls | wc -l' > count.txt",
        "zcat words.gz | depalmactl run -i -- sort",
    ),
)
@spec_options("run")
@click.option(
    "-t/-T",
    "--tty/--no-tty",
    default=None,
    help="Connect the command to this terminal, or do not (default: only for a shell such as bash).",
)
@click.option(
    "--detach",
    is_flag=True,
    help="Give the command a terminal on its host, print the job's id, and return. `attach` leads there.",
)
@click.option(
    "-i", "--pass-stdin", "passes_stdin", is_flag=True, help="Send your stdin. Otherwise a read fails the job."
)
@LIKE
@click.argument("words", nargs=-1, metavar="-- CMD ARG… | SCRIPT ARG…", type=click.UNPROCESSED)
@click.pass_context
def run(
    ctx: click.Context, /, words: tuple[str, ...], tty: bool | None, detach: bool, passes_stdin: bool, **options: Any
) -> None:
    """Run a command or a script on the cluster, and show its output here.

    Ctrl-C cancels the job. If the terminal closes, the job goes on. Ports of --port are forwarded meanwhile.

    A shell, or a command with --tty, reconnects by itself and ends with this terminal. To leave it running, press Enter
    and type ~d.

    It exits with the job's exit code, with 128+n if signal n ended the job, and with 125 if Depalma itself failed.
    """
    session: CliSession = ctx.obj
    session.passes_job_code = True
    if not (words or options["image"] or options["entrypoint"]) and options["like"] is None:
        if detach:
            raise click.UsageError("--detach needs a command; for a shell, add: -- bash")
        raise click.MissingParameter(ctx=ctx, param=next(one for one in ctx.command.params if one.name == "words"))
    earlier = None if options["like"] is None else _job_to_repeat(session, options["like"])
    if earlier is None:
        words = words or (IMAGE_COMMAND,)
    if detach and (tty is False or passes_stdin or options["stdin"]):
        raise click.UsageError("with --detach, the command reads its terminal: leave out --no-tty, -i and --stdin")
    if tty and not detach and (options["stdin"] or session.structured):
        raise click.UsageError("with --tty, input and output are the terminal's: leave out --stdin and -o")
    if passes_stdin and options["stdin"] not in (None, "-"):
        raise click.UsageError("give -i or --stdin FILE, not both")
    if tty is None:
        had_terminal = bool(earlier and (earlier.job["asked"] or {}).get("terminal")) and sys.stdin.isatty()
        tty = (wants_terminal(words) if words else had_terminal) and not (options["stdin"] or session.structured)
    if passes_stdin and not tty:
        ctx.params["stdin"] = "-"
    if earlier is None:
        _run_new(ctx, words, tty=tty, detach=detach)
    else:
        _run_copy(ctx, earlier, words, tty=tty, detach=detach)


def _job_to_repeat(session: CliSession, like: str) -> Earlier:
    """Returns the earlier job or task that `run --like` repeats.

    `run` shows the output of one task, so it accepts only a single task or a job with one task on each of its
    `--hosts`.

    Errors: click.UsageError.
    """
    earlier = find_earlier(session, like)
    job, asked = earlier.job["id"], earlier.job["asked"] or {}
    if earlier.task_count <= (asked.get("hosts") or 1):
        return earlier
    if earlier.task is not None:
        raise click.UsageError(f"that task is in a gang; use: depalmactl submit --like {job}.{earlier.task} --wait")
    one = f"--like {job}.{asked.get('first_index', 0)} repeats one"
    raise click.UsageError(f"job {job} has several tasks; use: depalmactl submit --like {job} --wait ({one})")


def _run_new(ctx: click.Context, words: tuple[str, ...], *, tty: bool, detach: bool) -> None:
    """Submits a new job, and leaves it detached, or shows its output or terminal and exits with its code."""
    session: CliSession = ctx.obj
    spec = job_spec(ctx, read_command(ctx, words))
    if detach:
        _announce_detached(session, submit_detached(session, spec), spec)
    elif not tty:
        spec |= _withheld_input(ctx, spec)
        _follow(ctx, post_job(session, spec), spec)
    elif spec.get("hosts", 0) > 1:
        raise click.UsageError("a terminal is on one host: leave out --hosts, or submit the job and use `exec`")
    else:
        sys.exit(run_interactive(session, spec))


def _run_copy(ctx: click.Context, earlier: Earlier, words: tuple[str, ...], *, tty: bool, detach: bool) -> None:
    """Submits a copy of an earlier job for `run --like`, changed by the options and the command that were given.

    The copy is then left detached, or its terminal or its output is shown, and the process exits with its code.
    """
    session: CliSession = ctx.obj
    given = read_command(ctx, words) if words else None
    # Files for the output would leave nothing to show here.
    changes = changes_of(ctx, earlier.job, given, upload=True) | {"terminal": "", "stdout": "", "stderr": ""}
    changes.setdefault("ports", _asked(earlier.job)["ports"])
    if detach or tty:
        changes = with_terminal(changes, "detached" if detach else "attached")
    else:
        changes |= {"unreadable_stdin": False} | _withheld_input(ctx, changes)
    job = post_copy(session, earlier, changes)
    if detach:
        _announce_detached(session, job, changes)
    elif tty:
        sys.exit(attend_terminal(session, job, changes))
    else:
        _follow(ctx, job, changes, _asked(session.run(jobs.job(job)))["first_index"])


def _withheld_input(ctx: click.Context, spec: dict[str, Any]) -> dict[str, Any]:
    """Returns the fields which keep a job from taking an input that is not sent for an empty one.

    The input is not read unasked: loops such as `while read x; do depalmactl run …; done < list` rely on that.
    """
    if ctx.params["stdin"] or spec.get("stdin") or not is_input_redirected():
        return {}
    return {"stdin": None, "unreadable_stdin": True}


def _asked(view: JobViewJson) -> AskedJson:
    """Returns the settings with which a job was submitted. `changes_of` has already failed if the view lacks them."""
    assert view["asked"] is not None
    return view["asked"]


def _follow(ctx: click.Context, job: int, spec: dict[str, Any], task: int = 0) -> None:
    """Shows a job's output and forwards its ports until it ends, and then exits with its code."""
    session: CliSession = ctx.obj
    with attending(session, job), forwarded_ports(session, job, spec):
        code = attend(session, job, task, explains_members=True)
    sys.exit(code)


def _announce_detached(session: CliSession, job: int, spec: dict[str, Any]) -> None:
    """Prints the id of a job of `run --detach`, and the subcommands that reach its terminal and its ports."""
    from depalma.ctl.render.output import show_value

    if session.structured:
        show_value(session, {"id": job}, [], key="id")
    else:
        click.echo(job)
        session.narrate(f"to get there: depalmactl attach {job}")
        if spec.get("ports"):
            session.narrate(f"to reach its ports: depalmactl forward {job}")


def attend(session: CliSession, job: int, task: int = 0, *, explains_members: bool = False) -> int:
    """Copies a task's output until the job is over, and returns the job's exit code.

    With a structured format, the output is collected and printed as part of one value at the end. With
    `explains_members`, the failure of another task, whose output was not shown, is reported as by `wait`.
    Errors: Failure if the job has succeeded, but its output has a gap.
    """
    sinks = [unbuffered(sys.stdout), unbuffered(sys.stderr)]
    if session.structured:
        sinks = [io.BytesIO(), io.BytesIO()]
    view, gaps = copy_until_final(session, job, dict(zip(("stdout", "stderr"), sinks, strict=True)), task)
    tell_directories(session, view)
    failure = view["failure"]
    if session.structured:
        from depalma.ctl.render.output import show_value

        texts = [sink.getvalue().decode("utf-8", "replace") for sink in sinks if isinstance(sink, io.BytesIO)]
        show_value(session, {**view, "stdout": texts[0], "stderr": texts[1]}, [], key="id")
    elif explains_members and failure and failure["task"] != f"{job}.{task}":
        session.narrate("\n".join([*failure_report(session, view), ending(view, with_reason=False)]))
    elif view["state"] != "succeeded" and view["reason"]:
        why = clean(f"{failure['cause']} (on {failure['host']})") if failure else cause(view)
        if failure and not failure["host"]:  # It never ran, so the installer's output has not been shown.
            why = "\n  ".join(map(clean, [failure["cause"], *(failure["stderr"] or "").splitlines()]))
        # If the cluster has failed the task, the program has not said why. So -q does not silence that error.
        if failure and (not failure["host"] or (failure["error_code"] and failure["state"] == "failed")):
            click.echo(f"job {job} {view['state']}: {why}", err=True)
        else:
            session.narrate(f"job {job} {view['state']}: {why}")
    elif view["tasks"]["reused"]:
        session.narrate(ending(view, with_reason=False))
    for line in findings(session, view):
        session.narrate(line)
    if gaps:
        incomplete = failures.Failure(clean("; ".join(gaps)), code=INCOMPLETE)
        if view["state"] == "succeeded":
            raise incomplete
        failures.report(incomplete, as_json=session.structured, passes_job_code=True)
    return exit_code(session, view)


def copy_until_final(
    session: CliSession, job: int, sinks: Mapping[str, BinaryIO], task: int = 0
) -> tuple[JobViewJson, list[str]]:
    """Copies a task's output to `sinks` until the job has ended, and returns its last view and the output's gaps.

    `sinks` has a file for each stream. Threads write to them, so they must come from `standard_streams.unbuffered`.
    Errors: OSError of a sink, DepalmaError.
    """
    view = session.run(job_routes.job_when_over(job, _AT_ONCE_S))
    if view["state"] in FINAL_STATES and _copy_if_short(session, f"{job}.{task}", sinks):
        return view, []
    pumps = [_Pump(session, f"{job}.{task}", stream, sink) for stream, sink in sinks.items()]
    for pump in pumps:
        pump.start()
    notice = WaitingNotice(session)
    while view["state"] not in FINAL_STATES:
        view = session.run(job_routes.job_when_over(job, _SLICE_S))
        notice.tell(view)
        if any(isinstance(pump.error, BrokenPipeError) for pump in pumps):
            raise BrokenPipeError
    gaps = []
    for pump in pumps:
        while pump.is_alive():
            pump.join(_SLICE_S)
        if isinstance(pump.error, DepalmaError):
            gaps.append(str(pump.error))
        elif pump.error is not None and not isinstance(pump.error, BrokenPipeError):
            raise pump.error
    return view, gaps


def _copy_if_short(session: CliSession, task: str, sinks: Mapping[str, BinaryIO]) -> bool:
    """Copies all output of an ended task without starting threads, and returns True.

    It copies nothing and returns False if the output is long, of several attempts, incomplete, or out of reach.
    """
    answers = []
    for stream in sinks:
        answer = session.run(job_output.logs(task, stream, limit=_SHORT_BYTES, raw=True))
        if (answer.headers.get("depalma-attempt"), answer.headers.get("depalma-ended")) != ("1", "true"):
            return False
        if "depalma-note" in answer.headers:
            return False
        answers.append(answer)
    for answer, sink in zip(answers, sinks.values(), strict=True):
        with suppress(BrokenPipeError):  # the job has ended: its exit code says more
            sink.write(answer.body)
    return True


class _Pump(threading.Thread):
    """A thread that copies one stream of a task, across retries. If it fails, it keeps the exception in `error`."""

    def __init__(self, session: CliSession, task: str, stream: str, sink: BinaryIO) -> None:
        super().__init__(name=f"pump-{stream}", daemon=True)
        self.stream = stream
        self.error: DepalmaError | OSError | None = None
        self._session = session
        self._task = task
        self._sink = sink

    def run(self) -> None:
        silent = self.stream != "stdout"  # or both pumps would print the same notes
        try:
            for chunk in follow_task(self._session, self._task, self.stream, from_the_first=True, silent=silent):
                self._sink.write(chunk.data)
        except (DepalmaError, OSError) as error:  # such as a full disk
            self.error = error
