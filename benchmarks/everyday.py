#!/usr/bin/env python3
"""Everyday commands, their Python calls, and their views over HTTP and in the web UI, on small and very large inputs.

    benchmarks/everyday.py                                 everything; needs the extra `browser`, and for pages Chromium
    benchmarks/everyday.py --only sweep --sizes 0.01,1     some of `PARTS`
    benchmarks/everyday.py --only log --match 'logs|page'  only the measures whose names match

Size 1 is a large input: see `PARTS`. Each part and size gets a new cluster with one master and one agent. Prints a JSON
line for each measure, with its seconds, the processor seconds of all processes and of the master at each size, and
two ratios:

- `gap` compares the last size with what the job needs. That is the measure at the first size, and where the answer
  grows with the input, also the time of a plain program for as many rows, bytes, files or processes.
- `growth` is what the last size adds to the first, against the size before it, for each item. 1 is linear.

The widest gaps come first. Measures that change something run whether or not they match, since later ones need them.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import logging
import os
import random
import re
import shlex
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cached_property, partial
from pathlib import Path
from string import Template
from typing import Any, NamedTuple

import psutil
from cost import cost_of
from reuse import GRAPH

import depalma
from depalma import LocalCluster

sys.path.append(str(Path(__file__).resolve().parents[1]))
from tests.browser.driver import COMPLETE, chromium, find_chromium, sign_in, visit


class Run(NamedTuple):
    """What a measure took at one size. All but the first are processor seconds."""

    took_s: float
    processor_s: float
    master_s: float
    plain_s: float


Results = dict[str, list[Run]]
OPTIONS = ("lr", "wd", "batch-size", "layers", "dropout", "warmup", "optimizer", "seed")
WATCHED_S = 10
COUNT_REQUESTS = """
window.requests = 0;
const plainFetch = fetch;
window.fetch = (...given) => (window.requests++, plainFetch(...given).finally(() => window.requests--));
"""


class Lab:
    """A cluster and a working directory, in which one part is measured at one size."""

    def __init__(self, part: str, match: str, results: Results, ends: ExitStack) -> None:
        self._part, self._match, self._results, self._ends = part, match, results, ends
        self.directory = Path(ends.enter_context(tempfile.TemporaryDirectory(prefix="depalma-everyday-")))
        self._cluster = ends.enter_context(LocalCluster(1, 1, slots=2, settings={"output_limit_bytes": 10**10}))
        self.client = ends.enter_context(self._cluster.client())
        self._environment = os.environ | {
            "DEPALMA_MASTERS": ",".join(self._cluster.masters),
            "DEPALMA_TOKEN_FILE": self._cluster.token_file,
            "XDG_CONFIG_HOME": str(self.directory / "config"),
            "XDG_CACHE_HOME": str(self.directory / "cache"),
        }

    def measure(self, name: str, work: Callable[[], object], plain_s: float = 0, *, changes: bool = False) -> None:
        """Times some work. `plain_s` is what a plain program takes for as much data."""
        if changes or re.search(self._match, name):
            master = psutil.Process(self._cluster.processes[0].pid)
            before_s = sum(master.cpu_times()[:2])
            cost = cost_of(work, [each.pid for each in self._cluster.processes])
            run = Run(*cost, sum(master.cpu_times()[:2]) - before_s, plain_s)
            self._results.setdefault(f"{self._part}: {name}", []).append(run)
            print(*(f"{seconds:7.2f} s" for seconds in run[:3]), f" {name}", file=sys.stderr)

    def _run(self, line: str, code: int = 0) -> None:
        done = subprocess.run(
            ["bash", "-c", line], env=self._environment, cwd=self.directory, check=False, text=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE,
        )  # fmt: skip
        if done.returncode != code:
            raise RuntimeError(f"{line} exited with {done.returncode}: {done.stderr[-2000:]}")

    def ctl(self, *lines: str, plain_s: float = 0, changes: bool = False, code: int = 0, **values: object) -> None:
        """Times calls of depalmactl, whose output is thrown away. The values replace `$name` in the lines."""
        for line in lines:
            words = re.sub(r"\$(\w+)", lambda match: str(values[match[1]]), line)
            call = partial(self._run, f"{shlex.quote(sys.executable)} -m depalma.ctl {words}", code)
            self.measure(f"depalmactl {line}", call, plain_s, changes=changes)

    def views(self, *paths: str, plain_s: float = 0, **values: object) -> None:
        """Times requests to the master. The values replace `$name` in the paths."""
        for path in paths:
            self.measure(f"GET {path}", partial(self._get, Template(path).substitute(values)), plain_s)

    def _get(self, path: str) -> None:
        headers = {"Authorization": f"Bearer {Path(self._cluster.token_file).read_text().strip()}"}
        request = urllib.request.Request(f"{self._cluster.masters[0]}/v1/{path}", headers=headers)
        with urllib.request.urlopen(request) as answer:
            answer.read()

    @cached_property
    def _page(self) -> Any:
        page = self._ends.enter_context(chromium()).new_page(viewport={"width": 1440, "height": 900})
        page.add_init_script(COUNT_REQUESTS)
        sign_in(page, self._cluster.masters[0], Path(self._cluster.token_file).read_text().strip(), "/schedules")
        page.locator(COMPLETE).wait_for()
        return page

    def pages(self, *views: str) -> None:
        """Times views in a tab that is open already, until they have all their data."""
        for view in views if find_chromium() else ():
            if re.search(self._match, name := f"page {view}"):
                self.measure(name, partial(self._show, self._page, view))
                visit(self._page, "/schedules")  # A view that stays open is computed again and again.

    def watching(self) -> None:
        """Times what it costs to leave `top` open, and the first page of the web UI."""
        top = f"timeout --foreground {WATCHED_S} {shlex.quote(sys.executable)} -m depalma.ctl top"
        line = f"script -qec {shlex.quote(top)} screen"  # It needs a terminal.
        self.measure(f"nothing open for {WATCHED_S} s", partial(time.sleep, WATCHED_S))
        self.measure(f"depalmactl top, open for {WATCHED_S} s", partial(self._run, line, 124))
        if find_chromium() and re.search(self._match, name := f"page /, open for {WATCHED_S} s"):
            visit(self._page, "/")
            self.measure(name, partial(self._page.wait_for_timeout, WATCHED_S * 1000))
            visit(self._page, "/schedules")

    @staticmethod
    def _show(page: Any, view: str) -> None:
        """Also waits for the requests that a view makes after it has appeared, such as those of its charts."""
        visit(page, view)
        page.wait_for_timeout(20)
        while page.evaluate("requests") > 0:
            page.wait_for_timeout(20)

    def plain_s(self, line: str) -> float:
        """Returns the processor seconds of a shell line."""
        return cost_of(partial(self._run, line)).processor_s

    def make_files(self, count: int) -> None:
        """Fills the directory `in` with small files."""
        (self.directory / "in").mkdir()
        for number in range(count):
            (self.directory / "in" / str(number)).write_text(f"item {number}\n" * 10)


def rows_s(rows: int, columns: int = 20) -> float:
    """Returns the processor seconds to make a table in Python, and to send it through JSON."""
    names = [f"column {number}" for number in range(columns)]
    return cost_of(lambda: json.loads(json.dumps([dict.fromkeys(names, row / 7) for row in range(rows)]))).processor_s


def jobs(lab: Lab, count: int) -> None:
    """Many jobs: half of them wait for a larger host than there is, and the others were cancelled."""
    client, table_s, half = lab.client, rows_s(count), count // 2

    def submit(number: int) -> None:
        argv = ["python", "train.py", "--seed", str(number)]
        client.command(argv, name=f"train-{number % 97}", tags=[f"exp{number % 13}"], cpus=64 + number % 7)

    with ThreadPoolExecutor(8) as pool:
        lab.measure("client.command, for each", lambda: list(pool.map(submit, range(count))), table_s, changes=True)
    lab.ctl("cancel -y 1-$half", half=half, plain_s=table_s, changes=True)
    lab.ctl("jobs", "jobs --all -o json", "jobs --waiting", "jobs train-7 --sort -finished", plain_s=table_s)
    lab.ctl("usage --by user", "usage --by job", plain_s=table_s)
    lab.ctl("show last", "why last", "why", "top", "host ls", "usage --users", "events", "events 1", "doctor")
    lab.measure("client.jobs", lambda: list(client.jobs(all=True)), table_s)
    lab.measure("client.accounting", lambda: list(client.accounting()), table_s)
    lab.measure("client.hosts", client.hosts)
    lab.measure("job.why", client.job(count).why)
    lab.views("overview", "summary", "jobs?limit=60", "search/jobs?q=train-7", "queue", "job-names?name=train-7")
    lab.pages("/", "/jobs", "/jobs?q=train-7", "/queue", "/hosts", "/jobs/last", "/jobs/last/why")
    lab.ctl("submit --hold -- true", "run -q -- true", changes=True)
    changes = ("set 1-$half --priority 3", "hold 1-$half", "release 1-$half", "cancel -y 1-$count")
    lab.ctl("retry 1-$half", *changes, half=half, count=count, plain_s=table_s, changes=True)
    lab.ctl("wait 1-$count", count=count, plain_s=table_s, code=1)
    lab.ctl("rm -y 1-$count", count=count, plain_s=table_s, changes=True)


def _invert(number: int) -> float:
    return 1 / (number % 50)


def tasks(lab: Lab, count: int) -> None:
    """One job of many calls, of which one in fifty fails; then a command with as many arguments."""
    client, table_s = lab.client, rows_s(count)
    lab.measure("client.map, to its end", lambda: client.map(_invert, range(count)).wait(), table_s, changes=True)
    job = client.job(1)
    lab.ctl("jobs", "show 1", "show 1 -o json", "show 1.7", "why 1", "usage 1", "events 1", "top")
    lab.ctl(*(f"show 1 --report {topic}" for topic in ("failures", "usage", "map", "timeline")))
    lab.ctl("wait 1", code=1)
    lab.ctl("show 1 --tasks failed", "show 1 --tasks succeeded", "logs 1", plain_s=table_s)
    lab.ctl("result 1", code=1, plain_s=table_s)
    lab.measure("job.view", job.view)
    lab.measure("job.tasks", job.tasks, table_s)
    lab.measure("job.results", lambda: list(job.results(return_errors=True)), table_s)
    lab.measure("client.compare", partial(client.compare, 1), table_s)
    lab.views("overview", "jobs/1", "jobs/1/map", "jobs/1/failures", "tasks/1.7/call", "origin?jobs=1")
    lab.pages("/jobs/1", "/tasks/1.7")
    lab.ctl("retry 1", changes=True)
    client.job(1).wait()
    lab.ctl("rm -y 1", changes=True)
    (lab.directory / "list").write_text("".join(f"/data/part {number}.csv\n" for number in range(count)))
    lab.ctl("map --hold 'wc -l {} > {/.}.count' :::: list", plain_s=table_s, changes=True)
    lab.ctl("show 2", "why 2")
    lab.pages("/jobs/2")
    lab.ctl("cancel -y 2", "retry 2", changes=True)


def _train(settings: dict[str, float]) -> None:
    for step in range(3):
        depalma.report({f"val/class {number}": random.random() for number in range(40)}, step=step, loss=settings["lr"])


def sweep(lab: Lab, count: int) -> None:
    """A sweep of commands and one of calls, with eight parameters and forty reported values."""
    client, table_s, rng = lab.client, rows_s(count, 55), random.Random(1)
    grid = [[round(rng.random(), 4) for _ in OPTIONS] for _ in range(count)]
    (lab.directory / "grid").write_text("".join(",".join(map(str, row)) + "\n" for row in grid))
    values = " ".join(f"class{number}=$RANDOM" for number in range(40))
    options = " ".join(f"--{name} {{{place}}}" for place, name in enumerate(OPTIONS, 1))
    line = shlex.quote(f": train.py {options} --epochs 90; echo step=1 loss=$RANDOM {values} >&3")
    processes_s = lab.plain_s(f"seq {count} | xargs -n 1 bash -c :")
    lab.ctl("map --wait --colsep , $line :::: grid", line=line, plain_s=processes_s, changes=True)
    client.map(_train, [dict(zip(OPTIONS, row, strict=True)) for row in grid]).wait()
    lab.ctl("show 1", "show 1 --sort loss --limit 20", "jobs --sort loss", "usage 1")
    lab.ctl("show 1 --report progress", plain_s=table_s)
    lab.ctl("show 1 --sort loss", "show 1 --sort loss -o csv", "show 2 --sort loss -o json", plain_s=table_s)
    lab.measure("client.compare, commands", partial(client.compare, 1, sort="loss"), table_s)
    lab.measure("client.compare, calls", partial(client.compare, 2, sort="min:loss"), table_s)
    lab.measure("job.reports", partial(client.job(1).reports, "loss", 20))
    lab.measure("job.curves", partial(client.job(2).curves, 0, 1))
    lab.pages("/jobs/1", "/jobs/2", "/jobs/compare?jobs=1,2")


def log(lab: Lab, count: int) -> None:
    """One task that prints many lines."""
    line = f"seq -f 'epoch 17 step %.0f loss 0.012345 rate 3e-4 memory 11.2 GB' {count}; echo out of memory"
    making_s, reading_s = lab.plain_s(f"({line}) > log"), lab.plain_s("cat log | grep -ci 'out of memory'")
    lab.ctl("run -q $line", line=shlex.quote(line), plain_s=making_s + reading_s, changes=True)
    lab.ctl("logs 1 -n 20", "show 1", "why 1")
    lab.ctl("logs 1", "logs 1 --both", "logs -f 1", "logs 1 --grep 'out of memory'", plain_s=reading_s)
    lab.ctl("logs 1 --grep '7 loss'", "logs 1 -n 5 --grep loss", "logs 1 -n $half", half=count // 2, plain_s=reading_s)
    job = lab.client.job(1)
    lab.measure("job.logs", job.logs, reading_s)
    lab.measure("job.logs(tail=20)", partial(job.logs, tail=20))
    lab.measure("job.follow", lambda: sum(map(len, job.follow())), reading_s)
    lab.pages("/jobs/1", "/tasks/1.0")


def outputs(lab: Lab, count: int) -> None:
    """Many tasks, each of which prints some lines and leaves a file."""
    processes_s, table_s = lab.plain_s(f"seq {count} | xargs -n 1 bash -c 'seq 100'"), rows_s(count)
    lab.make_files(count)
    copying_s = lab.plain_s("cp -r in copy; sync -f copy")
    line = "map --print --output '*.txt' 'seq 100; echo {} > {}.txt' :::: <(seq $count)"
    lab.ctl(line, count=count, plain_s=processes_s + copying_s, changes=True)
    lab.ctl("logs 1", "logs 1 -n 1", "logs 1 --grep 77", plain_s=table_s)
    lab.ctl("result 1 --output each", "result 1 --merge --output merged", plain_s=copying_s)
    lab.ctl("show 1")
    job = lab.client.job(1)
    lab.measure("job.logs, for each", lambda: [job.logs(index) for index in range(count)], table_s)
    lab.measure("job.outputs(merge=True)", partial(job.outputs, lab.directory / "python", merge=True), copying_s)
    lab.pages("/jobs/1")
    lab.ctl("rm -y 1", changes=True)


def files(lab: Lab, count: int) -> None:
    """One task that leaves many files, and a data set of as many."""
    lab.make_files(count)
    copying_s, client = lab.plain_s("cp -r in copy; sync -f copy"), lab.client
    lab.ctl(
        "data add items in", "run -q --data items --output out -- cp -rL items out", plain_s=copying_s, changes=True
    )
    lab.ctl("data ls", "show 1")
    lab.ctl("result 1 --output got", plain_s=copying_s)
    lab.measure("job.outputs", partial(client.job(1).outputs, lab.directory / "python"), copying_s)
    lab.measure("client.get_data", partial(client.get_data, "items", lab.directory / "data"), copying_s)
    lab.pages("/jobs/1", "/data")
    lab.ctl("rm -y 1", "data rm items", changes=True)


def pipeline(lab: Lab, count: int) -> None:
    """A task for each local file and one that joins their results, twice, of which the second run reuses all."""
    lab.make_files(count)
    needed_s = lab.plain_s("mkdir out; ls in | xargs -I {} bash -c 'rev in/{} > out/{}'; cat out/*; sync -f out")
    each = "map --wait --reuse --input {} 'rev {} > reversed' :::: <(ls -d in/*)"
    join = "submit --wait --reuse --input job:$job 'cat in/*/reversed > all'"
    lab.ctl(each, plain_s=needed_s, changes=True)
    lab.ctl(join, job=1, plain_s=lab.plain_s("cp -r out copy"), changes=True)
    lab.ctl(f"{each} # again", f"{join} # again", job=3, plain_s=lab.plain_s("sha256sum in/*"), changes=True)
    lab.ctl("show 3", "why 3")
    lab.pages("/jobs/3")


def _add_one(number: int) -> int:
    return number + 1


def chain(lab: Lab, count: int) -> None:
    """A map of calls that follows another one, beside two maps that have nothing to do with each other."""
    client, table_s = lab.client, rows_s(count, 1)

    def first() -> depalma.JobHandle:
        return client.map(_add_one, range(count))

    client.submit(_add_one, 0).result()
    works = {
        "two plain maps": lambda: [job.wait() for job in (first(), first())],
        "client.map(after_each=job)": lambda: client.map(_add_one, range(count), after_each=first()).wait(),
        "client.map(f, job)": lambda: client.map(_add_one, first()).wait(),
    }
    for name, work in works.items():
        lab.measure(name, work, table_s, changes=True)
    lab.ctl("show 7", "origin 7", "origin 7.3", "origin 5")
    lab.measure("client.job(id)[-1].result", lambda: client.job(7)[-1].result())
    lab.measure("client.submit(sum, job)", lambda: client.submit(sum, client.job(7)).result(), table_s, changes=True)
    lab.views("jobs/7/graph", "origin?jobs=7")


def _make_sheet(lab: Lab, count: int) -> None:
    rows = "".join(f"s{number},in/{number},c{number % 7}\n" for number in range(count))
    (lab.directory / "samples.csv").write_text(f"sample,reads,condition\n{rows}")


def samples(lab: Lab, count: int) -> None:
    """A graph with `reuse` over a sheet: three steps for each sample and its local file, and one that joins them."""
    lab.make_files(count)
    _make_sheet(lab, count)
    (lab.directory / "graph.yaml").write_text(GRAPH)
    processes_s, reading_s = 3 * lab.plain_s("ls in | xargs -I {} bash -c 'rev in/{}'"), lab.plain_s("sha256sum in/*")
    lab.ctl("submit --wait -f graph.yaml", plain_s=processes_s, changes=True)
    lab.ctl("submit --wait -f graph.yaml # again", "result 8 --output .", plain_s=reading_s, changes=True)
    lab.ctl("submit --dry-run -f graph.yaml", "origin table", "origin table # again", plain_s=reading_s)
    lab.ctl("show counts", "why counts", "show 7", "origin counts", "origin 7.3")
    lab.ctl("origin counts --output anew", "result counts --output all", plain_s=lab.plain_s("cp -r in copy"))
    lab.measure("client.origin", partial(lab.client.origin, lab.directory / "table"), reading_s)
    lab.measure("client.compare", partial(lab.client.compare, 7), rows_s(count))
    sha256 = hashlib.sha256((lab.directory / "table").read_bytes()).hexdigest()
    lab.views("origin?sha256=$sha256", "origin?jobs=8", "jobs/7", "jobs/7/files", "jobs/8/graph", sha256=sha256)
    lab.pages("/jobs/7", "/jobs/8")
    (lab.directory / "in" / "3").write_text("changed\n")
    lab.ctl("submit --dry-run -f graph.yaml # changed", plain_s=reading_s)
    lab.ctl("submit --wait -f graph.yaml # changed", "rm -y counts", plain_s=reading_s, changes=True)


SHEET_GRAPH = """\
name: study
jobs:
  align: {csv: samples.csv, by: sample, hold: true, command: "align {reads} > out.bam"}
  call: {after-each: align, input: "job:align", command: "call {}/out.bam {condition} > calls"}
  total: {after-each: call, input: "job:call", by: condition, command: "cat */calls > {}.txt"}
