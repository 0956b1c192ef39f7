"""What a user may ask for: each refusal names the field, what was given, and what is allowed. [pure]

A check returns None, or the refusal. Masters repeat on apply what clients checked before, because the log is the last
place where a bad value can be stopped.

Stored logs are judged again when they are replayed, so a released check that changes must keep its old rule for them
(upgrades/DESIGN.md).
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from itertools import pairwise

from msgspec.structs import replace

from depalma import items
from depalma.master.state.commands import LogCommandRejected
from depalma.master.state.handlers.pilots import pilots_problem
from depalma.master.state.printable_text import is_plain, shown
from depalma.master.state.queue.label_constraints import ALLOWED, rule_of
from depalma.master.state.queue.resource_requests import GPUS, MEMORY, gang_size
from depalma.model import MAX_TASKS, Dependency, JobSpec, Payload
from depalma.model.attempts.in_task import MAX_NAME_BYTES
from depalma.model.attempts.lost_variables import lost_variables_problem
from depalma.model.attempts.ports import MAX_GUESTS, unmet_rule
from depalma.model.attempts.signals import WARNING_SIGNALS, is_warning_signal
from depalma.model.data.data_sets import MAX_DATA_SETS_OF_JOB
from depalma.model.data.digests import is_digest
from depalma.model.data.each_file import giver_of
from depalma.model.data.hub import ADDRESS_FORMS, is_hub_address, readings_of, repository_of
from depalma.model.jobs import LATEST_AT, MAX_ALTERNATIVES, MAX_SURVIVE_S, OPTIONS, Alternative, DataVersion, wants_gpus
from depalma.model.machines import gpus as cards
from depalma.model.machines.gpu_fractions import parts_of
from depalma.model.output.progress import AXES
from depalma.model.output.reported_values import LOWEST
from depalma.model.software.images import IMAGE_COMMAND, image_problem
from depalma.model.submission.arrays import MAX_HOSTS, MAX_LISTED_INDICES
from depalma.model.submission.reuse import reuse_problem

MAX_REQUEST = 200
MAX_GLOBS = 100
MAX_RULES = 100
#: Each member of a gang is told the hosts of all, in one variable of its environment.
MAX_GANG = 1000
MAX_RESOURCES = 100
MAX_AFTER = 1000
MAX_AFTER_EACH = 8  #: a bit each, in one byte a task
#: Arguments that are not a blob; the commands of the log stay far below the size that PySyncObj cuts in pieces.
MAX_INLINE_BYTES = 65_536
_MAX_TEXT_BYTES = 131_072
#: A refusal names the first wrong field, so these ranges are checked in the order in which they were released.
_RELEASED_ORDER = (
    "priority", "memory_bytes", "max_running", "cpu_time_s", "max_processes", "max_output_bytes", "scratch_bytes",
    "retries", "timeout_retries", "lost_retries", "backoff_s", "start_at", "start_within_s", "task_start_within_s",
    "timeout_s", "grace_s", "checkpoint_exit_code", "idle_s", "checkpoint_every_s", "warn_before_s",
    "resume_on_timeout", "memory_max_bytes", "first_index", "count",
)  # fmt: skip
_RANGES = {option.field: (option.default, *option.range) for option in OPTIONS.values() if option.range}
_OTHER_RANGES = [field for field in _RANGES if field not in _RELEASED_ORDER]

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_CODE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,99}")
_DIGEST = re.compile(r"[0-9a-f]{64}")
#: What a resource cannot be called: it is counted already.
_RESERVED = frozenset({MEMORY, GPUS, "memory", "gpu", "slots", "cpus"})
_PYTHON = re.compile(r"3\.[0-9]{1,3}")
#: The last spec that passed, without its pickles: calls in a row differ in these alone.
_last_good: list[JobSpec] = []

#: So many tasks can get the checkpoints of another job in one step.
MAX_INHERITING_TASKS = 10_000


def bad_field(field: str, given: object, allowed: str) -> LogCommandRejected:
    """Returns the refusal of a field's value."""
    text = shown(given)
    return LogCommandRejected(
        "bad_field", f"{field}: {text if len(text) <= 80 else text[:77] + '...'} given; allowed: {allowed}"
    )


def name_problem(field: str, name: str) -> LogCommandRejected | None:
    """Refuses what cannot name a host, a group or code."""
    if _NAME.fullmatch(name):
        return None
    return bad_field(field, name, "letters, digits, '.', '_', '-', at most 63, no leading sign")


