#!/usr/bin/env python3
"""Runs the benchmarks of docs/scale.md one after the other, and writes their tables into that page.

    benchmarks/table.py        on an otherwise idle machine, as root (some hosts are network namespaces)
    benchmarks/table.py data_flow.py ports.py        measures only these, and keeps the other figures

It takes about 80 minutes, and 50 GB in the temporary directory. Each JSON line of a benchmark that has the key `work`
becomes a row (see `print_row` in rows.py). The rows are saved in results.json after each benchmark, so after a failure
only the others have to run. The page is written once all rows are from the same kind of machine and release.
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
#: The commands, under the headings of their tables.
SECTIONS = {
    "Many short tasks": (
        "run.py --only python_tasks,command_tasks,failover,agent_loss",
        "latency.py --rounds 5",
        "shell_peers.py --tasks 2000 --rounds 1",
        "python_peers.py --only grid_search closure no_ops --rounds 1",
    ),
    "Futures and large results": ("data_flow.py --rounds 3",),
    "Slow links": ("real_links.py", "real_links.py --hosts 16 --only results checkpoints"),
    "Large files, checkpoints and data sets": (
        "transfers.py --megabytes 2000",
        "fan_out.py --megabytes 2000",
        "checkpoints.py",
        "data_sets.py --gigabytes 10 --files 200000",
    ),
    "Projects": ("projects.py", "environments.py"),
    "Container images": ("images.py", "images.py --gigabytes 5"),
    "Training and GPUs": ("reports.py", "first_collective.py", "gpu_placement.py", "kept_workers.py"),
    "Forwarded ports": ("ports.py",),
    "Large clusters": ("scale.py --only queue,hosts", "ranking.py"),
}
COMMANDS = [command for commands in SECTIONS.values() for command in commands]
#: The work of the rows that a user would choose a system by. They come first, and stand in no other table.
LEADING = (
    "the first run of a project with numpy, scipy, pandas, matplotlib",
    "run a project after an edit",
    "the leader is killed, until the next acknowledged write",
    "8 hosts at 10 MB/s: each commits a checkpoint of 20 MB",
    "8 hosts at 10 MB/s: 40 MB from one to all",
    "`depalmactl map --wait` of 2,000 × `true`",
    "20,000 no-op functions by an executor's `map`",
    "one call at a time, `client.submit(f).result()`",
    "one result of 200 MB, `durable=False`",
    "the leader's core with 1,000 agents",
)
TIME_UNITS = ("s", "ms", "µs")


def script_of(command: str) -> str:
    return command.split()[0]


def measure(command: str) -> dict[str, Any]:
    facts = machine(Path(tempfile.gettempdir()))
    script, *arguments = shlex.split(command)
    output = subprocess.check_output([sys.executable, BENCHMARKS / script, *arguments], text=True)
    lines = [json.loads(text) for text in output.splitlines() if text.startswith("{")]
    rows = [line for line in lines if "work" in line]
    if not rows:
        sys.exit(f"{command} has printed no rows.")
    return {"machine": facts, "rows": rows}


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
    rows = [row | {"command": command} for command in COMMANDS for row in results[command]["rows"]]
    by_work = {row["work"]: row for row in rows}
    parts = [
        f"All rows are from {setting(results[COMMANDS[0]])}. A sync of the disk takes {sync_ms:.1f} ms.",
        table("Ten figures to choose by", [by_work[work] for work in LEADING]),
    ]
    for heading, commands in SECTIONS.items():
        parts.append(table(heading, [row for row in rows if row["command"] in commands and row["work"] not in LEADING]))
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
            print(*latest["rows"], sep="\n", flush=True)
            RESULTS.write_text(json.dumps(results, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")

    alike = [command for command, result in results.items() if setting(result) == setting(latest)]
    if missing := {script_of(command) for command in COMMANDS if command not in alike}:
        sys.exit(f"The page stays as it is until these have been measured here, too: {' '.join(sorted(missing))}")
    page = PAGE.read_text(encoding="utf-8")
    before, after = page.partition(BEGIN)[0], page.partition(END)[2]
    PAGE.write_text(f"{before}{BEGIN}\n{page_part(results)}\n\n{END}{after}", encoding="utf-8")


if __name__ == "__main__":
    main()
