"""Prepares the jobs of the Python client: checks their keywords, and packs their functions, arguments and files."""

from __future__ import annotations

import numbers
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import IO, TYPE_CHECKING, Any, Protocol, TypeVar

from msgspec import Struct

from depalma.client import functions, setup_method
from depalma.client.api_call import ApiCall
from depalma.client.functions import Function
from depalma.client.options import FunctionOptions as FunctionOptions
from depalma.client.options import JobOptions as JobOptions
from depalma.client.submission import submit_directory
from depalma.client.submission.job_fields import bad_option, listed, new_job_fields, path_text
from depalma.client.submission.job_inputs import split_inputs
from depalma.common.files import whole_files
from depalma.model import JobSpec
from depalma.model.attempts import hash_seeds
from depalma.model.attempts.pilots import ONLY_CALLS_SKIP_THE_LOG
from depalma.model.software.function_names import name_of
from depalma.model.submission.job_names import default_name
from depalma.shipping import log_levels
from depalma.shipping.pickling import FutureArgument, Nested, Packed

if TYPE_CHECKING:
    from depalma.client.transfers.own_files import PackedFiles

T = TypeVar("T")
#: What replaces `{}` in the command of one task.
CommandArgument = str | float | os.PathLike[str]
_JOB_KEYWORDS = frozenset(JobOptions.__annotations__)
_OF_FUNCTIONS = tuple(FunctionOptions.__annotations__.keys() - _JOB_KEYWORDS)


def fields(options: Mapping[str, Any], also: Iterable[str] = (), **further: Any) -> dict[str, Any]:
    """Returns `JobOptions` as fields of a JobSpec. Errors: TypeError for an unknown one, ValueError for a bad value.

    `further` are options that are parameters of the caller. `also` names the caller's other keywords, for the error.
    """
    if not options and not further:  # the fast path of `client.submit`
        return new_job_fields({})
    if unknown := sorted(map(str, options.keys() - _JOB_KEYWORDS)):
        from difflib import get_close_matches

        if options.get("durable") is False:
            raise TypeError(ONLY_CALLS_SKIP_THE_LOG)
        allowed = sorted({*_JOB_KEYWORDS, *also, *further})
        near = get_close_matches(unknown[0], allowed, 1, 0.7)
        advice = f"did you mean {near[0]!r}?" if near else f"allowed: {', '.join(allowed)}"
        raise TypeError(f"unknown option {unknown[0]!r}; {advice}")
    values = new_job_fields({**options, **further})
    for name, value in (options.get("env") or {}).items():
        if isinstance(value, FutureArgument | Nested):
            raise TypeError(f"env: {name} is a future or a stored value: give the value, as in future.result()")
    for name, value in values.items():
        _sendable(name, value)
    return values


@cache
def _own_hash_seed() -> dict[str, str]:
    """Returns the seed with which this process has started. Helpers such as `seed_everything` assign others in vain."""
    try:
        with open("/proc/self/environ", "rb") as file:
            entries = os.fsdecode(file.read()).split("\0")
    except OSError:  # This is not Linux.
        entries = []
    at_start = dict(entry.split("=", 1) for entry in entries if "=" in entry)
    return hash_seeds.passed_on(at_start or os.environ)  # `setproctitle` erases those of the start.


def function_fields(options: Mapping[str, Any], also: Iterable[str] = ()) -> dict[str, Any]:
    """Returns `FunctionOptions` as fields of a JobSpec, with the caller's log levels and hash seed."""
    of_any_job = dict(options)
    own = {name: of_any_job.pop(name) for name in options if name in _OF_FUNCTIONS}
    for name in ("durable", "echo"):
        if name in own and not isinstance(own[name], bool | None):
            raise bad_option(name, own[name], "True, False or None" if name == "echo" else "True or False")
    own.pop("echo", None)  # It concerns only this client.
    if own.pop("durable", None) is False:  # Those that allow it have taken it out.
        raise ValueError(ONLY_CALLS_SKIP_THE_LOG)
    values = fields(of_any_job, (*_OF_FUNCTIONS, *also), **own)
    if levels := log_levels.of_caller():
        values["log_levels"] = levels
    if seed := _own_hash_seed():
        values["env"] = seed | values.get("env", {})
    return values


def with_absolute_paths(options: Mapping[str, Any], also: Iterable[str] = ()) -> Any:
    """Checks `FunctionOptions`, and returns them so that they mean the same after a change of directory."""
    options = rereadable(options)
    values = function_fields(options, also)
    if values.get("cwd") and _was_relative(options["cwd"]):
        values["cwd"] += "/."  # With an image, it matters later how the path was given (submit_directory.py).
    return {**options, **{name: values[name] for name in ("cwd", "stdout", "stderr") if name in values}}


