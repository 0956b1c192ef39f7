"""The calls with which a scenario reports results: guarantees, measured times with limits, and minimum counts."""

from __future__ import annotations

import shutil
import statistics
import time
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Self

from chaos.report import FaultReport, Figure, describe_times, percentile


class Judge:
    """Fills a report. `slack` multiplies the allowed times (more than 1 on busy machines)."""

    def __init__(self, scenario: str, title: str, directory: Path, *, seed: int, slack: float = 1.0) -> None:
        self.report = FaultReport(scenario, title, seed)
        self.random = Random(seed)
        self.directory = directory
        self.slack = slack
        self._began_s = time.monotonic()

    def __enter__(self) -> Self:
        self.directory.mkdir(mode=0o700, parents=True)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> bool | None:
        """Keeps the directory if the run did not pass."""
        self.report.seconds = time.monotonic() - self._began_s
        if error is None and self.report.verdict == "pass":
            shutil.rmtree(self.directory, ignore_errors=True)
        else:
            self.report.kept = str(self.directory)
        return None

    def note(self, text: str) -> None:
        """Adds a line to the report."""
        self.report.notes.append(text)

    def require(self, holds: object, otherwise: str) -> None:
        """Reports a broken guarantee unless `holds`."""
        if not holds:
            self.report.violations.append(otherwise)

    def expect(self, what: str, value: float, at_most: float, unit: str = "s", *, about: str = "") -> None:
        """Reports a measured value with its limit. Beyond the limit the run is slow, not broken. `about`: details."""
        figure = Figure(what, value, at_most, unit)
        self._keep_worst(figure)
        self.note(f"{figure}{f': {about}' if about else ''}")
        if value > at_most * self.slack:
            self.report.misses.append(
                f"{what}{f' ({about})' if about else ''}: {value:.2f} {unit}, allowed {at_most * self.slack:g}"
            )

    def guarantee(self, what: str, value: float, at_most: float, unit: str = "s") -> None:
        """Reports a measured value whose limit is a guarantee. Beyond the limit the run is broken."""
        figure = Figure(what, value, at_most, unit)
        self._keep_worst(figure)
        self.note(str(figure))
        self.require(value <= at_most * self.slack, str(figure))

    def expect_many(self, what: str, value: float, at_least: float) -> None:
        """Reports a count below which the run says too little, and then counts as slow."""
        figure = Figure(what, value, at_least, "", at_least=True)
        self._keep_worst(figure)
        self.note(str(figure))
        if value < at_least:
            self.report.misses.append(f"{what}: {value:g}, at least {at_least:g} wanted")

    def none_of(self, what: str, found: int, otherwise: str) -> None:
        """Reports a broken guarantee unless the count is 0."""
        self._keep_worst(Figure(what, found, 0, ""))
        self.require(found == 0, otherwise)

    def expect_failovers(self, *, median_s: float = 0.0, p99_s: float) -> None:
        """Checks the fail-over times recorded so far."""
        times = self.report.failovers_s
        if not times:
            self.report.violations.append("no fail-over was measured")
            return
        middle, high = statistics.median(times), percentile(times, 99)
        if median_s:
            self._keep_worst(Figure("fail-over median", middle, median_s, "s"))
        self._keep_worst(Figure("fail-over p99", high, p99_s, "s"))
        if high > p99_s * self.slack or (median_s > 0 and middle > median_s * self.slack):
            wanted = f"median {median_s:g} s, " if median_s else ""
            self.report.misses.append(f"fail-over {describe_times(times)}; allowed {wanted}p99 {p99_s:g} s")

    def _keep_worst(self, figure: Figure) -> None:
        before = self.report.figures.get(figure.what)
        self.report.figures[figure.what] = figure if before is None else figure.worse(before)
