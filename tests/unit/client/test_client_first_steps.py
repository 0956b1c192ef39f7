"""What a new user meets before any task runs: help, messages about mistakes, objects in a notebook."""

from __future__ import annotations

import pydoc
import re
import threading
from pathlib import Path
from typing import Any

import pytest

import depalma
from depalma import Client, Executor, JobHandle, errors
from depalma.client.client import newest_open_client
from depalma.client.submission import option_checks, specs


def test_help_shows_the_classes_and_what_is_documented_can_be_imported() -> None:
    text = pydoc.plain(pydoc.render_doc(depalma))
    for name in ("Client", "LocalCluster", "Executor", "JobOptions", "ConfigError"):
        assert f"class {name}(" in text
    docs = Path(__file__).parents[3] / "docs"
    pages = "".join(page.read_text() for page in (docs / "python.md", *docs.glob("python/*.md")))
    files = (*Path(depalma.__file__).parent.glob("client/**/*.py"), Path(errors.__file__))
    ours = {name for file in files for name in re.findall(r"^class (\w+)", file.read_text(), re.MULTILINE)}
    ours.remove("BrokenProcessPool")  # The pages mean its base in the standard library.
    assert ours & set(re.findall(r"`(\w+)", pages)) <= set(dir(depalma))
    assert all(getattr(depalma, name) for name in dir(depalma))


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        (lambda client: client.executor(max_workers=0), "max_workers must be greater than 0"),
        (lambda client: client.executor(max_workers="4"), "a whole number; '4' given"),
        (lambda client: client.executor(cpus="two"), "cpus: 'two' given; allowed: a number"),
        (lambda client: client.executor(retries=-1), "retries: -1 given; .* not negative"),
        (lambda client: client.executor(max_tasks_per_child=0), "max_tasks_per_child: 0 given"),
        (lambda client: client.executor(initializer=3), "initializer must be a callable"),
        (lambda client: client.executor(initializer=print, initargs=[threading.Lock()]), r"initargs\[0\] is a"),
        (lambda client: client.executor(timeout=3), "did you mean 'timeout_s'"),
        (lambda client: client.executor(inputs=["/no/such"]).submit(abs, 1), "/no/such"),
        (lambda client: client.submit(abs, 1, cpus=2), r"abs\(\) takes no 'cpus'.*executor\(cpus="),
        (lambda client: client.executor().submit(abs(1)), r"not submit\(f\(x\)\)"),
        (lambda client: Executor("lab"), "client: 'lab' given"),
        (lambda client: depalma.progress([1]), "progress: int given"),
    ],
)
def test_a_mistake_is_named_at_its_call(play: Any, mistake: Any, words: str) -> None:
    master = play.master(lambda seen: play.answer({}))
    with Client([master.url], token="t") as client, pytest.raises(Exception, match=words):
        mistake(client)
    assert not master.seen


def test_showing_things_waits_neither_for_an_election_nor_for_a_frozen_master(play: Any) -> None:
    thaw = threading.Event()
    for script in (lambda seen: play.problem(503, "no_leader"), lambda seen: thaw.wait(600) and play.Reply(drop=True)):
        with Client([play.master(script).url], token="t", deadline_s=600) as client:
            assert "no master answers" in client._repr_html_()
            assert "Job 7" in JobHandle(client, 7)._repr_html_()
    thaw.set()


def test_what_is_shown_stays_text(play: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("depalma.client.output.notebook_display.GLANCE_S", 60)
    master = dict.fromkeys(("term", "commit_index", "applied_index", "last_contact_s"), 0)
    master |= {"id": "<script>", "url": "", "role": "candidate", "state_hash": "", "version": ""}
    with Client([play.master(lambda seen: play.answer({"masters": [master]})).url], token="t") as client:
        assert "<td>&lt;script&gt;</td>" in client.masters()._repr_html_()
        assert "no leader" in client._repr_html_()


def test_the_newest_open_client_is_one_that_the_program_made(play: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DEPALMA_MASTERS", play.master(lambda seen: play.answer({})).url)
    monkeypatch.setenv("DEPALMA_TOKEN", "t")
    with Client() as first, Executor(4) as ex:
        with Client() as second:
            assert newest_open_client() is second
        assert newest_open_client() is first
        assert ex._max_workers == 4


def test_no_option_of_functions_is_dropped_in_silence() -> None:
    assert option_checks.of_executor({"max_running": 1}, 4)["max_running"] == 1
    with pytest.raises(ValueError, match="stdout: given for a function"):
        specs.function_job(abs, [((1,), {})], options={"stdout": "out"})
