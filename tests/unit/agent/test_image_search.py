"""Which of the files that a task has written into its image are named."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from depalma.agent.monitor.image_changes import ImageChanges
from depalma.agent.monitor.image_roots import HOME_NOTE, KEPT_NOTE, LOWER, MAX_ENTRIES, ROOT_SUFFIX, UPPER, WORKDIR_NOTE
from depalma.agent.monitor.image_search import ImageSearch, lost_files_warning
from depalma.agent.workers import dropped_files
from depalma.agent.workers.dropped_files import DroppedFiles


def clock_of_files_ns():
    return time.clock_gettime_ns(dropped_files.CLOCK_OF_FILES)


@pytest.fixture
def search(tmp_path):
    return ImageSearch(ImageChanges(f"{tmp_path}/w1"))


@pytest.fixture
def write(tmp_path):
    def write(name):
        path = Path(f"{tmp_path}/w1{ROOT_SUFFIX}/{UPPER}{name}")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        return path.stat().st_ctime_ns

    return write


def test_a_call_is_told_of_its_own_files_and_not_of_earlier_ones(search, write):
    since_ns = max(write(f"/out/{number}") for number in range(10)) + 1
    assert search.lost_files_of_call("", since_ns) == []

    while write("/out/deep/own") < since_ns:  # The clock of files ticks every few milliseconds.
        pass
    assert search.lost_files_of_call("/out", since_ns) == ["/out/deep/own"]


def test_a_search_that_is_cut_short_says_so(search, write, tmp_path):
    write("/out/deep/result")
    (result,) = tmp_path.rglob("result")
    for number in range(MAX_ENTRIES):
        (result.parents[1] / f".{number}").hardlink_to(result)
    assert "any beyond the 2,000 new entries" in lost_files_warning(search.lost_files())


def test_applications_below_the_directories_of_the_system_are_searched(search, write):
    for name in ("/usr/src/app/result", "/var/www/page", "/usr/local/lib/a.so", "/var/log/apt", "/tmp/depalma-part"):
        write(name)
    write("/usr/local/app/result")
    assert search.lost_files() == ["/usr/local/app/result", "/usr/src/app/result", "/var/www/page"]
    assert "/tmp/depalma-part" in search.lost_files_of_call("/tmp", 0)


@pytest.mark.parametrize("has_application", [True, False])
def test_tmp_is_searched_if_the_image_has_its_application_there(write, tmp_path, has_application):
    write("/tmp/model")
    top = tmp_path / f"w1{ROOT_SUFFIX}"
    (top / WORKDIR_NOTE).symlink_to("/tmp")
    (top / LOWER / ("tmp/src" if has_application else "tmp")).mkdir(parents=True)
    search = ImageSearch(ImageChanges(f"{tmp_path}/w1"))
    assert search.lost_files() == search.lost_files_of_call("", 0) == ["/tmp/model"] * has_application


@pytest.mark.parametrize("home", ["/srv/app", "/var/lib/app", "/"])
def test_hidden_results_are_named_if_the_task_starts_in_its_home(search, write, tmp_path, home):
    results = [os.path.join(home, name) for name in (".loss_history", ".netrc", ".o/.cache", ".o/x")]
    traces = [os.path.join(home, name) for name in (".cache/pip/a", ".local/share/a", ".bash_history", ".R_history")]
    for path in (*results, *traces, "/.depalma/started", "/etc/.pwd.lock"):
        write(path)
    (tmp_path / f"w1{ROOT_SUFFIX}" / HOME_NOTE).symlink_to(home)
    assert search.lost_files() == search.lost_files_of_call("/app", 0) == []
    assert search.lost_files_of_call(home, 0) == results

    (tmp_path / f"w1{ROOT_SUFFIX}" / KEPT_NOTE).symlink_to(home)
    assert search.lost_files() == results


def test_the_last_of_many_short_calls_is_warned_beside_the_files_of_an_earlier_job(tmp_path, write):
    dropped = DroppedFiles(f"{tmp_path}/w1")
    write("/data/earlier")
    assert "/data/earlier" in dropped.after_call()
    dropped.begin_job()
    assert not any(dropped.after_call() for _ in range(50))

    write("/own")
    assert "not kept: /own;" in dropped.after_call()


def test_a_file_is_found_in_a_directory_that_earlier_calls_have_left_empty(tmp_path, write):
    dropped, made_ns = DroppedFiles(f"{tmp_path}/w1"), write("/out/deep/.hidden")
    while clock_of_files_ns() <= made_ns:
        pass
    assert dropped.after_call() == dropped.after_call() == ""

    write("/out/deep/result")
    assert "not kept: /out/deep/result;" in dropped.after_call()


@pytest.mark.parametrize(
    ("start", "has_run", "is_named"), [("/", False, True), ("/", True, False), ("/a", False, False)]
)
def test_a_directory_run_that_the_task_makes_where_it_starts_is_searched(
    search, write, tmp_path, start, has_run, is_named
):
    write("/run/metrics.csv")
    top = tmp_path / f"w1{ROOT_SUFFIX}"
    (top / KEPT_NOTE).symlink_to(start)
    (top / LOWER / ("run" if has_run else "bin")).mkdir(parents=True)
    assert search.lost_files() == ["/run/metrics.csv"] * is_named


@pytest.mark.parametrize("target", ["/var/log", "../var/log/"])
def test_files_behind_a_link_in_the_start_directory_are_named(search, write, tmp_path, target):
    for name in ("/var/log/train.log", "/var/tmp/part", "/var/cache/index", "/etc/hosts"):
        write(name)
    top = tmp_path / f"w1{ROOT_SUFFIX}"
    (top / KEPT_NOTE).symlink_to("/app")
    (top / LOWER / "app").mkdir(parents=True)
    for name, leads_to in {"logs": target, "tmp": "/var/tmp", "settings": "/etc"}.items():
        (top / LOWER / "app" / name).symlink_to(leads_to)
    assert search.lost_files() == ["/var/log/train.log"]


def test_a_file_that_a_link_in_the_start_directory_names_is_named_once(search, write, tmp_path):
    written = ["/var/log/train.log", "/var/www/page"]
    for name in (*written, "/var/log/apt"):
        write(name)
    top = tmp_path / f"w1{ROOT_SUFFIX}"
    (top / KEPT_NOTE).symlink_to("/app")
    (top / LOWER / "app").mkdir(parents=True)
    for target in (*written, "/var/log/untouched.log"):
        (top / LOWER / "app" / os.path.basename(target)).symlink_to(target)
    assert search.lost_files() == written


def test_links_are_followed_as_the_task_has_followed_them(search, write, tmp_path):
    written = ["/run/pid.log", "/var/lib/runs/1/loss"]
    for name in written:
        write(name)
    top = tmp_path / f"w1{ROOT_SUFFIX}"
    (top / KEPT_NOTE).symlink_to("/app")
    links = {
        "app/log": "/var/run/pid.log", "var/run": "../run",
        "app/run": "/opt/latest", "opt/latest": "/var/lib/runs/1",
        "app/loop": "loop",
    }  # fmt: skip
    for name, target in links.items():
        (top / LOWER / name).parent.mkdir(parents=True, exist_ok=True)
        (top / LOWER / name).symlink_to(target)
    assert search.lost_files() == written
