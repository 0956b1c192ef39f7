"""In a worker: sets up the object of a call once, and lets later calls of an equal object use that one (ADR 0087).

Each call brings its own copy, so globals, futures and arguments arrive as for any function. Stored jobs depend on the
name and the attributes of `AfterSetup`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property, partial
from types import MethodType
from typing import Any

from depalma.shipping import loaded_functions, preparation
from depalma.shipping.preparation import SetUpObject, object_of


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
        self.is_mapped = (
            is_mapped  #: the object itself is the function of a map, which always gets the one that is set up
        )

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
            f"{type(kept.value).__name__}.setup has changed the object but added no attribute, so it may have undone "
            "what your program did after calling it. To send the object as it is, submit a function that calls it, "
            "such as a lambda. To have it set up, let setup assign an attribute that is missing or None"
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
        arrived, before = attributes_of(target), _digest(target)
        preparation.run(f"{type(target).__name__}.setup", target.setup)
        added = attributes_of(target) - arrived
        if added.difference(self.attributes):  # So the caller has not set it up.
            preparation.set_up = SetUpObject(self._key, target, "added")
        elif _digest(target) == before:  # What it has added, if anything, is left out of the object's pickle.
            preparation.set_up = SetUpObject(self._key, target, "added" if added else "none")
        else:
            preparation.set_up = SetUpObject(self._key, target, "changed")


def attributes_of(value: object) -> set[str]:
    """Returns the names of an object's own attributes that are not None, without evaluating any property."""
    state: Any = object.__getstate__(value)  # With `__slots__`, it is a pair of dicts.
    own = {name: one for part in (state if type(state) is tuple else [state]) for name, one in (part or {}).items()}
    # Some classes store attributes elsewhere, as a PyTorch module does with its layers.
    elsewhere = set(dir(value)).difference(dir(type(value)), own)
    return elsewhere | {name for name, one in own.items() if one is not None}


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
