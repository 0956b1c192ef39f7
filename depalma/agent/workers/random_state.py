"""Keeps tasks from drawing each other's random numbers: after a fork, and after a task that has set a seed."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

#: Modules with a global generator, and its class.
_GLOBAL = {"random": "Random", "numpy.random": "RandomState"}
#: By id: the generators without a seed that libraries made when they were imported ahead.
_unseeded: dict[int, Any] = {}
_unseeded_of_numpy: dict[int, Any] = {}


def reseed_after_fork() -> None:
    """Reseeds the generators that a fork has copied, or all forks would draw the same numbers.

    The global generator of `random` does that by itself.
    """
    for owner in (sys.modules.get("numpy.random"), sys.modules.get("torch"), *_unseeded.values()):
        if owner is not None and hasattr(owner, "seed"):
            owner.seed()
    for bits in _unseeded_of_numpy.values():
        bits.state = type(bits)().state


def note_numpy_generators(values: Iterable[Any]) -> None:
    """Notes for `reseed_after_fork` which of a library's globals came from `default_rng()` without a seed."""
    kind = getattr(sys.modules.get("numpy.random"), "Generator", None)
    for bits in [value.bit_generator for value in values if type(value) is kind]:
        entropy = getattr(getattr(bits, "_seed_seq", None), "entropy", None)
        if isinstance(entropy, int) and entropy.bit_length() > 64:  # NumPy draws 128 bits; users' seeds are short.
            _unseeded_of_numpy[id(bits)] = bits


class GlobalGenerators:
    """Reseeds the global random generators after a task that has used them.

    Reseeding costs as much as a short task, so it is skipped when possible. Each global generator has a private copy
    with the same seed. After a task, one number is drawn from both. If the numbers differ, the task has used the
    generator, and both are reseeded.
    """

    def __init__(self) -> None:
        self._twins: dict[str, tuple[Any, Any]] = {}
        self.find()

    def find(self) -> None:
        """Makes a private copy for each global generator whose module has been imported since the last call."""
        for name, kind in _GLOBAL.items():
            if name not in self._twins and hasattr(sys.modules.get(name), kind):
                self._twins[name] = sys.modules[name], getattr(sys.modules[name], kind)()

    def renew(self) -> None:
        """Reseeds each global generator that the last task has used, and that so differs from its private copy."""
        for name, (module, twin) in self._twins.items():
            if module.random() != twin.random():
                entropy = os.urandom(16)
                seed = int.from_bytes(entropy) if name == "random" else memoryview(entropy).cast("I").tolist()
                module.seed(seed)
                twin.seed(seed)


@contextmanager
def randomness_used(on_call: Callable[[FrameType, str, object], None]) -> Iterator[set[str]]:
    """Collects the sources of entropy that the block uses, and notes its generators for `reseed_after_fork`.

    It watches as a profiler does, which slows the block down. There can be only one profiler, so it also passes on
    the errors of built-in functions, and the calls of those of `os`.
    """
    import random

    used: set[str] = set()
    urandom, seed_code = os.urandom, random.Random.seed.__code__

    def observe(frame: FrameType, event: str, called: object) -> None:
        if called is urandom:
            used.add("urandom")
        elif event == "c_exception" or (event == "c_call" and getattr(called, "__module__", "") == os.name):
            on_call(frame, event, called)
        elif event == "call" and frame.f_code is seed_code:
            generator, seed = frame.f_locals["self"], frame.f_locals["a"]
            if seed is None:
                used.add("Random")
                _unseeded[id(generator)] = generator
            else:
                _unseeded.pop(id(generator), None)

    profiler = sys.getprofile()
    sys.setprofile(observe)
    try:
        yield used
    finally:
        if sys.getprofile() is observe:
            sys.setprofile(profiler)