def code_name_problem(field: str, name: str) -> LogCommandRejected | None:
    """Refuses what cannot be the name of a file or directory of code."""
    if _CODE_NAME.fullmatch(name):
        return None
    return bad_field(field, name, "letters, digits, '.', '_', '-', at most 100, no leading '.' or '-'")


def bad_digest(field: str, digest: str) -> LogCommandRejected | None:
    """Refuses what is no SHA-256 in lower-case hex."""
    return None if _DIGEST.fullmatch(digest) else bad_field(field, digest, "64 lower-case hex digits")


def range_problem(field: str, value: float, low: float, high: float) -> LogCommandRejected | None:
    """Refuses a number outside low..high (both allowed), and what is no number."""
    return None if low <= value <= high else bad_field(field, value, f"{low} to {high}")


def resources_problem(resources: Mapping[str, int]) -> LogCommandRejected | None:
    """Refuses counted resources with a reserved or invalid name or an amount out of range, and too many of them."""
    for name, number in resources.items():
        if name in _RESERVED:
            return bad_field("resources", name, "names other than those of what is counted anyway")
        if wrong := name_problem("resources", name) or range_problem(f"resources.{name}", number, 0, 1 << 50):
            return wrong
    if len(resources) > MAX_RESOURCES:
        return bad_field("resources", f"{len(resources)} names", f"at most {MAX_RESOURCES}")
    return None


def common_problem(at: float, request: str) -> LogCommandRejected | None:
    """Refuses a log command whose time is out of range, or whose request id is too long to be kept."""
    if not 0 <= at <= LATEST_AT:
        return bad_field("at", at, "seconds since the epoch, before the year 10000")
    return None if len(request) <= MAX_REQUEST else bad_field("request", request, f"at most {MAX_REQUEST} characters")


def payload_problem(field: str, payload: Payload) -> LogCommandRejected | None:
    """Refuses a payload that is both inline and a blob, is too large to be inline, or has an invalid digest."""
    if payload.digest and payload.inline:
        return bad_field(field, "inline bytes and a digest", "one of them")
    if payload.digest:
        return bad_digest(f"{field}.digest", payload.digest) or range_problem(
            f"{field}.size_bytes", payload.size_bytes, 0, 1 << 50
        )
    if len(payload.inline) > MAX_INLINE_BYTES:
        return bad_field(field, f"{len(payload.inline)} bytes", f"at most {MAX_INLINE_BYTES} inline; a blob above that")
    return None


def arguments_problem(field: str, arguments: Payload, count: int) -> LogCommandRejected | None:
    """Refuses packed arguments that are not `count` items (of a blob only its reference can be looked at)."""
    wrong = payload_problem(field, arguments)
    if wrong or arguments.digest:
        return wrong
    try:
        number = items.count(arguments.inline)
        if number == count:
            for place in range(count):
                items.read(arguments.inline, place)
            return None
    except items.BadItems as error:
        return bad_field(field, str(error), "what items.pack made")
    return bad_field(field, f"{number} items", f"one a task, so {count}")


def spec_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses a spec that could never run, by the first field that is wrong."""
    options = replace(spec, function_pickle=None, attachments=None, arguments=None, sources=())
    # Calls in a row mostly have the same options, which need not be checked again.
    if options in _last_good:
        return _work_problem(spec) or _tasks_problem(spec) or _each_file_problem(spec)
    wrong = _work_problem(spec) or _texts_problem(spec) or _numbers_problem(spec) or _files_problem(spec)
    wrong = wrong or _placement_problem(spec) or _gang_problem(spec) or _tasks_problem(spec) or _after_problem(spec)
    wrong = wrong or _image_problem(spec) or _reuse_problem(spec)
    wrong = wrong or _indices_problem(spec) or _project_problem(spec) or _data_problem(spec) or _ports_problem(spec)
    wrong = wrong or _terminal_problem(spec) or _alternatives_problem(spec) or _resumption_problem(spec)
    wrong = wrong or _prune_problem(spec) or _each_file_problem(spec) or pilots_problem(spec)
    if (wrong := wrong or _ranges_problem(spec, _OTHER_RANGES)) is None:
        _last_good[:] = [options]
    return wrong


def _alternatives_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses too many alternatives, or an invalid one, which the message names by its place and field."""
    count = len(spec.alternatives)
    if count > MAX_ALTERNATIVES:
        return bad_field("alternatives", f"{count} alternatives", f"at most {MAX_ALTERNATIVES}")
    if count and spec.gang:
        return bad_field("alternatives", f"{count} alternatives", "none in a gang, whose tasks are all alike")
    for place, one in enumerate(spec.alternatives):
        wrong = _cpus_problem(one.cpus) or _ranges_problem(one, ["memory_bytes"])
        wrong = wrong or _gpus_problem(one) or resources_problem(one.resources or {})
        if wrong:
            return LogCommandRejected(wrong.code, f"alternatives.{place}.{wrong.message}")
    return None


