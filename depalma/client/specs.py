"""Makes a JobSpec from the options of the Python client: arrays, sizes, dependencies."""

from __future__ import annotations

import numbers
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from enum import Enum
from pathlib import Path
from typing import IO, Any, TypeVar

from msgspec import Struct

from depalma.client import functions, setup_method
from depalma.client.alternatives import alternatives_of
from depalma.client.functions import Function
from depalma.client.job_inputs import split_inputs
from depalma.client.login import login_name
from depalma.client.options import FunctionOptions as FunctionOptions
from depalma.client.options import JobOptions as JobOptions
from depalma.files import whole_files
from depalma.model import MAX_TASKS, Dependency, JobSpec
from depalma.model.arrays import MAX_HOSTS, on_hosts, parse_array
from depalma.model.arrays import Array as Array
from depalma.model.function_names import name_of
from depalma.model.jobs import DataVersion
from depalma.model.kept_state import KEEP_STATE
from depalma.model.nesting import JOB_USER, parent_variables
from depalma.model.quantities import Ambiguous, parse_size, parse_size_range
from depalma.model.signals import parse_signal_option
from depalma.shipping import log_levels
from depalma.shipping.pickling import FutureArgument, Nested, Packed

T = TypeVar("T")
#: What replaces `{}` in the command of one task.
CommandArgument = str | float | os.PathLike[str]
_AFTER = re.compile(r"^([1-9][0-9]{0,17})(?::(ok|fail|any))?$")
_OPTIONS = frozenset(JobOptions.__annotations__)
_SIZES = {
    "memory": "memory_bytes",
    "max_output": "max_output_bytes",
    "scratch": "scratch_bytes",
    "gpu_memory": "gpu_memory_bytes",
}


def fields(options: Mapping[str, Any], also: Iterable[str] = ()) -> dict[str, Any]:
    """Returns the options as fields of a JobSpec. Errors: TypeError for an unknown one, ValueError for a bad value.

    `also` are other options of the caller, which it has already checked.
    """
    values = _of_options(options, also) if options else {}
    if parent := parent_variables(os.environ):
        values["env"] = values.get("env", {}) | parent
    if "user" not in values:
        values["user"] = os.environ.get(JOB_USER, login_name())
    for name, value in values.items():
        _sendable(name, value)
    return values


def function_fields(options: Mapping[str, Any], also: Iterable[str] = ()) -> dict[str, Any]:
    """Does the same for `FunctionOptions`, and adds the levels of the caller's loggers."""
    of_any_job = dict(options)
    cwd, echo = of_any_job.pop("cwd", None), of_any_job.pop("echo", None)
    if not isinstance(echo, bool | None):
        raise bad_option("echo", echo, "True, False or None")
    durable = of_any_job.pop("durable", None)
    if not isinstance(durable, bool | None):
        raise bad_option("durable", durable, "True or False")
    keep_state = of_any_job.pop("keep_state", None)
    if not isinstance(keep_state, bool | None):
        raise bad_option("keep_state", keep_state, "True or False")
    values = fields(of_any_job, ("cwd", "durable", "echo", "keep_state", *also))
    if keep_state:
        values["env"] = {KEEP_STATE: "1"} | values.get("env", {})
    if durable is not None:
        values["durable"] = durable
    if cwd:
        values["cwd"] = os.path.abspath(os.path.expanduser(_path_text("cwd", cwd)))
    levels = log_levels.variables()
    if levels:
        values["env"] = levels | values.get("env", {})
    return values


