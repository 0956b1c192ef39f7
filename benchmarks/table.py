#!/usr/bin/env python3
"""Runs the benchmarks of docs/scale.md one after the other, and writes their table into that page.

    benchmarks/table.py        on an otherwise idle machine, as root (some hosts are network namespaces)
    benchmarks/table.py data_flow.py ports.py        measures only these, and leaves the other rows as they are

It takes about 45 minutes, and 50 GB in the temporary directory.
Each JSON line of a benchmark that has the key `work` becomes a row (see `print_row` in rows.py).
"""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from run import machine

BENCHMARKS = Path(__file__).resolve().parent
PAGE = BENCHMARKS.parent / "docs" / "scale.md"
BEGIN, END = "<!-- benchmarks/table.py writes from here -->\n", "<!-- to here -->\n"
COMMANDS = (
    "run.py --only python_tasks,command_tasks,failover,agent_loss",
    "latency.py --rounds 5",
    "shell_peers.py --tasks 2000 --rounds 1",
    "python_peers.py --only grid_search closure no_ops --rounds 1",
    "data_flow.py --rounds 3",
    "real_links.py",
    "real_links.py --hosts 16 --only results checkpoints",
    "transfers.py --megabytes 2000",
    "fan_out.py --megabytes 2000",
    "checkpoints.py",
    "data_sets.py --gigabytes 10 --files 200000",
    "projects.py",
    "environments.py",
    "reports.py",
    "first_collective.py",
    "ports.py",
    "gpu_placement.py",
    "kept_workers.py",
    "scale.py --only queue,hosts",
)
TIME_UNITS = ("s", "ms", "µs")


def figure(value: float, unit: str) -> str:
    number = f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
    return "once" if (number, unit) == ("1", "times") else f"{number} {unit}".strip()


def others_cell(line: dict) -> str:
    """Lists what Depalma is compared with. Times that are shorter than Depalma's are bold."""
    texts = []
    for name, value in line.get("others", {}).items():
        text = f"{name}: {figure(value, line['unit'])}"
        is_faster = line["unit"] in TIME_UNITS and value < line["depalma"]
        texts.append(f"**{text}**" if is_faster else text)
    return "<br>".join(texts)


def rows_of(command: str) -> Iterator[str]:
    script, *arguments = shlex.split(command)
    output = subprocess.check_output([sys.executable, BENCHMARKS / script, *arguments], text=True)
    lines = [json.loads(text) for text in output.splitlines() if text.startswith("{")]
    command_cell = f"`{command}`"
    for line in lines:
        if "work" in line:
            yield f"| {line['work']} | {figure(line['depalma'], line['unit'])} | {others_cell(line)} | {command_cell} |"
            command_cell = "the same"


def present_rows(page: str, command: str) -> list[str]:
    """Returns the rows that the page has of a command."""
    found = re.search(rf"^.* `{re.escape(command)}` \|\n(.* the same \|\n)*", page, re.MULTILINE)
    return found[0].splitlines() if found else []


def main() -> None:
    facts = machine(Path(tempfile.gettempdir()))
    table = [
        f"The machine: {facts['machine']}, {facts['cpus']} cores, {facts['memory_gib']:.0f} GiB of memory, "
        f"Python {facts['python']}. A sync of its disk takes {facts['fdatasync_p50_ms']:.1f} ms.",
        "",
        "| work | Depalma | compared with | command in `benchmarks/` |",
        "|---|---|---|---|",
    ]
    page, wanted = PAGE.read_text(), sys.argv[1:]
    for command in COMMANDS:
        if wanted and command.split()[0] not in wanted:
            table += present_rows(page, command)
            continue
        for row in rows_of(command):
            print(row, flush=True)
            table.append(row)
    before, after = page.partition(BEGIN)[0], page.partition(END)[2]
    PAGE.write_text(before + BEGIN + "\n" + "\n".join(table) + "\n\n" + END + after)


if __name__ == "__main__":
    main()
