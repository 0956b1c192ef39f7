"""Unpickles a result that another minor version of Python has stored, without ever making a code object of it.

A class that went by value becomes the reader's class of that name, or else a bare one (`bare_classes.py`). A function
becomes a stub. The pickle also has much that only its own Python can load, such as annotations, and much that nobody
needs here, such as the globals of methods. So an opcode that fails only marks what it was making, and whatever is made
of that is marked in turn. The error is raised if the mark reaches the result itself.

That takes the unpickler which is written in Python, since the other has no hooks for opcodes.
"""

from __future__ import annotations

import dataclasses
import enum
import io
import operator
import pickle
import sys
import threading
import types
import typing
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, ClassVar, NamedTuple

from depalma.errors import HostMismatch
from depalma.shipping import bare_classes, rebuilding, script
from depalma.shipping.bare_classes import Unreadable, is_bare

#: By the Python and cloudpickle's id, so that the results of a job have one class. In cloudpickle's own table, a result
#: of this Python might find them.
_bare = weakref.WeakValueDictionary[tuple[str, str], type]()
#: The `__setstate__` of a frozen dataclass with slots.
_SET_BY_POSITION = vars(dataclasses)["_dataclass_setstate"]
_lock = threading.RLock()  #: No thread may get a class that another one has not filled yet.


class StoredCode(NamedTuple):
    """Stands for a code object."""

    qualname: str


def loads(data: bytes, python: str, buffers: Sequence[memoryview], is_safe: Callable[[bytes], bool]) -> Any:
    """Returns the value of a pickle. `python` names its writer in messages.

    `is_safe` judges each string of bytes in it, which some library might unpickle in turn.
    Errors: HostMismatch, and whatever unpickling raises.
    """
    outer = script.running_load.set(None)  # Nothing of it joins the script of a worker.
    try:
        with _lock:
            filled: set[type] = set()
            while True:
                known = len(filled)
                unpickler = _Unpickler(data, python, buffers, is_safe, filled)
                value = unpickler.load()
                # The definition of a class may hold instances of it, which can be made only once it is filled.
                if not unpickler.came_early or len(filled) == known:
                    break
    finally:
        script.running_load.reset(outer)
    unpickler.require(value)
    return value


def _readers(module: str, qualname: str) -> Any:
    """Returns the reader's class or function of this name; None if it has none."""
    names = getattr(sys.modules.get(module), "__dict__", {})
    if "<locals>" not in qualname and qualname.partition(".")[0] in names:
        found: Any = sys.modules[module]
        for name in qualname.split("."):
            found = getattr(found, name, None)
        return found
    classes = (one for one in list(names.values()) if issubclass(type(one), type))
    return next((one for one in classes if (one.__module__, one.__qualname__) == (module, qualname)), None)


def _inherited(bases: Sequence[type]) -> dict[str, Any]:
    """Returns the attributes of these classes and of their ancestors."""
    ancestors = [ancestor for base in bases for ancestor in base.__mro__]
    return {name: value for ancestor in reversed(ancestors) for name, value in vars(ancestor).items()}


def _positions(attributes: dict[str, Any]) -> list[str]:
    """Returns the fields of a class whose instances are pickled as values without names."""
    if attributes.get("__setstate__") is _SET_BY_POSITION:
        return bare_classes.field_names(attributes)
    return list(attributes["_fields"]) if "_asdict" in attributes and "_fields" in attributes else []


def _check_fit(cls: type, stored: dict[str, Any]) -> None:
    """Refuses a class of the reader that would take stored values for others. Errors: HostMismatch."""
    own = _inherited([cls])
    if _positions(stored) not in ([], _positions(own)):
        raise _misfit(cls, "has other fields, or another order of them")
    if bare_classes.code_name(stored.get("__setstate__")) and "__setstate__" not in own:
        raise _misfit(cls, "has no __setstate__")


def _misfit(cls: type, how: str) -> HostMismatch:
    return HostMismatch(f"unlike the stored class, your {cls.__qualname__} {how}: define it as it was, or rename it")


def _check_size(collection: Any, expected: int) -> Any:
    """Returns a set or dictionary. Errors: HostMismatch if it has lost keys, since the reader's classes equate them."""
    # A subclass may have rules of its own, and gets its items twice if its class refers to it.
    if type(collection).__module__ in ("builtins", "collections") and len(collection) < expected:
        kinds = ", ".join(sorted({type(key).__qualname__ for key in collection}))
        raise HostMismatch(f"keys that differed are equal here: define their classes ({kinds}) as they were")
    return collection


