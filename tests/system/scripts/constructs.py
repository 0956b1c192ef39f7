"""A script with what the standard library offers for functions and classes. See test_script_constructs.py.

It runs each `check_*` function under `ProcessPoolExecutor` and on the cluster, and prints the outcomes as JSON.
"""

# ruff: noqa: RUF012, UP042

import abc
import collections
import collections.abc
import contextlib
import contextvars
import copy
import copyreg
import ctypes
import dataclasses
import datetime
import enum
import functools
import inspect
import json
import multiprocessing
import pickle
import random
import re
import struct
import sys
import threading
import traceback
import typing
import weakref
from concurrent.futures import ProcessPoolExecutor
from dataclasses import MISSING
from random import randrange

import plugins
from plugins import NOT_GIVEN

from depalma import Client


def raised_by(function, *arguments):
    try:
        function(*arguments)
    except Exception as error:
        return type(error).__name__
    return None


def repickled(value):
    return pickle.loads(pickle.dumps(value))


# ---------------------------------------------------------------- dataclasses and slots


@dataclasses.dataclass(order=True)
class Config:
    path: str
    rate: float = 0.1
    tags: list[str] = dataclasses.field(default_factory=list, metadata={"help": "labels"})
    seed: dataclasses.InitVar[int] = 0
    _: dataclasses.KW_ONLY
    verbose: bool = False
    kind: typing.ClassVar[str] = "config"


@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    x: int
    y: int

    def label(self):
        return LABELS.get(self)


LABELS = {Point(0, 0): "origin"}


class Slotted:
    __slots__ = ("__hidden", "shown")

    def __init__(self):
        self.shown, self.__hidden = 1, 2


def check_dataclass_fields():
    return [
        (field.name, field.default is dataclasses.MISSING, field.default_factory is MISSING, dict(field.metadata))
        for field in dataclasses.fields(Config)
    ]


def check_dataclass_methods():
    config = dataclasses.replace(Config("a"), rate=2)
    return config, repr(config), dataclasses.asdict(config), config < Config("b"), str(inspect.signature(Config))


def check_dataclass_derived_in_the_task():
    @dataclasses.dataclass
    class Longer(Config):
        more: int = 1

    return dataclasses.astuple(Longer("a")), raised_by(Longer)


def check_instances_as_keys_in_the_globals_of_their_class():
    return Point(0, 0).label(), raised_by(setattr, Point(1, 2), "x", 3), Point(1, 2)


def check_slots():
    return hasattr(Slotted(), "__dict__"), raised_by(setattr, Slotted(), "typo", 1), copy.copy(Slotted()).shown


# ---------------------------------------------------------------- enum


class Colour(enum.Enum):
    RED = enum.auto()
    GREEN = enum.auto()
    CRIMSON = RED

    @classmethod
    def _missing_(cls, value):
        return cls.GREEN

    @property
    def opposite(self):
        return OPPOSITES[self]


OPPOSITES = {Colour.RED: Colour.GREEN}


class Access(enum.IntFlag, boundary=enum.STRICT):
    NONE = 0
    READ = 1
    WRITE = 2
    RUN = 4
    EDIT = READ | WRITE

    def is_usual(self):
        return self == USUAL


USUAL = Access.READ | Access.RUN


class Permission(enum.Flag):
    READ = 4
    WRITE = 2
    RUN = 1

    @classmethod
    def _missing_(cls, value):
        combination = super()._missing_(cls.parse(value))
        combination.is_mixed = True
        return combination

    @classmethod
    def default(cls):
        return DEFAULT_PERMISSION

    @staticmethod
    def parse(value):
        return int(value)

    def is_default(self):
        return self == DEFAULT_PERMISSION


DEFAULT_PERMISSION = Permission.READ | Permission.WRITE
UNREADABLE = ~Permission.READ


class Preset(dict, enum.Enum):
    FAST = {"lr": 0.5}
    QUICK = FAST


Columns = enum.Enum("Columns", {"KEYS": ["id", "day"]}, type=list)
Tags = enum.Enum("Tags", {"LARGE": {"gpu"}}, type=set)
Window = enum.Enum("Window", {"SHORT": ([1], 2)}, type=collections.deque)