def _prune_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses a `prune` that no task could report, and one in a gang."""
    if not spec.prune:
        return None
    name = spec.prune.removeprefix("-")
    if not is_plain(name) or not 0 < len(name.encode()) <= MAX_NAME_BYTES or "=" in name or name in AXES:
        return bad_field("prune", spec.prune, "the name of a reported value, such as loss or -accuracy")
    return bad_field("prune", spec.prune, "only for tasks that run alone, not in a gang") if spec.gang else None


def _each_file_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses a job with a task for each file if it has no source of files, or has its tasks by another option too."""
    own, givers = spec.each_file, [one for one in spec.after if one.gives_tasks]
    if own is None:
        return bad_field("after.gives_tasks", True, "only beside each_file") if givers else None
    given = own.pattern or ", ".join(own.paths)
    if spec.kind != "command" or spec.open or spec.gang or (own.paths and spec.cwd):
        return bad_field("each_file", given, "only for a command in a scratch directory, without open, gang or hosts")
    data, texts = own.data or DataVersion(""), (*own.paths, *own.local_paths)
    if (
        len(texts) > 2 * MAX_GLOBS
        or len(own.paths) > MAX_GLOBS
        or _too_long([own.pattern, own.packed_from, data.name, data.user, *texts])
    ):
        return bad_field("each_file", given, f"at most {MAX_GLOBS} paths and {_MAX_TEXT_BYTES} characters, no NUL")
    if own.tree is not None and (wrong := bad_digest("each_file.tree.digest", own.tree.digest)):
        return wrong
    if spec.arguments is not None:
        return None
    if spec.count != 1 or spec.first_index or spec.indices or any(one.checkpoint for one in spec.after):
        return bad_field("each_file", given, "no array and no other job's checkpoint, since the files decide the tasks")
    giver = giver_of(spec)
    if len(givers) + (own.data is not None) != 1 or (
        giver and (giver.task is not None or giver.each == bool(own.pattern))
    ):
        return bad_field("each_file", given, "one job or data set to find the files in, or arguments that name them")
    if own.paths != (("{}",) if own.pattern else ()) or (own.data is not None and not own.pattern):
        return bad_field("each_file.paths", list(own.paths), "only {} beside a pattern, and none without one")
    return None


def _reuse_problem(spec: JobSpec) -> LogCommandRejected | None:
    is_map = spec.kind == "command" and (spec.arguments is not None or spec.open or spec.each_file is not None)
    may_follow = spec.kind == "command" and any(one.each for one in spec.after)  # The API decides that later.
    are_absolute = all(path.startswith(("/", "{") if is_map or may_follow else "/") for path in spec.reads)
    if not are_absolute or len(spec.reads) > MAX_GLOBS or _too_long(spec.reads):
        return bad_field("reads", list(spec.reads), f"up to {MAX_GLOBS} absolute paths; in a map of commands also {{}}")
    problem = reuse_problem(spec)
    return LogCommandRejected("bad_field", f"reuse: {problem}") if problem else None


def _terminal_problem(spec: JobSpec) -> LogCommandRejected | None:
    if spec.terminal and (spec.kind != "command" or spec.stdin is not None):
        return bad_field("terminal", spec.terminal, "only for a command, and not together with stdin")
    return None


