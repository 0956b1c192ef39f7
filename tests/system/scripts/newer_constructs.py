"""A script with what Python 3.14 has brought, above all annotations that are evaluated on demand.

It is run like `constructs.py`. On Python 3.15 it also runs `constructs_of_315.txt`, as a part of itself.
"""

# ruff: noqa: UP046

import annotationlib
import copy
import dataclasses
import decimal
import enum
import functools
import heapq
import inspect
import pathlib
import sys
import threading
import typing
import uuid
from compression import zstd
from string.templatelib import Interpolation
from typing import TYPE_CHECKING, Annotated, ClassVar, Literal, NotRequired, Protocol, TypedDict

import attrs
import constructs
import msgspec

if TYPE_CHECKING:
    from collections.abc import Sequence

LOCK = threading.Lock()
UNSENDABLE = (one for one in ())
LIMIT = 10

# ---------------------------------------------------------------- annotations that name what comes later, or never


@dataclasses.dataclass
class Node:
    value: int
    parent: Node | None = None
    optimizer: Optimizer | None = None
    tags: Sequence[str] = ()
    count: ClassVar[int] = 0


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Optimizer:
    rate: float = dataclasses.field(default=0.5, doc="of learning")
    next: Optimizer | None = None

    def scaled(self, by: Sequence[float]) -> Optimizer:
        return copy.replace(self, rate=self.rate * by[0])


class Edge(typing.NamedTuple):
    ends: Sequence[Node]
    reverse: Edge | None = None


class Options(TypedDict):
    names: Sequence[str]
    inner: NotRequired[Options]


@typing.runtime_checkable
class Scalable(Protocol):
    rate: Sequence[float]

    def scaled(self, by: Sequence[float]) -> Scalable: ...


@attrs.define
class Layer:
    sizes: Sequence[int]
    below: Layer | None = None
    guard: Annotated[int, UNSENDABLE] = 0


def total(numbers: Sequence[int], guard: Annotated[int, UNSENDABLE] = 0, broken: int | "Node" = 0) -> int:  # noqa: UP037
    return sum(numbers)


class Counted:
    def __init__(self, function):
        functools.update_wrapper(self, function)

    def __call__(self, *arguments):
        return self.__wrapped__(*arguments)

    def __getattr__(self, name):
        return getattr(self.__wrapped__, name)


def logged(function):
    @functools.wraps(function)
    def wrapper(*arguments):
        return function(*arguments)

    return wrapper


counted, cached, wrapped = Counted(total), functools.cache(total), logged(total)


@functools.singledispatch
def describe(value: object, among: Sequence[int] = ()) -> str:
    return "something"


@describe.register
def _(value: Node, among: Sequence[int] = ()) -> str:
    return "a node"


type Tree[T] = list[Tree[T]] | T
type Batch[T: Optimizer = Optimizer, *Ts = *tuple[int, ...]] = tuple[T, *Ts]
type Unknown = Sequence[int]
Model = typing.TypeVar("Model", bound=Optimizer)


class Ordered[T: Ordered[T], U: (Node, Edge) = Node, V: Sequence[int] = Unknown]:
    def first[W: Sequence[T]](self, items: W) -> T:
        return items[0]


class Store(typing.Generic[Model]):
    best: Model


def check_later_classes(node):
    return node, Node(2, node).parent.optimizer.scaled([2]), Edge([node]), Layer([1], Layer([2]))


def check_typed_dict_and_protocol():
    return Options(names=["a"]), Options.__optional_keys__, isinstance(Optimizer(), Scalable), isinstance(1, Scalable)


def check_wrapped_functions():
    return total([1, 2]), counted([1, 2]), cached((1, 2)), wrapped([1, 2]), describe(1), describe(Node(1))


def check_generics_without_reading():
    return Ordered().first([1]), repr(Tree[int]), repr(Batch), repr(Unknown), repr(Store[int])


def check_definitions_as_results():
    return total, Node, Edge, Options, Layer, Tree, Unknown, Ordered, Model