class Size(enum.Enum):
    SMALL = 1, (2, 3)

    def __init__(self, layers, shape):
        self.layers, self.shape = layers, shape

    def __hash__(self):
        return hash((self.layers, self.shape))

    def cost(self):
        return COSTS[self]


COSTS = {Size.SMALL: 5}


class Status(enum.IntEnum):
    GOOD = 0

    @classmethod
    def _missing_(cls, value):
        member = int.__new__(cls, value)
        member._name_, member._value_ = f"CODE_{value}", value
        return member

    def is_transient(self):
        return self in TRANSIENT


TRANSIENT = {Status(7)}


class Planet(enum.Enum):
    EARTH = (6.0, 6.4)
    LISTED = ([1], 2)

    def __init__(self, mass, radius):
        self.mass, self.radius = mass, radius


class Labelled(str, enum.Enum):
    def __new__(cls, text, number):
        member = str.__new__(cls, text)
        member._value_ = number
        return member


class Unit(Labelled):
    METRE = "m", 1


class Holiday(datetime.date, enum.Enum):
    NEW_YEAR = 2030, 1, 1


Mode = enum.StrEnum("Mode", "FAST SLOW")


def check_enum():
    return list(Colour), list(Colour.__members__), Colour["CRIMSON"], Colour(99), Colour.RED.opposite, str(Colour.RED)


def check_flags():
    return Access.EDIT.name, Access["NONE"], ~Access.READ, raised_by(Access, 64), Access(5).is_usual(), list(Access)


def check_combined_flags_exist_once():
    return UNREADABLE is ~Permission.READ, Permission(6).is_default(), Permission(6).name, UNREADABLE.name


def check_enums_of_containers():
    return {**Preset.QUICK}, [*Columns.KEYS], {*Tags.LARGE}, [*Window.SHORT], Window.SHORT.maxlen


def check_members_in_the_globals_of_their_methods():
    return Size.SMALL.cost(), Status(7).is_transient(), Permission.default().is_mixed


def check_enum_with_constructors():
    return Planet.EARTH.mass, Planet(([1], 2)), Unit(1).upper(), Unit.METRE.name, Holiday.NEW_YEAR.year


def check_enum_of_texts():
    return f"{Mode.FAST}", json.dumps(Mode.SLOW), Mode("slow"), raised_by(setattr, Mode, "FAST", 1)


# ---------------------------------------------------------------- functools, descriptors, closures


class LoudProperty(property):
    def __get__(self, instance, owner=None):
        return self if instance is None else super().__get__(instance, owner).upper()


class Named:
    def __set_name__(self, owner, name):
        owner.described = [*getattr(owner, "described", []), name]


@functools.total_ordering
class Sample:
    width = Named()

    @functools.cached_property
    def total(self):
        return [1, 2]

    @LoudProperty
    def title(self):
        return "quiet"

    @functools.singledispatchmethod
    def kind(self, value):
        return "other"

    @kind.register
    def _(self, value: int):
        return "int"

    @staticmethod
    @functools.cache
    def twice(value):
        return 2 * value

    def scaled(self, factor):
        return 3 * factor

    doubled = functools.partialmethod(scaled, 2)

    def __lt__(self, other):
        return True

    class Inner:
        pass


@functools.singledispatch
def describe(value):
    return "other"


@describe.register(Point)
@describe.register(collections.abc.Mapping)
def _(value):
    return "known"


describe({}), Sample().kind(1)  # fills their caches


@functools.lru_cache(maxsize=64)
def fibonacci(n):
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)


def synchronized(function):
    lock = threading.Lock()

    @functools.wraps(function)
    def wrapper(*arguments):
        with lock:
            return function(*arguments)

    return wrapper


@synchronized
def square(x):
    return x * x * FACTOR


FACTOR = 2


@contextlib.contextmanager
def opened():
    yield FACTOR


def make_counter():
    count = 0

    def add():
        nonlocal count
        count += 1

    return add, lambda: count


add_one, read_count = make_counter()


def check_descriptors():
    sample = Sample()
    return sample.total is sample.total, sample.title, sample.doubled(), sample >= sample, Sample.described


def check_single_dispatch():
    return describe(1), describe({}), describe(Point(1, 1)), Sample().kind(1), Sample().kind("a")


