"""What the documented modules offer, found from there by what functions say that they return."""

from __future__ import annotations

import ast
import inspect
import textwrap
import types
import typing
from collections.abc import Callable, Iterator
from functools import cache
from importlib import import_module
from typing import Any, get_args, get_origin

from tests.compat.comparison import Facts, Owners

#: What documentation and docstrings tell users to import.
MODULES = (
    "depalma", "depalma.errors", "depalma.items", "depalma.archive", "depalma.accounting",
    "depalma.client.wire", "depalma.testing", "depalma.testing.replay",
)  # fmt: skip
#: Of this one only what users get from others.
VALUES = "depalma.model"
#: Public for other parts of the package only: what settles a future, and what has to do with values that no document
#: names.
INNER = frozenset([
    *(f"depalma.Client.submit().{name}" for name in ("broken", "deliver", "ended", "fail", "settle")),
    *(f"depalma.Executor.submit().{name}" for name in ("fail", "settle")),
    "depalma.Client.endpoints", "depalma.Client.request",
])  # fmt: skip
#: What the language does with an object.
PROTOCOLS = frozenset([
    "__enter__", "__aenter__", "__await__", "__iter__", "__aiter__", "__len__", "__getitem__", "__contains__",
    "__call__",
])  # fmt: skip
_POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
_NAMED = (inspect.Parameter.KEYWORD_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)


def python_surface() -> Owners:
    """Returns modules, and each class that can be reached from them, with all that is public."""
    return _Walk().owners


class _Walk:
    def __init__(self) -> None:
        self.owners: Owners = {}
        self._labels: dict[type, str] = {}
        self._importable = {
            kind: f"{module}.{name}" for module in (VALUES, *reversed(MODULES)) for name, kind in _classes(module)
        }
        self._waiting: list[type] = []
        for module in MODULES:
            self.owners[module] = dict(self._module(module))
        for kind in self._waiting:  # grows while it is walked through
            self.owners[self._labels[kind]] = dict(self._class(kind))
        values = [label for label in self._labels.values() if label in self._importable.values()]
        prefix = f"{VALUES}."
        self.owners[VALUES] = {
            f".{label.removeprefix(prefix)}": {"gives": [f"@<{label}>"]} for label in values if label.startswith(prefix)
        }

    def _module(self, name: str) -> Iterator[tuple[str, Facts]]:
        for public, value in _public(name):
            if isinstance(value, type):
                yield f".{public}", {"gives": [self._pointer(value, f"{name}.{public}")]}
            elif callable(value):
                yield from self._function(f".{public}", value, name)
            else:
                yield f".{public}", {"gives": [type(value).__name__]}

    def _class(self, kind: type) -> Iterator[tuple[str, Facts]]:
        label = self._labels[kind]
        ours = [base for base in kind.__mro__ if base.__module__.partition(".")[0] == "depalma"]
        if bases := sorted(
            {self._importable.get(base, base.__name__) for base in kind.__mro__[1:] if self._told(base)}
        ):
            yield "is a", {"names": bases}
        if label == self._importable.get(kind):
            yield "()", {}
            yield from _parameters("", kind)
        fields = tuple(getattr(kind, "__struct_fields__", ())) or tuple(getattr(kind, "_fields", ()))
        for name in fields:
            home = next(base for base in ours if name in inspect.get_annotations(base))
            yield f".{name}", {"gives": self._kinds(_evaluated(home.__annotations__[name], home), f"{label}.{name}")}
        for name in sorted({name for base in ours for name in vars(base)} - set(fields)):
            if (name.startswith("_") and name not in PROTOCOLS) or f"{label}.{name}" in INNER:
                continue
            value = inspect.getattr_static(kind, name)
            if isinstance(value, staticmethod | classmethod):
                value = value.__func__
            if isinstance(value, property):
                yield f".{name}", {"gives": self._returned(value.fget, f"{label}.{name}")}
            elif callable(value) and not isinstance(value, type):
                yield from self._function(f".{name}", value, label)
            else:
                yield f".{name}", {}
        for name in sorted({name for base in ours for name in _attributes(base)} - set(fields)):
            if not hasattr(kind, name) and f"{label}.{name}" not in INNER:
                yield f".{name}", {}

    def _told(self, base: type) -> bool:
        """Returns whether users know this base class, and may catch it or ask for it."""
        outside = base.__module__.partition(".")[0] not in ("depalma", "msgspec", "typing", "abc")
        return base in self._importable or (outside and base not in (object, BaseException))

    def _function(self, name: str, function: Callable[..., Any], owner: str) -> Iterator[tuple[str, Facts]]:
        what = "coroutine function" if inspect.iscoroutinefunction(function) else "function"
        yield name, {"is": what, "gives": self._returned(function, f"{owner}{name}()")}
        yield from _parameters(name, function)

    def _returned(self, function: Any, label: str) -> list[str]:
        annotation = getattr(function, "__annotations__", {}).get("return", Any)
        return self._kinds(_evaluated(annotation, function), label)

    def _kinds(self, annotation: Any, label: str) -> list[str]:
        origin, arguments = get_origin(annotation), get_args(annotation)
        if origin in (typing.Union, types.UnionType):
            return [kind for part in arguments for kind in self._kinds(part, label)]
        if origin is typing.Literal:
            return [repr(word) for word in arguments]
        if annotation in (None, type(None)):
            return ["None"]
        if origin is not None:
            inner = (argument for argument in arguments if argument is not Ellipsis)
            parts = ("|".join(self._kinds(part, f"{label}[]")) for part in inner if not isinstance(part, list))
            return [f"{origin.__name__} of {', '.join(parts)}"]
        if isinstance(annotation, type) and annotation not in (object, Any):
            ours = annotation.__module__.partition(".")[0] == "depalma"
            return [self._pointer(annotation, label)] if ours else [annotation.__name__]
        return ["anything"]

    def _pointer(self, kind: type, label: str) -> str:
        if label.startswith("depalma.testing.") and kind not in self._importable:
            return "anything"  # parts of the masters, which a simulation holds
        if kind not in self._labels:
            self._labels[kind] = self._importable.get(kind, label)
            self._waiting.append(kind)
        return f"@<{self._labels[kind]}>"