def _ports_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses invalid ports of a job, or an invalid list of the users with whom they are shared."""
    if spec.share and not spec.ports:
        return bad_field("share", ", ".join(spec.share), "only in a job that was submitted with --port")
    if len(spec.share) > MAX_GUESTS or not all(0 < len(name) <= 200 and is_plain(name) for name in spec.share):
        return bad_field("share", ", ".join(spec.share), f"up to {MAX_GUESTS} names of users, or all")
    rule = unmet_rule(spec.ports, (spec.line, *spec.argv))
    return bad_field("ports", ", ".join(spec.ports), rule) if rule else None


def _resumption_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses options of checkpoints, warnings and memory that could have no effect, or a wrong one."""
    for part in spec.checkpoint.split("/") if spec.checkpoint else ():
        if part in ("", ".", "..", ".depalma") or not is_plain(part) or len(spec.checkpoint.encode()) > 255:
            return bad_field("checkpoint", spec.checkpoint, "a directory below the working directory, such as ckpt")
    for field in ("checkpoint_exit_code", "checkpoint_every_s"):
        if getattr(spec, field) and not spec.checkpoint:
            return bad_field(field, getattr(spec, field), "only together with a checkpoint directory")
        if getattr(spec, field) and spec.gang and not (spec.hosts and field == "checkpoint_every_s"):
            return bad_field(
                field, getattr(spec, field), "not in a gang, whose members have to commit at the same step"
            )
    for field in ("checkpoint_exit_code", "resume_on_timeout", "memory_max_bytes"):
        if getattr(spec, field) and not spec.restartable:
            return bad_field(field, getattr(spec, field), "only in a restartable job, since it makes tasks run again")
    if not spec.durable and (spec.kind != "function" or spec.gang or not spec.restartable):
        return bad_field("durable", False, "only true")  # Old rule: today the API refuses every such job.
    if spec.checkpoint_exit_code and spec.kind == "function":
        allowed = "only for commands; a function calls depalma.checkpoint()"
        return bad_field("checkpoint_exit_code", spec.checkpoint_exit_code, allowed)
    if spec.warn_signal and not is_warning_signal(spec.warn_signal):
        return bad_field("warn_signal", spec.warn_signal, ", ".join(WARNING_SIGNALS))
    if spec.resume_on_timeout and not spec.timeout_s:
        return bad_field("resume_on_timeout", spec.resume_on_timeout, "only together with a time limit")
    if spec.memory_max_bytes and not 0 < spec.memory_bytes <= spec.memory_max_bytes:
        return bad_field("memory_max_bytes", spec.memory_max_bytes, "at least memory_bytes, which must be above 0")
    if spec.memory_max_bytes and spec.alternatives:
        return bad_field("memory_max_bytes", spec.memory_max_bytes, "a range of memory or alternatives, not both")
    return None


def _indices_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses an array with gaps whose indices do not match its tasks one by one."""
    if not spec.indices:
        return None
    given = f"{len(spec.indices)} indices"
    if spec.kind != "command" or spec.open or spec.first_index:
        return bad_field("indices", given, "only in a closed command job without first_index")
    if len(spec.indices) != spec.count or spec.count > MAX_LISTED_INDICES or min(spec.indices) < 0:
        return bad_field("indices", given, f"one index from 0 on for each task, at most {MAX_LISTED_INDICES}")
    return None


def _image_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses an invalid container image or entry point, or an image beside a project's own packages."""
    image = spec.image
    if spec.entrypoint and (image is None or spec.kind != "command"):
        return bad_field("entrypoint", spec.entrypoint, "an entry point only for a command that runs in an image")
    if spec.entrypoint == "" and spec.argv == (IMAGE_COMMAND,):
        return LogCommandRejected(
            "bad_field", "entrypoint: an empty one also drops the image's command; give a command"
        )
    if image is None:
        return None
    if problem := image_problem(image):
        return LogCommandRejected("bad_field", f"image: {problem}")
    if spec.project is not None and spec.project.environment is not None:
        return bad_field("image", image.reference, "no image beside a project's own packages; send the project again")
    for layer in image.layers:
        if layer.blob and not is_digest(layer.blob):
            return bad_field("image", layer.blob, "the digest of a layer that was uploaded")
    return None