def _was_relative(cwd: str | os.PathLike[str]) -> bool:
    """Returns whether a `cwd` was given as a relative path. `with_absolute_paths` marks such a one with `/.`."""
    return not os.fspath(cwd).startswith("/") or os.fspath(cwd).endswith("/.")


def _sendable(name: str, value: object) -> None:
    """Refuses an option's text that is not UTF-8, and numbers beyond 64 bits.

    Encoding the request would fail too, but with an error that does not name the option.
    """
    if isinstance(value, str):
        try:
            value.encode()
        except UnicodeEncodeError:
            raise bad_option(name, value, "text that can be written as UTF-8") from None
    elif isinstance(value, int) and not -(1 << 63) <= value < 1 << 63:
        raise bad_option(name, value, "a number of at most 64 bits")
    elif isinstance(value, Mapping):
        _sendable(name, (*value, *value.values()))
    elif isinstance(value, tuple | list):
        for part in value:
            _sendable(name, part)


def _word(name: str, given: object) -> str:
    """Returns a text or path of the option `name` as text that can be sent. Errors: ValueError."""
    text = path_text(name, given)
    _sendable(name, text)
    return text


def _packed_inputs(inputs: object, spec: JobSpec) -> IO[bytes] | None:
    """Returns an archive of the local paths among the option `inputs`, or None if it names none."""
    paths = split_inputs(inputs).paths if inputs else None
    if not paths:
        return None
    from depalma.client.transfers.task_archives import pack_inputs
    from depalma.errors import ArchiveError

    try:
        return pack_inputs(paths, spec.data)
    except ArchiveError as error:
        raise ArchiveError(f"inputs: {error}") from error


def _read_stdin(given: object) -> bytes:
    """Returns the bytes of the option `stdin`, which is the bytes themselves or the path of a local file."""
    if given is None or isinstance(given, bytes):
        return given or b""
    path = _word("stdin", given)
    try:
        return whole_files.read(path, whole_files.STDIN_BYTES)
    except OSError as error:
        raise ValueError(f"stdin: {path}: {error.strerror}") from error


def project_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the given options about project and image, which become fields only after an upload to the cluster."""
    names = ("project", "packages", "python", "image", "uses")
    return {name: options[name] for name in names if options.get(name) is not None}


class AttachedProject(Protocol):
    """The project, the image and the `hf://` data of a job, which are uploaded ahead of it."""

    def forget_uploads(self) -> None:
        """Clears the client's cache of uploads, so that the next `store` sends everything again."""

    def store(self, run: Callable[[ApiCall[Any]], Any]) -> PreparedJob:
        """Uploads project, image and data unless the cache has them, and returns the job that names them. It blocks."""

    def with_current_files(self, job: PreparedJob, run: Callable[[ApiCall[Any]], Any]) -> PreparedJob:
        """Returns the job with the project's files as they are now; the same object if they have not changed."""


class PreparedJob(Struct, frozen=True):
    """A job before it is sent. The bytes beside the spec may be too large for it, and are uploaded then."""

    spec: JobSpec
    function: bytes = b""
    arguments: Sequence[bytes] | None = None
    inputs: IO[bytes] | None = None
    stdin: bytes = b""
    echo: bool | None = None
    project_options: dict[str, Any] = {}  #: for `ClientProjects.attach`
    attached: AttachedProject | None = None  #: set by that method
    was_cwd_relative: bool = False  #: as the caller gave it; in the spec it is absolute
    own_files: PackedFiles | None = None  #: what becomes the tree of `spec.each_file`
    note: str = ""  #: how its items were read, if the user may have meant something else

    @property
    def pickles(self) -> list[bytes]:
        """The job's pickled function, and the arguments of its tasks."""
        return [self.function, *(self.arguments or ())]

    @property
    def count(self) -> int | None:
        """How many tasks the job has; None if more may be added, or if files or another job may decide that."""
        may_grow = self.spec.each_file is not None or any(one.each for one in self.spec.after)
        return None if self.spec.open or (may_grow and self.spec.count == 1) else self.spec.count


def command_job(
    argv: Sequence[str],
    *,
    cwd: str | os.PathLike[str] = "",
    indices: int | str | None = None,
    options: Mapping[str, Any],
    is_line: bool = False,
) -> PreparedJob:
    """Returns a command job with one task, or one for each index; map_jobs.py adds items. Errors: ValueError.

    With `is_line`, the only word of `argv` is a line for a shell.
    """
    words = tuple(_word("argv", part) for part in listed("argv", argv, "the program and its arguments"))
    if not words:
        raise bad_option("argv", argv, "a list of the program and its arguments")
    options = rereadable(options)
    values = fields(options, ("arguments", "command", "csv", "literal_braces"), cwd=cwd, array=indices)
    values.setdefault("name", default_name(words))
    if values.get("cwd"):
        values["submit_directory"] = submit_directory.of_cwd(values["cwd"], was_relative=_was_relative(cwd))
    values |= {"line": words[0]} if is_line else {"argv": words}
    return _prepared(JobSpec(kind="command", **values), b"", None, {**options, "cwd": cwd})


