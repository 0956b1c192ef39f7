"""What a project costs: a cold start, a run after an edit, calls, and looking through many files.

    python benchmarks/projects.py [--packages numpy scipy] [--files 20000] [--calls 10000] [--rounds 5]

The packages come from the index that uv is set up for.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from rows import print_row

from depalma import Client, LocalCluster
from depalma.common.files.package_files import uv_program

#: As many patterns, and of the same kinds, as in the usual .gitignore for Python.
GITIGNORE = "".join(f"build{n}/\n*.tmp{n}\n.tool{n}\n*.x{n}[cod]\ndocs/out{n}/\n" for n in range(25))
COMPILED_PACKAGE = {
    ".gitignore": "build/\n*.so\n",
    "pyproject.toml": '[project]\nname = "fast"\nversion = "1"\n[build-system]\nrequires = ["setuptools"]\n',
    "setup.py": 'from setuptools import Extension, setup\nsetup(ext_modules=[Extension("fast.core", ["fast/core.c"])])',
    "fast/__init__.py": "",
    "fast/core.c": '#include <Python.h>\n#include "size.h"\nlong size(void) { return SIZE; }\n',
}


def seconds(*words: str) -> float:
    began_s = time.perf_counter()
    subprocess.run(words, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
    return time.perf_counter() - began_s


def depalmactl(*words: str) -> float:
    return seconds(sys.executable, "-m", "depalma.ctl", "-q", *words)


def in_turns(rounds: int, *measures: Callable[[], float]) -> list[float]:
    """Returns the median of each measure, after one round that warms up."""
    results = [[measure() for measure in measures] for _ in range(rounds + 1)]
    return [statistics.median(column) for column in zip(*results[1:], strict=True)]


def cold_start(packages: list[str], scratch: Path) -> None:
    python = f"3.{sys.version_info.minor}"
    lines = ["[project]", 'name = "lab"', 'version = "1"', f'requires-python = "=={python}.*"']
    Path("pyproject.toml").write_text("\n".join([*lines, f"dependencies = {json.dumps(packages)}"]))
    Path(".python-version").write_text(platform.python_version())  # Builds of Python differ in speed.
    seconds(uv_program(), "lock", "-q", "--python", sys.executable)

    def sync(cache: str) -> float:
        seconds(uv_program(), "venv", "-q", "--clear", "--python", sys.executable)
        return seconds(uv_program(), "sync", "-q", "--locked", "--cache-dir", str(scratch / cache))

    sync("first")  # so that a proxy of the index has the files for both
    alone_s = sync("second")
    cluster_s = depalmactl("run", "--project", ".", "--", "true")
    print_row(f"the first run of a project with {', '.join(packages)}", "s", cluster_s, {"uv sync": alone_s})


def run_after_an_edit() -> float:
    Path("train.py").write_text(f"print({time.time()})")
    return depalmactl("run", "--project", ".", "--", "python", "train.py")


def compiled_package(directory: Path, rounds: int) -> None:
    """Measures a package of setuptools with a C extension, after an edit of its header and without an edit."""
    (directory / "fast").mkdir(parents=True)
    os.chdir(directory)
    for name, text in COMPILED_PACKAGE.items():
        Path(name).write_text(text)

    def run() -> float:
        return depalmactl("run", "--project", ".", "--", "true")

    def edit_and_run() -> float:
        Path("fast/size.h").write_text(f"#define SIZE {time.time_ns()}")
        return run()

    edited_s, unchanged_s = in_turns(rounds, edit_and_run, run)
    print_row("run a project with a C extension after an edit", "s", edited_s, {"without an edit": unchanged_s})


def calls_a_second(client: Client, calls: int) -> float:
    began_s = time.perf_counter()
    with client.executor() as executor:
        assert sum(executor.map(abs, range(calls))) == sum(range(calls))
    return calls / (time.perf_counter() - began_s)


def many_files(files: int, rounds: int) -> None:
    for number in range(files):
        file = Path(f"src/part_{number // 1000}/group_{number // 20}/module_{number}.py")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"VALUE = {number}\n" * 50)
    time.sleep(2)  # Younger files are read again, since they could change and keep their times.
    with_project, plain = in_turns(
        rounds,
        lambda: depalmactl("submit", "--hold", "--project", ".", "--", "true"),
        lambda: depalmactl("submit", "--hold", "--", "true"),
    )
    print_row(f"submit an unchanged project of {files:,} files", "s", with_project, {"without a project": plain})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--packages", nargs="+", default=["numpy", "scipy", "pandas", "matplotlib"])
    parser.add_argument("--files", type=int, default=20_000)
    parser.add_argument("--calls", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        scratch = Path(temporary)
        os.environ.update(XDG_CACHE_HOME=str(scratch / "cache"), UV_PYTHON_DOWNLOADS="never")
        with LocalCluster(masters=3, agents=1, slots=2) as cluster:
            os.environ.update(DEPALMA_MASTERS=",".join(cluster.masters), DEPALMA_TOKEN_FILE=cluster.token_file)
            (scratch / "lab").mkdir()
            os.chdir(scratch / "lab")
            Path(".gitignore").write_text(GITIGNORE)
            cold_start(options.packages, scratch)

            edited_s, plain_s = in_turns(
                options.rounds, run_after_an_edit, lambda: depalmactl("run", "--", sys.executable, "-c", "print(1)")
            )
            print_row("run a project after an edit", "s", edited_s, {"without a project": plain_s})
            with Client(project=".") as in_project, Client() as plain:
                rate, plain_rate = in_turns(
                    options.rounds,
                    lambda: calls_a_second(in_project, options.calls),
                    lambda: calls_a_second(plain, options.calls),
                )
            print_row("empty calls in a project", "calls/s", rate, {"without a project": plain_rate})
            many_files(options.files, options.rounds)
            compiled_package(scratch / "compiled", options.rounds)


if __name__ == "__main__":
    main()
