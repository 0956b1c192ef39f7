"""A user's script, whose functions in `RETURNING` and `RAISING` have made the results in `results/`.

Run as a program, it calls each of them on a local cluster of the Depalma that it imports, and saves the stored bytes in
the directory that its argument names. It has to run on every release, and on Python 3.11.
"""

# ruff: noqa: UP037, UP045, UP046
import abc
import collections
import collections.abc
import dataclasses
import enum
import importlib.util
import pathlib
import ssl
import sys
import threading
import typing
import urllib.request

import attrs
import numpy as np

T = typing.TypeVar("T", bound="Point")


@dataclasses.dataclass(frozen=True, order=True)
class Point:
    x: int
    y: int = 0

    def norm(self):
        return abs(self.x - ORIGIN.x) + abs(self.y - ORIGIN.y)

    @property
    def is_origin(self):
        return self == ORIGIN


ORIGIN = Point(0)


@dataclasses.dataclass(frozen=True, slots=True)
class Span:
    begin: int
    end: int


@dataclasses.dataclass(slots=True)
class Count:
    hits: int


@dataclasses.dataclass
class Box(typing.Generic[T]):
    content: T


@dataclasses.dataclass
class Run:
    best: Point
    spans: list[Span] = dataclasses.field(default_factory=lambda: [Span(1, 2)])
    rate: float | None = None
    epochs: int = dataclasses.field(default=3, init=False)
    unit: typing.ClassVar[str] = "s"


@dataclasses.dataclass
class Tree:
    name: str
    parent: typing.Optional["Tree"] = None
    children: list["Tree"] = dataclasses.field(default_factory=list)


class Row(typing.NamedTuple):
    key: str
    score: float = 0.5

    def doubled(self):
        return 2 * self.score


class Single(collections.namedtuple("Single", "items")):
    def __new__(cls, *items):
        return super().__new__(cls, items)

    def __getnewargs__(self):
        return self.items


Pair = collections.namedtuple("Pair", "left right")


class Size(Pair):
    def is_default(self):
        return self == DEFAULT_SIZE


DEFAULT_SIZE = Size(3, 4)


class Color(enum.Enum):
    RED = "r"
    GREEN = "g"

    def shout(self):
        return self.name + "!"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


class Access(enum.Flag):
    READ = 1
    WRITE = 2
    RUN = 4


class Planet(enum.Enum):
    EARTH = (6.0, 6.4)
    HOME = (6.0, 6.4)  # noqa: PIE796

    def __init__(self, mass, radius):
        self.mass, self.radius = mass, radius


class Slotted:
    __slots__ = ("a", "b")

    def __init__(self, a, b):
        self.a, self.b = a, b


class Shape(abc.ABC):
    @abc.abstractmethod
    def area(self): ...

    def kind(self):
        return "shape"


class Square(Shape):
    corners = 4

    def __init__(self, side):
        self.side = side

    def area(self):
        return self.side**2

    def kind(self):
        return "square"


class Table(collections.abc.Mapping):
    def __init__(self, **rows):
        self.rows = rows

    def __getitem__(self, key):
        return self.rows[key]

    def __iter__(self):
        return iter(self.rows)

    def __len__(self):
        return len(self.rows)