def check_caches():
    return fibonacci(30), fibonacci.cache_info().currsize, Sample.twice(2)


def check_decorated_functions():
    with opened() as value:
        return square(value), square.__name__, str(inspect.signature(square))


def check_shared_closure():
    before = read_count()
    add_one()
    return read_count() - before


def check_names_and_order_of_attributes():
    return Sample.Inner.__qualname__, [name for name in vars(Sample) if not name.startswith("__")]


def check_global_in_the_body_of_a_local_class():
    class Local:
        factor = FACTOR

    return Local.factor


def check_global_by_its_name():
    return globals().get("FACTOR")


# ---------------------------------------------------------------- abc, hooks and registries


class Shape(abc.ABC):
    registry = []

    def __init_subclass__(cls, /, corners, **options):
        super().__init_subclass__(**options)
        Shape.registry.append((cls.title, corners))

    @abc.abstractmethod
    def area(self): ...


class Triangle(Shape, corners=3):
    title = "triangle"


class Square(Shape, corners=4):
    title = "square"

    def area(self):
        return super().area() or 4


@collections.abc.Sequence.register
@Shape.register
class Virtual:
    pass


MODELS = weakref.WeakValueDictionary()


class ModelType(type):
    created = 0

    def __new__(cls, name, bases, namespace, *, table):
        ModelType.created += 1
        made = MODELS[table] = super().__new__(cls, name, bases, {**namespace, "size": len(namespace["columns"])})
        return made

    def __setattr__(cls, name, value):
        raise TypeError("read-only")


class User(metaclass=ModelType, table="users"):
    columns = ("id", "name")


class Csv(plugins.Plugin):
    name = "csv"


class Handle:
    def __init__(self, how="made"):
        self.how = how


copyreg.pickle(Handle, lambda _: (Handle, ("reduced",)))


def check_abstract_classes():
    virtual = isinstance(Virtual(), Shape), isinstance(Virtual(), collections.abc.Sequence)
    return raised_by(Shape), raised_by(Triangle), Square().area(), virtual


def check_init_subclass():
    class Later(Square, corners=5):
        title = "later"

    return Shape.registry.pop(), Shape.registry


def check_subclasses():
    return Square.title, [one.__name__ for one in Shape.__subclasses__()]


def check_metaclass():
    return ModelType.created, MODELS["users"].size, raised_by(setattr, User, "size", 1)


def check_hook_of_a_module():
    return plugins.REGISTRY["csv"] is Csv


def check_copyreg():
    return copy.copy(Handle()).how


# ---------------------------------------------------------------- typing, and classes that are made by calls

T = typing.TypeVar("T")
P = typing.ParamSpec("P")
Ts = typing.TypeVarTuple("Ts")
UserId = typing.NewType("UserId", int)
Pair = collections.namedtuple("Pair", "left right", defaults=[0])


class Box(typing.Generic[T, P]):
    content: "list[Point]"
    owner: UserId


class IntBox(Box[int, [str]]):
    pass


class Row(typing.NamedTuple, typing.Generic[T]):
    key: T
    weight: int = 1

    def is_first(self):
        return self == FIRST_ROW


FIRST_ROW = Row("a")


class Options(typing.TypedDict, total=False):
    name: typing.Required[str]
    depth: int


@typing.runtime_checkable
class HasArea(typing.Protocol):
    def area(self): ...


class Header(ctypes.Structure):
    _fields_ = [("size", ctypes.c_int32), ("flags", ctypes.c_int16 * 2)]


def annotated(config: "Config", *rest: *Ts) -> list["Pair"]: ...


def check_generics():
    return repr(Box.__parameters__), repr(IntBox.__orig_bases__), repr(Box[str, ...]), repr(UserId), UserId(3)


def check_annotations_as_text():
    return repr(typing.get_type_hints(Box)), repr(typing.get_type_hints(annotated))


def check_named_tuples():
    return Pair(1)._replace(left=2), Row("a").is_first(), Row._field_defaults, hasattr(Row(1), "__dict__")


def check_typed_dict():
    return Options(name="a"), Options.__required_keys__, Options.__total__, typing.is_typeddict(Options)


def check_protocol():
    return isinstance(Square(), HasArea), isinstance(1, HasArea), raised_by(HasArea)


