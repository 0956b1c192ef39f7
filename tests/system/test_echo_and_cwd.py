"""What functions print, warn, log and leave behind reaches their caller."""

from __future__ import annotations

import logging
import os
import pty
import re
import subprocess
import sys
import time
import warnings
from collections.abc import Iterator
from pathlib import Path

import cloudpickle
import pytest

from depalma import AsyncClient, Client, JobFailed, LocalCluster
from tests.system.calm import CALM, START_S

cloudpickle.register_pickle_by_value(sys.modules[__name__])


@pytest.fixture(scope="module")
def cluster(start_cluster) -> Iterator[LocalCluster]:
    made = start_cluster(masters=1, agents=1, slots=2, settings=CALM, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture
def current_cluster(environment: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in environment.items():
        monkeypatch.setenv(name, value)


def unmarked(text: str) -> list[str]:
    return re.findall(r"^\[\d+\.\d+\] (.*)$", text, re.MULTILINE)


def test_prints_warnings_and_log_records_arrive_marked_and_folded(client, capsys, caplog):
    def fit(number: int) -> None:
        sys.stdout.write(f"fitting {number}\n")
        warnings.warn("did not converge", stacklevel=1)
        logging.getLogger("study").info("loaded")
        logging.getLogger("study").debug("details")

    with caplog.at_level(logging.INFO):
        job = client.map(fit, range(20), echo=True).wait()
    client.close()

    out, err = capsys.readouterr()
    assert sorted(out.splitlines()) == sorted(f"[{job.id}.{number}] fitting {number}" for number in range(20))
    assert "UserWarning: did not converge" in err
    assert "details" not in err
    shown = unmarked(err).count("INFO:study:loaded")
    folded = [int(count or 1) for count in re.findall(r"\[(?:(\d+) more times|once more)\] INFO:study:loaded", err)]
    assert shown < shown + sum(folded) == 20


@pytest.mark.parametrize("last_line", ["short", "long" * 20_000], ids=["short", "long"])
def test_a_running_task_is_shown_and_nothing_is_shown_twice(client, capsys, tmp_path, wait_until, last_line):
    def train() -> None:
        sys.stdout.write("epoch 1\n")
        while not (tmp_path / "go").exists():
            time.sleep(0.01)
        sys.stdout.write(last_line)
        os._exit(1)

    with client, client.executor(echo=True) as executor:
        executor.submit(train)
        try:
            assert unmarked(wait_until(lambda: capsys.readouterr().out)) == ["epoch 1"]
        finally:
            (tmp_path / "go").touch()

    assert unmarked(capsys.readouterr().out) == [last_line]


def test_the_clients_choice_holds_for_every_way_to_call_a_function(current_cluster, capsys):
    with Client(echo=True) as client:
        for future in [client.submit(print, number) for number in range(30)]:
            future.result()
        graph = client.graph()
        graph.map("first", print, ["graph"])
        assert list(graph.submit()["first"].results()) == [None]
        client.map(print, ["quiet"], echo=False).wait()
        list(client.command(["echo", "a command"]).results())

    assert sorted(unmarked(capsys.readouterr().out)) == sorted([*map(str, range(30)), "graph"])


async def test_the_client_for_asyncio_echoes_too(current_cluster, capsys):
    async with AsyncClient(echo=True) as client:
        await (await client.submit(print, "call"))
        await (await client.map(print, ["map"])).wait()

    assert unmarked(capsys.readouterr().out) == ["call", "map"]


def test_a_terminal_sees_the_output_and_a_pipe_does_not(environment):
    program = [sys.executable, "-c", "import depalma; depalma.Client().submit(print, 'hello')"]
    piped = subprocess.run(program, env=environment, capture_output=True, check=True, timeout=60)
    assert b"hello" not in piped.stdout + piped.stderr

    screen, terminal = pty.openpty()
    with open(screen, "rb", buffering=0) as shown:
        with open(terminal, "wb") as stdout:
            subprocess.run(program, env=environment, stdout=stdout, check=True, timeout=60)
        assert re.match(rb"\[\d+\.0\] hello", shown.read(100))


def test_files_left_in_the_scratch_directory_cause_one_warning(client):
    with warnings.catch_warnings(record=True, action="always", category=UserWarning) as caught:
        list(client.map(Path.touch, [Path("wanted")], outputs=["wanted"]).results())
        assert caught == []
        for _ in range(2):
            list(client.map(Path.touch, [Path("journal.log")] * 3).results())

    (warning,) = caught
    assert re.search(r"left 'journal.log' .*cwd=.*outputs=", str(warning.message))


def test_a_program_that_makes_warnings_errors_still_gets_its_results(client, caplog):
    with warnings.catch_warnings(action="error"):
        assert client.submit(Path.touch, Path("journal.log")).result() is None
    assert "left 'journal.log'" in caplog.text


def test_functions_run_in_the_callers_directory_when_asked(client, tmp_path, monkeypatch):
    (tmp_path / "below").mkdir()
    monkeypatch.chdir(tmp_path)
    client.map(Path.touch, [Path("of_map")], cwd=Path("below")).wait()
    with client.executor(cwd=".") as executor:
        monkeypatch.chdir("below")
        executor.submit(Path.touch, Path("of_executor"))

    assert (tmp_path / "below/of_map").exists()
    assert (tmp_path / "of_executor").exists()
    with pytest.raises(JobFailed, match=r"working directory .*/missing: No such file"):
        list(client.map(abs, [1], cwd="missing").results())


@pytest.mark.parametrize("option", ["cwd", "echo"])
def test_a_bad_value_of_an_option_is_refused_by_name(client, option):
    with pytest.raises(ValueError, match=f"{option}: 7 given"):
        client.executor(**{option: 7})


@pytest.mark.long
def test_a_notebook_shows_the_output_below_the_cell_that_waits_for_it(environment, tmp_path):
    from jupyter_client.manager import start_new_kernel

    manager, kernel = start_new_kernel(env={**environment, "HOME": str(tmp_path)}, cwd=str(tmp_path))
    try:
        kernel.execute_interactive("import depalma; executor = depalma.Executor()", timeout=60)
        for word in ("first", "second"):
            messages = []
            cell = f"executor.submit(print, {word!r}).result()"
            kernel.execute_interactive(cell, output_hook=messages.append, timeout=60)
            assert unmarked("".join(message["content"].get("text", "") for message in messages)) == [word]
    finally:
        kernel.stop_channels()
        manager.shutdown_kernel(now=True)
