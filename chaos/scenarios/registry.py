"""The registry of scenarios: each has a fault, its sizes for short and whole runs, and its requirements."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Any

from chaos.judge import Judge
from chaos.marks import mark
from chaos.report import FaultReport
from chaos.trial import Trial

Run = Callable[..., None]
SCENARIOS: dict[str, Scenario] = {}


@dataclass(frozen=True, slots=True)
class Scenario:
    """`run(trial, **size)` gets a trial whose cluster is prepared but not started.

    Without `cluster` it gets a Judge instead, which has only a directory and a report.
    """

    id: str
    title: str
    run: Run
    #: the sizes of a short run, as in the tests, and of a whole one
    short: Mapping[str, Any]
    whole: Mapping[str, Any]
    needs: tuple[str, ...] = ()
    #: options of the trial
    options: Mapping[str, Any] = field(default_factory=dict)
    cluster: bool = True
    #: makes a trial that depends on the sizes, which are its first argument
    trial: Callable[..., Trial] | None = None

    def execute(
        self,
        directory: Path,
        *,
        seed: int,
        whole: bool,
        slack: float = 1.0,
        size: Mapping[str, Any] = MappingProxyType({}),
    ) -> FaultReport:
        """Runs the scenario once in a directory in `directory`, which is removed if it passes.

        `size` replaces some of the sizes.
        """
        folder = directory / f"{mark()}{self.id}-{seed}"
        sizes = {**(self.whole if whole else self.short), **size}
        make = partial(self.trial, sizes) if self.trial else partial(Trial, forks=not whole) if self.cluster else Judge
        judge = make(self.id, self.title, folder, seed=seed, slack=slack, **self.options)
        with judge:
            self.run(judge, **sizes)
        return judge.report


def scenario(
    id_: str,
    title: str,
    *,
    short: Mapping[str, Any] | None = None,
    whole: Mapping[str, Any] | None = None,
    needs: tuple[str, ...] = (),
    cluster: bool = True,
    trial: Callable[..., Trial] | None = None,
    **options: Any,
) -> Callable[[Run], Run]:
    """Registers a function as a scenario."""

    def register(run: Run) -> Run:
        if id_ in SCENARIOS:
            raise ValueError(f"two scenarios are called {id_}")
        SCENARIOS[id_] = Scenario(id_, title, run, short or {}, whole or short or {}, needs, options, cluster, trial)
        return run

    return register