def check_ctypes():
    return bytes(Header(1, (2, 3)))


type Tree = list[Tree] | int
type Both[K] = tuple[K, K]


class Stack[V: int]:
    def top[W](self, other: W) -> V: ...


NEWER = {"tree": Tree, "both": Both, "stack": Stack}
if sys.version_info >= (3, 15):
    exec("ABSENT = NEWER['absent'] = sentinel('ABSENT')")


def check_constructs_of_newer_pythons():
    return [
        (repr(one), repr(getattr(one, "__value__", None)), len(getattr(one, "__type_params__", ())))
        for one in NEWER.values()
    ]


# ---------------------------------------------------------------- sentinels, and what each process has for itself


class Unset:
    def __reduce__(self):
        return "UNSET"


UNSET = Unset()
EMPTY = object()
LOCK = threading.RLock()
LOCAL = threading.local()
REQUEST = contextvars.ContextVar("request", default="none")
RECORD = struct.Struct("<h")
WORD = re.compile(r"\w+")
calls = 0


class Visitor:
    def visit(self, default=EMPTY):
        global calls
        calls += 1
        return default, default is EMPTY


class Singleton:
    instance = None

    def __new__(cls):
        if cls.instance is None:
            cls.instance = super().__new__(cls)
        return cls.instance


ONLY = Singleton()


def check_singleton():
    return Singleton() is ONLY


def check_sentinels():
    return UNSET, repickled(UNSET) is UNSET, plugins.is_given(NOT_GIVEN)


def check_objects_of_a_process():
    with LOCK:
        LOCAL.value = REQUEST.get()
    return LOCAL.value, RECORD.pack(1), WORD.findall("a b")


def check_global_generator():
    random.seed(1)
    return randrange(10**9)


def check_arguments_share_the_globals_of_the_function(visitor):
    before = calls
    default, is_empty = visitor.visit()
    return calls - before, default is EMPTY, is_empty


def check_arguments_are_the_definitions_of_the_function(given):
    function, member, point = given
    return function is square, member is Colour.RED, type(point) is Point


# ---------------------------------------------------------------- pickling and processes in the task


def check_pickle():
    definitions = [square, fibonacci, describe, opened, Sample.Inner, Sample.scaled, Colour.RED, UserId]
    return [repickled(one) is one for one in definitions], repickled([Config("a"), Row(1), Access(5)])


def check_definitions_as_results():
    return square, fibonacci, Config, UserId


def check_source():
    return inspect.getsource(opened), traceback.extract_stack()[-1].line, sys._getframe().f_code.co_filename


def in_child(config):
    return square(3), config, plugins.is_given(1)


def in_pool(method, config):
    with multiprocessing.get_context(method).Pool(1) as pool:
        return pool.apply_async(in_child, [config]).get(60)


def check_fork(config):
    return in_pool("fork", config)


def check_forkserver(config):
    return in_pool("forkserver", config)


def check_spawn_within_spawn(config):
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(in_pool, "spawn", config).result(60)


ARGUMENTS = {"visitor": Visitor(), "given": (square, Colour.RED, Point(1, 2)), "config": Config("a")}


def arguments_of(check):
    return [ARGUMENTS[name] for name in inspect.signature(check).parameters]


def difference(submit, check, expected):
    try:
        found = submit(check, *arguments_of(check)).result(100)
    except Exception as error:
        return "".join(traceback.format_exception_only(error))
    return "" if found == expected else f"{found!r} instead of {expected!r}\n"


def main(script):
    names = sys.argv[1:] or [name for name in script if name.startswith("check_")]
    checks = [script[name] for name in names]
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        expected = {check: pool.submit(check, *arguments_of(check)).result() for check in checks}
    differences = {}
    with Client() as client, client.executor() as executor:
        for check in checks:
            # The second call of the executor finds the function loaded.
            ways = [client.submit, executor.submit, executor.submit]
            if check in (check_forkserver, check_spawn_within_spawn):
                ways = [client.submit if check is check_forkserver else executor.submit]  # they take long
            differences[check.__name__] = [difference(way, check, expected[check]) for way in ways]
    json.dump(differences, sys.stdout)


if __name__ == "__main__":
    main(globals())
