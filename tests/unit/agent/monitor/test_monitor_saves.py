"""Behind scripts, pipes and launchers, a program gets each signal once and has time to save, and its exit is seen."""

import os
import shutil
import signal
import sys

import psutil
import pytest

from depalma.agent.monitor import process_tree
from depalma.agent.monitor.messages import SAVERS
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
BLOCKING_PROGRAM = """
import signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGUSR1])
open("ready", "w")
while not signal.sigpending():
    time.sleep(0.01)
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
#: Runs its arguments with the seccomp filter "fail with ENOTTY if the second argument is PIDFD_GET_INFO".
AS_BEFORE_LINUX_6_15 = """
import ctypes, os, struct, sys
steps = [(0x20, 0, 0, 24), (0x15, 0, 1, 0xC040FF0B), (6, 0, 0, 0x50000 | 25), (6, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
libc = ctypes.CDLL(None)
assert libc.prctl(38, 1, 0, 0, 0) == libc.prctl(22, 2, struct.pack("HP", 4, ctypes.addressof(code)), 0, 0) == 0
os.execv(sys.argv[1], sys.argv[1:])
"""
#: Each of these shells catches the signal even though the script has no trap for it.
CAUGHT_WITHOUT_TRAP = [
    ("bash", "USR1"),
    ("bash", "INT"),
    ("dash", "INT"),
    *(pytest.param(*pair, marks=pytest.mark.long) for pair in [("busybox sh", "INT"), ("zsh", "HUP"), ("ksh", "USR1")]),
]
CLEAN_UP = "trap 'echo cleanup >>log' EXIT"


@pytest.fixture
def on_old_kernel(supervise, tmp_path):
    monitor = supervise(tmp_path, wrapper=(sys.executable, "-Sc", AS_BEFORE_LINUX_6_15))
    yield monitor
    monitor.close()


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
@pytest.mark.parametrize(
    ("line", "is_warned"),
    [
        ("./solver; true", True),
        ("exec > >(tee log); exec ./solver", True),
        ("exec flock solver.lock ./solver", True),
        (f"exec {sys.executable} -S -c 'import subprocess; subprocess.run(\"./solver\")'", True),
        ("exec ./solver", False),
    ],
    ids=["script", "pipe", "wrapper", "driver", "alone"],
)
def test_a_program_that_blocks_the_signal_below_another_or_before_a_pipe_is_named(monitor, line, is_warned, message):
    (monitor.root / "solver").write_text(f"#!{sys.executable} -S{BLOCKING_PROGRAM}")
    (monitor.root / "solver").chmod(0o755)
    monitor.lease()
    paths = {"DEPALMA_SCRATCH": str(monitor.root), "DEPALMA_CHECKPOINT": str(monitor.root / "ckpt")}
    monitor.spawn(1, "bash", "-c", line, cwd=str(monitor.root), **paths)
    monitor.listen((monitor.root / "ready").exists, "mask")
    monitor.listen(lambda: "tee" not in line or named(monitor.below(), "tee"), "tee")
    monitor.say(message)
    monitor.exit(1)
    stderr = "".join(path.read_text() for path in monitor.root.glob("output/1.err"))
    assert ("'solver' blocks SIG" in stderr) == is_warned


@pytest.mark.parametrize(("line", "is_warned"), [("./solver; true", True), ("exec ./solver", False)])
def test_a_program_is_named_while_sigwait_has_lifted_its_mask(monitor, line, is_warned):
    program = "import signal; signal.pthread_sigmask(signal.SIG_BLOCK, [15]); signal.sigwait([15])"
    (monitor.root / "solver").write_text(f"#!{sys.executable} -S\n{program}")
    (monitor.root / "solver").chmod(0o755)
    monitor.lease()
    paths = {"DEPALMA_SCRATCH": str(monitor.root), "DEPALMA_CHECKPOINT": str(monitor.root / "ckpt")}
    monitor.spawn(1, "bash", "-c", line, cwd=str(monitor.root), **paths)
    monitor.listen(
        lambda: any(process_tree.is_in_sigwait(one.pid) for one in named(monitor.below(), "solver")), "sigwait"
    )
    monitor.say(TERMINATE)
    monitor.exit(1)
    stderr = "".join(path.read_text() for path in monitor.root.glob("output/1.err"))
    assert ("'solver' blocks SIG" in stderr) == is_warned


def test_the_reader_of_a_warned_save_is_named_if_a_helper_has_kept_it_waiting_until_sigterm(monitor):
    start(monitor, "exec > >(exec tac >log); sleep 100 & ./train; true")
    interrupt(monitor, WARN)
    (monitor.root / "go").touch()
    monitor.listen(lambda: len(monitor.below()) == 2, "end of the script")
    monitor.say(TERMINATE)
    assert unclean_exits(monitor) == []
    assert "the output of tac may lack its end" in monitor.exits[1].error


def test_a_save_that_takes_too_long_is_named_before_its_reader(monitor):
    start(monitor, "./train | tee log")
    monitor.say(("kill", 1, 0.2))
    assert unclean_exits(monitor)[0] == ("train", -signal.SIGKILL)


def test_a_reader_that_takes_too_long_is_named_before_its_script(monitor):
    start(monitor, "trap : TERM; ./train | sleep 100")
    (monitor.root / "go").touch()
    monitor.say(("kill", 1, 100.0))
    monitor.listen(lambda: len(monitor.below()) == 2 and len(monitor.below()[0].children()) == 1, "end of the save")
    for left in (1, 0):  # The script goes first, or it might reap the reader.
        monitor.below()[0].kill()
        monitor.listen(lambda left=left: len(monitor.below()) == left, "its death")
    assert unclean_exits(monitor)[0] == ("sleep", -signal.SIGKILL)


@pytest.mark.parametrize(("code", "unclean"), [(0, []), (3, [("train", 3)])])
@pytest.mark.parametrize("line", ["exec ./conda", "trap : TERM; ./conda"])
def test_a_launcher_in_python_may_pass_on_the_death_of_its_shell(monitor, line, code, unclean):
    """`conda run` has a script of its own, and exits with -15 if SIGTERM kills that, which arrives as 241."""
    conda = "import subprocess, sys; sys.exit(subprocess.call(['bash', '-c', './train; true']))"
    (monitor.root / "conda").write_text(f"#!{sys.executable} -S\n{conda}")
    (monitor.root / "conda").chmod(0o755)
    start(monitor, line, code)
    interrupt(monitor, TERMINATE)
    finish_save(monitor)
    assert unclean_exits(monitor) == unclean


@pytest.mark.parametrize("name", ["deepspeed", "fabric"])
def test_a_launcher_of_ranks_gets_no_sigterm(monitor, name):
    launcher = "import signal, subprocess; signal.signal(15, lambda *_: exit(1)); exit(subprocess.call('./train'))"
    (monitor.root / name).write_text(launcher)
    start(monitor, f"exec {sys.executable} {name}")
    interrupt(monitor, TERMINATE)
    finish_save(monitor)
    assert unclean_exits(monitor) == []


def test_the_manager_of_pytorchs_shared_memory_outlives_a_save(monitor):
    """A worker of the DataLoader starts it, and may have ended since."""
    manager = "import os, time\nwhile not os.path.exists('go'): time.sleep(0.01)"
    (monitor.root / "torch_shm_manager").write_text(f"#!{sys.executable} -S\n{manager}")
    (monitor.root / "torch_shm_manager").chmod(0o755)
    start(monitor, "(./torch_shm_manager &); ./train; true")
    monitor.listen(lambda: named(monitor.below(), "torch_shm_manag"), "manager")
    interrupt(monitor, TERMINATE)
    finish_save(monitor)
    assert unclean_exits(monitor) == []


@pytest.mark.parametrize("message", [TERMINATE, WARN], ids=["TERM", "USR1"])
def test_a_pipe_does_not_hide_a_failed_save(monitor, message):
    start(monitor, "./train | tee log", code=3)
    interrupt(monitor, message)
    (monitor.root / "go").touch()
    assert ("train", 3) in unclean_exits(monitor)


@pytest.mark.skipif(not process_tree.tells_exits(), reason="this kernel is older than 6.15")
@pytest.mark.parametrize(
    ("trap", "reader", "unclean"),
    [
        ("exit 143", "tee log", []),
        ("trap - TERM; kill $$", "gzip >state", []),
        ("exit 3", "tee log", [("bash", 3)]),
        ("exit 143", "tee /dev/full", [("tee", 1)]),
        ("exit 0", "grep nothing", []),
    ],
)
def test_a_reader_is_not_blamed_for_the_exit_code_of_its_script(monitor, trap, reader, unclean):
    start(monitor, f"trap '{trap}' TERM; ./train | {reader}")
    interrupt(monitor, TERMINATE)
    finish_save(monitor)
    assert unclean_exits(monitor) == unclean


def test_the_shell_of_a_compressor_is_spared_despite_its_exit_trap(monitor):
    start(monitor, f"exec ./train 4> >({CLEAN_UP}; gzip >state; echo next >>log)")
    interrupt(monitor, TERMINATE)
    finish_save(monitor)
    assert (unclean_exits(monitor), logged(monitor)) == ([], ["next", "cleanup"])


def test_a_compressor_of_a_file_is_not_spared_for_a_pipe_that_it_has_inherited(monitor):
    start(monitor, "exec ./train 4> >( gzip -c /dev/zero >/dev/null; true )")
    (compressor,) = named(monitor.below(), "gzip")
    monitor.listen(lambda: compressor.io_counters().read_chars > 1_000_000, "compressor at work")
    interrupt(monitor, TERMINATE)
    monitor.listen(lambda: not compressor.is_running(), "end of the compressor")


def test_a_clean_exit_does_not_speak_for_a_neighbour_that_the_signal_has_killed(monitor):
    start(monitor, "./train & sleep 100; true")
    interrupt(monitor, TERMINATE)
    (monitor.root / "go").touch()
    assert unclean_exits(monitor) == [("sleep", -signal.SIGTERM)]


@pytest.mark.parametrize(("message", "status"), [(WARN, signal.SIGUSR1), (("signal_task", 1, "USR1"), 0)])
def test_a_tool_with_its_own_use_for_the_signal_takes_no_warning_from_its_script(monitor, message, status):
    os.mkfifo(monitor.root / "input")
    monitor.lease()
    monitor.spawn(1, "bash", "-c", "trap : EXIT; dd <>input count=1 2>log; true", cwd=str(monitor.root))
    monitor.listen(
        lambda: any(process_tree.handles(one.pid, signal.SIGUSR1) for one in named(monitor.below(), "dd")), "dd"
    )
    monitor.say(message)
    if not status:
        monitor.listen((monitor.root / "log").read_text, "statistics")
        (monitor.root / "input").write_text("x")
    monitor.exit(1)
    assert monitor.exits[1].status == status


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("rsync"), reason="rsync is not installed")
def test_a_signal_does_not_cut_a_copy_short_behind_the_back_of_its_script(monitor):
    (monitor.root / "large").write_bytes(bytes(10**6))
    monitor.lease()
    monitor.spawn(1, "bash", "-c", "rsync --bwlimit=1 --inplace large copy; true", cwd=str(monitor.root))
    monitor.listen(lambda: len(named(monitor.below(), "rsync")) == 3, "the sender, the generator and the receiver")
    monitor.say(("signal_task", 1, "USR2"))
    monitor.exit(1)
    assert monitor.exits[1].status == signal.SIGUSR2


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


@pytest.mark.parametrize("has_trap", [False, True])
@pytest.mark.parametrize(("shell", "name"), CAUGHT_WITHOUT_TRAP)
def test_a_script_with_an_exit_trap_gets_only_the_signals_that_it_traps(monitor, shell, name, has_trap):
    trap = f"{'' if has_trap else '# '}trap 'touch trapped' {name}"
    (monitor.root / "job.sh").write_text(f"{CLEAN_UP}\n{trap}\n./train >>log\necho next >>log\n")
    start(monitor, f"exec {shell} job.sh")
    interrupt(monitor, ("signal_task", 1, name))
    finish_save(monitor)
    assert (monitor.exit(1), logged(monitor)) == ((0, ""), ["signals: 1", "next", "cleanup"])
    assert (monitor.root / "trapped").exists() == has_trap
    stderr = "".join(path.read_text() for path in monitor.root.glob("output/1.err"))
    assert ("cannot be known" in stderr) == (shell != "bash")


@pytest.mark.parametrize(
    ("line", "traps"),
    [
        ("name=USR1; trap 'echo trapped >>log' $name; ./train >>log", 1),
        ("trap 'echo trapped >>log' USR1; trap - USR1; ./train >>log", 0),
        ("trap 'echo trapped >>log' USR1; (trap : EXIT; ./train >>log)", 1),
        ("bash -c 'trap : EXIT; ./train >>log'", 0),
    ],
)
def test_in_bash_the_present_traps_count_and_not_the_text(monitor, line, traps):
    start(monitor, f"set -e; {CLEAN_UP}; {line}")
    interrupt(monitor, WARN)
    finish_save(monitor)
    assert (monitor.exit(1), logged(monitor)) == ((0, ""), ["signals: 1", *["trapped"] * traps, "cleanup"])


@pytest.mark.parametrize(
    "line",
    [
        f"{CLEAN_UP}; ./train | tee -a log",
        f"{CLEAN_UP}; exec > >(cat); ./train >>log & wait",
        f'timeout 100 bash -c "{CLEAN_UP}; ./train >>log; echo next >>log"',
    ],
)
def test_after_sigterm_the_cleanup_waits_for_the_save(monitor, line):
    start(monitor, f"{line}; echo next >>log")
    interrupt(monitor, TERMINATE)
    finish_save(monitor)
    assert (unclean_exits(monitor), logged(monitor)) == ([], ["signals: 1", "cleanup"])


@pytest.mark.parametrize(
    "line",
    [
        "main() { ./train; echo next; }; main 2>&1 | tee log",
        '(./train; echo next) | while read -r line; do echo "$line"; done >log',
    ],
)
def test_a_warning_spares_the_subshells_of_a_script_that_traps_it(monitor, line):
    start(monitor, f"set -e -o pipefail; {CLEAN_UP}; trap 'echo trapped >>log' USR1; {line}")
    interrupt(monitor, WARN)
    finish_save(monitor)
    assert (monitor.exit(1), logged(monitor)) == ((0, ""), ["signals: 1", "next", "trapped", "cleanup"])


@pytest.mark.parametrize(
    "line", ['./train | while read -r line; do echo "$line"; done >log', "(./train >log; echo next >>log)"]
)
def test_a_trap_for_sigterm_waits_for_a_save_in_or_beside_a_subshell(monitor, line):
    start(monitor, f"{CLEAN_UP}; trap exit TERM; {line}")
    interrupt(monitor, TERMINATE)
    finish_save(monitor)
    assert (unclean_exits(monitor), logged(monitor)) == ([], ["signals: 1", "cleanup"])


def test_the_cleanup_also_waits_when_the_agent_stops(monitor):
    start(monitor, f"{CLEAN_UP}; ./train >>log")
    interrupt(monitor, ("stop", "stopped", 100.0))
    finish_save(monitor)
    assert (monitor.process.wait(30), logged(monitor)) == (0, ["signals: 1", "cleanup"])


@pytest.mark.long
def test_the_cleanup_runs_even_if_the_program_never_ends(monitor):
    start(monitor, f"{CLEAN_UP}; ./train")
    monitor.say(("kill", 1, 5.0))
    monitor.listen((monitor.root / "log").exists, "cleanup")


@pytest.mark.parametrize("code", [0, 3])
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("./train | tee log", WARN),
        ("timeout 100 ./train; echo done", WARN),
        ("dash -c './train & wait'; echo done", WARN),
        ("trap : TERM; ./train; echo done", TERMINATE),
        (f"{CLEAN_UP}; ./train | tee log", TERMINATE),
    ],
)
def test_an_old_kernel_does_not_hide_a_failed_save(on_old_kernel, line, message, code):
    monitor = on_old_kernel
    start(monitor, line, code)
    interrupt(monitor, message)
    monitor.listen(lambda: has_paused_script(monitor), "paused script")
    finish_save(monitor)
    assert unclean_exits(monitor) == ([("train", code)] if code else [])


def has_paused_script(monitor):
    """Returns whether the innermost script is stopped, and has no signal for which it will be continued."""
    train = named(monitor.below(), "train")[0]
    script = next(one for one in train.parents() if one.name() in ("bash", "dash"))
    return signal.SIGTERM not in process_tree.signals_in(script.pid, b"ShdPnd") and script.status() == "stopped"


def test_on_an_old_kernel_a_script_still_works_while_its_program_saves(on_old_kernel):
    start(on_old_kernel, "trap 'ls; touch go' USR1; ./train & wait; wait")
    interrupt(on_old_kernel, WARN)
    assert unclean_exits(on_old_kernel) == []


def test_an_old_kernel_does_not_hide_the_crash_of_a_program_that_polls(on_old_kernel):
    monitor = on_old_kernel
    start(monitor, "./train | tee log")
    train = named(monitor.below(), "train")[0]
    monitor.say(("signal_task", 1, f"poller={train.pid}:CONT"))
    monitor.listen(lambda: has_paused_script(monitor), "paused script")
    train.kill()
    assert unclean_exits(monitor) == [("train", -signal.SIGKILL)]


def let_monitor_look(monitor):
    """Returns once the monitor has looked at its paused scripts again, as it does while it serves other tasks."""
    for key in (2, 3):
        monitor.spawn(key, "true", slot=1)
        monitor.exit(key)


def test_on_an_old_kernel_a_script_stays_paused_until_a_slow_launcher_has_ended(on_old_kernel):
    monitor = on_old_kernel
    start(monitor, "timeout 100 ./train; echo done", code=3)
    interrupt(monitor, WARN)
    monitor.listen(lambda: has_paused_script(monitor), "paused script")
    launcher = named(monitor.below(), "timeout")[0]
    (train,) = launcher.children()
    launcher.suspend()
    finish_save(monitor)
    monitor.listen(lambda: train.status() == "zombie", "end of the program")
    let_monitor_look(monitor)
    status = launcher.parent().status()
    launcher.resume()
    assert status == "stopped"
    assert unclean_exits(monitor) == [("train", 3)]