def _project_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses a project whose paths lead out of its snapshot, or whose parts are not stored."""
    project = spec.project
    if project is None:
        return None
    for field in ("source", "environment", "wheels"):
        payload = getattr(project, field)
        if payload is None:
            continue
        if not payload.digest:
            return bad_field(f"project.{field}", "no digest", "the digest of something that was uploaded")
        if wrong := payload_problem(f"project.{field}", payload):
            return wrong
    for field in ("interpreter", "name", "packages_from", "python", "git_commit"):
        text = getattr(project, field)
        if len(text) > 1000 or not is_plain(text):
            return bad_field(f"project.{field}", text, "at most 1000 characters, and no control characters")
    if project.interpreter and spec.image is None and (project.environment or not project.interpreter.startswith("/")):
        return bad_field("project.interpreter", project.interpreter, "an absolute path, instead of an environment")
    for path in (project.directory, *project.import_paths, *project.origins.values()):
        if len(path) > 1000 or not is_plain(path) or path.startswith("/") or ".." in path.split("/"):
            return bad_field("project", path, "only paths inside the snapshot")
    return range_problem("project.import_paths", len(project.import_paths), 0, 1000)


def _cpus_problem(cpus: float) -> LogCommandRejected | None:
    return None if 0 < cpus <= 4096 else bad_field("cpus", cpus, "above 0, at most 4096")


def _work_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses a spec that does not say what to run, or that mixes the fields of a command and of a function."""
    if spec.kind == "command":
        if not spec.line and not (spec.argv and spec.argv[0]):
            return bad_field("argv", list(spec.argv), "at least the program's name")
        if spec.function or spec.function_pickle is not None:
            return bad_field("function", spec.function or "a pickle", "nothing in a command job")
        return None
    if spec.argv:
        return bad_field("argv", list(spec.argv), "nothing in a function job")
    if spec.stdin is not None:
        return bad_field("stdin", "bytes", "nothing in a function job: its worker reads tasks")
    if spec.function and spec.function_pickle is not None:
        return bad_field("function", spec.function, "a name or a pickle, not both")
    if not spec.function and spec.function_pickle is None and spec.arguments is None and not spec.open:
        return bad_field("function", "", "a name, a pickle, or arguments that carry one each")
    return payload_problem("function_pickle", spec.function_pickle) if spec.function_pickle else None


def _texts_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses names, paths, tags, arguments and environment variables of a spec that are malformed or too long."""
    for field in ("name", "user", "group", "on_host", "cwd", "function", "stdout", "stderr", "entrypoint"):
        if (text := getattr(spec, field)) and (wrong := text_problem(field, text)):
            return wrong
    for field, name in (("group", spec.group), ("on_host", spec.on_host)):
        if name and (wrong := name_problem(field, name)):
            return wrong
    if (graph := spec.graph) is not None:
        if wrong := text_problem("graph.name", graph.name) or text_problem("graph.step", graph.step):
            return wrong
        if _too_long([*graph.parameters.keys(), *graph.parameters.values()]):
            return bad_field("graph.parameters", sorted(graph.parameters), f"{_MAX_TEXT_BYTES} characters, no NUL")
    if spec.tags and (wrong := tags_problem(spec.tags)):
        return wrong
    if spec.python and not _PYTHON.fullmatch(spec.python):
        return bad_field("python", spec.python, "like 3.11, or empty")
    if _too_long(spec.argv):
        return bad_field("argv", list(spec.argv), f"at most {_MAX_TEXT_BYTES} characters together, no NUL")
    if _too_long([spec.line]):
        return bad_field("line", spec.line, f"at most {_MAX_TEXT_BYTES} characters, no NUL")
    if _too_long([spec.by]):
        return bad_field("by", spec.by, f"at most {_MAX_TEXT_BYTES} characters, no NUL")
    for key in spec.env:
        if not key or "=" in key:
            return bad_field("env", key and key.partition("=")[0] + "=...", "names that are not empty and have no '='")
    if problem := lost_variables_problem(spec.env):  # The next check refuses it too, in less helpful words.
        return LogCommandRejected("bad_field", f"env: {problem}")
    if spec.env and _too_long([*spec.env.keys(), *spec.env.values()]):
        return bad_field("env", sorted(spec.env), f"at most {_MAX_TEXT_BYTES} characters together, no NUL")
    return None


def tags_problem(tags: tuple[str, ...]) -> LogCommandRejected | None:
    """Refuses tags that are empty, too long or too many."""
    if len(tags) > 100 or any(not tag or len(tag) > 200 for tag in tags):
        return bad_field("tags", list(tags), "at most 100 tags of 1 to 200 characters")
    return None


def text_problem(field: str, text: str) -> LogCommandRejected | None:
    """Refuses a text that is too long for what it says, or holds a NUL."""
    if len(text) > 4096 or "\0" in text:
        return bad_field(field, text, "at most 4096 characters, no NUL")
    return None


def _ranges_problem(spec: JobSpec | Alternative, fields: Iterable[str]) -> LogCommandRejected | None:
    """Refuses the first of these fields that is neither at its default nor in the range of its option."""
    for field in fields:
        value, (default, low, high) = getattr(spec, field), _RANGES[field]
        if value != default and not low <= value <= high:
            return bad_field(field, value, f"{default if default == low - 1 else low} to {high}")
    return None


def _numbers_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses the first numeric option of a spec that is out of range."""
    if wrong := _cpus_problem(spec.cpus) or _ranges_problem(spec, _RELEASED_ORDER):
        return wrong
    if _ranges_problem(spec, ["survive_s"]):
        return bad_field("survive_s", spec.survive_s, f"0 to {MAX_SURVIVE_S} (30 days), or -1 for the default")
    codes = spec.retry_exit_codes
    if codes and (len(codes) > 256 or not all(1 <= code <= 255 for code in codes)):
        return bad_field("retry_exit_codes", list(spec.retry_exit_codes), "at most 256 codes from 1 to 255")
    if _ranges_problem(spec, ["max_files"]):
        return bad_field("max_files", spec.max_files, "0 (the host's own limit), or 16 to 1048576")
    return None


