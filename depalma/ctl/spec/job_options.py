"""From the options of `submit`, `map` and `run` to the job specification that goes to the cluster."""

from __future__ import annotations

import base64
import os
import posixpath
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import click

from depalma.client import submit_directory
from depalma.client.job_inputs import split_inputs
from depalma.client.login import login_name
from depalma.ctl.option_values import (
    ALL,
    DURATION,
    GPUS,
    SIZE,
    Number,
    Parsed,
    Whole,
    parse_counts,
    parse_env,
    parse_gang,
)
from depalma.ctl.session import FORMATS, CliSession
from depalma.ctl.spec import dependency_options, long_job_options, mail_options, project_options
from depalma.ctl.spec.alternative_options import parse_alternatives
from depalma.ctl.time_options import MOMENT
from depalma.files import whole_files
from depalma.model.arrays import MAX_HOSTS, Array, on_hosts, parse_array
from depalma.model.jobs import Project
from depalma.model.nesting import JOB_USER, parent_variables
from depalma.model.quantities import parse_size_range

F = TypeVar("F", bound=Callable[..., Any])


def _parse_array(text: str) -> Array:
    array = parse_array(text)
    if "%" in text and not array.max_running:
        raise ValueError(f"{text!r}: the number of tasks at once, after the %, must be at least 1")
    return array