def _set_items(target: Any, *items: Any) -> None:
    size = len(target) if isinstance(target, dict) else 0
    for key, value in zip(items[::2], items[1::2], strict=True):
        target[key] = value
    _check_size(target, size + len(items) // 2)


def _add_items(target: set[object], *items: object) -> None:
    size = len(target)
    target.update(items)
    _check_size(target, size + len(items))


def _extend(target: Any, *items: object) -> None:
    if hasattr(target, "extend"):
        target.extend(items)
    else:
        for item in items:
            target.append(item)


def _opcode(action: Callable[..., object], count: int | None, *, changes: bool = False) -> Callable[[Any], None]:
    """Returns the handler of an opcode that takes `count` operands, or with None all since the mark.

    `action` returns what the opcode makes, or it `changes` the object below the operands. A method of the unpickler
    gets that first.
    """
    is_method = action.__qualname__.startswith("_Unpickler.")

    def handle(self: _Unpickler) -> None:
        if count is None:
            operands = self.pop_mark()
        else:
            operands = self.stack[-count:]
            del self.stack[-count:]
        if changes:
            operands.insert(0, self.stack.pop())
        failure = self.failure_among(operands)
        try:
            made = action(self, *operands) if is_method else action(*operands)
        except Exception as error:
            made = failure = Unreadable(error) if is_method else failure or Unreadable(error)
        else:
            # Methods mark their own outcome. A definition is of use even if parts of it have failed.
            failure = None if is_method and not changes else failure
        made = operands[0] if changes else made
        if failure:
            self.failures[id(made)] = made, failure
        self.stack.append(made)

    return handle


class _Unpickler(pickle._Unpickler):
    """One pass over a pickle. It fills the bare classes that it makes, and those in `filled` once more."""

    stack: list[Any]
    pop_mark: Callable[[], list[Any]]

    def __init__(
        self, data: bytes, python: str, buffers: Sequence[memoryview], is_safe: Callable[[bytes], bool],
        filled: set[type],
    ) -> None:  # fmt: skip
        super().__init__(io.BytesIO(data), buffers=buffers)
        self._python, self._is_safe, self._filled = python, is_safe, filled
        #: By `id`: each marked object, which is kept alive, and the failure in it.
        self.failures: dict[int, tuple[object, Unreadable]] = {}
        self.came_early = False  #: whether it has met an instance of a bare class that was not filled yet
        self._bases: dict[type, tuple[type, ...]] = {}  #: the stored ones of the reader's classes
        self._member_names: dict[type, list[str]] = {}
        self._replacements: dict[str, Callable[..., object]] = {
            "_make_function": self._make_function,
            "_function_setstate": self._fill_function,
            "_make_skeleton_class": self._make_class,
            "_make_skeleton_enum": self._make_enum,
            "_class_setstate": self._fill_class,
            "_make_typevar": self._make_type_variable,
        }

    def failure_among(self, objects: Sequence[object]) -> Unreadable | None:
        """Returns the failure in the first of these objects that is marked, or whose class is."""
        if self.failures:
            for one in objects:
                if marked := self.failures.get(id(one)) or self.failures.get(id(type(one))):
                    return marked[1]
        return None

    def require(self, *objects: object) -> None:
        """Raises the error of the first of these objects that is marked."""
        if failure := self.failure_among(objects):
            raise failure.error

    # ------------------------------------------------------------ opcodes

    def _find(self, module: str, name: str) -> object:
        if module.partition(".")[0] == "cloudpickle" and name in self._replacements:
            return self._replacements[name]
        return self.find_class(module, name)

    def _reduce(self, function: Any, arguments: tuple[Any, ...]) -> object:
        if function is rebuilding.choose:
            return self._choose(*arguments)
        if function is types.CodeType:
            return StoredCode(arguments[12])
        # An item of a tuple keeps its own mark. So annotations that follow a value cannot make it fail.
        if self._is_own(function) or (function is operator.getitem and type(arguments[0]) is tuple):
            return function(*arguments)
        self.require(function, arguments)
        if is_bare(function):
            return self._instance(function, arguments, partial(function, *arguments), {"__new__", "__init__"})
        # A `__reduce__` may name a class method or a function of the script.
        if type(function) is types.MethodType and bare_classes.code_name(function.__func__):
            function = getattr(function.__self__, function.__name__)
        elif bare_classes.code_name(function):
            function = _readers(function.__module__, function.__qualname__) or function
        return function(*arguments)

    def _new(self, cls: Any, arguments: tuple[Any, ...], keywords: dict[str, Any] | None = None) -> object:
        self.require(cls, arguments, keywords)
        if not is_bare(cls):
            return cls.__new__(cls, *arguments, **keywords or {})
        create = partial(cls.__new__, cls, *arguments, **keywords or {})
        return self._instance(cls, (arguments, keywords) if keywords else arguments, create, {"__new__"})

    def _instance(self, cls: Any, arguments: tuple[Any, ...], create: Callable[[], object], methods: set[str]) -> Any:
        if issubclass(cls, enum.Enum):
            return create()
        self._require_filled(cls)
        return bare_classes.instance(cls, arguments, create, methods)

    def _require_filled(self, cls: Any) -> None:
        if any(is_bare(base) and base.__stored_methods__ is None for base in cls.__mro__):
            self.came_early = True
            raise HostMismatch(f"the class {cls.__qualname__} cannot be rebuilt: define it in this program")

    def _build(self, target: Any, state: Any) -> None:
        self.require(target)
        if is_bare(type(target)):
            self._require_filled(type(target))
            if "__setstate__" in type(target).__stored_methods__:
                bare_classes.keep_state(target, state)
                return
        if hasattr(target, "__setstate__"):
            self.require(state)
            if getattr(type(target), "__setstate__", None) is _SET_BY_POSITION and not isinstance(state, list):
                raise _misfit(type(target), "is frozen and has slots")
            target.__setstate__(state)
            return
        attributes, slots = state if isinstance(state, tuple) and len(state) == 2 else (state, None)
        for name, value in (attributes or {}).items():
            # The reader's class may have slots where the stored one had none. cloudpickle's own copies have lost them.
            if isinstance(getattr(type(target), str(name), None), types.MemberDescriptorType):
                object.__setattr__(target, name, value)
            else:
                vars(target)[name] = value
        # Those that this Python lacks come last, since a field of a dataclass is of use without them.
        for name, value in sorted((slots or {}).items(), key=lambda slot: not hasattr(type(target), slot[0])):
            setattr(target, name, value)

    def _pop(self) -> None:
        # A pickle drops the outcome of a function that fills an object. That object lies below it.
        dropped = self.stack.pop() if self.stack else self.pop_mark()
        if isinstance(dropped, Unreadable) and self.stack:
            self.failures.setdefault(id(self.stack[-1]), (self.stack[-1], dropped))

    def _bytes(self, load: Callable[[Any], None]) -> None:
        load(self)
        if not self._is_safe(data := self.stack[-1]):
            self.failures[id(data)] = data, Unreadable(HostMismatch(f"a pickle in it has bytecode of {self._python}"))

    # ------------------------------------------------------------ in place of the steps that rebuild definitions

    def _is_own(self, function: object) -> bool:
        return getattr(function.func if type(function) is partial else function, "__self__", None) is self

    def _choose(self, request: tuple[Any, ...], default: Any) -> object:
        """Returns the step that a pickle asks for. Of ours, those only matter that know more than cloudpickle's."""
        name, *details = request
        if name == "make_class":
            return partial(default, outline=details[2])
        if name == "fill_class":
            return partial(default, body=details[2])
        if name == "add_members":
            return partial(self._add_members, details[0])
        if name in ("make_named", "fill_named", "set_attributes") and not self._is_own(default):
            return rebuilding.choose(request, default)  # for a singleton, which may be a global of the reader
        return default

    def _make_function(self, code: StoredCode, *_: object) -> object:
        return bare_classes.stub(self._python, code.qualname)

    def _fill_function(self, function: object, state: tuple[Any, Any]) -> None:
        for name in ("__name__", "__qualname__", "__module__"):
            setattr(function, name, state[1][name])

    def _make_type_variable(self, name: str, *_: object) -> object:
        return typing.TypeVar(name)  # Its bound may be unreadable, and with it the base `Generic[T]` of a class.

    def _make_class(
        self, _metaclass: object, name: str, bases: tuple[Any, ...], namespace: dict[str, Any], class_id: str,
        _extra: object, outline: Any = None,
    ) -> type:  # fmt: skip
        if outline:
            _, _, bases, namespace = outline
        else:  # These are the bases as they were written, such as `Box[int]`.
            self.require(*bases)
            bases = types.resolve_bases([tuple if base is typing.NamedTuple else base for base in bases])
        return self._class(class_id, namespace.get("__module__"), name, namespace.get("__qualname__", name), bases, {})

    def _make_enum(
        self, bases: tuple[Any, ...], name: str, qualname: str, members: dict[str, object], module: str, class_id: str,
        _extra: object, outline: Any = None,
    ) -> type:  # fmt: skip
        self.require(members)
        # With an outline, `_add_members` follows. Flags need their values at once all the same.
        is_deferred = outline and not issubclass(bases[-1], enum.Flag)
        cls = self._class(class_id, module, name, qualname, bases, {} if is_deferred else members)
        if issubclass(cls, enum.Flag) and not members.items() <= {(n, m.value) for n, m in cls.__members__.items()}:
            raise _misfit(cls, "has other values")  # A combination of flags is stored as a number.
        self._member_names[cls] = list(members)
        return cls

    def _class(
        self, class_id: str, module: str | None, name: str, qualname: str, bases: tuple[type, ...],
        members: dict[str, object],
    ) -> type:  # fmt: skip
        """Returns the reader's class of this name, or else the bare one."""
        self.require(*bases)
        module = module or "__main__"
        if isinstance(own := _readers(module, qualname), type) and not is_bare(own):
            natives = {bare_classes.native_base(base) for base in bases} - {object}
            if not all(issubclass(own, native) for native in natives):
                raise _misfit(own, "has another base")
            self._bases[own] = bases
            return own
        if (cls := _bare.get((self._python, class_id))) is None:
            cls = _bare[self._python, class_id] = bare_classes.make(module, name, qualname, bases, members)
        return cls

    def _add_members(self, members: list[tuple[Any, ...]], cls: Any) -> None:
        self.require(members, cls)
        if is_bare(cls) and cls.__stored_methods__ is None and cls in self._member_names:
            bare_classes.add_members(cls, members, self._member_names.pop(cls))

    def _fill_class(self, cls: Any, state: tuple[Any, Any], body: Any = None) -> None:
        self.require(cls)
        attributes, of_members = body[:2] if body else (state[0], {})
        if not is_bare(cls):
            _check_fit(cls, _inherited(self._bases[cls]) | attributes)
        elif cls.__stored_methods__ is None or cls in self._filled:
            # The fields of a dataclass are of use without their types.
            failed = {
                name: Unreadable(HostMismatch(str(failure.error)))  # The error itself would keep this pass alive.
                for name, value in attributes.items()
                if name != "__dataclass_fields__" and (failure := self.failure_among([value]))
            }
            bare_classes.fill(cls, attributes | failed)
            for member, values in of_members.items():
                vars(cls[member]).update({name: one for name, one in values.items() if not self.failure_among([one])})
            self._filled.add(cls)

    dispatch: ClassVar[dict[int, Callable[[Any], None]]] = {}


def _tuple(*items: object) -> tuple[object, ...]:
    return items


_HANDLERS: dict[bytes, Callable[[Any], None]] = {
    pickle.STACK_GLOBAL: _opcode(_Unpickler._find, 2),
    pickle.REDUCE: _opcode(_Unpickler._reduce, 2),
    pickle.NEWOBJ: _opcode(_Unpickler._new, 2),
    pickle.NEWOBJ_EX: _opcode(_Unpickler._new, 3),
    pickle.BUILD: _opcode(_Unpickler._build, 1, changes=True),
    pickle.TUPLE: _opcode(_tuple, None),
    pickle.TUPLE1: _opcode(_tuple, 1),
    pickle.TUPLE2: _opcode(_tuple, 2),
    pickle.TUPLE3: _opcode(_tuple, 3),
    pickle.FROZENSET: _opcode(lambda *items: _check_size(frozenset(items), len(items)), None),
    pickle.APPEND: _opcode(_extend, 1, changes=True),
    pickle.APPENDS: _opcode(_extend, None, changes=True),
    pickle.SETITEM: _opcode(_set_items, 2, changes=True),
    pickle.SETITEMS: _opcode(_set_items, None, changes=True),
    pickle.ADDITEMS: _opcode(_add_items, None, changes=True),
    pickle.POP: _Unpickler._pop,
}
for _code in (pickle.SHORT_BINBYTES, pickle.BINBYTES, pickle.BINBYTES8):
    _HANDLERS[_code] = partial(_Unpickler._bytes, load=pickle._Unpickler.dispatch[_code[0]])
_Unpickler.dispatch = pickle._Unpickler.dispatch | {code[0]: handler for code, handler in _HANDLERS.items()}
