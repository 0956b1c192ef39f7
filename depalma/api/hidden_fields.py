"""Replaces the fields that an audience may not see (model/visibility.py) with values that clients can still decode."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import Any, get_args

from msgspec import NODEFAULT, Struct, structs

from depalma.model import AttemptView, JobSpec, JobView, TaskView
from depalma.model.jobs import Dependency
from depalma.model.users import HIDDEN
from depalma.model.visibility import VARIABLES, Audience, audience_of

#: Returns what is shown instead of a field's value.
_Filter = Callable[[Any], Any]

#: These fields read `(hidden)` if they have a value. Other hidden fields go back to their defaults.
_MASKED: dict[type, tuple[str, ...]] = {
    JobSpec: ("argv", "line", "function"),
    Dependency: ("files",),
    JobView: ("command", "command_line"),
    TaskView: ("error", "cause", "folder"),
    AttemptView: ("reason",),
}


def shown_to[S: Struct](audience: Audience, view: S) -> S:
    """Returns `view` with every field, at any depth, replaced that the audience may not see."""
    changes = {}
    kind: type = type(view)
    for name, default, shown in _filters(kind, audience):
        value = getattr(view, name)
        if value is not default:  # Skipping default values saves most of the work in long lists.
            changes[name] = shown(value)
    return structs.replace(view, **changes) if changes else view


def hides_fields(kind: type, audience: Audience) -> bool:
    """Returns whether a struct of this type may hold something that an audience must not see."""
    return bool(_filters(kind, audience))


def structs_in(annotation: Any) -> Iterator[type[Struct]]:
    """Yields the structs that a type such as `tuple[Layer, ...] | None` names."""
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        yield annotation
    for inner in get_args(annotation):
        yield from structs_in(inner)


@cache
def _filters(kind: type[Struct], audience: Audience) -> tuple[tuple[str, object, _Filter], ...]:
    """Returns the name, the default and the filter of each field that cannot be shown as it is."""
    fields = structs.fields(kind)
    return tuple((field.name, field.default, shown) for field in fields if (shown := _filter(kind, field, audience)))


def _filter(kind: type[Struct], field: structs.FieldInfo, audience: Audience) -> _Filter | None:
    """Returns the function that redacts one field of a struct for an audience; None if the field is shown as it is."""
    if audience < audience_of(kind, field.name):
        if field.required or field.name in _MASKED.get(kind, ()):
            return _masked
        default = field.default_factory() if field.default is NODEFAULT else field.default
        return lambda _: default
    if (kind, field.name) in VARIABLES:
        return lambda variables: dict.fromkeys(variables, HIDDEN)
    if any(hides_fields(inner, audience) for inner in structs_in(field.type)):
        return partial(_nested, audience)
    return None


def _nested(audience: Audience, value: Any) -> Any:
    """Redacts the structs inside a field's value, which may be a collection of them."""
    match value:
        case Struct():
            return shown_to(audience, value)
        case tuple() | list() | set() | frozenset():
            return type(value)(_nested(audience, each) for each in value)
        case dict():
            return {key: _nested(audience, each) for key, each in value.items()}
    return value


def _masked(value: Any) -> Any:
    """Returns a placeholder of the same type as `value`, which reveals at most whether the value was empty."""
    match value:
        case str():
            return value and HIDDEN
        case [str(), *_]:
            return (HIDDEN,)
        case Struct():
            return structs.replace(value, **{name: _masked(each) for name, each in structs.asdict(value).items()})
    return type(value)()
