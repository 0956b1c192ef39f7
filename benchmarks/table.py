#!/usr/bin/env python3
"""Runs the benchmarks of docs/scale.md one after the other, and writes their tables into that page.

    benchmarks/table.py        on an otherwise idle machine, as root (some hosts are network namespaces)
    benchmarks/table.py data_flow.py images.py        measures only these, and keeps the other figures

It takes about 20 minutes, and 15 GB in the temporary directory. `TABLES` chooses among the rows that the benchmarks
print (see `print_row` in rows.py). These are saved in results.json after each benchmark, so after a failure only the
others have to run. The page is written once all rows are from the same kind of machine and release.
"""

from __future__ import annotations

import argparse
import json
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import Any

from run import machine

#: What `print_row` prints.
Row = dict[str, Any]
#: By command: its `rows`, and the `machine` that it ran on.
Results = dict[str, dict[str, Any]]

BENCHMARKS = Path(__file__).resolve().parent
RESULTS = BENCHMARKS / "results.json"
PAGE = BENCHMARKS.parent / "docs" / "scale.md"
BEGIN, END = "<!-- benchmarks/table.py writes from here -->\n", "<!-- to here -->\n"
#: The tables of the page. Each has commands, and of each command the work of the rows to choose or plan by.
TABLES = {
    "Short tasks": {
        "shell_peers.py --tasks 2000 --rounds 3": ("`depalmactl map --wait` of 2,000 × `true`",),
        "python_peers.py --only no_ops --rounds 1": ("20,000 no-op functions by an executor's `map`",),
        "latency.py --rounds 5": (
            "one call at a time, `client.submit(f).result()`",
            "one call at a time, `durable=False`",
            "one call at a time, `durable=False`, through the leader",
            "`depalmactl run -- true`, with the start of Python",
        ),
    },
    "Futures and large results": {
        "data_flow.py --rounds 3": (
            "2,000 × `client.submit`, until all results are there",
            "a chain of 500 calls, by futures",
            "a chain of 500 calls, by futures, `durable=False`",
            "one result of 200 MB, `durable=False`",
            "one result of 200 MB, durable",
            "sum 32 arrays of 16 MB in a tree on two hosts, `durable=False`",
            "sum 32 arrays of 16 MB in a tree on two hosts, durable",
        ),
    },
    "Libraries": {
        "python_peers.py --only grid_search shuffles large_shuffles --rounds 3": (
            "scikit-learn's `GridSearchCV`: 30 fits on a matrix of 32 MB",
            "Dask's data frames by an executor: three shuffles of 1,000 rows in 4 partitions",
            "the same with 100,000 rows in 8 partitions",
        ),
    },
    "Slow links": {
        "real_links.py --only checkpoints spread": (
            "8 hosts at 10 MB/s: each commits a checkpoint of 20 MB",
            "8 hosts at 10 MB/s: each commits a checkpoint of 20 MB: from then until the masters have all",
            "8 hosts at 10 MB/s: 40 MB from one to all",
        ),
    },
    "Files and software": {
        "file_tasks.py --tasks 300": (
            "a task with a file of its own and an output: processor time of agent and leader",
        ),
        "checkpoints.py": (
            "30,000 files of 1,000 bytes: save a checkpoint",
            "30,000 files of 1,000 bytes: a job that resumes from it and ends",
            "one file of 500 MB: save a checkpoint",
        ),
        "data_sets.py --gigabytes 2 --files 0": (
            "a data set of 2 GB: add it",
            "a data set of 2 GB: the first task on a host",
            "a data set of 2 GB: a task on a host that has it",
            "a data set of 2 GB: add it after a change of 1 %",
        ),
        "projects.py": (
            "the first run of a project with numpy, scipy, pandas, matplotlib",
            "run a project after an edit",
        ),
        "images.py": (
            "a cold start in a Debian image, from a registry on loopback",
            "a warm start in that image, by `depalmactl run`",
        ),
    },
    "Faults and large clusters": {
        "run.py --only failover,agent_loss": (
            "the leader is killed, until the next acknowledged write",
            "an agent is killed, until its task with `--survive 0` runs elsewhere",
        ),
        "scale.py --only queue,hosts": (
            "a master's memory with a million queued tasks of one job",
            "the leader's core with 1,000 agents",
        ),
        "ranking.py": (
            "`show --sort`: 100,000 archived tasks in one job",
            "`client.compare`, all rows with parameters: 100,000 archived tasks in one job",
        ),
    },
}
COMMANDS = {command: works for commands in TABLES.values() for command, works in commands.items()}
TIME_UNITS = ("s", "ms", "µs")


