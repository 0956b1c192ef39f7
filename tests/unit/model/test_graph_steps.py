"""A job that is written as a step of a graph's file, and read again, is the same job."""

from __future__ import annotations

import random
from typing import Any

import pytest
from msgspec.structs import replace

from depalma.client.submission.graph_entries import with_keywords, with_variables
from depalma.client.submission.graph_files import GraphFile, steps_of
from depalma.client.submission.graph_text import comment, step_text
from depalma.client.submission.job_fields import fields_of
from depalma.common.files import yaml_files
from depalma.model.data.hub import HubPin
from depalma.model.data.job_paths import SlurmScript, SubmitDirectory
from depalma.model.jobs import OPTIONS, Columns, DataVersion, Dependency, EachFile, JobSpec, Payload, Project
from depalma.model.software.images import Image
from depalma.model.submission.graph_steps import (
    LEFT_OUT,
    PLAIN,
    TRANSLATED,
    obstacles_of,
    options_of,
    pairs_by_position,
    portable,
)
from tests.support.seeds import SEED
from tests.unit.api.test_option_paths import sample_of

JOB = JobSpec(kind="command", argv=("true",))
#: These decide a result and are left out all the same, each for its reason.
HARMLESS = {
    "user": "results are equal whoever asks",
    "code_index": "a job with a code log is no step",
    "host_cwd": "such a job is no step",
    "unreadable_stdin": "it only makes a task fail",
    "isolate": "it concerns functions",
    "option_places": "the masters fill it in",
}
#: No graph can say these, and a job that has one is no step.
REFUSED = {
    "function", "function_pickle", "python", "sources", "durable", "terminal", "outside_image", "slurm_script",
    "attachments", "unset_env", "preload",
}  # fmt: skip


def document_of(step: dict[str, Any], before: str = "") -> Any:
    return yaml_files.parse(f"jobs:\n{before}{step_text('one', step)}{before}", GraphFile, where="the test")


def read_again(spec: JobSpec) -> JobSpec:
    prepared, _ = steps_of(document_of(options_of(portable(spec))))[1]["one"]
    return portable(prepared.spec)


def test_each_field_that_decides_a_result_is_written_or_refused():
    """If this fails for a new field, teach it to graph_steps.py, or add it to REFUSED."""
    deciding = {option.field for option in OPTIONS.values() if option.compared != "never"}
    deciding -= {"cwd", "after", "project"}  # The first of their options has their `compared`.
    assert deciding & LEFT_OUT == set(HARMLESS)
    assert deciding - LEFT_OUT - TRANSLATED - {option.field for option in PLAIN} == REFUSED
    for field in REFUSED:
        assert list(obstacles_of(replace(JOB, **{field: object()}), has_code_log=False)), field


@pytest.mark.parametrize("option", [one for one in PLAIN if one.keyword != "in_scratch"], ids=lambda one: one.keyword)
def test_each_plain_option_comes_back(option):
    needed = {name: sample_of(OPTIONS[name]).value for name in (option.keyword, *sample_of(option).needs)}
    if option.keyword in ("stdout", "stderr"):
        needed = {option.keyword: "log", "outputs": ["log"]}
    spec = replace(JOB, **fields_of(needed))
    assert option.is_used_by(portable(spec))
    assert read_again(spec) == portable(spec)


@pytest.mark.parametrize(
    "options",
    [
        *({"array": array} for array in ("0-0", "5-5", "3-9", "1,3-5%2", 7)),
        *({"hosts": 2} | more for more in ({}, {"array": "0-0"}, {"array": "2-4"})),
        {"array": 4, "gang": 2},
        {"array": 4, "gang": "all"},
        {"memory": 1234567, "timeout_s": 0.25, "grace_s": 0},
        {"outputs": ["a/*.txt", "b"], "checkpoint": "ckpt"},
    ],
    ids=str,
)
def test_options_that_fill_several_fields_come_back(options):
    spec = replace(JOB, **fields_of(options))
    assert read_again(spec) == portable(spec)