# ---------------------------------------------------------------- code that reads them


@dataclasses.dataclass
class Limits:
    most: Annotated[int, msgspec.Meta(le=LIMIT)] = 1

    def __post_init__(self):
        assert self.most <= LIMIT


@dataclasses.dataclass
class Settings:
    limits: Limits | None = None
    mode: Literal["fast", "slow"] = "fast"
    price: decimal.Decimal | None = None

    def changed(self, limits: Limits, times: Annotated[int, LIMIT]) -> Settings: ...


@attrs.define
class Schedule:
    limits: Limits | None = None


def check_fields():
    return [repr(field.type) for field in (*dataclasses.fields(Settings), *attrs.fields(Schedule))]


def check_signatures():
    return str(inspect.signature(Settings)), str(inspect.signature(Settings.changed)), str(inspect.signature(Schedule))


def check_type_hints():
    return repr([typing.get_type_hints(one, include_extras=True) for one in (Settings, Limits, Optimizer, Store)])


def check_library_that_reads():
    good = msgspec.convert({"limits": {"most": 3}}, Settings)
    return good.limits.most, constructs.raised_by(msgspec.convert, {"limits": {"most": 11}}, Settings)


def check_source_of_what_is_not_defined():
    return annotationlib.get_annotations(Optimizer.scaled, format=annotationlib.Format.STRING)["by"]


def check_aliases_and_bounds():
    (item,), (first, second, _) = Tree.__type_params__, Ordered.__type_params__
    assert Tree.__value__ == list[Tree[item]] | item
    assert first.__bound__ == Ordered[first]
    defaults = [one.__default__ for one in Batch.__type_params__]
    return repr((Batch.__value__, defaults, second.__constraints__, second.__default__, Model.__bound__))


def check_definitions_within_the_task():
    @dataclasses.dataclass
    class Local:
        shared: ClassVar[int] = 1
        limits: Limits | None = None

    class More(Point):
        z: int

    @functools.singledispatch
    def kind(value):
        return "other"

    kind.register(named_point)
    found = [repr(field.type) for field in dataclasses.fields(Local)]
    return found, list(More.__annotations__), kind(1), logged(named_point).__annotations__


class Point(TypedDict):
    x: int


def named_point(value: int) -> str:
    return "number"


# ---------------------------------------------------------------- the rest of Python 3.14

NAME = "Ann"
GREETING = t"Hello {NAME!r:>8}, {LIMIT}"
HALF = functools.partial(divmod, functools.Placeholder, 2)
IDS = {uuid.NIL: decimal.Decimal.from_number(1), uuid.uuid8(1, 2, 3): None}


class Colour(enum.Enum):
    RED: int = 1


class Scaler:
    def scale(self, value, factor):
        return value * factor

    doubled = functools.partialmethod(scale, functools.Placeholder, 2)

    @functools.singledispatchmethod
    def size(self, value: Sequence[int]):
        return len(value)

    @size.register
    def _(self, value: int):
        return value


def check_template_strings():
    parts = [(one.value, one.conversion) if isinstance(one, Interpolation) else one for one in GREETING + t"{NAME}"]
    return parts, GREETING.strings


def check_placeholders():
    return HALF(7), Scaler().doubled(4), HALF.args[0] is functools.Placeholder, Scaler().size(3), Scaler().size("ab")


def check_newer_library():
    heap = [1, 3, 2]
    heapq.heapify_max(heap)
    try:
        sliced = list(map(pow, heap[:2], [1], strict=True))
    except TypeError, ValueError:
        sliced = heap[1:]
    return sliced, zstd.decompress(zstd.compress(b"a")), IDS, Colour.RED, int | None, pathlib.PurePath("a")


constructs.ARGUMENTS["node"] = Node(1, optimizer=Optimizer())
if sys.version_info >= (3, 15):
    newest = pathlib.Path(__file__).with_name("constructs_of_315.txt")
    exec(compile(newest.read_text(), newest, "exec"))

if __name__ == "__main__":
    constructs.main(globals())