_COMMON = (
    click.option("--name", metavar="NAME", help="A name for the job (default: the name of the program)."),
    click.option("--tag", "tags", multiple=True, metavar="TAG", help="A tag to find the job by. May be repeated."),
    click.option("--priority", type=int, metavar="N", help="Jobs with a higher number start first (default: 0)."),
    click.option("--group", metavar="GROUP", help="Run only on hosts of this group."),
    click.option("--on-host", metavar="HOST", help="Run only on this host."),
    click.option("--cpus", type=Number(0, min_open=True), metavar="N", help="CPUs for each task (default: 1)."),
    click.option(
        "--memory",
        type=Parsed("size", parse_size_range),
        metavar="SIZE[..MAX]",
        help="Memory for each task, such as 500M or 2G. A task that uses more is killed. "
        "With 4G..32G it then runs again with twice as much, up to 32G.",
    ),
    click.option("--gpus", type=GPUS, metavar="N", help="GPUs for each task. With 0.5, two tasks share one GPU."),
    click.option(
        "--gpu-memory",
        type=SIZE,
        help="Take this much of a shared GPU, such as 20G. With --gpus: whole GPUs of at least this size.",
    ),
    click.option("--gpu-model", metavar="MODEL", help="Use only GPUs of this model, such as a100 or a100,h100."),
    click.option(
        "--idle-gpu",
        type=DURATION,
        metavar="TIME",
        help="Warn and end a task that leaves its GPUs unused for this long.",
    ),
    click.option(
        "--resource",
        "resources",
        multiple=True,
        metavar="NAME=N",
        callback=parse_counts,
        help="Countable resources that a task needs, such as licences. May be repeated.",
    ),
    click.option(
        "--label",
        "labels",
        multiple=True,
        metavar="RULE",
        help="Run only on hosts whose labels match: K=V, K!=V, 'K in A,B', K, 'K>N', 'K<N'. May be repeated.",
    ),
    click.option("--prefer", multiple=True, metavar="RULE", help="Prefer hosts whose labels match. May be repeated."),
    click.option(
        "--limit",
        "limits",
        multiple=True,
        metavar="TAG=N",
        callback=parse_counts,
        help="Give the job this tag, and run at most N tasks with it at once in the cluster. May be repeated.",
    ),
    click.option(
        "--or",
        "alternatives",
        multiple=True,
        metavar="NAME=VALUE,…",
        callback=parse_alternatives,
        help="Other resources that a task can also run with, such as cpus=16,memory=8G. May be repeated.",
    ),
    click.option("--preempt", is_flag=True, help="Stop tasks of lower priority to make room. They run again later."),
    click.option("--pack", is_flag=True, help="Fill one host after the other, instead of spreading tasks."),
    click.option("--cpu-time", type=DURATION, metavar="TIME", help="The CPU time that a task may use, such as 15m."),
    click.option("--max-processes", type=Whole(1), metavar="N", help="How many processes a task may have at once."),
    click.option("--max-files", type=Whole(16), metavar="N", help="How many files each process may have open."),
    click.option("--max-output", type=SIZE, metavar="SIZE", help="How much a task may write to stdout and stderr."),
    click.option("--scratch", type=SIZE, metavar="SIZE", help="Disk space that a task's scratch directory may use."),
    click.option(
        "--input",
        "inputs",
        multiple=True,
        metavar="PATH[=NAME]",
        help="A file or directory to put into the scratch directory first. job:42 waits for that job, and brings its "
        "output files. May be repeated.",
    ),
    click.option(
        "--data",
        multiple=True,
        metavar="NAME",
        help="A data set, which tasks find as the read-only directory NAME. May be repeated.",
    ),
    click.option(
        "--output",
        "outputs",
        multiple=True,
        metavar="GLOB",
        help="Keep these files when a task ends. Get them with `result --output`. May be repeated.",
    ),
    click.option(
        "--stdin", metavar="FILE", help="Each task reads this local file on stdin. With -, it reads your stdin."
    ),
    click.option("--retries", type=Whole(0), metavar="N", help="Run a failed task again up to N times (default: 0)."),
    click.option(
        "--backoff",
        type=DURATION,
        metavar="TIME",
        help="Wait this long before a retry. The wait doubles each time, up to an hour (default: 0).",
    ),
    click.option(
        "--retry-exit-code",
        "retry_exit_codes",
        multiple=True,
        type=Whole(1, 255),
        metavar="CODE",
        help="Retry only after this exit code. Signal n counts as 128+n. May be repeated.",
    ),
    click.option(
        "--timeout-retries",
        type=Whole(0),
        metavar="N",
        help="Retry up to N times after a timeout (default: it counts among --retries).",
    ),
    click.option(
        "--lost-retries",
        type=Whole(0),
        metavar="N",
        help="Retry up to N times when the host is lost (default: no limit).",
    ),
    click.option(
        "--at",
        "start_at",
        type=MOMENT,
        metavar="TIME",
        help="Do not start before this time, such as 03:00, +2h or 2026-11-27T03:00.",
    ),
    click.option(
        "--start-within", type=DURATION, metavar="TIME", help="Cancel the job if it has not started within this time."
    ),
    click.option(
        "--task-start-within",
        type=DURATION,
        metavar="TIME",
        help="Cancel each task that has not got a host within this time.",
    ),
    click.option(
        "--timeout",
        "time_limit",
        type=DURATION,
        metavar="TIME",
        help="The time limit of each task, such as 90s, 15m or 2d (default: none).",
    ),
    click.option(
        "--grace",
        type=DURATION,
        metavar="TIME",
        help="Time between SIGTERM and SIGKILL when a task is stopped (default: 5s).",
    ),
    click.option(
        "--env",
        multiple=True,
        metavar="K=V",
        help="Set an environment variable. Without =V, it gets your value. May be repeated.",
    ),
    click.option(
        "--cwd",
        metavar="DIR",
        help="Run in this directory of the host. By default, a script or ./program runs in the current directory "
        "if the host shares it, and all else in a scratch directory.",
    ),
    click.option(
        "--in-scratch", is_flag=True, help="Run a script in a scratch directory, even if the host shares yours."
    ),
    click.option(
        "--idle",
        type=DURATION,
        metavar="TIME",
        help="Cancel a task, after a warning, that has had no input and has used no CPU or GPU for this long.",
    ),
    click.option(
        "--port",
        "ports",
        multiple=True,
        metavar="NAME",
        help="Give each task a free port, as {port} in its command and in $DEPALMA_PORT_NAME. "
        "Reach it with `forward`. May be repeated.",
    ),
    *project_options.OPTIONS,
    *long_job_options.OPTIONS,
    *mail_options.OPTIONS,
    click.option("--user", metavar="USER", help="The user that the job belongs to (default: your login name)."),
    click.option("--not-restartable", is_flag=True, help="Do not run a task again if its host is lost."),
    click.option(
        "--code-index", type=Whole(0), metavar="N", help="Use this version of the code log (default: the newest)."
    ),
)
_FILES = (
    click.option(
        "--stdout",
        metavar="FILE",
        help="Write stdout to this file on the host. %j is the job, %t the task, %a the attempt.",
    ),
    click.option("--stderr", metavar="FILE", help="Write stderr to this file on the host."),
)
_HOLD = click.option("--hold", is_flag=True, help="Do not start the job until you `release` it.")
_ARRAY = click.option(
    "--array",
    type=Parsed("array", _parse_array),
    metavar="INDICES",
    help="Run a task for each index, such as 0-99 or 1,3,7-9. It is in $DEPALMA_TASK_INDEX. "
    "With 0-99%10, ten run at once.",
)
_GANG = click.option(
    "--gang",
    is_flag=False,
    flag_value=ALL,
    metavar="[N]",
    callback=parse_gang,
    help="Start N tasks together or none of them (default: all tasks of the job).",
)
_HOSTS = click.option(
    "--hosts",
    type=Whole(1, MAX_HOSTS),
    metavar="N",
    help="Run it on N hosts at once, with one task on each. They get each other's addresses, also for torchrun.",
)
_MAX_RUNNING = click.option(
    "-j", "--max-running", "--jobs", type=Whole(0), metavar="N", help="Run at most N tasks at once (default: no limit)."
)

