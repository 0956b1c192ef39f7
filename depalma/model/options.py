"""How an option of a job is described. The descriptions themselves are on the fields of `JobSpec`. [pure]"""

from collections.abc import Iterator
from typing import Any, Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import astuple

#: How users write a value. `whole` is a whole number, and `counts` are entries such as `licence=2`.
Kind = Literal["switch", "text", "texts", "whole", "wholes", "number", "size", "duration", "moment", "counts"]
#: The sections of the help, in their order, with their titles.
GROUPS = {
    "common": "Common options", "gpus": "GPUs", "packages": "Packages and variables", "files": "Files",
    "where": "Where it runs", "when": "When it starts", "retries": "Retries", "long": "Long jobs",
    "limits": "Limits of a task", "other": "Other options",
}  # fmt: skip


class Option(NamedTuple):
    """One row of the table of options. A row without a `kind` only describes a field that users do not set directly.

    If several options fill one field, the first of them has its `seen_by`, `compared` and `braces`.
    """

    usage: str = ""  #: the flags and the name of their value, as in `-j --max-running N`; empty = only in Python
    kind: Kind | None = None
    group: str = "other"  #: one of GROUPS
    help: str = ""
    unset: str = ""  #: what holds without the option, in words; the help ends with it
    keyword: str = ""  #: its name in Python and in graphs; by default that of its field, without `_bytes`
    #: The lowest and the highest value, besides the default. Logs are replayed with it, so a released range is final.
    range: tuple[float, float] | None = None
    label: str = ""  #: its heading in `show` and in the web UI
    form: str | None = None  #: the placeholder of its input in the forms of the web UI; None = they do not offer it
    not_in: tuple[str, ...] = ()  #: the commands that submit jobs but lack this option
    changeable: bool = False  #: `set` and `retry` take it
    #: Agents act on a change of it, so those that run the job are sent it again. A change of resources always counts.
    concerns_agents: bool = False
    copied: bool = True  #: `submit --like` takes it over from the earlier job
    scheduled: bool = True  #: a schedule may have it
    #: The jobs of an inner `joblib.Parallel` get it too. It is False for an option that names files of the caller or
    #: of the outer task, or something that the outer task holds while it waits for the inner ones.
    nested: bool = True
    #: Who may see it (`Audience` in api/visibility.py). Until that is stated, nobody does, and a test fails.
    seen_by: Literal["everybody", "readers", "owner", "nobody"] | None = None
    #: How `--reuse` compares it. `never` is for what says who runs a task, when, where and with what resources, and not
    #: what it computes. `by_contents` counts what it brings to each task, which leader/reuse/given.py finds out.
    compared: Literal["by_value", "by_contents", "never"] = "by_value"
    #: What becomes of `{}` and `{column}` in a map (submission/cells.py). `own` is for an option whose field does not
    #: hold what was typed, or which has rules of its own.
    braces: Literal["refused", "filled", "own"] = "refused"
    field: str = ""  #: filled in by `options_of`, as is `default`
    default: Any = None

    @property
    def flags(self) -> list[str]:
        """The option's names on the command line, such as `-j` and `--max-running`."""
        return [word for word in self.usage.split() if word.startswith("-")]

    def is_used_by(self, spec: object) -> bool:
        """Returns whether the option's field is not at its default in a job's specification."""
        return bool(getattr(spec, self.field) != self.default)


def options_of(defaults: object) -> Iterator[Option]:
    """Yields the options in the annotations of a struct, given an instance whose fields are at their defaults."""
    for field, annotation in type(defaults).__annotations__.items():
        for option in getattr(annotation, "__metadata__", ()):
            keyword = option.keyword or field.removesuffix("_bytes")
            yield option._replace(field=field, keyword=keyword, default=getattr(defaults, field))


def parts_of(value: object) -> Iterator[object]:
    """Yields the texts and numbers within the value of a field."""
    if isinstance(value, dict):
        yield from value
        yield from parts_of(tuple(value.values()))
    elif isinstance(value, tuple | Struct):
        for part in value if isinstance(value, tuple) else astuple(value):
            yield from parts_of(part)
    else:
        yield value