def script_of(command: str) -> str:
    return command.split()[0]


def measure(command: str) -> dict[str, Any]:
    facts = machine(Path(tempfile.gettempdir()))
    script, *arguments = shlex.split(command)
    output = subprocess.check_output([sys.executable, BENCHMARKS / script, *arguments], text=True)
    lines = [json.loads(text) for text in output.splitlines() if text.startswith("{")]
    print(*lines, sep="\n", flush=True)
    rows = {line["work"]: line for line in lines if "work" in line}
    if missing := [work for work in COMMANDS[command] if work not in rows]:
        sys.exit(f"{command} has printed no row for {missing[0]!r}.")
    return {"machine": facts, "rows": [rows[work] for work in COMMANDS[command]]}


def figure(value: float, unit: str) -> str:
    number = f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
    return "once" if (number, unit) == ("1", "times") else f"{number} {unit}".strip()


def others_cell(row: Row) -> str:
    """Lists what Depalma is compared with. Times that are shorter than Depalma's are bold."""
    texts = []
    for name, value in row["others"].items():
        text = f"{name}: {figure(value, row['unit'])}"
        is_faster = row["unit"] in TIME_UNITS and value < row["depalma"]
        texts.append(f"**{text}**" if is_faster else text)
    return "<br>".join(texts)


def table(heading: str, rows: list[Row]) -> str:
    """Returns a section of the page. Each of its rows also has the key `command`."""
    lines = [f"## {heading}", "", "| work | Depalma | compared with | command in `benchmarks/` |", "|---|---|---|---|"]
    previous = None
    for row in rows:
        work = f"{row['work']}<br><small>{row['note']}</small>" if "note" in row else row["work"]
        command = "the same" if row["command"] == previous else f"`{row['command']}`"
        lines.append(f"| {work} | {figure(row['depalma'], row['unit'])} | {others_cell(row)} | {command} |")
        previous = row["command"]
    return "\n".join(lines)


def setting(result: dict[str, Any]) -> str:
    """Describes what the figures of a result depend on; they can be compared only if this is the same."""
    facts = result["machine"]
    return (
        f"Depalma {facts['depalma']} on {facts['machine']} with {facts['cpus']} cores, "
        f"{facts['memory_gib']:.0f} GiB of memory and Python {facts['python']}"
    )


def page_part(results: Results) -> str:
    """Returns the tables of the page, after a line about the machine."""
    sync_ms = median(results[command]["machine"]["fdatasync_p50_ms"] for command in COMMANDS)
    first = results[next(iter(COMMANDS))]
    parts = [f"All rows are from {setting(first)}. A sync of the disk takes {sync_ms:.1f} ms."]
    for heading, commands in TABLES.items():
        rows = [row | {"command": command} for command in commands for row in results[command]["rows"]]
        parts.append(table(heading, rows))
    return "\n\n".join(parts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scripts", nargs="*", metavar="SCRIPT")
    wanted = set(parser.parse_args().scripts or map(script_of, COMMANDS))
    if unknown := wanted - set(map(script_of, COMMANDS)):
        parser.error(f"the page has no rows of {', '.join(sorted(unknown))}")

    saved = json.loads(RESULTS.read_text(encoding="utf-8"))
    results: Results = {command: saved[command] for command in COMMANDS if command in saved}
    for command in COMMANDS:
        if script_of(command) in wanted:
            latest = results[command] = measure(command)
            RESULTS.write_text(json.dumps(results, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")

    alike = [command for command, result in results.items() if setting(result) == setting(latest)]
    if missing := {script_of(command) for command in COMMANDS if command not in alike}:
        sys.exit(f"The page stays as it is until these have been measured here, too: {' '.join(sorted(missing))}")
    page = PAGE.read_text(encoding="utf-8")
    before, after = page.partition(BEGIN)[0], page.partition(END)[2]
    PAGE.write_text(f"{before}{BEGIN}\n{page_part(results)}\n\n{END}{after}", encoding="utf-8")


if __name__ == "__main__":
    main()