def _public(module_name: str) -> Iterator[tuple[str, Any]]:
    """Yields `__all__`, or the classes and functions that are defined in the module or below it."""
    module = import_module(module_name)
    if hasattr(module, "__all__"):
        yield from ((name, getattr(module, name)) for name in module.__all__)
        return
    for name, value in vars(module).items():
        ours = isinstance(value, type | types.FunctionType) and f"{value.__module__}.".startswith(f"{module_name}.")
        if ours and not name.startswith("_"):
            yield name, value


def _classes(module: str) -> Iterator[tuple[str, type]]:
    return ((name, value) for name, value in _public(module) if isinstance(value, type))


def _parameters(name: str, function: Callable[..., Any]) -> Iterator[tuple[str, Facts]]:
    try:
        parameters = list(inspect.signature(function).parameters.values())
    except ValueError:  # built in
        return
    if parameters and parameters[0].name in ("self", "cls"):
        parameters = parameters[1:]
    for position, parameter in enumerate(parameters):
        if parameter.kind is parameter.VAR_KEYWORD:
            options = _evaluated(parameter.annotation, _home(function))
            for option in sorted(_options(options)):
                yield f"{name}({option})", {"keyword": True}
            if not _options(options):
                yield f"{name}(**)", {}
            continue
        if parameter.kind is parameter.VAR_POSITIONAL:
            yield f"{name}(*)", {"position": position}
            continue
        facts: Facts = {"position": position} if parameter.kind in _POSITIONAL else {}
        if parameter.kind in _NAMED:
            facts["keyword"] = True
        if parameter.default is parameter.empty:
            facts["required"] = True
        yield f"{name}({parameter.name if parameter.kind in _NAMED else position})", facts


def _home(function: Callable[..., Any]) -> Any:
    """Returns what says in which module the function was written; for a class that is who has its constructor."""
    classes = function.__mro__ if isinstance(function, type) else ()
    return next((kind for kind in classes if "__init__" in vars(kind)), function)


def _options(annotation: Any) -> frozenset[str]:
    """Returns the names of `**options: Unpack[SomeTypedDict]`."""
    if get_origin(annotation) is not typing.Unpack:
        return frozenset()
    return frozenset(get_args(annotation)[0].__annotations__)


def _evaluated(annotation: Any, owner: Any) -> Any:
    return eval(annotation, _namespace(owner.__module__)) if isinstance(annotation, str) else annotation


@cache
def _namespace(module_name: str) -> dict[str, Any]:
    """Returns the names of a module, those included that it imports for annotations only."""
    module = import_module(module_name)
    names = dict(vars(module))
    for node in ast.parse(inspect.getsource(module)).body:
        if isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test):
            exec(compile(ast.Module(node.body, []), module_name, "exec"), names)
    return names


@cache
def _attributes(kind: type) -> frozenset[str]:
    """Returns the public names that methods of the class set on `self`."""
    tree = ast.parse(textwrap.dedent(inspect.getsource(kind)))
    return frozenset(
        node.attr for node in ast.walk(tree)
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and not node.attr.startswith("_")
        and isinstance(node.value, ast.Name) and node.value.id == "self"
    )  # fmt: skip