def _of_options(options: Mapping[str, Any], also: Iterable[str]) -> dict[str, Any]:
    unknown = sorted(map(str, set(options) - _OPTIONS))
    if unknown:
        from difflib import get_close_matches

        allowed = sorted({*_OPTIONS, *also})
        meant = "".join(f"; did you mean {name!r}?" for name in get_close_matches(unknown[0], allowed, 1, 0.7))
        raise TypeError(f"unknown option {unknown[0]!r}; allowed: {', '.join(allowed)}{meant}")
    values = {name: value for name, value in options.items() if value is not None}
    _convert_long_job_options(values)
    for name, field in _SIZES.items():
        if name in values:
            values[field] = size_bytes(values.pop(name), name)
    for name in ("tags", "labels", "prefer", "outputs", "ports"):
        if name in values:
            values[name] = texts(name, values[name])
    for name in ("resources", "limits", "env"):
        if name in values:
            if not isinstance(values[name], Mapping):
                raise bad_option(name, values[name], "a mapping of names to values")
            values[name] = dict(values[name])
    if values.pop("terminal", False):
        values["terminal"] = "detached"
    if "alternatives" in values:
        values["alternatives"] = alternatives_of(values["alternatives"], size_bytes)
    if "hosts" in values and (type(values["hosts"]) is not int or not 1 <= values["hosts"] <= MAX_HOSTS):
        raise bad_option("hosts", values["hosts"], f"a number of hosts, 1 to {MAX_HOSTS}")
    if isinstance(values.get("gang"), str):
        if values["gang"] != "all":
            raise ValueError(f"gang: {values['gang']!r} given; allowed: a number of tasks, or 'all'")
        values["gang"] = -1
    if isinstance(values.get("start_at"), datetime):
        values["start_at"] = values["start_at"].timestamp()
    if "retry_exit_codes" in values:
        values["retry_exit_codes"] = several("retry_exit_codes", values["retry_exit_codes"], int)
    if "env" in values:
        for name, value in values["env"].items():
            if isinstance(value, FutureArgument | Nested):
                raise TypeError(f"env: {name} is a future or a stored value: give the value, as in future.result()")
        values["env"] = {str(name): str(value) for name, value in values["env"].items()}
    after = (*dependencies("after", values.pop("after", ())), *dependencies("after_each", values.pop("after_each", ())))
    if "inputs" in values:
        values["inputs"], sources = split_inputs(values["inputs"])
        for source in sources:
            if not source.job.isdecimal():
                raise bad_option("inputs", f"job:{source.job}", "the id of a job, as in job:42")
            after += (Dependency(int(source.job), files=source.directory),)
    if "data" in values:
        values["data"] = tuple(map(DataVersion, dict.fromkeys(texts("data", values["data"]))))
    if after:
        values["after"] = after
    return values


def _convert_long_job_options(values: dict[str, Any]) -> None:
    """Replaces `checkpoint`, `signal` and a range of `memory` by fields of a JobSpec. Errors: ValueError."""
    if "checkpoint" in values:
        values["checkpoint"] = Path(_path_text("checkpoint", values["checkpoint"])).as_posix()
    if "signal" in values:
        given = values.pop("signal")
        try:
            values |= parse_signal_option(given.name if isinstance(given, Enum) else str(given))._asdict()
        except ValueError as error:
            raise ValueError(f"signal: {error}") from None
    if isinstance(values.get("memory"), str) and ".." in values["memory"]:
        try:
            values["memory"], values["memory_max_bytes"] = parse_size_range(values["memory"])
        except ValueError as error:
            raise ValueError(f"memory: {error}") from None


def _sendable(name: str, value: object) -> None:
    """Refuses text that cannot be encoded: the later error would not name the option."""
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


def dependencies(option: str, given: object) -> Iterator[Dependency]:
    """Yields the dependencies of `after` or `after_each`: ids, `"42:fail"`, handles of jobs. Errors: ValueError."""
    several = given if isinstance(given, list | tuple | set | frozenset) else (given,)
    for one in several:
        if isinstance(one, Dependency):
            yield one
            continue
        text = str(one if isinstance(one, int | str) and not isinstance(one, bool) else getattr(one, "id", one))
        match = _AFTER.fullmatch(text)
        if not match:
            raise ValueError(
                f"{option}: {one!r} given; allowed: a job's id or handle, or like '42:ok', '42:fail', '42:any'"
            )
        yield Dependency(int(match[1]), match[2] or "ok", option == "after_each")  # type: ignore[arg-type]


def bad_option(name: str, given: object, allowed: str) -> ValueError:
    """Returns the error of an option's value: what was given, and what is allowed."""
    text = f"a {type(given).__name__}" if name == "env" else repr(given)  # which may hold secrets
    return ValueError(f"{name}: {text if len(text) <= 80 else text[:77] + '...'} given; allowed: {allowed}")


def texts(name: str, given: Any) -> tuple[str, ...]:
    """Returns texts; a single one counts as a list of one, not as its letters. Errors: ValueError."""
    return (given,) if isinstance(given, str) else several(name, given, str)


_QUOTES = "in quotes, if one looks like something else"