def _files_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses output globs that are malformed or leave the scratch directory, and invalid input files or stdin."""
    if not spec.outputs and spec.inputs is None and spec.stdin is None:
        return None
    if len(spec.outputs) > MAX_GLOBS or any(not glob or len(glob) > 1000 for glob in spec.outputs):
        return bad_field("outputs", list(spec.outputs), f"at most {MAX_GLOBS} globs of 1 to 1000 characters")
    for glob in spec.outputs:
        if glob.startswith("/") or "\0" in glob or {"", ".", ".."} & {*glob.replace("//}", "}").split("/")}:
            return bad_field("outputs", glob, "paths below the scratch directory, with no '..', '.' or empty part")
    if spec.inputs is not None and not spec.inputs.digest:
        return bad_field("inputs", "no digest", "the digest of an archive that is a blob")
    for field, payload in (("inputs", spec.inputs), ("stdin", spec.stdin)):
        if payload is not None and (wrong := payload_problem(field, payload)):
            return wrong
    return None


def _data_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses data sets and output files of other jobs that could not be put into a scratch directory."""
    names = [data.name for data in spec.data]
    if len(names) > MAX_DATA_SETS_OF_JOB or len({(data.name, data.path) for data in spec.data}) < len(names):
        return bad_field("data", names, f"at most {MAX_DATA_SETS_OF_JOB} data sets, each of them once")
    for data in spec.data:
        wrong = _hub_problem(data) if data.hub or is_hub_address(data.name) else name_problem("data", data.name)
        wrong = wrong or text_problem("data.user", data.user)
        wrong = wrong or range_problem("data.version", data.version, 0, 1 << 50)
        if not wrong and data.tree is not None:
            wrong = bad_digest("data.tree.digest", data.tree.digest)
        if wrong:
            return wrong
    for data in spec.data:
        if data.path and not _is_subdirectory(data.path):
            return bad_field("data.path", data.path, "a relative path without '..', such as data/raw")
    if wrong := _parts_problem(spec):
        return wrong
    places = sorted(f"{data.path or data.name}/" for data in spec.data if data.path or not data.pattern)
    for outer, inner in pairwise(places):
        if inner.startswith(outer):
            return bad_field("data.path", inner, "a path outside of the job's other data sets")
    for dependency in spec.after:
        directory = dependency.files
        if directory not in ("", ".") and not _is_subdirectory(directory):
            return bad_field("after.files", directory, "'.', or a path of up to 200 characters below that")
    return None


def _hub_problem(data: DataVersion) -> LogCommandRejected | None:
    """Refuses data from the Hugging Face Hub that has a bad address, or that the client has not fetched."""
    try:
        if data.hub is None:
            readings_of(data.name)
        else:
            repository_of(data.name, data.hub.pattern)
    except ValueError:
        return bad_field("data", data.name, ADDRESS_FORMS)
    if data.hub is None or data.tree is None:
        advice = "submit the job with depalmactl or from Python (0.5 or newer), or copy a job that has it"
        return LogCommandRejected("bad_field", f"data: {data.name} has to be fetched by your machine; {advice}")
    return None if data.hub.is_valid else bad_field("data.hub", data.hub, "a full commit, and the SHA-256 of a listing")


