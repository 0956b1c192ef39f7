"""The defaults and the parameters of a graph's file."""

from __future__ import annotations

import random
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from depalma.client.submission.graph_dependencies import GraphError
from depalma.client.submission.graph_files import GraphFile
from depalma.client.submission.specs import PreparedJob
from depalma.common.files import yaml_files
from depalma.model.submission.typed_commands import argv_of
from tests.support.seeds import SEED
from tests.unit.graph_files import specs_of


def jobs_of(text: str, *layers: dict[str, Any]) -> dict[str, PreparedJob]:
    return specs_of(yaml_files.parse(text, GraphFile, where="f"), *layers)


def test_a_step_wins_over_the_options_and_these_over_the_top_and_the_settings() -> None:
    text = """
    name: top
    retries: 2
    priority: 2
    cpus: 2
    env: {A: top, B: top}
    with: [numpy]
    in-scratch: true
    jobs:
      plain: {command: x}
      own: {command: x, cpus: 4, env: {A: own}, with: [scipy], name: Own, cwd: /w}
      bare: {command: x, no-project: true}
    """
    options, settings = {"cpus": 3, "priority": 3, "name": "beside"}, {"retries": 1, "timeout_s": 9, "env": {"C": "s"}}
    plain, own, bare = jobs_of(text, {}, options, settings).values()

    assert (plain.spec.timeout_s, plain.spec.retries, plain.spec.priority, own.spec.cpus) == (9, 2, 3, 4)
    assert (own.spec.env, own.spec.cwd) == ({"A": "own", "B": "top", "C": "s"}, "/w")
    assert [job.project_options.get("packages") for job in (plain, own, bare)] == [("numpy",), ("numpy", "scipy"), None]
    assert (plain.spec.name, own.spec.name, own.spec.graph.step, own.spec.graph.name) == (
        "plain",
        "Own",
        "own",
        "beside",
    )


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("a: {command: x}", [(True, True)]),
        ("a: {command: x, reuse: true, no-reuse: false}, b: {command: x}", [(True, True), (False, False)]),
    ],
)
def test_no_reuse_holds_for_all_steps_and_seals_none_that_the_file_leaves_open(steps: str, expected: object) -> None:
    jobs = jobs_of(f"jobs: {{{steps}}}", {}, {"no_reuse": True})
    assert [(job.spec.reuse, job.spec.no_reuse) for job in jobs.values()] == expected


def test_parameters_stay_text_and_fill_every_key(tmp_path: Path) -> None:
    (tmp_path / "007.csv").write_text("sample\na\nb\n")
    text = """
    name: run-{v}
    parameters: {v: 1.10, n: 2, sheet: , secret: $HOME, empty: "", limit: 1h}
    timeout: "{limit}"
    jobs:
      a:
        command: [x, {v}, "{sheet/.}", "{sample}", "{empty}", "${v}"]
        csv: {sheet}
        cpus: {n}
        memory: "{n}G"
        env: {V: "{v}", KEY: "{secret}"}
      b: {command: "x {other}", timeout: 5}
    """
    a, b = (job.spec for job in jobs_of(text, {"sheet": tmp_path / "007.csv"}).values())

    assert a.argv == ("x", "1.10", "007", "{sample}", "", "${v}")
    assert (a.count, a.cpus, a.memory_bytes, a.timeout_s) == (2, 2, 2 << 30, 3600)
    assert (a.env, a.graph.name) == ({"V": "1.10", "KEY": "$HOME"}, "run-1.10")
    assert a.graph.parameters.keys() == {"v", "n", "sheet", "empty", "limit"}, "nobody may see the values of env"
    assert (b.line, b.graph.parameters) == ("x {other}", {})


LINES = (
    "printf %s {v}", "printf %s '{v}'", 'printf %s "{v}"', "printf %s $'{v}'", 'printf %s "$(printf %s {v})"',
    'x=`printf %s {v}`; printf %s "$x"', "# {v}\nprintf %s {v}", 'printf %s "$unset{v}"', "printf %s {v}>/dev/stdout",
    'x=$(cat <<END\n{v}\nEND\n); printf %s "$x"',
)  # fmt: skip
PIECES = ("{}", "{1}", "{#}", "{v}", "{=1=}", "$1", "$(echo no)", "\nEND\n", "END", "2", *"'\"`\\ ;*{}#a")


@pytest.mark.parametrize("line", LINES)
@pytest.mark.parametrize(("is_map", "reuse"), [(False, False), (True, False), (True, True)])
def test_a_value_in_a_line_is_one_word_and_never_code(line: str, *, is_map: bool, reuse: bool) -> None:
    chance = random.Random(f"{SEED} {line} {is_map} {reuse}")
    values = ("".join(chance.choices(PIECES, k=chance.randint(0, 5))).rstrip("\n") for _ in range(8))
    for value in ("END", "2", "{}", *values):
        cell = "".join(chance.choices(PIECES, k=3)).replace("{v}", "v") if is_map else ""
        step = {"command": f"{line}; printf %s {{}}", "arguments": [cell]} if is_map else {"command": line}
        job = specs_of({"parameters": {"v": value}, "reuse": reuse, "jobs": {"a": step}})["a"]
        argv = argv_of(job.spec, job.arguments[0].decode() if is_map else None)
        assert subprocess.run(argv, capture_output=True, text=True, check=True).stdout == value + cell


def test_a_line_whose_parameters_were_filled_in_takes_further_ones() -> None:
    line = "printf %s"
    for value in ("a b", "c'd", "e f"):
        spec = specs_of({"parameters": {"v": value}, "jobs": {"a": {"command": line + " {v}"}}})["a"].spec
        line = spec.line
    assert subprocess.run(argv_of(spec), capture_output=True, text=True, check=True).stdout == "a bc'de f"


@pytest.mark.parametrize(
    ("top", "step", "given", "said"),
    [
        ("after: 3", "", {}, "after cannot be a default"),
        ("each-file: 'data:d/*'", "", {}, "each-file cannot be a default"),
        ("command: x", "", {}, "command cannot be a default"),
        ("input: [job:a]", "", {}, "input: job:a cannot be a default"),
        ("checkpoint: c=job:3", "", {}, "checkpoint: c=job:3 cannot be a default"),
        ("paramters: {}", "", {}, "did you mean 'parameters'?"),
        ("", "after-eahc: a", {}, "a: unknown option 'after-eahc'; did you mean 'after-each'?"),
        ("parameters: {v: 1}", "", {"w": "2"}, "there is no parameter 'w'; the file has v"),
        ("parameters: {v: }", "", {}, "the parameter v has no default"),
        ("parameters: {v: [1]}", "", {}, "parameters: v: [1] given"),
        ("parameters: {a-b: 1}", "", {}, "parameters: 'a-b' given"),
        ("parameters: {v: 2x}", "cpus: '{v}'", {}, "a: cpus: '2x' is not a number"),
        ("parameters: {v: 1}", "arguments: {v: [a]}", {}, "a: v is both a parameter and a column"),
        ("parameters: {v: '{}'}", "arguments: [a], output: '{v}'", {}, "the braces in v={} would be replaced again"),
    ],
)
def test_what_cannot_be_meant_is_refused_by_name(top: str, step: str, given: dict[str, str], said: str) -> None:
    with pytest.raises(GraphError, match=re.escape(said)):
        jobs_of(f"{top}\njobs: {{a: {{command: x, {step}}}}}", given)
