"""In a worker: its one copy of the caller's script, and the rule by which pickles assign to it.

Each pickle has copies of the globals and classes that its functions name, and begins with their versions
(`versions.py`). A copy is assigned only if the worker lacks the name, or last got another version of it. So what calls
change stays, and what the caller changes arrives. The steps of `rebuilding.py` apply this while a pickle is loaded.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Any, Literal, NamedTuple

#: A global or an attribute of a class: its owner, and its name. The owner of an attribute is the id of its class.
Slot = tuple[str, str]
#: The owner of the script's globals. A lambda of a module goes by value too, and its globals have another owner.
SCRIPT = "__main__"
#: The version of a name that some code mentions, and that the caller does not have.
ABSENT = b""
#: What a pickle holds. A stored value is one of `Client.put`, or the result of another task.
Role = Literal["call", "stored", "initializer"]


class Versions(NamedTuple):
    """What a pickle says of the globals and class attributes in it."""

    file: str  #: of the script, which tells the result of another program from one of our own
    by_slot: dict[Slot, bytes]
    sharing: list[list[Slot]]  #: the groups of slots whose values have some object in common
    is_of_caller: bool  #: False for a result, whose values its worker may have changed


main: dict[str, Any] = {"__name__": "__main__"}
#: The functions and classes in the results of other programs, by name.
foreign_names: dict[str, Any] = {}
#: The slots that the initializer has brought. Only a change by the caller replaces their values.
reserved: set[Slot] = set()
_namespaces = {SCRIPT: main}
_owners = {id(main): SCRIPT}
_versions: dict[Slot, object] = {}  #: those that the worker last got
_origins: dict[Slot, object] = {}  #: equal for the slots whose values came out of one pickle
_file: str | None = None


class Load:
    """The unpickling of one pickle."""

    def __init__(self, data: bytes, role: Role) -> None:
        self.data = data
        self.role = role
        self.sent = Versions("", {}, [], is_of_caller=True)
        #: Whether its functions use the worker's globals. Otherwise they have their own, as with cloudpickle.
        self.joins_script = role != "stored"
        self.has_definitions = False
        #: The slots that it has decided on, with the versions that they had then.
        self.settled: dict[Slot, object] = {}
        #: The steps that wait until all its objects are complete.
        self.last_steps: list[Callable[[], object]] = []
        self._origin = object()
        self._names: set[str] = set()  #: of the script's globals that it has brought
        self._unused: dict[Slot, tuple[object, object, Callable[[Any], object]]] = {}
        self._originals: dict[int, object] = {}

    def add_versions(self, sent: Versions) -> None:
        """Notes the versions with which the pickle begins, or one that is nested in it."""
        global _file
        self.sent = sent._replace(by_slot=self.sent.by_slot | sent.by_slot, sharing=self.sent.sharing + sent.sharing)
        if self.role != "stored" or _file is None:
            _file = sent.file
        self.joins_script = sent.file == _file

    def takes(self, slot: Slot, *, is_held: bool) -> bool:
        """Returns whether this pickle's value is to be assigned to a slot, and if so, records its version."""
        owner, name = slot
        version = self.sent.by_slot.get(slot)
        if slot in self.settled or (is_held and self._yields(slot, version)):
            return False
        if slot in _versions:
            is_taken = not is_held or version is None or version != _versions[slot]
        else:  # A global that no pickle has named was set by a call, as through `globals()`, and is the worker's.
            is_taken = not is_held or owner not in _namespaces
        if is_taken or slot not in _versions:
            _versions[slot] = version if version is not None and self.sent.is_of_caller else object()
            _origins[slot] = self._origin
        self.settled[slot] = _versions[slot]
        if owner == SCRIPT and version != ABSENT:
            self._names.add(name)
        return is_taken

    def _yields(self, slot: Slot, version: bytes | None) -> bool:
        """Returns whether a slot keeps its value whatever this pickle's version is, since that may be an older one.

        Within a task, the function comes before its arguments, and both come before stored values.
        """
        if self.role == "initializer":
            return False
        is_stored = self.role == "stored"
        if slot in reserved and (is_stored or version is None):
            return True
        calls = _task.calls if _task else ()
        return any(slot in call.settled or (is_stored and slot in call.sent.by_slot) for call in calls)

    def leave_unused(self, slot: Slot, held: object, copy: object, assign: Callable[[Any], object]) -> None:
        """Notes that the worker keeps `held` in place of this pickle's `copy`, which its other objects may refer to."""
        if copy is not held and has_identity(copy):
            self._unused[slot] = held, copy, assign

    def original(self, value: object) -> object:
        """In the last steps: returns the worker's own object for an unused copy of it, and any other value itself."""
        return self._originals.get(id(value), value)

    def finish(self) -> None:
        """Deletes the globals that the caller has deleted, and makes the new objects refer to the worker's."""
        for slot, version in self.sent.by_slot.items() if self.joins_script and self.sent.is_of_caller else ():
            if version == ABSENT and self.takes(slot, is_held=slot[1] in namespace_of(slot[0])):
                namespace_of(slot[0]).pop(slot[1], None)
        for group in self.sent.sharing:
            self._reunite([slot for slot in group if slot in self.settled])
        self._originals = {id(copy): held for held, copy, _ in self._unused.values()}
        for last_step in self.last_steps:
            last_step()
        self._unused, self._originals, self.last_steps = {}, {}, []

    def _reunite(self, group: list[Slot]) -> None:
        """Lets values that share an object in the caller share it here, although they came with different calls.

        An optimizer must not get another copy of the model than the global has. So the worker's value gives way to the
        new copy, but only if that is equal to it: no change of a call is undone.
        """
        if len({_origins[slot] for slot in group}) < 2:
            return
        from depalma.shipping.equal_copies import are_equal  # Few workers need it.

        for slot in group:
            _origins[slot] = self._origin
            if slot in self._unused and slot not in reserved:
                held, copy, assign = self._unused[slot]
                if are_equal(held, copy):
                    assign(copy)
                    del self._unused[slot]

    def is_current(self) -> bool:
        """Returns whether the worker still has the versions that this pickle has brought."""
        return self.settled.items() <= _versions.items() and self._names <= main.keys()