def several(name: str, given: Any, kind: type) -> tuple[Any, ...]:
    """Returns a list, tuple or the like of texts, or of whole numbers. Errors: ValueError."""
    what = f"texts ({_QUOTES})" if kind is str else "whole numbers"
    if isinstance(given, str | bytes | Mapping) or not isinstance(given, Iterable):
        raise bad_option(name, given, f"a list of {what}")
    values = tuple(given)
    for value in values:
        if not isinstance(value, kind) or isinstance(value, bool):
            raise bad_option(name, value, what)
    return values


def _path_text(name: str, given: Any) -> str:
    try:
        text = os.fspath(given)
    except TypeError:
        text = b""
    if not isinstance(text, str):
        raise bad_option(name, given, "a text or a path")
    _sendable(name, text)
    return text


def packed_inputs(values: dict[str, Any]) -> IO[bytes] | None:
    """Takes `inputs` out of the options and returns them packed; None if there are none. Errors: ArchiveError."""
    paths = values.pop("inputs", None)
    if not paths:
        return None
    from depalma.archive import ArchiveError
    from depalma.client.task_archives import pack_inputs

    try:
        return pack_inputs(paths)
    except ArchiveError as error:
        raise ArchiveError(f"inputs: {error}") from error


def read_stdin(values: dict[str, Any]) -> bytes:
    """Takes `stdin` out of the options and returns the bytes; nothing if there is none. Errors: ValueError."""
    given = values.pop("stdin", None)
    if given is None or isinstance(given, bytes):
        return given or b""
    path = _path_text("stdin", given)
    try:
        return whole_files.read(path, whole_files.STDIN_BYTES)
    except OSError as error:
        raise ValueError(f"stdin: {path}: {error.strerror}") from error


def size_bytes(size: int | str, option: str = "memory") -> int:
    """Returns a size in bytes: `2G`, `512M`, `1.5g`, `1000`. Units are powers of 1024. Errors: ValueError."""
    if isinstance(size, int) and not isinstance(size, bool):
        return size
    try:
        return parse_size(size if isinstance(size, str) else "")
    except Ambiguous as error:
        raise ValueError(f"{option}: {error}") from None
    except ValueError:
        raise bad_option(option, size, "bytes, or a number with K, M, G or T") from None


def array(text: int | str | None) -> Array:
    """Returns an array: None is one task, 1000 is 0 to 999, `"5-9%2"` is 5 to 9, two at once.

    Errors: ValueError.
    """
    if text is None:
        return Array()
    if isinstance(text, str) and text.isdigit():
        text = int(text)
    if isinstance(text, str):
        try:
            return parse_array(text)
        except ValueError as error:
            raise ValueError(f"array: {error}") from None
    if not isinstance(text, int) or isinstance(text, bool):
        raise ValueError(f"array: {text!r} given; allowed: a count, or like 0-99 or 0-99%10")
    if not 1 <= text <= MAX_TASKS:
        raise ValueError(f"array: {text!r} has {text} tasks; allowed: 1 to {MAX_TASKS}")
    return Array(tasks=text)


def take_project_options(values: dict[str, Any]) -> dict[str, Any]:
    """Takes out the options that only a client can turn into a field, since that needs the cluster."""
    return {name: values.pop(name) for name in ("project", "packages", "python") if name in values}


class PreparedJob(Struct, frozen=True):
    """A job before it is sent. The bytes beside the spec may be too large for it, and are uploaded then."""

    spec: JobSpec
    function: bytes = b""
    arguments: Sequence[bytes] | None = None
    inputs: IO[bytes] | None = None
    stdin: bytes = b""
    echo: bool | None = None
    project_options: dict[str, Any] = {}  #: for `ClientProjects.attach`

    @property
    def pickles(self) -> list[bytes]:
        """Its function and the arguments of its tasks."""
        return [self.function, *(self.arguments or ())]

    @property
    def count(self) -> int | None:
        """How many tasks the job has; None if more may be added."""
        return None if self.spec.open else self.spec.count


