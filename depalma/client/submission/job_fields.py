"""The one builder: turns options, named by their Python keywords, into the fields of a `JobSpec`.

The command line, scripts, `[tool.depalma]`, graphs and Python all end here. Each start of `depalmactl submit` imports
this module, so what only functions need is in specs.py.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from enum import Enum
from fnmatch import fnmatchcase
from typing import Any, TypeVar

import msgspec

from depalma.client.connecting.login import login_name
from depalma.client.submission.job_inputs import data_version, is_job_or_task, is_several, split_inputs
from depalma.model.attempts.in_task import AGENT_SOCKET, JOB_USER, own_attempt
from depalma.model.attempts.signals import SignalOption, parse_signal_option
from depalma.model.jobs import MAX_TASKS, OPTIONS, Alternative, DataVersion, Dependency, EachFile, Parent
from depalma.model.software.function_names import check_module_names
from depalma.model.submission.arrays import MAX_HOSTS, Array, on_hosts, parse_array
from depalma.model.submission.job_names import is_job_name
from depalma.model.submission.mail import checked_types, recipients_of
from depalma.model.text.quantities import Ambiguous, SizeRange, parse_size, parse_size_range

T = TypeVar("T")
#: These options name what has to be uploaded first, so the caller fills their fields.
UPLOADED = ("inputs", "stdin", "project", "packages", "python", "image", "uses")
_ALTERNATIVE_KEYWORDS = ("cpus", "memory", "gpus", "gpu_memory", "gpu_model", "resources")
_JOB_ID = r"[1-9][0-9]{0,17}"
#: In `ckpt=job:42`, this parts the directory from the job whose checkpoint it starts with.
_FROM_JOB = "=job:"


class NamedDependency(Dependency, frozen=True):
    """A dependency on a job that is known only by its name. `named_jobs.with_ids` replaces it before it is sent."""

    name: str = ""


class OptionError(ValueError):
    """An option has a value that it cannot take.

    `name` is the option's keyword, perhaps with the place in its value, as in `alternatives.0.memory`.
    """

    def __init__(self, name: str, problem: str) -> None:
        super().__init__(f"{name}: {problem}")
        self.name = name
        self.keyword = name.partition(".")[0]
        self.problem = problem

    def __reduce__(self) -> tuple[object, ...]:
        """Lets the error be pickled, which happens when a task that submits jobs raises it."""
        return type(self), (self.name, self.problem), self.__dict__


def new_job_fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the spec's fields for these options, with the job's user and its parent task. Errors: OptionError."""
    fields = fields_of(options) if options else {}
    if AGENT_SOCKET in os.environ:  # Only tasks have it.
        numbers = *own_attempt(os.environ), os.environ.get("DEPALMA_FENCE", "")
        fields["parent"] = Parent(*(int(text) if text.isdecimal() else 0 for text in numbers))
    if fields.get("no_reuse"):
        fields.setdefault("reuse", True)
    fields.setdefault("user", os.environ.get(JOB_USER, login_name()))
    return fields