def rereadable(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options with a list for each iterator, such as `inputs=path.glob(…)`, which can be read only once."""
    return {name: list(value) if isinstance(value, Iterator) else value for name, value in options.items()}


def _prepared(spec: JobSpec, function: bytes, arguments: list[bytes] | None, options: Mapping[str, Any]) -> PreparedJob:
    """Returns the job with its stdin read and its inputs packed, as the options ask."""
    stdin, inputs = _read_stdin(options.get("stdin")), _packed_inputs(options.get("inputs"), spec)
    was_relative = bool(spec.cwd) and _was_relative(options["cwd"])
    echo, of_project = options.get("echo"), project_options(options)
    return PreparedJob(spec, function, arguments, inputs, stdin, echo, of_project, was_cwd_relative=was_relative)


def _for_each_host(items: list[T], values: Mapping[str, Any]) -> list[T]:
    """Returns the arguments of all tasks: in a job over several hosts, the members of a gang get the same one."""
    return [item for item in items for _ in range(values["hosts"])] if "hosts" in values else items


def packed_items(kind: str, items: Iterable[Any], *more: Iterable[Any]) -> list[bytes]:
    """Returns the bytes of tasks that are added to a job: one an argument of its command, or of its function.

    Errors: ValueError, pickling errors.
    """
    if kind != "command":
        return _with_their_code(functions.pack_calls(functions.one_call_each(items, *more)))
    if more:
        raise ValueError("a task that is added to a command has one argument, so give one iterable")
    return [argument_text("items", one).encode() for one in listed("items", items, "texts, numbers or paths")]


def _with_their_code(calls: Sequence[bytes]) -> list[bytes]:
    """Returns pickled calls, each with the user's own code attached that any of them needs."""
    code = functions.code_of(calls)
    return [functions.with_code(call, code) for call in calls]


def argument_text(name: str, given: object) -> str:
    """Returns the text that replaces `{}` in one task's command. `name` is the option, for errors."""
    if isinstance(given, str | os.PathLike):
        return _word(name, given)
    # Programs disagree on how True is written.
    if isinstance(given, numbers.Number) and not isinstance(given, bool):
        return str(given)
    raise bad_option(name, given, "texts, numbers or paths")


def function_job(
    function: Function,
    calls: Iterable[functions.Arguments],
    *,
    by_reference: bool = False,
    is_open: bool = False,
    is_map: bool = False,
    options: Mapping[str, Any],
) -> PreparedJob:
    """Returns a function job with one task per call.

    With `by_reference`, workers look the function up by name instead of getting its pickle. `is_open` makes the job of
    an executor, to which tasks are added. An object that has a `setup` method gets workers of its own, which set it
    up once. Errors: ValueError, pickling errors.
    """
    if options.get("stdin") is not None:
        raise ValueError("stdin: given for a function; allowed: for commands")
    for stream in filter(options.get, ("stdout", "stderr")):
        raise ValueError(f"{stream}: given for a function, whose output is in the job's logs; allowed: for commands")
    options = rereadable(options)
    values = function_fields(options)
    values.setdefault("name", functions.display_name(function))
    for_executor = is_open
    is_open = values.pop("open", False) or for_executor
    by_reference = by_reference or isinstance(function, str)
    reuse = values.get("reuse", False)
    if not by_reference and (after_setup := setup_method.after_setup(function, reuse=reuse, is_map=is_map)):
        function, values["keep_state"] = after_setup, after_setup.name
    # The function comes first: a map has the values of its start, whatever a generator of its items changes.
    pickled = b"" if by_reference else functions.dumps(function, reuse=reuse)
    arguments = functions.pack_calls(calls, pickled, reuse=reuse)
    arguments = _for_each_host(arguments, values)
    values.update(count=len(arguments), open=is_open)
    if by_reference:
        # Calls that are added to an open job may carry pickled functions whatever the first one was.
        has_bytecode = is_open or any(isinstance(call, Packed) and call.has_bytecode for call in arguments)
        python = functions.python_version() if has_bytecode else ""
        spec = JobSpec(kind="function", function=name_of(function), python=python, **values)
        return _prepared(spec, b"", _with_their_code(arguments), options)
    spec = JobSpec(kind="function", python=functions.python_version(), **values)
    if not for_executor:  # An executor's calls each bring the code as it is when they are submitted.
        pickled = functions.with_code(pickled, functions.code_of([pickled, *arguments]))
    return _prepared(spec, pickled, arguments, options)