class Gauge:
    """Its state has the name of an attribute, but another unit."""

    metres = 0

    def __init__(self, metres):
        self.metres, self.lock = metres, threading.Lock()

    def __getstate__(self):
        return {"metres": self.metres * 100}

    def __setstate__(self, state):
        self.__init__(state["metres"] // 100)


@dataclasses.dataclass(frozen=True)
class Money:
    amount: int = 0
    currency: str = "EUR"

    def __reduce__(self):
        return Money, (self.amount, self.currency)


class Version:
    def __init__(self, text):
        self.text = text

    def __reduce__(self):
        return parse_version, (self.text,)


def parse_version(text):
    return Version(text)


class Symbol:
    def __new__(cls, name):
        made = super().__new__(cls)
        made.name = name
        return made

    def __getnewargs__(self):
        return (self.name,)

    def __eq__(self, other):
        return self.name == other.name

    def __hash__(self):
        return hash(self.name)


class Word(str):
    """Equal texts are different words if their languages differ."""

    def __eq__(self, other):
        return (str(self), self.language) == (str(other), other.language)

    def __hash__(self):
        return hash(str(self))


def word(text, language):
    made = Word(text)
    made.language = language
    return made


class Scores(dict):
    def __init__(self, owner, **scores):
        super().__init__(scores)
        self.owner = owner

    def __setitem__(self, key, value):
        super().__setitem__(key.lower(), value)


class History(list):
    def extend(self, items):
        super().extend(map(float, items))


class Signal(np.ndarray):
    def peak(self):
        return float(self.max())


class Tagged(np.ndarray):
    def __reduce__(self):
        make, arguments, state = super().__reduce__()
        return make, arguments, (*state, self.tag)

    def __setstate__(self, state):
        super().__setstate__(state[:-1])
        self.tag = state[-1]


@attrs.frozen
class Trial:
    number: int
    tags: tuple = ()


class Quota(Exception):
    def __init__(self, user, limit):
        super().__init__(user)
        self.limit = limit

    def __str__(self):
        return f"{self.args[0]} is over {self.limit}"


class Refused(ValueError):
    def reason(self):
        return self.args[0]


def dataclass():
    return [Run(Point(1, 2)), Count(5), Box[Point](Point(3))]


def points():
    return {Point(1, 2): "a", Point(2, 1): "b"}, {Span(1, 2), Span(2, 3)}


def tree():
    root = Tree("root")
    root.children.append(Tree("leaf", root))
    return root


def constants():
    return ORIGIN, DEFAULT_SIZE


def tuples():
    return Row("a"), Pair(1, [2])


def own_tuple():
    return Single(1, 2)


def enums():
    return {Color.RED: Level.HIGH, Color.GREEN: Access.READ | Access.RUN}


def planet():
    return Planet.HOME


def plain():
    return Slotted(1, [2]), Square(3), Table(a=1)


def packed():
    return Gauge(2), {Money(3, "CHF"), Money(4, "CHF")}


def version():
    return Version("1.2")


def keys():
    return {Symbol("a"): 1, Symbol("b"): 2}, {word("gift", "en"), word("gift", "de")}


def containers():
    return Scores("ann", math=1), History([1.0, 2.0]), np.arange(3.0).view(Signal)


def tagged():
    made = np.arange(3).view(Tagged)
    made.tag = "raw"
    return made


def trial():
    return Trial(7, ("fast",))


def local():
    @dataclasses.dataclass
    class Point:
        name: str

    return Point("inner")


def functions():
    return {"loss": 0.25, "predict": lambda x: x + 1, "norm": Point(1, 2).norm, "code": (lambda: 0).__code__}


def large():
    return Box(np.zeros(100_000))


def over_quota():
    raise Quota("ann", Point(3)) from KeyError("ann")


def refused():
    raise Refused("no")


RETURNING = [
    dataclass, points, tree, constants, tuples, own_tuple, enums, planet, plain, packed, version, keys, containers,
    tagged, trial, local, functions, large,
]  # fmt: skip
RAISING = [over_quota, refused]

if importlib.util.find_spec("pydantic"):
    import pydantic

    class Settings(pydantic.BaseModel):
        rate: float
        best: Point | None = None

        @pydantic.field_validator("rate")
        @classmethod
        def _is_positive(cls, rate):
            return abs(rate)

    def model():
        return Settings(rate=0.5, best=Point(1, 2))

    RETURNING.append(model)


def save_results(directory):
    """Leaves out what this release cannot return."""
    import depalma

    with depalma.LocalCluster(masters=1, agents=1, slots=1, start_s=120) as cluster, cluster.client() as client:
        headers = {"Authorization": f"Bearer {pathlib.Path(cluster.token_file).read_text().strip()}"}
        tls = ssl.create_default_context(cafile=cluster.ca)
        for function in RETURNING + RAISING:
            job = client.map(lambda call: call(), [function])
            job.wait(120)
            if (job.view().state == "succeeded") != (function in RETURNING):
                sys.stderr.write(f"{function.__name__} is left out: {job.view().state}\n")
                continue
            request = urllib.request.Request(f"{cluster.masters[0]}/v1/tasks/{job.id}.0/result", headers=headers)
            with urllib.request.urlopen(request, context=tls) as answer:
                (directory / function.__name__).write_bytes(answer.read())


if __name__ == "__main__" and len(sys.argv) == 2:
    save_results(pathlib.Path(sys.argv[1]))