def command_job(
    argv: Sequence[str],
    *,
    cwd: str | os.PathLike[str] = "",
    indices: int | str | None = None,
    arguments: Iterable[CommandArgument] | None = None,
    options: Mapping[str, Any],
) -> PreparedJob:
    """Returns a command job: one task an index, or one an argument (which replaces `{}`). Errors: ValueError."""
    if indices is not None and arguments is not None:
        raise bad_option("array", indices, "no array beside arguments, which say themselves how many tasks there are")
    if isinstance(argv, str | bytes | Mapping) or not argv or not isinstance(argv, Iterable):
        raise bad_option("argv", argv, "a list of the program and its arguments")
    values = fields(options, ("array", "arguments", "command", "cwd"))
    inputs, stdin = packed_inputs(values), read_stdin(values)
    project = take_project_options(values)
    values.update(argv=tuple(_path_text("argv", part) for part in argv), cwd=_path_text("cwd", cwd))
    if arguments is not None:
        items = _for_each_host(_encoded("arguments", arguments), values)
        return PreparedJob(
            JobSpec(kind="command", count=len(items), **values),
            arguments=items,
            inputs=inputs,
            stdin=stdin,
            project_options=project,
        )
    chosen = on_hosts(array(indices), values.get("hosts", 0))
    if chosen.max_running:
        values["max_running"] = chosen.max_running
    spec = JobSpec(kind="command", count=chosen.tasks, first_index=chosen.first, indices=chosen.indices, **values)
    return PreparedJob(spec, inputs=inputs, stdin=stdin, project_options=project)


def _for_each_host(items: list[T], values: Mapping[str, Any]) -> list[T]:
    """Returns the arguments of all tasks: in a job over several hosts, the members of a gang get the same one."""
    return [item for item in items for _ in range(values["hosts"])] if "hosts" in values else items


def packed_items(kind: str, items: Iterable[Any]) -> list[bytes]:
    """Returns the bytes of tasks that are added to a job: one an argument of its command, or of its function.

    Errors: ValueError, pickling errors.
    """
    if kind == "command":
        return _encoded("items", items)
    return _with_their_code([functions.pack_call(None, (item,), {}) for item in items])


def _with_their_code(calls: Sequence[bytes]) -> list[bytes]:
    code = functions.code_of(calls)
    return [functions.with_code(call, code) for call in calls]


def _encoded(name: str, given: Iterable[CommandArgument]) -> list[bytes]:
    if isinstance(given, str | bytes | Mapping) or not isinstance(given, Iterable):
        raise bad_option(name, given, "a list of texts, numbers or paths")
    return [_argument_text(name, one).encode() for one in given]


def _argument_text(name: str, given: object) -> str:
    if isinstance(given, str | os.PathLike):
        return _path_text(name, given)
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
    """Returns a function job with one task per call. Errors: ValueError, pickling errors."""
    if options.get("stdin") is not None:
        raise ValueError("stdin: given for a function; allowed: for commands")
    values = function_fields(options)
    inputs = packed_inputs(values)
    project = take_project_options(values)
    values.setdefault("name", functions.display_name(function))
    for_executor = is_open
    is_open = values.pop("open", False) or for_executor
    by_reference = by_reference or isinstance(function, str)
    if is_map and not by_reference and setup_method.has_setup(function):
        function = setup_method.after_setup(function)
        values["env"] = values.get("env", {}) | setup_method.private_workers()
    # The function comes first: a map has the values of its start, whatever a generator of its items changes.
    pickled = b"" if by_reference else functions.dumps(function)
    arguments = [functions.pack_call(None, args, kwargs, pickled) for args, kwargs in calls]
    arguments = _for_each_host(arguments, values)
    values.update(count=len(arguments), open=is_open)
    if by_reference:
        # Calls that are added to an open job may carry pickled functions whatever the first one was.
        has_bytecode = is_open or any(isinstance(call, Packed) and call.has_bytecode for call in arguments)
        python = functions.python_version() if has_bytecode else ""
        spec = JobSpec(kind="function", function=name_of(function), python=python, **values)
        return PreparedJob(
            spec,
            arguments=_with_their_code(arguments),
            inputs=inputs,
            echo=options.get("echo"),
            project_options=project,
        )
    spec = JobSpec(kind="function", python=functions.python_version(), **values)
    if not for_executor:  # there each call brings the code of its own moment
        pickled = functions.with_code(pickled, functions.code_of([pickled, *arguments]))
    return PreparedJob(
        spec, function=pickled, arguments=arguments, inputs=inputs, echo=options.get("echo"), project_options=project
    )