#: How the help of every command that submits is divided.
OPTION_GROUPS = {
    "Common options": (
        "--project", "--cpus", "--memory", "--gpus", "--timeout", "--name", "--array", "--max-running", "--wait",
        "--like", "--dry-run", "--tty", "--detach", "--pass-stdin", "--port",
    ),
    "GPUs": ("--gpu-memory", "--gpu-model", "--idle-gpu"),
    "Packages and variables": ("--with", "--python", "--no-project", "--env", "--code-index"),
    "Files": ("--input", "--output", "--data", "--cwd", "--in-scratch", "--stdin", "--stdout", "--stderr"),
    "Where it runs": (
        "--hosts", "--group", "--on-host", "--label", "--prefer", "--resource", "--or", "--gang", "--pack",
    ),
    "When it starts": (
        "--after", "--after-each", "--file", "--at", "--hold", "--priority", "--preempt", "--limit", "--start-within",
        "--task-start-within",
    ),
    "Retries": (
        "--retries", "--backoff", "--retry-exit-code", "--timeout-retries", "--lost-retries", "--not-restartable",
    ),
    "Long jobs": (
        "--checkpoint", "--checkpoint-every", "--checkpoint-exit-code", "--signal", "--resume-on-timeout", "--survive",
        "--grace",
    ),
    "Limits of a task": ("--idle", "--cpu-time", "--scratch", "--max-output", "--max-processes", "--max-files"),
}  # fmt: skip


def spec_options(
    *, files: bool = False, hold: bool = False, array: bool = False, max_running: bool = False, hosts: bool = False
) -> Callable[[F], F]:
    """Returns the decorator that adds the options that describe a job."""
    wanted = [*_COMMON, *dependency_options.OPTIONS, *_FILES] if files else [*_COMMON, *dependency_options.OPTIONS]
    wanted += [_HOLD] * hold + [_ARRAY, _GANG] * array + [_MAX_RUNNING, _GANG] * max_running + [_HOSTS] * hosts

    def decorate(function: F) -> F:
        for option in reversed(wanted):
            function = option(function)
        return function

    return decorate


def build_spec(
    argv: Sequence[str],
    options: dict[str, Any],
    *,
    default_name: str,
    script: bool = False,
    project: Project | None = None,
) -> dict[str, Any]:
    """Returns the specification of a command job as the API takes it, with the given options only.

    Errors: click.UsageError.
    """
    try:
        env = parse_env(options.get("env") or ())
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="'--env'") from error
    array: Array | None = options.get("array")
    if options.get("hosts"):
        array = _on_hosts(array, options["hosts"])
    cwd = options.get("cwd")
    if cwd and options.get("in_scratch"):
        raise click.UsageError("give --cwd or --in-scratch, not both")
    has_directory = any(options.get(name) for name in ("cwd", "in_scratch", "inputs", "data", "outputs", "scratch"))
    has_snapshot = project is not None and project.source is not None
    if not (has_directory or has_snapshot) and (script or submit_directory.is_program_here(argv)):
        if options.get("checkpoint"):
            click.echo(long_job_options.RUNS_IN_SCRATCH, err=True)
        else:
            env |= submit_directory.variables()
    env |= mail_options.mail_variables(options)
    spec = {
        "kind": "command",
        "argv": list(argv),
        "name": options.get("name") or default_name[:200],
        "user": options.get("user") or os.environ.get(JOB_USER, login_name()),
        "tags": list(options.get("tags") or ()),
        "priority": options.get("priority"),
        "group": options.get("group"),
        "on_host": options.get("on_host"),
        "cpus": options.get("cpus"),
        "retries": options.get("retries"),
        "timeout_s": options.get("time_limit"),
        "grace_s": options.get("grace"),
        "backoff_s": options.get("backoff"),
        "retry_exit_codes": list(options.get("retry_exit_codes") or ()),
        "timeout_retries": options.get("timeout_retries"),
        "lost_retries": options.get("lost_retries"),
        "start_at": options.get("start_at"),
        "start_within_s": options.get("start_within"),
        "task_start_within_s": options.get("task_start_within"),
        "env": env | parent_variables(os.environ),
        "cpu_time_s": options.get("cpu_time"),
        "max_processes": options.get("max_processes"),
        "max_files": options.get("max_files"),
        "max_output_bytes": options.get("max_output"),
        "scratch_bytes": options.get("scratch"),
        "data": [{"name": name} for name in dict.fromkeys(options.get("data") or ())],
        "outputs": [checked_output(glob) for glob in options.get("outputs") or ()],
        "idle_s": options.get("idle"),
        "ports": list(dict.fromkeys(options.get("ports") or ())),
        "cwd": _absolute(os.path.expanduser(cwd)) if cwd else None,
        "restartable": False if options.get("not_restartable") else None,
        "hold": options.get("hold") or None,
        "code_index": options.get("code_index"),
        "max_running": options.get("max_running"),
        "gpus": options.get("gpus"),
        "gpu_memory_bytes": options.get("gpu_memory"),
        "gpu_model": options.get("gpu_model"),
        "idle_gpu_s": options.get("idle_gpu"),
        "resources": options.get("resources") or None,
        "alternatives": list(options.get("alternatives") or ()),
        "labels": list(options.get("labels") or ()),
        "prefer": list(options.get("prefer") or ()),
        "limits": options.get("limits") or None,
        "preempt": options.get("preempt") or None,
        "pack": options.get("pack") or None,
        "gang": options.get("gang") or options.get("hosts"),
        "hosts": options.get("hosts"),
        "stdout": _file(options.get("stdout"), cwd),
        "stderr": _file(options.get("stderr"), cwd),
        **long_job_options.spec_fields(options),
    }
    if array is not None:
        spec |= {"count": array.tasks, "first_index": array.first, "max_running": array.max_running or None}
        spec["indices"] = list(array.indices)
    spec |= project_options.spec_fields(project, spec)
    return {name: value for name, value in spec.items() if value not in (None, [], {})}