def _parts_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses some files of a Hub branch beside another commit of that branch, since tasks would find only one."""
    pinned = [(data, data.repository, data.hub.commit) for data in spec.data if data.hub]
    for part, repository, commit in pinned:
        for other, other_repository, other_commit in pinned if part.pattern else ():
            if repository == other_repository and commit != other_commit:
                cause = f"{part.name} and {other.name} have different commits, because the revision has moved"
                return LogCommandRejected("bad_field", f"data: {cause}; name the same commit in both with @COMMIT")
    return None


def _is_subdirectory(path: str) -> bool:
    return {"", ".", ".."}.isdisjoint(path.split("/")) and is_plain(path) and len(path) <= 200


def _placement_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses invalid label rules, limits of tags, GPU options and counted resources of a spec."""
    for field, rules in (("labels", spec.labels), ("prefer", spec.prefer)):
        if len(rules) > MAX_RULES:
            return bad_field(field, f"{len(rules)} rules", f"at most {MAX_RULES}")
        for text in rules:
            try:
                if len(text) > 1000:
                    raise ValueError
                rule = rule_of(text)
                if rule.operator in "<>" and not rule.values[0].isascii():
                    raise ValueError
            except ValueError:
                return bad_field(field, text, f"{ALLOWED}; at most 1000 characters")
    for tag, limit in (spec.limits or {}).items():
        if not 0 < len(tag) <= 200 or not is_plain(tag) or len(spec.limits or ()) > 100:
            return bad_field("limits", tag, "at most 100 tags of 1 to 200 printable characters")
        if wrong := range_problem(f"limits.{tag}", limit, 1, MAX_TASKS):
            return wrong
    if spec.idle_gpu_s and not (wants_gpus(spec) or any(map(wants_gpus, spec.alternatives))):
        return bad_field("idle_gpu_s", spec.idle_gpu_s, "only in a job that asks for a GPU")
    wrong = _ranges_problem(spec, ["idle_gpu_s"]) or _gpus_problem(spec)
    return wrong or resources_problem(spec.resources or {})


def _gpus_problem(asked: JobSpec | Alternative) -> LogCommandRejected | None:
    """Refuses an invalid number, model or memory size of the GPUs that a job or one of its alternatives asks for."""
    try:
        parts_of(asked.gpus)
    except ValueError as error:
        return bad_field("gpus", asked.gpus, str(error))
    if asked.gpu_memory_bytes and 0 < asked.gpus < 1:
        return bad_field("gpus", asked.gpus, "a whole number beside GPU memory, which alone asks for a part of a card")
    model = asked.gpu_model
    if model and not (len(model) <= cards.MAX_NAME and is_plain(model) and all(map(cards.words_of, model.split(",")))):
        return bad_field("gpu_model", model, "words of a card's name, such as a100, or several models: a100,h100")
    return _ranges_problem(asked, ["gpu_memory_bytes"])


def _hosts_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses a job over several hosts whose gang size, task count or named host does not fit that number of hosts."""
    if not 1 <= spec.hosts <= MAX_HOSTS:
        return bad_field("hosts", spec.hosts, f"1 to {MAX_HOSTS}")
    if spec.gang != spec.hosts:
        return bad_field("gang", spec.gang, f"none beside hosts, which makes gangs of {spec.hosts}")
    if spec.on_host and spec.hosts > 1:
        return bad_field("on_host", spec.on_host, f"none in a job over {spec.hosts} hosts; use a group or labels")
    if spec.count % spec.hosts:
        return bad_field("count", spec.count, f"a multiple of hosts, {spec.hosts}: each member is a task")
    return None


def _gang_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses gangs that could never start, or of which a member could start without the others."""
    if spec.hosts and (wrong := _hosts_problem(spec)):
        return wrong
    size = gang_size(spec)
    if spec.gang < -1 or size > MAX_GANG:
        return bad_field("gang", spec.gang if spec.gang < -1 else size, f"1 to {MAX_GANG}, or -1 (all tasks)")
    if not size:
        return None
    if spec.open:
        return bad_field("gang", spec.gang, "none in an open job: a gang is complete at once")
    if spec.count % size:
        return bad_field("gang", size, f"a number that divides that of the tasks, {spec.count}")
    if 0 < spec.max_running < size:
        return bad_field("max_running", spec.max_running, f"at least {size}, as many as start at once")
    for tag, limit in (spec.limits or {}).items():
        if limit < size:
            return bad_field(f"limits.{tag}", limit, f"at least {size}, as many as start at once")
    if spec.task_start_within_s:
        allowed = "none in a gang, whose tasks start together: start_within_s is for the whole job"
        return bad_field("task_start_within_s", spec.task_start_within_s, allowed)
    if any(one.each for one in spec.after):
        return bad_field("after.each", True, "not in a gang: it waits for whole jobs only")
    return None