def fields_of(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns only the fields that these options set; None sets nothing. Errors: OptionError."""
    values = {name: _read(name, given) for name, given in options.items() if given is not None and name not in UPLOADED}
    # First come the options that fill several fields, or that depend on each other.
    fields: dict[str, Any] = {}
    if "memory" in values:
        values["memory"], most_bytes = values["memory"]
        if most_bytes:
            fields["memory_max_bytes"] = most_bytes
    if "signal" in values:
        fields |= values.pop("signal")._asdict()
    if values.get("array", Array(tasks=0))._replace(max_running=0) == Array():  # Its numbers are those of any job.
        fields["is_array"] = True
        if values.get("hosts"):
            values["array"] = values["array"]._replace(indices=(0,))
    if "hosts" in values:
        values["gang"] = values.get("gang") or values["hosts"]
        values["array"] = _named("array", on_hosts, values.get("array", Array()), values["hosts"])
    if array := values.pop("array", None):
        fields |= {"count": array.tasks, "first_index": array.first}
        fields |= {name: getattr(array, name) for name in ("max_running", "indices") if getattr(array, name)}
    after = [*values.pop("after", ()), *values.pop("after_each", ()), *_input_jobs(options.get("inputs"))]
    if "checkpoint" in values:
        values["checkpoint"], origin = values["checkpoint"]
        after += filter(None, [origin])
    for stream in filter(values.get, ("stdout", "stderr")):
        # The host puts a relative file into the scratch directory, which is deleted when the task ends.
        if not _is_collected(path := values[stream], values):
            values[stream] = _absolute(stream, posixpath.join(values.get("cwd", ""), os.path.expanduser(path)))
    if "each_file" in values:
        values["each_file"], giver = values["each_file"]
        after += filter(None, [giver])
    if after:
        fields["after"] = tuple(after)
    return {OPTIONS[name].field: value for name, value in values.items()} | fields


def _is_collected(path: str, values: Mapping[str, Any]) -> bool:
    """Returns whether the path of `stdout` or `stderr` lies within the job's outputs or its checkpoint.

    Such a path has to stay relative, so that the file is written into the scratch directory and collected from there.
    """
    if values.get("cwd") or path.startswith(("/", "~")):
        return False
    globs = [glob.replace("**/", "*") for glob in (*values.get("outputs", ()), values.get("checkpoint", ""))]
    return any(fnmatchcase(f"{path.removeprefix('./')}/", f"{glob}/*") for glob in globs)


def as_changes(fields: dict[str, Any]) -> dict[str, Any]:
    """Returns fields that are to replace those of a job: one size replaces a range, and an empty text clears a list."""
    cleared = {name: () for name, value in fields.items() if value == ("",)}
    return ({"memory_max_bytes": 0} if "memory_bytes" in fields else {}) | fields | cleared


def bad_option(name: str, given: object, allowed: str) -> OptionError:
    """Returns the error of an option's value: what was given, and what is allowed."""
    text = f"a {type(given).__name__}" if name == "env" else repr(given)  # Variables may hold secrets.
    return OptionError(name, f"{text if len(text) <= 80 else text[:77] + '...'} given; allowed: {allowed}")


def texts(name: str, given: Any) -> tuple[str, ...]:
    """Returns an option's value as a tuple of texts. A single text counts as a list of one. Errors: ValueError."""
    return (given,) if isinstance(given, str) else several(name, given, str)


def several(name: str, given: Any, kind: type) -> tuple[Any, ...]:
    """Returns an option's value as a tuple whose items are all of `kind`, `str` or `int`. Errors: ValueError."""
    what = "texts (in quotes, if one looks like something else)" if kind is str else "whole numbers"
    values = listed(name, given, what)
    for value in values:
        if not isinstance(value, kind) or isinstance(value, bool):
            raise bad_option(name, value, what)
    return values


def listed(name: str, given: Any, what: str) -> tuple[Any, ...]:
    """Returns the items of a value that `is_several`. `what` names them in the error."""
    if not is_several(given):
        raise bad_option(name, given, f"a list of {what}")
    return tuple(given)


def path_text(name: str, given: Any) -> str:
    """Returns a text or a path as a text. Errors: ValueError."""
    text = os.fspath(given) if isinstance(given, os.PathLike) else given
    if not isinstance(text, str):
        raise bad_option(name, given, "a text or a path")
    return text


def _read(name: str, given: Any) -> Any:
    """Checks and converts the value of one option, by the reader for its keyword or else for its kind."""
    read = _BY_KEYWORD.get(name) or _BY_KIND.get(OPTIONS[name].kind)
    return read(name, given) if read else given


def _named(name: str, parse: Callable[..., T], *arguments: object) -> T:
    """Calls a parser, and turns its ValueError into an error of the option `name`."""
    try:
        return parse(*arguments)
    except ValueError as error:
        raise OptionError(name, str(error)) from None


def _preload(name: str, given: Any) -> tuple[str, ...]:
    modules = texts(name, given)
    _named(name, check_module_names, modules)
    return modules


def _size(name: str, given: Any) -> int:
    if isinstance(given, int) and not isinstance(given, bool):
        return given
    try:
        return parse_size(given if isinstance(given, str) else "")
    except Ambiguous as error:
        raise OptionError(name, str(error)) from None
    except ValueError:
        raise bad_option(name, given, "bytes, or a number with K, M, G or T") from None


def _memory(name: str, given: Any) -> SizeRange:
    """Reads a size, or a range such as `4G..32G`, within which a task that runs out of memory gets more."""
    if isinstance(given, str) and ".." in given:
        return _named(name, parse_size_range, given)
    return given if isinstance(given, SizeRange) else SizeRange(_size(name, given))


def _signal(name: str, given: Any) -> SignalOption:
    """Reads the signal that warns a task before it is stopped: a `signal.Signals`, or a text like `USR1@120`."""
    text = given.name if isinstance(given, Enum) else str(given)
    return given if isinstance(given, SignalOption) else _named(name, parse_signal_option, text)


def _array(name: str, given: Any) -> Array:
    """Reads 1000 as the indices 0 to 999, and `"5-9%2"` as 5 to 9, two at once."""
    if isinstance(given, str):
        given = int(given) if given.isdecimal() else _named(name, parse_array, given)
    if isinstance(given, Array):
        return given
    if not isinstance(given, int) or isinstance(given, bool):
        raise bad_option(name, given, "a count, or like 0-99 or 0-99%10")
    if not 1 <= given <= MAX_TASKS:
        raise bad_option(name, given, f"1 to {MAX_TASKS} tasks")
    return Array(tasks=given)


def _mapping(name: str, given: Any) -> dict[Any, Any]:
    if not isinstance(given, Mapping):
        raise bad_option(name, given, "a mapping of names to values")
    return dict(given)


def _absolute(name: str, given: Any) -> str:
    """Returns the path of an option as an absolute one, with `~` expanded. An empty path stays empty."""
    path = os.path.expanduser(path_text(name, given))
    # A path from `/` is the host's own, before which Windows would put a drive.
    return path and (posixpath.normpath(path) if path.startswith("/") else os.path.abspath(path))


def _reads(name: str, given: Any) -> tuple[str, ...]:
    """Reads one path or several, and makes those absolute that do not begin with a task's value, as `{}` does."""
    paths = [given] if isinstance(given, str | os.PathLike) else listed(name, given, "paths")
    texts = [path_text(name, path).replace("//}", "\1}") for path in paths]  # `{//}` has no empty part.
    whole = (text if text.startswith("{") else _absolute(name, text) for text in texts if text)
    return tuple(dict.fromkeys(text.replace("\1}", "//}") for text in whole))


def _checkpoint(name: str, given: Any) -> tuple[str, Dependency | None]:
    """Reads `ckpt`, `ckpt=job:42` or `ckpt=job:42.7` as the directory and the job whose checkpoint it starts with."""
    directory, has_origin, job = path_text(name, given).partition(_FROM_JOB)
    if not directory:
        raise OptionError(name, "it is empty; name a directory, such as ckpt")
    if directory.startswith("job:"):
        raise OptionError(name, f"name the directory too, as in ckpt={directory}")
    if has_origin and not is_job_or_task(job):
        raise bad_option(name, given, "a directory and a job or task, as in ckpt=job:42 or ckpt=job:42.7")
    # A job that has timed out or was cancelled is as good to go on from as one that has succeeded.
    origin = NamedDependency(0, "any", checkpoint=True, name=job) if has_origin else None
    return posixpath.normpath(directory.replace(os.sep, "/")), origin


def _each_file(name: str, given: Any) -> tuple[EachFile, Dependency | None]:
    """Reads `job:42/GLOB` or `data:NAME/GLOB` as what the tasks get, and the job that has to end first."""
    match = re.fullmatch(r"(job|data):([^/]+)/(.+)", given) if isinstance(given, str) else None
    giver = _on_job(match[2], gives_tasks=True) if match and match[1] == "job" else None
    if match is None or (match[1] == "job" and giver is None):
        allowed = "a job or a data set and a pattern, as in job:42/*.txt or data:corpus/**/*.txt"
        raise bad_option(name, given, f"{allowed}; in `map` and in graphs also a pattern of local files")
    pattern = posixpath.normpath(match[3]) + "/" * match[3].endswith("/")
    return EachFile(pattern=pattern, data=None if giver else DataVersion(match[2])), giver


def _mail_type(name: str, given: Any) -> tuple[str, ...]:
    """Reads the events for mail: a list, or a text with commas."""
    return _named(name, checked_types, texts(name, given))


def _mail_user(name: str, given: Any) -> tuple[str, ...]:
    """Reads the addresses for mail: a list, or a text with commas."""
    text = ",".join(texts(name, given))
    return tuple(_named(name, recipients_of, text)) if text else ()


def user_names(name: str, given: Any) -> tuple[str, ...]:
    """Reads names of users: a list, or a text with commas. An empty text names nobody. Errors: ValueError."""
    return tuple(dict.fromkeys(filter(None, map(str.strip, ",".join(texts(name, given)).split(",")))))


def _hosts(name: str, given: Any) -> int:
    if type(given) is not int or not 1 <= given <= MAX_HOSTS:
        raise bad_option(name, given, f"a number of hosts, 1 to {MAX_HOSTS}")
    return given


def _gang(name: str, given: Any) -> Any:
    """Reads the size of a gang. The spec writes `"all"`, the whole job, as -1."""
    if isinstance(given, str) and given != "all":
        raise bad_option(name, given, "a number of tasks, or 'all'")
    return -1 if given == "all" else given


def _dependencies(name: str, given: object) -> Iterable[Dependency]:
    """Reads `after` or `after_each`: ids, handles or names, each perhaps with `:ok`, `:fail` or `:any`."""
    for one in given if isinstance(given, list | tuple | set | frozenset) else (given,):
        if isinstance(one, Dependency):
            yield one
            continue
        job, colon, when = str(getattr(one, "id", one)).partition(":")
        dependency = _on_job(job, when=when or "ok", each=name == "after_each")
        is_known_end = not colon or when in ("ok", "fail", "any")
        if dependency is None or not is_known_end or not (isinstance(one, str) or job.isdecimal()):
            raise bad_option(name, one, "a job's id or handle, or like '42:ok', '42:fail', '42:any', or its name")
        yield dependency


def _on_job(job: str, **fields: Any) -> Dependency | None:
    """Returns a dependency on the job with this id or name, or None if the text is neither."""
    if re.fullmatch(_JOB_ID, job):
        return Dependency(int(job), **fields)
    return NamedDependency(0, name=job, **fields) if job == "last" or is_job_name(job) else None


def _input_jobs(inputs: object) -> Iterable[Dependency]:
    """Yields a dependency for each `job:…` among the inputs, since the job waits for those whose files it takes."""
    for one in split_inputs(inputs).jobs:
        if not is_job_or_task(one.job):
            raise bad_option("inputs", f"job:{one.job}", "the id of a job, as in job:42, its name, or a task: job:42.7")
        if one.job.isdecimal():
            yield Dependency(int(one.job), files=one.directory)
        else:
            yield NamedDependency(0, files=one.directory, name=one.job)


def _alternatives(name: str, given: Any) -> tuple[Alternative, ...]:
    requests = listed(name, given, "mappings such as {'cpus': 16}")
    return tuple(_alternative(f"{name}.{place}", one) for place, one in enumerate(requests))


def _alternative(name: str, given: Any) -> Alternative:
    """Reads one entry of `alternatives`, which is another set of resources that a task may run with."""
    if isinstance(given, Alternative):
        return given
    if not isinstance(given, Mapping):
        raise bad_option(name, given, f"a mapping of {', '.join(_ALTERNATIVE_KEYWORDS)}")
    fields = {}
    for key, value in given.items():
        if key not in _ALTERNATIVE_KEYWORDS:
            raise bad_option(name, key, ", ".join(_ALTERNATIVE_KEYWORDS))
        fields[OPTIONS[key].field] = _size(f"{name}.{key}", value) if OPTIONS[key].kind == "size" else value
    try:
        return msgspec.convert(fields, Alternative)
    except msgspec.ValidationError as error:
        raise OptionError(name, str(error)) from error


#: A reader gets the name of an option and its value. The values of the other kinds are sent as they are.
_BY_KIND: dict[str | None, Callable[[str, Any], Any]] = {
    "texts": texts,
    "wholes": lambda name, given: several(name, given, int),
    "size": _size,
    "moment": lambda _, given: given.timestamp() if isinstance(given, datetime) else given,
    "counts": _mapping,
}
#: The options that are read otherwise than the rest of their kind.
_BY_KEYWORD: dict[str, Callable[[str, Any], Any]] = {
    "after": _dependencies, "after_each": _dependencies, "alternatives": _alternatives, "array": _array,
    "checkpoint": _checkpoint, "cwd": _absolute, "gang": _gang, "hosts": _hosts, "memory": _memory, "signal": _signal,
    "stdout": path_text, "stderr": path_text, "mail_type": _mail_type, "mail_user": _mail_user,
    "data": lambda name, given: tuple(dict.fromkeys(map(data_version, texts(name, given)))),
    "env": lambda name, given: {str(key): str(value) for key, value in _mapping(name, given).items()},
    "ports": lambda name, given: tuple(dict.fromkeys(texts(name, given))),
    "preload": _preload, "readers": user_names, "each_file": _each_file, "reads": _reads,
    "terminal": lambda _, given: "detached" if given else "",
}  # fmt: skip
