"""Output behaves like a pipe, and a command is told which of its processes were killed at its end."""

from __future__ import annotations

import sys
from typing import Any

import psutil
import pytest

from depalma.agent.monitor.messages import SpawnRequest
from depalma.model.attempts.in_task import OUTPUT_NOT_WRITTEN

REOPENS = "echo a; echo b > /dev/stdout; echo c | sort -o /dev/stdout; echo d >&2; echo e > /dev/stderr; echo f"
#: The monitor takes every path through /proc for one that may hang, like a file on NFS.
HERE_AND_AFAR = pytest.mark.parametrize("prefix", ["", "/proc/self/root"], ids=["by the monitor", "by a relay"])


def run_into_file(monitor: Any, prefix: str, script: str) -> tuple[int, str]:
    monitor.lease()
    target = f">{prefix}{monitor.root}/log"
    monitor.say(("spawn", *SpawnRequest(1, [b"sh", b"-c", script.encode()], 1, {}, "", (target, target), 0)))
    return monitor.exit(1)


def test_opening_the_output_again_erases_nothing(monitor: Any) -> None:
    monitor.lease()
    monitor.spawn(1, "sh", "-c", REOPENS)
    assert monitor.exit(1) == (0, "")
    assert (monitor.root / "output/1.out").read_text().split() == list("abcf")
    assert (monitor.root / "output/1.err").read_text().split() == list("de")


@HERE_AND_AFAR
def test_a_file_of_the_user_gets_both_streams_whole_and_in_order(monitor: Any, prefix: str) -> None:
    assert run_into_file(monitor, prefix, f"{REOPENS}; seq 100000") == (0, "")
    assert (monitor.root / "log").read_text().split() == [*"abcdef", *map(str, range(1, 100_001))]


@HERE_AND_AFAR
@pytest.mark.parametrize(("out", "err"), [("", ""), ("log", ""), ("", "log"), ("log", "log"), ("other", "log")])
def test_a_warning_goes_where_standard_error_goes(monitor: Any, prefix: str, out: str, err: str) -> None:
    files = [monitor.root / (out or "spool/0.out"), monitor.root / (err or "spool/0.err")]
    targets = [f">{prefix}{monitor.root}/{name}" if name else f"{monitor.root}/saved" for name in (out, err)]
    monitor.lease()
    monitor.say(("spawn", *SpawnRequest(1, [b"sh", b"-c", b"echo a >&2; sleep 100"], 1, {}, "", tuple(targets), 0)))
    monitor.listen(lambda: files[1].exists() and files[1].read_text(), "first line")

    monitor.say(("remark", 1, "take care"))

    monitor.listen(lambda: files[1].read_text() == "a\ndepalma: take care\n", "warning")
    assert files[0] == files[1] or not files[0].read_text()


@HERE_AND_AFAR
def test_output_that_cannot_be_written_fails_the_command(monitor: Any, prefix: str) -> None:
    psutil.Process(monitor.process.pid).rlimit(psutil.RLIMIT_FSIZE, (100, 100))
    assert run_into_file(monitor, prefix, "seq 100000") == (0, f"{OUTPUT_NOT_WRITTEN}: File too large")
    assert monitor.exits[1].error_code == "bad_outputs"


@pytest.mark.parametrize(
    ("script", "names"),
    [
        ("sleep 100 & until grep -q sleep /proc/$!/comm; do :; done", ("sleep",)),
        ("setsid sleep 100 & until grep -qa ^sleep /proc/$!/cmdline; do :; done", ("sleep",)),
        ("sleep 100 & kill $!", ()),
        ("true & wait", ()),
        (f"{sys.executable} -c 'import multiprocessing as m; lock = m.get_context(\"spawn\").Lock()'", ()),
    ],
    ids=["background", "own session", "killed by it", "waited for", "helper of multiprocessing"],
)
def test_processes_that_are_killed_at_the_end_are_named(monitor: Any, script: str, names: tuple[str, ...]) -> None:
    monitor.lease()
    monitor.spawn(1, "sh", "-c", script)
    assert monitor.exit(1) == (0, "")
    assert monitor.exits[1].left_running == names


CLOSES_ITS_INPUT = "import os; data = os.read(0, 9); os.close(0); sum(range(10**7)); os.write(1, data)"


@pytest.mark.parametrize(
    ("script", "names"),
    [
        ("echo all > >(tac | tac)", ()),
        ("exec > >(tac); exec > >(tac); echo all", ()),
        pytest.param(f"echo all > >(exec {sys.executable} -Sc '{CLOSES_ITS_INPUT}')", (), id="input closed"),
        ("exec > >(read -r word; env echo $word); sleep 100 & echo all", ("sleep",)),
    ],
)
def test_a_filter_has_some_time_for_the_rest_of_its_input(monitor: Any, script: str, names: tuple[str, ...]) -> None:
    monitor.lease()
    monitor.spawn(1, "bash", "-c", script)
    assert monitor.exit(1) == (0, "")
    assert ((monitor.root / "output/1.out").read_text(), monitor.exits[1].left_running) == ("all\n", names)


@pytest.mark.parametrize(
    ("script", "code", "name"),
    [
        ("exec > >(exec tac >log); sleep 100 & echo lost; exit 3", 3, "tac"),
        pytest.param("echo all > >(exec >log; cat; exec sleep 1000)", 0, "sleep", marks=pytest.mark.long),
    ],
    ids=["input still open", "too slow"],
)
def test_the_file_of_a_filter_that_is_killed_is_named(monitor: Any, script: str, code: int, name: str) -> None:
    monitor.lease()
    monitor.spawn(1, "bash", "-c", script)
    assert monitor.exit(1) == (code, "")
    assert (monitor.exits[1].cut_files, monitor.exits[1].warning) == (("log",), "")
    assert name in monitor.exits[1].left_running


def test_a_pipe_in_the_background_does_not_take_its_writers_death_for_the_end_of_its_input(monitor: Any) -> None:
    monitor.lease()
    script = "sleep 100 2>&1 | { cat >new; mv new state; } &"
    monitor.spawn(1, "bash", "-c", script, cwd=str(monitor.root))
    assert monitor.exit(1)[0] == 0
    assert not (monitor.root / "state").exists()


def test_a_leftover_that_writes_elsewhere_gets_no_time_after_the_end(monitor: Any) -> None:
    monitor.lease()
    log = monitor.root / "elsewhere"
    script = f"(touch {log}.ready; sleep 0.9; echo late) >{log} & until [ -e {log}.ready ]; do :; done"
    monitor.spawn(1, "bash", "-c", script)
    assert monitor.exit(1) == (0, "")
    assert log.read_text() == ""


def test_a_command_that_makes_its_output_non_blocking_does_not_do_so_for_the_next(monitor: Any) -> None:
    monitor.lease()
    monitor.spawn(1, sys.executable, "-Sc", "import os; os.set_blocking(1, False); os.set_blocking(2, False)")
    monitor.spawn(2, sys.executable, "-Sc", "import os; assert os.get_blocking(1) and os.get_blocking(2)")
    assert monitor.exit(2) == (0, "")
