"""Behind scripts, pipes and launchers, a program gets each signal once and has time to save."""

import os
import signal
import sys

import psutil
import pytest

from depalma.agent.monitor.messages import WARNING
from tests.support.processes import named

pytestmark = pytest.mark.one_python

#: It counts deliveries by the wakeup descriptor, since Python calls a handler once for two that come close together.
PROGRAM = """
import os, signal, sys, time
reader, writer = os.pipe()
os.set_blocking(writer, False)
signal.set_wakeup_fd(writer)
for number in (signal.SIGTERM, signal.SIGUSR1, signal.SIGINT, signal.SIGHUP):
    signal.signal(number, lambda *_: None)
open("/proc/self/comm", "w").write("train")
open("ready", "w")
os.read(reader, 1)
open("saving", "w")
while not os.path.exists("go"):
    time.sleep(0.01)
os.write(writer, b"x")
print("signals:", len(os.read(reader, 100)), flush=True)
sys.exit(int(os.environ["CODE"]))
"""
WRAPPERS = [
    "exec ./train",
    "./train; true",
    "./train 2>&1 | cat | tee log",
    "trap 'touch tidy' EXIT; ./train | tee log",
    "trap 'exit 0' TERM USR1; ./train & wait",
    "setsid ./train & wait",
    "exec timeout 100 ./train",
    "exec timeout 100 sh -c './train | tee log'",
]
TERMINATE, WARN = ("warn_and_kill", 1, 100.0), ("signal_task", 1, f"{WARNING}:USR1")


def start(monitor, line, code=0):
    (monitor.root / "train").write_text(f"#!{sys.executable} -S{PROGRAM}")
    (monitor.root / "train").chmod(0o755)
    monitor.lease()
    monitor.spawn(1, "bash", "-c", line, cwd=str(monitor.root), CODE=str(code))
    monitor.listen((monitor.root / "ready").exists, "handler")
    for name in {"tee", "sleep", "gzip", "grep"}.intersection(line.split()):
        monitor.listen(lambda name=name: named(monitor.below(), name), name)


def interrupt(monitor, message):
    monitor.say(message)
    monitor.listen((monitor.root / "saving").exists, "save")


def finish_save(monitor):
    """Lets the program end, once the scripts have done whatever a signal makes them do."""

    def is_idle():
        try:
            return all(one.status() in ("sleeping", "stopped", "zombie") for one in monitor.below())
        except psutil.NoSuchProcess:
            return False

    monitor.listen(is_idle, "idle scripts")
    (monitor.root / "go").touch()


def logged(monitor):
    return (monitor.root / "log").read_text().splitlines()


def exit_code(monitor):
    monitor.exit(1)
    return os.waitstatus_to_exitcode(monitor.exits[1].status)


@pytest.mark.parametrize("message", [TERMINATE, WARN], ids=["TERM", "USR1"])
@pytest.mark.parametrize("line", WRAPPERS)
def test_a_program_gets_one_signal_and_time_to_save(monitor, line, message):
    start(monitor, line)
    interrupt(monitor, message)
    monitor.spawn(2, "true", slot=1)
    assert monitor.exit(2) == (0, ""), "other tasks come and go meanwhile"
    finish_save(monitor)
    assert exit_code(monitor) == 0
    assert (monitor.root / "output/1.out").read_text() == "signals: 1\n"


@pytest.mark.parametrize("message", [TERMINATE, WARN], ids=["TERM", "USR1"])
def test_the_next_line_and_the_exit_trap_run_after_the_save(monitor, message):
    start(monitor, "trap 'echo cleanup >>log' EXIT; ./train >>log; echo next >>log")
    interrupt(monitor, message)
    finish_save(monitor)
    assert (exit_code(monitor), logged(monitor)) == (0, ["signals: 1", "next", "cleanup"])


@pytest.mark.parametrize("message", [TERMINATE, WARN], ids=["TERM", "USR1"])
def test_a_script_with_a_trap_gets_the_warning_too_and_its_sleep_does_not(monitor, message):
    loop = "mkfifo up; (: <up; echo slept >>log) & trap 'echo trap >>log' TERM USR1"
    start(monitor, f"set -e; {loop}; ./train >>log; : >up; wait")
    interrupt(monitor, message)
    finish_save(monitor)
    assert (exit_code(monitor), logged(monitor)) == (0, ["signals: 1", "trap", "slept"])


@pytest.mark.parametrize("name", ["deepspeed", "fabric", "torchrun"])
def test_a_launcher_of_ranks_is_passed_through(monitor, name):
    launcher = "import signal, subprocess; signal.signal(15, lambda *_: exit(1)); exit(subprocess.call('./train'))"
    (monitor.root / name).write_text(launcher)
    start(monitor, f"exec {sys.executable} {name}")
    interrupt(monitor, TERMINATE)
    finish_save(monitor)
    assert exit_code(monitor) == 0


def test_only_the_topmost_program_with_a_handler_is_warned(monitor):
    top = "import signal, subprocess, os; signal.signal(15, lambda *_: os._exit(7)); subprocess.call('./train')"
    start(monitor, f'exec {sys.executable} -c "{top}"')
    monitor.say(TERMINATE)
    assert (exit_code(monitor), (monitor.root / "saving").exists()) == (7, False)


@pytest.mark.parametrize("message", [TERMINATE, WARN], ids=["TERM", "USR1"])
@pytest.mark.parametrize("trap", ["", "trap 'echo cleanup >log' EXIT;"])
def test_without_a_handler_all_get_sigterm(monitor, message, trap):
    monitor.lease()
    monitor.spawn(1, "bash", "-c", f"{trap} sleep 100; true", cwd=str(monitor.root))
    monitor.listen(lambda: named(monitor.below(), "sleep"), "sleep")
    monitor.say(message)
    assert (exit_code(monitor) < 0, monitor.exits[1].was_terminated) == (True, True)
    assert (monitor.root / "log").exists() == bool(trap)


def test_a_save_that_outlasts_the_grace_time_is_killed(monitor):
    start(monitor, "./train; true")
    monitor.say(("warn_and_kill", 1, 0.3))
    assert exit_code(monitor) == -signal.SIGKILL


def test_the_end_of_the_lease_cuts_the_grace_time_short(monitor):
    start(monitor, "./train; true")
    interrupt(monitor, TERMINATE)
    monitor.lease(0.0)
    monitor.listen(lambda: not monitor.below(), "end of all processes")


def test_after_a_signal_of_its_user_a_command_ends_with_its_main_process(monitor):
    start(monitor, "trap 'exit 0' USR1; ./train & wait")
    monitor.say(("signal_task", 1, "USR1"))
    assert exit_code(monitor) == 0
    monitor.listen(lambda: not monitor.below(), "end of all processes")
