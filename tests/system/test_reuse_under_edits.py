"""Under random edits, fail-overs and removed jobs, a pipeline with `reuse` gives the bytes of one without.

A model says which tasks may run: those whose own command, variables and files it has not seen in a job that is kept.
"""

from __future__ import annotations

import json
import os
import random

import pytest

from depalma import Client
from tests.support import other_account
from tests.support.outside_edits import check_random_edits, outside_directory
from tests.support.seeds import SEED
from tests.system.calm import CALM, START_S
from tests.system.test_reuse import SMALL_PYTHON, witness  # noqa: F401

pytestmark = pytest.mark.long
ROUNDS = 8


@pytest.fixture
def cluster(fresh_cluster):
    return fresh_cluster(masters=3, agents=2)


class Pipeline:
    """`split` makes a shard of each word, `each` transforms one, and `join` puts them together with an argument."""

    def __init__(self, directory, rng):
        self.directory, self.rng = directory, rng
        self.words = {"a": "one", "b": "two", "c": "Two"}
        self.comments = {"split": 0, "each": 0, "join": 0}
        self.suffix, self.title = "x", "first"

    def edit(self):
        rng = self.rng
        match rng.choice(["code", "word", "new word", "no word", "variable", "argument", "nothing"]):
            case "code":
                self.comments[rng.choice(list(self.comments))] = rng.randrange(3)
            case "word":
                self.words[rng.choice(list(self.words))] = rng.choice(["one", "One", "two", "three"])
            case "new word":
                self.words[rng.choice("0abz")] = "four"
            case "no word" if len(self.words) > 1:
                del self.words[rng.choice(list(self.words))]
            case "variable":
                self.suffix = rng.choice("xyz")
            case "argument":
                self.title = rng.choice(["first", "second"])

    def write(self, *, reuse):
        scripts = {
            "split": "echo split >> $WITNESS; mkdir s; while read name word; do echo $word > s/$name; done < words",
            "each": "echo each $1 >> $WITNESS; echo $(tr a-z A-Z < $1)$SUFFIX > out",
            "join": "echo join >> $WITNESS; (echo $1; grep . s/*/out /dev/null) > all",
        }
        jobs = {
            "split": {"command": "sh split.sh", "input": "words", "output": "s"},
            "each": {"command": "sh each.sh {}", "each-file": "job:split/s/*", "output": "out"},
            "join": {"command": "sh join.sh {}", "arguments": [self.title], "input": "job:each", "output": "all"},
        }
        for name, job in jobs.items():
            (self.directory / f"{name}.sh").write_text(f"# {self.comments[name]}\n{scripts[name]}\n")
            job.update(uses=f"{name}.sh", env={"WITNESS": "$WITNESS"})
        jobs["each"]["env"]["SUFFIX"] = self.suffix
        (self.directory / "words").write_text("".join(f"{name} {word}\n" for name, word in sorted(self.words.items())))
        (self.directory / "graph.yaml").write_text(json.dumps({"reuse": reuse, "jobs": jobs}))

    def tasks(self):
        """Returns for each step what each of its tasks depends on, by the line that it writes to the witness."""
        words = tuple(sorted(self.words.items()))
        outs = tuple((name, word.upper() + self.suffix) for name, word in words)
        return [
            {"split": (self.comments["split"], words)},
            {f"each s/{name}": (self.comments["each"], word, self.suffix) for name, word in words},
            {"join": (self.comments["join"], self.title, outs)},
        ]


def test_only_what_an_edit_reaches_runs(cluster, ctl, witness, tmp_path, tmp_path_factory):  # noqa: F811
    rng = random.Random(SEED)
    pipeline, kept = Pipeline(tmp_path, rng), {}

    def run(*, reuse, loses_leader=False):
        pipeline.write(reuse=reuse)
        jobs = ctl("submit", "--project", ".", "--python", SMALL_PYTHON, "-f", "graph.yaml").stdout.split()
        if loses_leader:
            leader = cluster.leader()
            cluster.kill(leader)
            cluster.restart(leader)
        ctl("wait", *jobs)
        results = tmp_path_factory.mktemp("results")
        ctl("result", jobs[-1], "--merge", "--output", str(results))
        return jobs, (results / "all").read_bytes()

    for round_ in range(ROUNDS):
        steps = pipeline.tasks()
        known = {task for tasks in kept.values() for task in tasks.items()}
        jobs, result = run(reuse=True, loses_leader=round_ % 3 == 1)
        assert witness.take() == sorted(
            name for step in steps for name, given in step.items() if (name, given) not in known
        )
        kept |= zip(jobs, steps, strict=True)

        assert result == run(reuse=False)[1]
        witness.take()
        for job in rng.sample(sorted(kept), rng.choice([0, 0, 2])):
            ctl("rm", "-y", job)
            del kept[job]
        pipeline.edit()
        pipeline.edit()


@pytest.mark.skipif(os.getuid() != 0, reason="only root can start agents under another account")
@pytest.mark.parametrize("kind", ["shared token", "namespaces", "landlock", "accounts"])
def test_no_edit_outside_gives_an_old_result(start_cluster, kind):
    with outside_directory() as top, outside_directory() as outside:
        (top / "agent").mkdir()
        settings = CALM | {"run_as": "person" if kind == "accounts" else "agent"}
        with start_cluster(masters=1, agents=1, directory=top / "lab", settings=settings, start_s=START_S) as own:
            own._fork_server = None  # A fork would ignore the program that changes the account.
            other_account.restart_agent(own, "h1", kind.replace("shared token", "namespaces"), ())
            with own.client() as shared, Client(own.masters, token=shared.add_user("ann").token, ca=own.ca) as ann:
                check_random_edits(shared if kind == "shared token" else ann, outside, ROUNDS)
