"""Graphs as users write them: names for jobs, and errors that say which."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from depalma.client.submission import specs
from depalma.client.submission.graph_dependencies import GraphError, resolved
from depalma.client.submission.graph_entries import KEYWORDS
from depalma.client.submission.graph_files import GraphFile
from depalma.client.submission.graphs import JobGraph
from depalma.common.files import yaml_files
from depalma.model import Dependency
from depalma.model.jobs import OPTIONS
from depalma.model.submission.typed_commands import argv_of
from tests.unit.graph_files import specs_of

PREPARE = {"command": "make data"}


def test_names_become_places():
    works = specs_of(
        {
            "jobs": {
                "report": {"command": ["report", "-v"], "after": ["train:any", 7, "8:fail"], "priority": 3},
                "train": {"command": "./train {}", "arguments": ["a", "b"], "after": "prepare"},
                "check": {"command": ["check"], "array": "0-1%1", "after_each": ["train"], "name": "Check"},
                "prepare": PREPARE,
            }
        }
    )

    assert list(works) == ["report", "train", "check", "prepare"]
    report, train, check = (works[name].spec for name in ("report", "train", "check"))
    assert (report.name, report.argv, report.priority) == ("report", ("report", "-v"), 3)
    assert report.after == (Dependency(7), Dependency(8, "fail"), Dependency(-2, "any"))
    assert (train.line, train.count, train.after) == ("./train {}", 2, (Dependency(-4),))
    assert works["train"].arguments == [b"a", b"b"]
    assert (check.name, check.count, check.max_running) == ("Check", 2, 1)
    assert check.after == (Dependency(-2, "ok", True),)


@pytest.mark.parametrize(
    ("document", "said"),
    [
        ({}, "allowed: jobs, with a job under each name"),
        ({"jobs": []}, "allowed: jobs, with a job under each name"),
        ({"jobs": {"a": 3}}, "'a': allowed: a name, and under it a mapping with command"),
        ({"jobs": {"a": {}}}, "a: command: None given; allowed: a list of words, or a line for the shell"),
        ({"jobs": {"a": {"command": ["x", 3]}}}, "a: command: ['x', 3] given"),
        ({"jobs": {"a": {**PREPARE, "after": "b"}}}, "a: after: there is no 'b' in the graph; allowed: a"),
        ({"jobs": {"a": {**PREPARE, "after": "a:never"}}}, "a: after: 'a:never' given; allowed: a name, or NAME:ok"),
        ({"jobs": {"a": {**PREPARE, "after": {"b": 1}}}}, "a: after: {'b': 1} given; allowed: a job's id"),
        (
            {"jobs": {"a": {**PREPARE, "retrys": 1}}},
            "a: unknown option 'retrys'; did you mean 'retries'",
        ),
        ({"jobs": {"a": {**PREPARE, "priority": "high"}}}, "a: priority: expected `int`, got `str`; 'high' given"),
        ({"jobs": {"a": {**PREPARE, "array": "x"}}}, "a: array: 'x' is not an array"),
    ],
)
def test_what_is_wrong_is_named(document, said):
    with pytest.raises(GraphError) as caught:
        specs_of(document)

    assert said in str(caught.value)


def job_of(entry):
    return specs_of(yaml_files.parse(f"jobs: {{a: {{{entry}}}}}", GraphFile, where="f"))["a"]


def commands(job):
    return [" ".join(argv_of(job.spec, argument.decode(), index)) for index, argument in enumerate(job.arguments)]


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        ("command: [e, '{/.}', '{#}', '{1}'], arguments: [in/a.png, 1.10]", ["e a 1 in/a.png", "e 1 2 1.10"]),
        ("command: [e, '{2}', '{1.}'], arguments: [[a.b, 010], [c, '']]", ["e 010 a", "e  c"]),
        ("command: [e, '{#}'], arguments: [a, b], hosts: 2", ["e 1", "e 1", "e 2", "e 2"]),
        ("command: [e, '{.}'], arguments: [a.b], literal-braces: yes", ["e {.} a.b"]),
    ],
)
def test_a_graph_has_the_replacement_strings_of_map(entry, expected):
    assert commands(job_of(entry)) == expected


def test_a_graph_in_python_has_them_too():
    graph = JobGraph()
    graph.command("a", ["e", "{2}", "{1/}"], arguments=iter([(Path("in/a"), 0.1)]))
    assert commands(resolved(graph._jobs)["a"]) == ["e 0.1 a"]


def test_options_have_the_names_of_the_command_line_too():
    ours = "timeout_s: 5400, outputs: [o], on_host: h, max_running: 2, restartable: no, project: no, packages: [p]"
    flags = "timeout: 1h30m, output: o, on-host: h, jobs: 2, not-restartable: yes, no-project: yes, with: [p]"
    assert job_of(f"command: e, {flags}") == job_of(f"command: e, {ours}")
    assert {flag[2:] for option in OPTIONS.values() for flag in option.flags} - {""} <= KEYWORDS.keys()


def test_variables_in_paths_are_the_submitters(monkeypatch):
    monkeypatch.setenv("HOME", "/u/ann")
    job = job_of(
        "command: [$HOME/e, $X], arguments: ['${HOME}/a', $HOMES], cwd: $HOME/w, stdout: '${HOME}/out', "
        "env: {A: '$HOME/c:$HOME', B: ~/c, C: pa$$word, D: ^a$, E: $5}"
    )
    assert (job.spec.cwd, job.spec.stdout) == ("/u/ann/w", "/u/ann/out")
    assert list(job.spec.env.values()) == ["/u/ann/c:/u/ann", "/u/ann/c", "pa$word", "^a$", "$5"]
    assert commands(job) == ["/u/ann/e $X /u/ann/a", "/u/ann/e $X $HOMES"]
    assert job_of("command: echo $HOME").spec.line == "echo $HOME"


@pytest.mark.parametrize(
    ("entry", "said"),
    [
        ("command: 'e {2}', arguments: [a]", "a: {2}: the input has only 1 column"),
        ("command: e, arguments: [[a, b], [c]]", "arguments: ['c'] given"),
        ("command: e, env: {A: $NO_SUCH/a}", "a: env: A: $NO_SUCH is not set here"),
        ("command: e, timeout: 5, timeout_s: 6", "timeout and timeout_s are the same option"),
        ("command: e, in-scratch: yes, cwd: /w", "cwd or in_scratch"),
    ],
)
def test_what_would_run_otherwise_than_meant_is_refused(entry, said):
    with pytest.raises(GraphError, match=re.escape(said)):
        job_of(entry)


class Handle:
    id = 5


def test_after_takes_ids_handles_and_words():
    values = specs.fields({"after": [3, "4:any", Handle()], "after_each": "6:fail"})

    assert values["after"] == (Dependency(3), Dependency(4, "any"), Dependency(5), Dependency(6, "fail", True))
    assert "after_each" not in values


@pytest.mark.parametrize("given", ["x:y", "4:never", 0, -1, True, None, [[3]], 1.5])
def test_anything_else_is_refused(given):
    if given is None:  # as for every option: not given
        assert "after" not in specs.fields({"after": None})
        return
    with pytest.raises(ValueError, match=r"after: .* given; allowed: a job's id or handle"):
        specs.fields({"after": given})