def test_software_and_models_are_pinned_and_paths_count_from_the_start():
    pin = HubPin("c" * 40, "", pattern="*.json")
    spec = replace(
        JOB,
        image=Image("debian:12", "sha256:abc", interpreter="python3.12"),
        data=(DataVersion("hf://datasets/org/name@v1/*.json", path="here", hub=pin),),
        project=Project(directory="a[1]/b"),
        outputs=("a[[]1]/b/*.png", "a[[]1]/log"),
        checkpoint="a[1]/b/ckpt",
    )
    assert options_of(portable(spec)) == {
        "command": ["true"],
        "image": "debian:12@sha256:abc",
        "python": "python3.12",
        "data": [f"hf://datasets/org/name@{pin.commit}/*.json=here"],
        "output": ["*.png", "../log"],
        "checkpoint": "ckpt",
    }


@pytest.mark.parametrize(
    "fields",
    [
        {"kind": "function"},
        {"cwd": "/lab/work"},
        {"submit_directory": SubmitDirectory("/lab/work", is_shared=True)},
        {"reads": ("/data",)},
        {"project": Project(interpreter="/opt/env/bin/python")},
        {"slurm_script": SlurmScript()},
    ],
    ids=str,
)
def test_what_lies_outside_of_the_store_keeps_a_job_from_being_a_step(fields):
    assert not list(obstacles_of(JOB, has_code_log=False))
    assert list(obstacles_of(JOB, has_code_log=True))
    assert list(obstacles_of(replace(JOB, **fields), has_code_log=False))


@pytest.mark.parametrize(
    ("kept", "filled"),
    [
        ({"outputs": ("{}",)}, {"option_places": ("{}",)}),
        ({"argv": ("echo", "{1}")}, {"columns": Columns()}),
        ({"argv": ("echo", "{1}")}, {"columns": Columns(literal_braces=True)}),
    ],
    ids=str,
)
def test_an_old_job_that_kept_its_braces_is_no_step(kept, filled):
    old = replace(JOB, arguments=Payload(), **kept)
    assert list(obstacles_of(old, has_code_log=False))
    assert not list(obstacles_of(replace(old, **filled), has_code_log=False))


def test_an_old_follower_is_no_step():
    files = replace(JOB, each_file=EachFile())
    old = replace(files, after=(Dependency(1, each=True, gives_tasks=True),))
    assert pairs_by_position(old, {1: files})
    assert not pairs_by_position(old, {1: replace(JOB, count=3)})
    assert not pairs_by_position(replace(old, after=(Dependency(1, each=True, by_name=True),)), {1: files})


PIECES = (
    *"$~/{}#:-'\"\\ \t\n\r%&*!|>?[],@`=", "$HOME", "${HOME}", "$$", "~/", "{}", "{a}", "no", "null", "1.10",
    "010", "18:30", "...", "---", "é", "\x85", "\xa0", "\u2028", "\ufeff", "\x1b", "😀", "word", "\n  ", " #", ": ",
)  # fmt: skip


def test_any_text_survives_the_file():
    chance = random.Random(SEED)

    def text() -> str:
        return "".join(chance.choices(PIECES, k=chance.randint(0, 5)))

    for _ in range(1000):
        step = {
            "command": chance.choice([text() + "x", "a\nb\n\n", "x" + text(), [text(), text()]]),
            "arguments": [text(), [text(), text()]],
            "input": [text(), text()],
            "stdin": text(),
            "by": text(),
            "env": {"A": text(), "no": text()},
        }
        step = dict(chance.sample(sorted(step.items()), len(step)))
        read = document_of(step, "\n" + comment(text(), "  "))["jobs"]["one"]
        assert with_variables(with_keywords(read)) == with_keywords(step), step_text("one", step)
