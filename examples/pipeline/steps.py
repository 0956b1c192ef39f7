"""The steps of pipeline.yaml. Each reads and writes files in its working directory."""

import csv
import random
import statistics
import sys
from pathlib import Path


def measure() -> None:
    noise = random.Random(0)
    with open("points.csv", "w", newline="") as file:
        csv.writer(file).writerows((day, 0.5 * day + noise.gauss(0, 3)) for day in range(365))


def read_points() -> tuple[list[float], list[float]]:
    with open("points.csv", newline="") as file:
        rows = list(csv.reader(file))
    return [float(day) for day, _ in rows], [float(height) for _, height in rows]


def trend() -> None:
    slope = statistics.linear_regression(*read_points()).slope
    Path("trend.txt").write_text(f"growth per day: {slope:.2f}\n")


def correlation() -> None:
    Path("correlation.txt").write_text(f"correlation: {statistics.correlation(*read_points()):.3f}\n")


if __name__ == "__main__":
    steps = {"measure": measure, "trend": trend, "correlation": correlation}
    steps[sys.argv[1]]()