"""


def _await_tasks(follower: depalma.JobHandle) -> None:
    while follower.view().tasks.total == 1:
        time.sleep(0.1)


def sheet(lab: Lab, count: int) -> None:
    """A graph over a long sheet, with a follower and groups. It is held, so that no task runs."""
    client, table_s = lab.client, rows_s(count)
    _make_sheet(lab, count)
    (lab.directory / "graph.yaml").write_text(SHEET_GRAPH)
    lab.ctl("submit --dry-run -f graph.yaml", plain_s=table_s)
    lab.ctl("submit -f graph.yaml", plain_s=table_s, changes=True)
    lab.measure("until the followers have their tasks", partial(_await_tasks, client.job(3)), table_s, changes=True)
    lab.ctl("submit --after-each 2 'gzip {sample}'", plain_s=table_s, changes=True)
    _await_tasks(client.job(4))
    lab.ctl("show study", "why study", "show 2", "show 2.7", "why 2", "why 3", "origin study", "origin 3.0", "top")
    lab.ctl("show 2 --tasks queued", plain_s=table_s)
    lab.measure("client.compare", partial(client.compare, 2), table_s)
    lab.measure("client.steps", partial(client.steps, "study"))
    lab.views("jobs/2", "jobs/2/map", "jobs/2/why", "jobs/3/graph", "origin?jobs=3", "queue", "summary")
    lab.pages("/jobs/2", "/jobs/3")
    lab.ctl("cancel -y study", "retry study", "cancel -y study # again", "rm -y 1-4", plain_s=table_s, changes=True)


def steps(lab: Lab, count: int) -> None:
    """A graph of many steps, each of which takes the files of an earlier one. The first is held."""
    client, table_s = lab.client, rows_s(count)
    lines = ["name: tree", "jobs:", "  s0: {command: make, hold: true}"]
    lines += [f"  s{step}: {{command: make {step}, input: 'job:s{(step - 1) // 2}'}}" for step in range(1, count)]
    (lab.directory / "graph.yaml").write_text("\n".join(lines))
    lab.measure("graph.load", partial(client.graph().load, lab.directory / "graph.yaml"), table_s)
    lab.ctl("submit --dry-run -f graph.yaml", plain_s=table_s)
    lab.ctl("submit -f graph.yaml", plain_s=table_s, changes=True)
    lab.ctl("show tree", "why tree", "origin tree", plain_s=table_s)
    lab.ctl("show last", "why last", "origin last", "jobs", "top")
    lab.measure("client.steps", partial(client.steps, "tree"), table_s)
    lab.views("overview", "jobs?limit=60", "jobs/1", "jobs/1/graph", "job-names?name=tree", "queue", "summary")
    lab.pages("/jobs", "/jobs/1")
    lab.watching()
    changes = ("set tree --priority 3", "cancel -y tree", "retry tree", "cancel -y tree # again", "rm -y tree")
    lab.ctl(*changes, plain_s=table_s, changes=True)


#: Each part with the number of jobs, tasks, lines, files, samples or steps at size 1.
PARTS = {jobs: 1_000, tasks: 10_000, sweep: 1_000, log: 300_000, outputs: 500, files: 1_000, pipeline: 500}
PARTS |= {chain: 10_000, samples: 100, sheet: 10_000, steps: 1_000}


def summary(name: str, sizes: list[float], runs: list[Run]) -> dict[str, Any]:
    """Returns the line of a measure."""
    used_s, tick_s = [run.processor_s for run in runs], 0.02  # The kernel counts in steps of 10 ms.
    line = {"measure": name, "s": [round(run.took_s, 2) for run in runs]}
    line["processor_s"] = [round(each, 2) for each in used_s]
    line |= {"master_s": [round(run.master_s, 2) for run in runs], "plain_s": round(runs[-1].plain_s, 2)}
    line["gap"] = round(used_s[-1] / max(tick_s, used_s[0] + runs[-1].plain_s), 1)
    if len(runs) > 2 and used_s[-2] - used_s[0] > 5 * tick_s:
        line["growth"] = round((used_s[-1] - used_s[0]) / (used_s[-2] - used_s[0]) * sizes[-2] / sizes[-1], 1)
    return line


def main() -> None:
    """Measures the parts, and prints the measures of each as soon as it has ended."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parts = {part.__name__: part for part in PARTS}
    parser.add_argument("--only", default=",".join(parts), help="which parts")
    parser.add_argument("--sizes", default="0.01,1,10", help="multiples of a large input")
    parser.add_argument("--match", default="", help="a regular expression for the names of the measures")
    options = parser.parse_args()
    logging.getLogger("depalma").setLevel(logging.ERROR)  # Thousands of jobs would warn that no host can run them.
    if unknown := set(options.only.split(",")) - parts.keys():
        parser.error(f"--only: {', '.join(sorted(unknown))} given; allowed: {', '.join(parts)}")
    sizes = [float(size) for size in options.sizes.split(",")]
    for name in options.only.split(","):
        results: Results = {}
        for size in sizes:
            count = max(10, round(PARTS[parts[name]] * size))
            print(f"{name}: {count:,}", file=sys.stderr)
            with ExitStack() as ends:
                parts[name](Lab(name, options.match, results, ends), count)
        lines = [summary(measure, sizes, runs) for measure, runs in results.items()]
        for line in sorted(lines, key=lambda line: -line["gap"]):
            print(json.dumps(line), flush=True)


if __name__ == "__main__":
    main()
