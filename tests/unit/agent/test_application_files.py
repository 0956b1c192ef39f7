"""Which of an image's files a task sees outside of the image's working directory, and what it says about them."""

import os
import shlex

import pytest

from depalma.agent.images.application_files import ApplicationFiles

ENTRIES = {"main.py", "model.pt", "results", "start"}


@pytest.fixture
def files_for(tmp_path, monkeypatch):
    for directory in ("app/results", "job"):
        (tmp_path / directory).mkdir(parents=True)
    for name in ("main.py", "model.pt", "results/old.csv"):
        (tmp_path / "app" / name).touch()
    (tmp_path / "app/start").write_text('#!/bin/sh\necho no results yet; load "model.pt"; exec "$@"')
    monkeypatch.chdir(tmp_path / "job")
    return lambda line, job="": ApplicationFiles(str(tmp_path / "app"), ["/bin"], shlex.split(line), job.split())


@pytest.mark.parametrize(
    ("line", "job", "linked"),
    [
        ("tool --saved-model model.pt", "", ENTRIES),
        ("tool --out=results/new.csv", "", ENTRIES),
        ("tool", "test model.pt", ENTRIES),
        ("uvicorn main:app", "", ENTRIES),
        ("./start", "", ENTRIES),
        ("./start", "ls results", {"model.pt"}),
        ("tool mine.csv", "", set()),
        ("sh -c 'cd /other; python main.py'", "", set()),
    ],
)
def test_a_named_entry_brings_links_and_the_task_says_what_it_sees(files_for, line, job, linked):
    files = files_for(line, job)
    files.link_here([])
    assert set(os.listdir()) == linked
    (warning,) = files.warnings()
    assert ("sees the image's" if linked else "do not lead to the image's") in warning
    assert "model.pt" in warning


def test_a_plain_wrapper_of_the_jobs_program_brings_neither_links_nor_warnings(files_for):
    files = files_for("tini --", "ls model.pt")
    assert not files.named
    assert not files.warnings()


@pytest.mark.parametrize("before", ["--config", "--export-weights", "--input=a", "--output=a", "--save;", "--save\n"])
def test_only_programs_get_another_path_whatever_comes_before(files_for, tmp_path, before):
    line = f"tool {before} model.pt {before} main.py"
    expected = line.replace("main.py", f"{tmp_path}/app/main.py")
    assert files_for(line).words == expected.split()
    assert files_for(f"sh -c '{line}'").words[-1] == expected
    assert "takes main.py from the image" in files_for(line).warnings()[-1]


def test_the_jobs_outputs_and_directories_cover_the_images(files_for):
    os.mkdir("results")
    files = files_for("python main.py model.pt results/old.csv")
    files.link_here(["./model.pt"])
    assert set(filter(os.path.islink, os.listdir())) == {"main.py", "start"}
    assert "do not lead to the image's model.pt, results/old.csv" in files.warnings()[-1]


@pytest.mark.parametrize(
    ("line", "job", "linked"),
    [
        ("sh -c", "A=results;ls", set()),
        ("sh", "-c ls;results", set()),
        ("python -u", "mine.py --out results", set()),
        ("./start", "activated-tool --out results", {"model.pt"}),
        ("python main.py", "sh mine.py", {"main.py"}),
        ("python main.py", "sort", ENTRIES),
        ("python main.py", "mine.py", ENTRIES),
        ("./start", "load", ENTRIES),
        ("./start", "main.py", ENTRIES),
        ("tool", "./mine.csv model.pt", ENTRIES),
        ("tool", "--config mine.py model.pt", ENTRIES),
        ("python", "main.py mine.py", ENTRIES),
        ("/usr/bin/python3.12", "-u mine.py results", set()),
        ("pvpython", "mine.py --out results", set()),
        ("spark-submit", "mine.py --out results", set()),
        ("uv run --frozen", "mine.py --out results", set()),
        ("tini -- python3", "mine.py --out results", set()),
        ("tool run", "mine.py model.pt", ENTRIES),
    ],
)
def test_a_program_of_the_job_is_told_from_arguments_for_that_of_the_image(files_for, tmp_path, line, job, linked):
    (tmp_path / "job/mine.py").touch()
    (tmp_path / "job/mine.csv").touch(0o755)  # All files from a Windows share are executable.
    files_for(line, job).link_here([])
    assert set(filter(os.path.islink, os.listdir())) == linked


def test_the_script_of_a_shell_needs_no_ending(files_for, tmp_path):
    assert files_for("sh start").words == ["sh", f"{tmp_path}/app/start"]
