"""Under random edits of a sheet's rows, cells and files, only the tasks that an edit reaches run.

The joins are compared with those of a plain loop. A model says which tasks may run: those that it has not seen with the
same cells and the same bytes.
"""

from __future__ import annotations

import csv
import random

import pytest

from tests.support.seeds import SEED
from tests.system.test_reuse import witness  # noqa: F401

pytestmark = pytest.mark.long
ROUNDS = 12
GRAPH = """
reuse: true
env: {WITNESS: $WITNESS}
jobs:
  lane:
    csv: samples.csv
    by: "{sample}-{lane}"
    input: "{reads}"
    command: echo lane {reads} >> $WITNESS; echo $(tr a-z A-Z < {reads}) {trim} > out
  sample:
    after-each: lane
    by: sample
    input: job:lane
    command: echo sample {} >> $WITNESS; grep -H . */out > merged
    output: merged
  check:
    csv: reversed.csv
    by: sample
    command: echo check {sample} >> $WITNESS; echo checked {sample} > out
  pair:
    after-each: [sample, check]
    input: ["job:sample=merged", "job:check=checked"]
    command: echo pair {} >> $WITNESS; cat checked/*/out merged/*/merged > both
    output: both
  condition:
    after-each: pair
    by: condition
    input: job:pair
    command: echo condition {} >> $WITNESS; cat */both > all
    output: all
  report:
    input: job:condition
    command: echo report >> $WITNESS; grep -H . */all > report
    output: report
"""


@pytest.fixture
def cluster(fresh_cluster):
    return fresh_cluster(masters=3, agents=2)


class Study:
    """Samples in conditions, each with lanes that have a file of reads."""

    def __init__(self, rng):
        self.rng = rng
        self.conditions = {"a": "warm", "b": "warm", "c": "cold"}
        self.lanes = {key: self.new_lane() for key in [("a", "1"), ("a", "2"), ("b", "1"), ("c", "1")]}
        self.columns = ["sample", "lane", "condition", "reads", "trim", "note"]

    def new_lane(self):
        return {"text": self.rng.choice(["acg", "ACG", "ttt"]), "trim": "0", "note": ""}

    def edit(self):
        rng = self.rng
        key = rng.choice(sorted(self.lanes))
        match rng.choice(["new row", "no row", "file", "cell", "note", "condition", "columns", "rows"]):
            case "new row":
                sample = rng.choice("abcde")
                self.conditions.setdefault(sample, "cold")
                self.lanes[sample, rng.choice("123")] = self.new_lane()
            case "no row" if len(self.lanes) > 1:
                del self.lanes[key]
            case "file":
                self.lanes[key]["text"] = rng.choice(["acg", "ACG", "ttt", "ggg"])
            case "cell":
                self.lanes[key]["trim"] = rng.choice("012")
            case "note":
                self.lanes[key]["note"] = rng.choice(["see 3/4, N/A", "it's {fine}", "x" * 300])
            case "condition":
                self.conditions[key[0]] = rng.choice(["warm", "cold", "dry"])
            case "columns":
                self.columns.append(f"extra{len(self.columns)}")
                rng.shuffle(self.columns)
            case "rows":
                self.lanes = dict(rng.sample(list(self.lanes.items()), len(self.lanes)))

    def write(self, directory):
        with (directory / "samples.csv").open("w", newline="") as file:
            sheet = csv.DictWriter(file, self.columns, restval="-", extrasaction="ignore")
            sheet.writeheader()
            for (sample, lane), cells in self.lanes.items():
                reads = f"{sample}{lane}.fq"
                (directory / reads).write_text(cells["text"])
                sheet.writerow(
                    cells | {"sample": sample, "lane": lane, "condition": self.conditions[sample], "reads": reads}
                )
        samples = sorted({sample for sample, _ in self.lanes}, reverse=True)
        (directory / "reversed.csv").write_text("\n".join(["sample", *samples, ""]))

    def by_plain_loop(self):
        """Returns what each task is given, by the line that it writes to the witness, and the report."""
        given, merged, conditions = {}, {}, {}
        for (sample, lane), cells in sorted(self.lanes.items()):
            given[f"lane {sample}{lane}.fq"] = cells["text"], cells["trim"]
            merged.setdefault(sample, []).append(f"{sample}-{lane}/out:{cells['text'].upper()} {cells['trim']}")
        for sample, lines in merged.items():
            given |= {f"sample {sample}": tuple(lines), f"check {sample}": (), f"pair {sample}": tuple(lines)}
            conditions.setdefault(self.conditions[sample], []).extend([f"checked {sample}", *lines])
        given |= {f"condition {name}": tuple(lines) for name, lines in conditions.items()}
        report = "".join(f"{name}/all:{line}\n" for name, lines in sorted(conditions.items()) for line in lines)
        return given | {"report": report}, report


@pytest.mark.timeout(600)
def test_only_what_an_edit_reaches_runs(cluster, ctl, witness, tmp_path, tmp_path_factory):  # noqa: F811
    study, seen = Study(random.Random(SEED)), set()
    (tmp_path / "study.yaml").write_text(GRAPH)
    for round_ in range(ROUNDS):
        study.write(tmp_path)
        given, report = study.by_plain_loop()
        ctl("submit", "-f", "study.yaml")
        if round_ % 4 == 1:
            leader = cluster.leader()
            cluster.kill(leader)
            cluster.restart(leader)
        ctl("wait", "study")

        results = tmp_path_factory.mktemp("results")
        ctl("result", "report", "--output", str(results))
        assert (results / "report").read_text() == report
        assert witness.take() == sorted(line for line, _ in given.items() - seen)
        seen |= given.items()
        for _ in range(3):
            study.edit()