class Task:
    """The task that this process runs."""

    def __init__(self, job_function: Callable[[], object]) -> None:
        self.job_function = job_function
        self.calls: list[Load] = []  #: of its function and its arguments
        self.pickles: dict[bytes, Role] = {}  #: those with definitions, which its child processes need too


#: None for any pickle that is not loaded through this module, such as a result.
running_load: ContextVar[Load | None] = ContextVar("running_load", default=None)
_task: Task | None = None
_initializers_pickles: dict[bytes, Role] = {}


def begin_task(job_function: Callable[[], object]) -> None:
    """Begins a task. `job_function` loads the function of its job."""
    global _task
    _task = Task(job_function)


def job_function() -> object:
    """Returns the function of the running task's job. Errors: whatever unpickling raises."""
    return _task.job_function() if _task else None


def is_in_worker() -> bool:
    """Returns whether this process has begun a task, so that `main` is its script."""
    return _task is not None


def pickles_for_children() -> dict[bytes, Role]:
    """Returns the pickles that give a new process the functions and classes of the running task."""
    return _initializers_pickles | (_task.pickles if _task else {})


def file_name() -> str:
    """Returns the file of the script, in its own program and in its workers; empty for a notebook."""
    return str(vars(sys.modules["__main__"]).get("__file__", "")) if _file is None else _file


def namespace_of(owner: str) -> dict[str, Any]:
    """Returns the worker's one set of this owner's globals."""
    if owner not in _namespaces:
        _owners[id(_namespaces.setdefault(owner, {}))] = owner
    return _namespaces[owner]


def owner_of(namespace: dict[str, Any]) -> str | None:
    """Returns the owner of globals that `namespace_of` has returned; None for any others."""
    return _owners.get(id(namespace))


def namespaces() -> list[dict[str, Any]]:
    """Returns the globals of all owners."""
    return list(_namespaces.values())


def versions_for_result(slots: Iterable[Slot]) -> Versions:
    """Returns the versions that the caller gave to these slots, so that a worker which has them keeps its values."""
    known = {slot: version for slot in slots if isinstance(version := _versions.get(slot), bytes)}
    return Versions(file_name(), known, [], is_of_caller=False)


def forget_versions(slots: Iterable[Slot] | None = None) -> None:
    """Makes the next pickle assign its values to these slots, or to all."""
    _versions.update(dict.fromkeys(_versions if slots is None else slots, object()))


def has_identity(value: object) -> bool:
    """Returns whether two references to the value are meant as one object. Equal numbers share one by chance."""
    if value is None or isinstance(value, type | int | str | bytes | tuple):
        return False
    try:
        return hash(value) in (object.__hash__(value), id(value))
    except Exception:  # It can change, or is not complete yet.
        return True


def load(data: bytes, role: Role = "call") -> Any:
    """Returns the value of a pickle, whose definitions join the worker's script. Errors: whatever unpickling raises."""
    return run(Load(data, role))


def run(loading: Load) -> Any:
    """Does the work of `load`, for a caller that keeps the `Load`."""
    if _task is None:
        return pickle.loads(loading.data)
    if loading.role == "call":
        _task.calls.append(loading)
    outer = running_load.set(loading)
    try:
        value = pickle.loads(loading.data)
        loading.finish()
    except BaseException:
        forget_versions(loading.settled)  # Some of their values may be incomplete.
        raise
    finally:
        running_load.reset(outer)
    if loading.role == "initializer":
        reserved.update(loading.settled)
    if loading.has_definitions:
        (_initializers_pickles if loading.role == "initializer" else _task.pickles)[loading.data] = loading.role
    return value


def resume(loaded: Load) -> bool:
    """Makes the pickle of a cached function a part of the task. Returns False if it has to be loaded again."""
    if not loaded.is_current():
        return False
    if _task is not None:
        _task.calls.append(loaded)
        if loaded.has_definitions:
            _task.pickles[loaded.data] = loaded.role
    return True