def _on_hosts(array: Array | None, hosts: int) -> Array:
    try:
        return on_hosts(array or Array(), hosts)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="'--array'") from error


def checked_output(text: str) -> str:
    """Returns the value of an --output that names files. Errors: click.BadParameter for a word that names a format."""
    if text in FORMATS:
        raise click.BadParameter(
            f"here it names files; the format is -o {text} (for a file of that name: [{text[0]}]{text[1:]})",
            param_hint="'--output'",
        )
    return text


def stage_files(session: CliSession, options: dict[str, Any], spec: dict[str, Any]) -> None:
    """Uploads the local files that a job needs, and names them in its specification. Errors: click.BadParameter."""
    stdin = _stdin(options.get("stdin"))  # before anything is sent
    paths = split_inputs(options["inputs"]).paths
    if paths:
        _stage_inputs(session, paths, spec)
    if stdin:
        spec["stdin"] = stored(session, stdin)


def _stdin(name: str | None) -> bytes:
    try:
        return b"" if name is None else whole_files.read_or_stdin(name, whole_files.STDIN_BYTES)
    except OSError as error:
        raise click.BadParameter(f"{name}: {error.strerror}", param_hint="'--stdin'") from error


def stored(session: CliSession, data: bytes) -> dict[str, Any]:
    """Returns the bytes as the API takes them, after large ones were uploaded."""
    import hashlib  # loads OpenSSL, which a plain command does not need

    from depalma.model import INLINE_LIMIT_BYTES

    if len(data) <= INLINE_LIMIT_BYTES:
        return {"inline": base64.b64encode(data).decode(), "size_bytes": len(data)}
    digest = hashlib.sha256(data).hexdigest()
    session.put_blob(digest, data)
    return {"digest": digest, "size_bytes": len(data)}


def payload_of(session: CliSession, arguments: Sequence[str]) -> dict[str, Any]:
    """Returns the packed arguments as the API takes them; many are uploaded first."""
    from depalma import items

    return stored(session, items.pack([argument.encode("utf-8", "surrogateescape") for argument in arguments]))


def _stage_inputs(session: CliSession, paths: Sequence[str | os.PathLike[str]], spec: dict[str, Any]) -> None:
    from depalma.archive import ArchiveError
    from depalma.client.task_archives import pack_inputs, upload_inputs

    progress = False if session.quiet else None
    try:
        packed = pack_inputs(paths, progress)
    except (ArchiveError, OSError) as error:
        raise click.BadParameter(str(error), param_hint="'--input'") from error
    archive = session.run(upload_inputs(packed, progress))
    spec["inputs"] = {"digest": archive.digest, "size_bytes": archive.size_bytes}


def _file(name: str | None, cwd: str | None) -> str | None:
    """Returns the absolute name: on the host, the scratch directory it would be relative to is soon gone."""
    if not name:
        return None
    return _absolute(posixpath.join(os.path.expanduser(cwd or "."), os.path.expanduser(name)))


def _absolute(path: str) -> str:
    """A path from `/` is the host's: Windows would put a drive before it."""
    return posixpath.normpath(path) if path.startswith("/") else os.path.abspath(path)
