"""In a worker: sets up the object of a call once, and lets later calls of an equal object use that one (ADR 0087).

Each call brings its own copy, so globals, futures and arguments arrive as for any function. Stored jobs depend on the
name and the attributes of `AfterSetup`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import cached_property, partial
from types import FunctionType, MemberDescriptorType, MethodType
from typing import Any

from depalma.shipping import loaded_functions, preparation
from depalma.shipping.preparation import SetUpObject, object_of

_CONTAINERS = (list, dict, set, tuple, str)


class AfterSetup:
    """Calls a function on the worker's copy of its object."""

    def __init__(
        self,
        function: Callable[..., Any],
        name: str,
        sources: tuple[object, ...],
        attributes: list[str],
        *,
        is_mapped: bool,
    ) -> None:
        self.function = function
        self.name = name  #: equal for equal objects
        self.sources = sources  #: the futures in the object that its name does not cover; here they are values
        self.attributes = attributes  #: those that the object has in the caller
        #: The object itself is the function of a map, which always gets the one that is set up.
        self.is_mapped = is_mapped

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Errors: those of `setup` and the function; RuntimeError if `setup` may have undone the caller's changes."""
        if preparation.set_up is None or preparation.set_up.key != self._key:
            self._set_up()
        kept = preparation.set_up
        assert kept is not None
        if kept.effect == "added" or self.is_mapped:
            return _bound_to(kept.value, self.function)(*args, **kwargs)
        if kept.effect == "none":  # The program may have set it up itself, and then counts on a copy for each call.
            return self.function(*args, **kwargs)
        raise RuntimeError(
            f"{type(kept.value).__name__}.setup has {kept.effect}, so it may have undone what your program did after "
            "calling it. To have the object set up, let setup assign only attributes that are missing, or that "
            "__init__ has set to None. To send it as it is, without setup, submit a lambda that calls it"
        )

    @cached_property
    def _key(self) -> object:
        return self.name, _digest(self.sources) if self.sources else None

    def _set_up(self) -> None:
        """Makes this call's copy the worker's object, in place of any other."""
        if preparation.set_up is not None:
            # The function of a map may be cached, and must neither keep its object alive nor set it up twice.
            loaded_functions.forget(lambda function: isinstance(function, AfterSetup) and function is not self)
            preparation.release()
        target: Any = object_of(self.function)[0]
        arrived, values, before = attributes_of(target), _values_of(target), _digest(target)
        preparation.run(f"{type(target).__name__}.setup", target.setup)
        added, now = attributes_of(target) - arrived, _values_of(target)
        # A flag such as `is_loaded`, or the `training` of PyTorch, says nothing of who has set the object up.
        flags = {name for name, old in values.items() if type(old) is bool and _is_declared(type(target), name)}
        assigned = (name for name, old in values.items() if name not in flags and now.get(name) is not old)
        if replaced := [name for name in assigned if _digest(values[name]) != _digest(now.get(name))]:
            effect = f"replaced {' and '.join(replaced)}"
        elif added.difference(self.attributes):  # So the caller has not set it up.
            effect = "added"
        elif _digest(target) == before:  # What it has added, if anything, is left out of the object's pickle.
            effect = "added" if added else "none"
        else:
            effect = "changed the object without adding an attribute"
        preparation.set_up = SetUpObject(self._key, target, effect)


def _values_of(value: object) -> dict[str, object]:
    """Returns an object's own attributes that are no placeholders, without evaluating any property."""
    state: Any = object.__getstate__(value)  # With `__slots__`, it is a pair of dicts.
    own = {name: one for part in (state if type(state) is tuple else [state]) for name, one in (part or {}).items()}
    empty = (name for name, one in own.items() if one is None or (issubclass(type(one), _CONTAINERS) and not one))
    placeholders = {name for name in empty if _is_declared(type(value), name)}
    return {name: one for name, one in own.items() if name not in placeholders}


def _is_declared(cls: type, name: str) -> bool:
    """Returns whether the class or its `__init__` names an attribute. Any other was set later, as by `setup`."""
    methods = (vars(base).get(method) for base in cls.__mro__ for method in ("__init__", "__post_init__"))
    codes = (inspect.unwrap(one).__code__ for one in methods if type(one) is FunctionType)
    is_in_body = any(name in vars(base) and type(vars(base)[name]) is not MemberDescriptorType for base in cls.__mro__)
    return is_in_body or any(name in code.co_names or name in code.co_consts for code in codes)


def attributes_of(value: object) -> set[str]:
    """Returns the names of the attributes that an object has set."""
    # Some classes store attributes elsewhere, as a PyTorch module does with its layers.
    elsewhere = set(dir(value)).difference(dir(type(value)), getattr(value, "__dict__", ()))
    return elsewhere | _values_of(value).keys()


def _bound_to(target: Any, function: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a function that `object_of` has looked into, with another object."""
    if type(function) is partial:
        return partial(_bound_to(target, function.func), *function.args, **function.keywords)
    return MethodType(function.__func__, target) if type(function) is MethodType else target


def _digest(value: object) -> object:
    """Returns what is equal for equal values. One that cannot be pickled is equal to no other."""
    try:
        from depalma.shipping.equal_copies import digest  # It needs cloudpickle, which a worker's Python may lack.

        return digest(value)
    except Exception:  # Pickling runs user code.
        return object()