def _inheritance_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses invalid options for starting from another job's checkpoint."""
    origins = [one for one in spec.after if one.checkpoint or one.checkpoint_task is not None]
    if not origins:
        return None
    if len(origins) > 1 or origins[0].each or not (origins[0].checkpoint and spec.checkpoint):
        return bad_field("after.checkpoint", [one.job for one in origins], "one whole job, and a checkpoint directory")
    if spec.open or spec.count > MAX_INHERITING_TASKS:
        allowed = f"only for a job that is not open and has at most {MAX_INHERITING_TASKS:,} tasks"
        return bad_field("after.checkpoint", True, allowed)
    return range_problem("after.checkpoint_task", origins[0].checkpoint_task or 0, 0, 1 << 50)


def _dependency_problem(one: Dependency) -> LogCommandRejected | None:
    """Refuses a dependency whose job name is too long, or whose awaited task conflicts with its other fields."""
    if _too_long([one.job_name]):
        return bad_field("after.job_name", one.job_name, "the name of a job")
    if one.by_name and not one.each:
        return bad_field("after.by_name", True, "only beside `each`")
    if one.task is None:
        return None
    if one.each or (one.checkpoint and one.checkpoint_task != one.task):
        return bad_field("after.task", one.task, "only without `each`, and for a checkpoint only `checkpoint_task`")
    return range_problem("after.task", one.task, 0, 1 << 50)


def _is_best_input(one: Dependency) -> bool:
    """Returns whether a dependency takes files or a checkpoint, and its `best` could be the name of a value."""
    name = (one.best or "").removeprefix("-")
    takes_one = bool(one.files or one.checkpoint) and not (one.each or one.gives_tasks)
    return takes_one and is_plain(name) and len(name) <= len(LOWEST) + MAX_NAME_BYTES


def _after_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses dependencies that are invalid in any state. Whether the named jobs exist is checked elsewhere."""
    after = spec.after
    if not after:
        return None
    if len(after) > MAX_AFTER:
        return bad_field("after", f"{len(after)} dependencies", f"at most {MAX_AFTER}")
    awaited, whole = [one for one in after if one.best is None], {one.job for one in after if one.is_on_whole_job}
    for place, one in enumerate(after):
        if one.best is not None and not (_is_best_input(one) and one.job in whole and place >= len(awaited)):
            allowed = "a name such as -accuracy, for files or a checkpoint, last, beside a dependency on the whole job"
            return bad_field("after.best", one.best, allowed)
    if len({(one.job, one.each, one.task) for one in awaited}) < len(awaited):
        return bad_field("after", [one.job for one in after], "each job once, and its tasks of equal index once")
    if wrong := next((one.when for one in after if one.when not in ("ok", "fail", "any")), None):
        return bad_field("after.when", wrong, "ok, fail, any")
    if problem := _inheritance_problem(spec) or next(filter(None, map(_dependency_problem, after)), None):
        return problem
    each = sum(one.each for one in after)
    if each > MAX_AFTER_EACH:
        return bad_field("after", f"{each} jobs whose tasks are waited for", f"at most {MAX_AFTER_EACH}")
    if each and spec.open:
        return bad_field("after.each", True, "not in an open job: it waits for whole jobs only")
    return None


def _tasks_problem(spec: JobSpec) -> LogCommandRejected | None:
    """Refuses packed arguments unless there is exactly one item for each task of the spec."""
    if spec.arguments is None:
        return None
    if not spec.count:
        return bad_field("arguments", "arguments", "none when there is no task")
    return arguments_problem("arguments", spec.arguments, spec.count)


def _too_long(texts: Iterable[str]) -> bool:
    """Returns whether the texts together exceed the size limit, or contain a NUL."""
    joined = "".join(texts)
    return len(joined) > _MAX_TEXT_BYTES or "\0" in joined
