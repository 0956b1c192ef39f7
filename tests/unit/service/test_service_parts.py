"""Crontab lines, the marks of machines, pauses, and what is read from a log."""

from __future__ import annotations

import random
import re
import subprocess
from pathlib import Path

import pytest

from depalma.common.service import autostart, cron, log_file, machine_marks, supervisor


def test_other_lines_of_a_crontab_stay_as_they_are() -> None:
    rng = random.Random(1)
    script = Path("/home/ada/agent-h1/service")
    neighbours = [cron.with_lines("", Path(path)) for path in ("/home/ada/agent-h10/service", f"/other{script}")]
    pieces = ["\n", "# \udcff\x0c\r\n", "A=b\n", f"0 * * * * {script} status\n", *neighbours]
    for _ in range(200):
        before, after = ("".join(rng.choices(pieces, k=rng.randrange(4))) for _ in range(2))
        table = cron.with_lines(before, script) + after
        assert table.count("\n") == (before + after).count("\n") + 2
        assert cron.with_lines(table, script) == table
        assert cron.without_lines(table, script) == before + after
    assert cron.with_lines("no line end", script).startswith("no line end\n@reboot ")


def test_crontab_lines_run_a_script_in_any_directory(tmp_path: Path) -> None:
    script = tmp_path / "it's 100% $HOME"
    script.write_text('echo "$1" >>calls; echo mail')
    for line, fields in zip(cron.with_lines("", script).splitlines(), (1, 5), strict=True):
        command = re.split(r"(?<!\\)%", line.split(" ", fields)[-1])[0].replace("\\%", "%")  # as cron reads it
        assert subprocess.check_output(["sh", "-c", command], cwd=tmp_path) == b""
    assert (tmp_path / "calls").read_text() == "boot\nboot\n"


def test_with_another_home_directory_nothing_is_installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))  # should this ever fail, it finds no tool to do harm with
    assert "$HOME is not the account's" in autostart.add("x.service", tmp_path / "service")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("changed", "same"),
    [
        pytest.param({"name": ["new"]}, True, id="renamed"),
        pytest.param({"id": ["new"]}, True, id="installed again"),
        pytest.param({"cards": ["new"]}, True, id="new card"),
        pytest.param({"name": ["localhost"], "cards": []}, True, id="before the network"),
        pytest.param({"name": ["new"], "cards": ["new"]}, False, id="clone"),
        pytest.param({"id": ["new"], "cards": ["new"]}, False, id="namesake"),
    ],
)
def test_which_machine_is_the_same(changed: machine_marks.Marks, same: bool) -> None:
    recorded = {"id": ["1"], "name": ["ws1"], "cards": ["a", "b"]}
    assert machine_marks.same_machine(recorded, recorded | changed) == same


def test_pauses_grow_to_a_limit() -> None:
    assert [supervisor.pause_s(failing_s) for failing_s in (0, 20, 86_400)] == [0.5, 5, 60]


def test_only_an_error_of_the_last_run_is_a_reason(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_text("2026-01-01 00:00:00,000 ERROR depalma.master: long ago\n")
    log_file.say(log, "INFO", log_file.STARTING)
    with log_file.appending(log) as daemon:
        daemon.write(b"2026-01-01 00:00:01,000 INFO depalma.master: master m1 leads\n\0\0\0\n")
        assert log_file.last_error(log) == ""
        daemon.write(b"Traceback:\nMemoryError\n")
    log_file.say(log, "WARNING", "the daemon ended")
    assert log_file.last_error(log) == "MemoryError"
