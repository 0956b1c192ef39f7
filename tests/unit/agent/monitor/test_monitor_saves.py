"""Behind scripts, pipes and launchers, a program gets each signal once and has time to save, and its exit is seen."""

import os
import signal
import subprocess
import sys

import pytest

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.messages import SAVERS

pytestmark = pytest.mark.one_python

#: It counts deliveries by the wakeup descriptor, since Python calls a handler once for two that come close together.
PROGRAM = """
import os, signal, sys, time
reader, writer = os.pipe()
os.set_blocking(writer, False)
signal.set_wakeup_fd(writer)
for number in (signal.SIGTERM, signal.SIGUSR1):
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
TERMINATE, WARN = ("kill", 1, 100.0), ("signal_task", 1, f"{SAVERS}:USR1")


def kernel_tells_exits():
    with subprocess.Popen(["true"]) as child:
        pidfd = process_tree.open_pidfd(child.pid)
    try:
        return process_tree.wait_status_of(pidfd) is not None
    finally:
        os.close(pidfd)


def start(monitor, line, code=0):
    (monitor.root / "train").write_text(f"#!{sys.executable} -S{PROGRAM}")
    (monitor.root / "train").chmod(0o755)
    monitor.lease()
    monitor.spawn(1, "bash", "-c", line, cwd=str(monitor.root), CODE=str(code))
    monitor.listen((monitor.root / "ready").exists, "handler")
    for name in {"tee", "sleep"}.intersection(line.split()):
        monitor.listen(lambda name=name: any(one.name() == name for one in monitor.below()), name)


def interrupt(monitor, message):
    monitor.say(message)
    monitor.listen((monitor.root / "saving").exists, "save")


def unclean_exits(monitor):
    monitor.exit(1)
    assert monitor.exits[1].deciding_exits
    return [(name, code) for name, code in monitor.exits[1].deciding_exits if code]


@pytest.mark.parametrize("message", [TERMINATE, WARN], ids=["TERM", "USR1"])
@pytest.mark.parametrize("line", WRAPPERS)
def test_a_program_gets_one_signal_and_time_to_save(monitor, line, message):
    start(monitor, line)
    interrupt(monitor, message)
    monitor.spawn(2, "true", slot=1)
    assert (monitor.exit(2), 1 in monitor.exits) == ((0, ""), False), "other tasks come and go meanwhile"
    (monitor.root / "go").touch()
    assert unclean_exits(monitor) == []
    assert (monitor.root / "output/1.out").read_text() == "signals: 1\n"


@pytest.mark.parametrize("message", [TERMINATE, WARN], ids=["TERM", "USR1"])
def test_a_pipe_does_not_hide_a_failed_save(monitor, message):
    needs_pipefail = message == WARN and not kernel_tells_exits()
    start(monitor, "set -o pipefail; " * needs_pipefail + "./train | tee log", code=3)
    interrupt(monitor, message)
    (monitor.root / "go").touch()
    assert ("train", 3) in unclean_exits(monitor)


def test_a_clean_exit_does_not_speak_for_a_neighbour_that_the_signal_has_killed(monitor):
    start(monitor, "./train & sleep 100; true")
    interrupt(monitor, TERMINATE)
    (monitor.root / "go").touch()
    assert unclean_exits(monitor) == [("sleep", -signal.SIGTERM)]


def test_a_save_that_outlasts_the_grace_time_is_killed(monitor):
    start(monitor, "./train; true")
    monitor.say(("kill", 1, 0.3))
    assert unclean_exits(monitor) == [("train", -signal.SIGKILL)]


def test_the_end_of_the_lease_cuts_the_grace_time_short(monitor):
    start(monitor, "./train; true")
    interrupt(monitor, TERMINATE)
    monitor.lease(0.0)
    monitor.listen(lambda: not monitor.below(), "end of all processes")


def test_a_stopping_agent_leaves_time_to_save(monitor):
    start(monitor, "./train | tee log")
    interrupt(monitor, ("stop", "stopped", 20.0))
    (monitor.root / "go").touch()
    assert monitor.process.wait(30) == 0
    assert (monitor.root / "log").read_text() == "signals: 1\n"


def test_after_a_signal_of_its_user_a_command_ends_with_its_main_process(monitor):
    start(monitor, "trap 'exit 0' USR1; ./train & wait")
    monitor.say(("signal_task", 1, "USR1"))
    assert unclean_exits(monitor) == [("train", -signal.SIGKILL)]
