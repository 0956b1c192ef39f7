"""Which failures of a script's programs count as a crashed save."""

import contextlib
import os
import select
import shlex
import signal
import subprocess
import sys

import pytest

from depalma.agent.checkpoints import crash_watch, program_history
from depalma.agent.checkpoints.crash_watch import CrashWatch
from depalma.agent.checkpoints.directory import CheckpointDirectory, sizes_of
from depalma.agent.checkpoints.programs import Program, programs_among
from depalma.agent.checkpoints.spared_saves import Aftermath, cut_state_file
from depalma.agent.images import tools
from depalma.agent.monitor import process_roles, process_tree

pytestmark = [
    pytest.mark.one_python,
    pytest.mark.skipif(not process_tree.tells_exits(), reason="this kernel is older than 6.15"),
]

#: `./run FILE CODE` waits until it has been seen, writes the file, and ends at once. A negative code is a signal.
#: Further arguments are files that it removes.
PROGRAM = """
import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
os.write(3, b"%d\\n" % os.getpid())
signal.sigwait([signal.SIGUSR1])
os.makedirs(os.path.dirname(sys.argv[1]) or ".", exist_ok=True)
os.write(os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT), b"state")
for path in sys.argv[3:]:
    os.unlink(path)
code = int(sys.argv[2])
os._exit(code) if code >= 0 else os.kill(os.getpid(), -code)
"""
#: `./helper CODE` writes nothing. It exits when the FIFO `stop` is opened, and opens the FIFO `up` before it waits.
HELPER = """
import sys
open("up", "w").close()
open("stop").close()
sys.exit(int(sys.argv[1]))
"""
#: `./parent COMMAND...` runs each command, and ignores its exit code.
PARENT = """
import os, sys
for command in sys.argv[1:]:
    os.system(f"exec {command}")
"""
#: `./conda WORD...` runs a command, and passes its death by a signal on as `conda run` does.
CONDA = """
import subprocess, sys
sys.exit(subprocess.call(sys.argv[1:], close_fds=False))
"""


@contextlib.contextmanager
def watch_after(line, directory):
    (directory / "ckpt/deep").mkdir(parents=True)
    (directory / "ckpt/old").touch()
    for name, text in {"run": PROGRAM, "helper": HELPER, "parent": PARENT, "conda": CONDA}.items():
        (directory / name).write_text(f"#!{sys.executable} -S{text}")
        (directory / name).chmod(0o755)
    for name in ("up", "stop"):
        os.mkfifo(directory / name)
    argv = ["env", "--default-signal", "bash", "-c", f"exec 3>&1; {line}; true"]
    with (
        subprocess.Popen(argv, cwd=directory, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as script,
        contextlib.closing(CrashWatch(script.pid, checkpoint_exit_code=85)) as watch,
    ):
        watch.directories.watch(CheckpointDirectory(str(directory), "ckpt").directories())
        for waiting in script.stdout:
            pids = [script.pid, *(pid for pid, _ in process_tree.descendants(script.pid))]
            watch.add(programs_among(pids, process_tree.directory_mark(str(directory), "ckpt"), watch.script))
            if watch.directories.has_new_directories:
                watch.directories.watch(CheckpointDirectory(str(directory), "ckpt").directories())
            os.kill(int(waiting), signal.SIGUSR1)
        script.wait()
        yield watch


def problem_after(line, directory, *, has_succeeded=False, with_warnings=False):
    with watch_after(line, directory) as watch:
        present = sizes_of(CheckpointDirectory(str(directory), "ckpt").listing())
        for crash in watch.history().suspects() if with_warnings else watch.history().crashes():
            if not (has_succeeded and Aftermath(watch.history(), crash, {"old": 0}, present).has_spared_state()):
                return crash.problem()
        return ""


@pytest.mark.parametrize(
    "line",
    [
        "./run ckpt/a 3 | cat | tee log",
        "./run ckpt/deep/a -9",
        "./run ckpt/a 3 & wait",
        "./run ckpt/old 3 & wait; ./run log 0 & wait; echo >ckpt/done",
        "./run ckpt/a 3; echo >ckpt/done",
        "./run ckpt/a 3; ./run plot 0",
        "./run ckpt/a 0; ./run ckpt/a 3",
        "timeout 100 sh -c './run ckpt/a 3; true'",
        "./helper 0 & : <up; ./run ckpt/a 3; : >stop; wait",
        "./helper 0 & : <up; ./run ckpt/a 3; echo >ckpt/done; kill $!; wait",
    ],
)
def test_a_hidden_crash_of_the_writer_is_found(line, tmp_path):
    assert problem_after(line, tmp_path).startswith(("run exited with 3 ", "run died of signal 9 "))


@pytest.mark.parametrize(
    ("file", "ending", "is_refused", "is_warned"),
    [
        ("ckpt/old", "kill -KILL $!; wait", True, True),
        ("new", "kill -KILL $!; wait; mv new ckpt/old", False, True),
        ("log", "kill -KILL $!; wait", False, False),
        ("ckpt/log", "kill $!; wait", False, False),
        ("ckpt/old", "exec 4>&-; wait", False, False),
    ],
)
def test_a_filter_counts_only_if_it_fails(tmp_path, file, ending, is_refused, is_warned):
    line = f"cat up >{file} & exec 4>up; ./run seen 0; {ending}"
    refusal, warning = problem_after(line, tmp_path / "a"), problem_after(line, tmp_path / "b", with_warnings=True)
    assert ("cat died" in refusal, "cat died" in warning) == (is_refused, is_warned)


def test_a_filter_that_may_only_have_missed_another_file_gives_a_mere_warning(tmp_path):
    line = "cat missing up >ckpt/old & exec 4>up; ./run seen 0; exec 4>&-; wait"
    assert problem_after(line, tmp_path / "a") == ""
    assert "cat exited with 1" in problem_after(line, tmp_path / "b", with_warnings=True)


@pytest.mark.parametrize(
    "line",
    [
        "./run ckpt/a 85",
        "./run ckpt/old 3 & wait; ./run state 0; cp state ckpt/",
        "./run ckpt/baseline 3; exec ./run ckpt/old 0",
        "./run ckpt/a -15",
        "./run ckpt/a 3 || ./run ckpt/a 0",
        "./run ckpt/a 0; ./run plot 3",
        "./conda ./run ckpt/a -15",
        "flock lock bash -c './run ckpt/a 0; exit 124'",  # as `timeout` does after a save
        "for step in 1 2 3; do ./run result 3; echo $step >ckpt/step; done",
        "./helper 0 & : <up; ./run log 0; echo >ckpt/a; kill -9 $!; wait",
        "./helper 1 | { : <up; ./run ckpt/a 0; : >stop; }",
        "./run ckpt/a 0 | grep missing >ckpt/errors",
        "./helper 1 & : <up; ./run ckpt/a 0; ./run log 0; echo >ckpt/done; : >stop; wait",
        "./helper 1 & : <up; ./run ckpt/a -15; : >stop; wait",
        "{ : <up; ./run ckpt/a 0 & wait; : >stop; } & ./helper 1",
        "./helper 1 & : <up; ./run log 0; echo >ckpt/a; : >stop; wait; ./run log 0; echo >ckpt/a",
    ],
)
def test_other_failures_do_not_count(line, tmp_path):
    assert problem_after(line, tmp_path) == ""


@pytest.mark.parametrize(
    ("line", "counts"),
    [
        ("./run ckpt/old 0; ./run log 3 >ckpt/score", False),
        ("./run ckpt/new 0; ./run ckpt/old 3", True),
        ("./run ckpt/new 0 ckpt/old; ./run ckpt/score 3; ./run log 0; mv log ckpt/", False),
        # `./run log 0` lets the watch take the earlier events by themselves, as an agent that is not busy does.
        ("./run ckpt/new 3; ./run log 0; mv ckpt/new ckpt/old", True),
        ("./run ckpt/new 3; ./run log 0; rm ckpt/old", True),
        ("./run log 0; rm ckpt/old; ./run ckpt/old 3", True),
        ("./run ckpt/new 3; ./run log 0; rm ckpt/new", False),
        ("./run ckpt/new 3; ./run log 0; cp ckpt/new ckpt/old", True),
        ("./run log 0; rm ckpt/old; ./run ckpt/new 3", True),
        ("./run ckpt/score 3; ./run log 0; mv log ckpt/", False),
        ("./run ckpt/part 3; ./run log 0; mv ckpt/part ckpt/score", False),
        ("./run new 0; mv new ckpt/; ./run ckpt/score 3", False),
        ("./run ckpt/score 3; ./run log 0; rmdir ckpt/deep", False),
        ("./run ckpt/new 0; ./run log 0; rm ckpt/old; mv ckpt/new ckpt/old; ./run ckpt/score 3", False),
        ("./run ckpt/settings 0; ./run log 0; rm ckpt/old; ./run ckpt/new 3", True),
        ("./run ckpt/new 0 ckpt/old; ./run log 3 >ckpt/score", False),
        ("./run ckpt/new 0 ckpt/old; ./run ckpt/new 3", True),
        ("./run ckpt/a/new 0 ckpt/old; ./run ckpt/a/new 3", True),
        ("./run ckpt/a/new 0 ckpt/old; ./run ckpt/b/new 3; ./run log 0; rm -r ckpt/a", True),
        ("./run ckpt/a/new 0 ckpt/old; ./run ckpt/a/score 3", False),
        ("./run ckpt/old 0; mkdir ckpt/a; ./run log 3 >ckpt/a/score", False),
        ("./run ckpt/new 0 ckpt/old; ./run log 0; rm ckpt/new; ./run ckpt/next 3", True),
        ("./run ckpt/a/new 0 ckpt/old; ./run log 0; rm -r ckpt/a; ./run ckpt/b/new 3", True),
        ("./run ckpt/a/new 0 ckpt/old; ./run log 0; rm -r ckpt/a; mkdir ckpt/b; ./run ckpt/b/new 3", True),
        ("./run ckpt/new 0 ckpt/old >ckpt/log; ./run log 0; rm ckpt/new; ./run ckpt/next 3", True),
        ("./run ckpt/old 0 >ckpt/log; ./run log 3 >>ckpt/log", False),
        ("./run ckpt/old 0; ./run ckpt/part 0; ./run log 0; rm ckpt/part; ./run ckpt/score 3", False),
        ("./run ckpt/old 0; mkdir ckpt/a; (echo head; exec ./run log 3) >ckpt/a/score", False),
        ("./run ckpt/a/new 0 ckpt/old; ./run log 0; rm ckpt/a/new; ./run ckpt/b/new 3", True),
        ("./run log 0; mv ckpt former; mkdir ckpt; ./run ckpt/old 3", True),
    ],
)
def test_new_files_are_told_from_committed_ones(line, counts, tmp_path):
    assert bool(problem_after(line, tmp_path, has_succeeded=True)) == counts


@pytest.mark.parametrize(
    ("line", "warns"),
    [
        ("./run ckpt/old 3; ./run ckpt/plot 0", True),
        ("./run state 3; cp state ckpt/old", True),
        ("./run state 3; ./run plot 0; cp state ckpt/old", True),
        ("./run state 3; ./run ckpt/plot 0; ./run log 0; cp state ckpt/old", True),
        ("./run ckpt/old -9 & wait", True),
        ("./run state 3; ./run ckpt/old 0", True),
        ("./run ckpt/old 137 & wait", True),
        ("./helper 0 & : <up; ./run ckpt/old -9 & wait $!; : >stop; wait", True),
        ("timeout 100 ./run ckpt/old -15", True),
        ("./run ckpt/old -15; ./run ckpt/score 0", True),
        ("./helper 0 & : <up; ./run ckpt/old 0; touch ckpt/done; kill $!; wait", False),
        ("./helper 0 & : <up; ./run state 0; cp state ckpt/; kill $!; wait", False),
        ("./run state -15; cp state ckpt/", True),
        ("./run state -15 & wait; cp state ckpt/", True),
        ("./run ckpt/old -15 & ./run ckpt/other 0 & wait", True),
        ("./run ckpt/old 0; ./run plot 3", False),
    ],
)
def test_a_failure_around_a_change_is_a_suspect(line, warns, tmp_path):
    assert bool(problem_after(line, tmp_path, with_warnings=True)) == warns


@pytest.mark.parametrize(
    ("line", "verdict"),
    [
        ("./parent './run ckpt/a 3 4>ckpt/a'", "crash"),
        ("exec ./parent './run ckpt/a -9 4>ckpt/a'", "crash"),
        ("./parent './run ckpt/a -9 4>ckpt/a' & wait", "crash"),
        ("./parent './run ckpt/a -15 4>ckpt/a'", "suspect"),
        ("./parent './run ckpt/a 3'", "suspect"),
        ("./parent './run ckpt/a 3' 4>ckpt/log", "suspect"),
        ("./parent './run ckpt/a 3 4>ckpt/a' './run ckpt/a 0'", "suspect"),
        ("./parent './run ckpt/a -15' 4>ckpt/log", ""),
        ("./parent './run ckpt/a 0 4>ckpt/a'", ""),
        ("./parent './run ckpt/a 3 >ckpt/a'", "crash"),
        # In these the file is closed only after the child's end.
        ("./parent './run log 3' >ckpt/a", "suspect"),
        ("""./parent 'dash -c "./run log 3 >ckpt/a; true"'""", "suspect"),
        ("""./parent 'dash -c "./run log -15 >ckpt/a; true"'""", "suspect"),
        ("./parent './run log 3' './run ckpt/a 0'", ""),
    ],
)
def test_the_child_of_a_program_is_judged_by_what_it_was_writing(line, verdict, tmp_path):
    assert bool(problem_after(line, tmp_path / "crash")) == (verdict == "crash")
    assert bool(problem_after(line, tmp_path / "suspect", with_warnings=True)) == bool(verdict)


@pytest.mark.parametrize(
    ("line", "failures", "crashes"),
    [
        ("./run new 3", 1, 1),
        ("./run new -15", 1, 0),
        ("./run new -9 & wait", 1, 0),
        ("cat missing up >new & exec 4>up; ./run seen 0; exec 4>&-; wait", 1, 0),
        ("./run ckpt/new 3", 0, 0),
        ("./helper 0 & : <up; ./run new 0; kill $!; wait", 0, 0),
    ],
)
def test_a_program_that_ends_before_it_writes_is_a_late_failure(line, failures, crashes, tmp_path):
    with watch_after(line, tmp_path) as watch:
        assert (len(watch.history().late_failures()), len(watch.history().late_crashes())) == (failures, crashes)


def test_idle_children_leave_room_for_one_that_writes(tmp_path, monkeypatch):
    monkeypatch.setattr(crash_watch, "_MOST_RUNNING", 1)
    (tmp_path / "be-seen").write_text("trap exit USR1; echo $$ >&3; while :; do :; done")
    inner = """'./parent "sh be-seen" "./run ckpt/a 3 4>ckpt/a"'"""
    assert "the child process run exited with 3" in problem_after(f"./parent {inner}", tmp_path)


def test_srun_is_a_launcher_also_if_an_image_runs_it_through_the_hosts_loader(tmp_path):
    (tmp_path / "steps.pyz").write_text("import subprocess, sys; subprocess.run(sys.argv[2:], close_fds=False)")
    loader, libraries = tools._loader_and_libraries()
    srun = f"{loader} --library-path {':'.join(libraries)} {sys.executable} -I -S steps.pyz srun"
    assert problem_after(f"{srun} ./run ckpt/old 3", tmp_path).startswith("run exited with 3")


def test_many_later_failures_do_not_displace_a_crash(tmp_path, monkeypatch):
    monkeypatch.setattr(program_history, "_MOST_ENDED", 2)
    assert "exited with 3" in problem_after("./run ckpt/old 3; for each in 1 2 3; do ./run plot 4; done", tmp_path)


def test_many_later_writers_do_not_displace_a_warning(tmp_path, monkeypatch):
    monkeypatch.setattr(program_history, "_MOST_ENDED", 2)
    line = "./run ckpt/old 3; for each in 1 2 3; do ./run ckpt/plot 0; done"
    assert "exited with 3" in problem_after(line, tmp_path, with_warnings=True)


#: It runs each argument, is seen after each, and dies of SIGTERM.
STOPPED = """
import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
for code in ("", *sys.argv[1:]):
    exec(code)
    os.write(3, b"%d\\n" % os.getpid())
    signal.sigwait([signal.SIGUSR1])
signal.signal(signal.SIGTERM, signal.SIG_DFL)
signal.raise_signal(signal.SIGTERM)
"""
SAVE, BEGIN = "open('ckpt/other', 'w').close()", "file = open('ckpt/old', 'w')"
LARGE = {"old": 2**20}


@pytest.mark.parametrize(
    ("steps", "later", "committed", "is_crash"),
    [
        ([BEGIN], "true", LARGE, True),
        ([SAVE, BEGIN], "./run ckpt/plot 0", LARGE, True),
        ([BEGIN, SAVE, "file.close()", BEGIN], "true", LARGE, True),
        (["os.remove('ckpt/old')", BEGIN], "true", LARGE, True),
        (["open('ckpt/new', 'w').truncate(2**20)", BEGIN], "true", LARGE, False),  # The refusal would cost a state.
        # The script's next line may come while the program is still dying.
        (["os.rename('run', 'ckpt/old'); signal.raise_signal(signal.SIGTERM)"], "true", LARGE, False),
        ([BEGIN], "./run ckpt/old 0", LARGE, False),
        ([BEGIN, "file.close()"], "true", LARGE, False),
        ([BEGIN, SAVE], "true", LARGE, False),  # a log
        (["os.dup2(os.open('ckpt/old', os.O_WRONLY), 2)"], "true", LARGE, False),  # its stderr
        ([BEGIN], "true", {"old": 1000}, False),
        ([BEGIN], "true", LARGE | {"model": 2**30}, False),
        (["file = open('ckpt/old', 'r+')"], "true", LARGE, False),  # a database, its journal, or a map
        ([BEGIN, "file.truncate(2**20)"], "true", LARGE, False),
        (["file = open('ckpt/new', 'w')"], "true", LARGE, False),
        (["signal.signal(signal.SIGTERM, print)", BEGIN], "true", LARGE, False),
    ],
)
def test_a_stop_counts_as_a_crash_only_while_the_state_is_overwritten(steps, later, committed, is_crash, tmp_path):
    line = shlex.join(["timeout", "100", sys.executable, "-Sc", STOPPED, *steps])
    with watch_after(f"{line}; {later}", tmp_path) as watch:
        assert not watch.history().crashes()
        present = sizes_of(CheckpointDirectory(str(tmp_path), "ckpt").listing())
        assert bool(cut_state_file(watch.history(), committed, present)) == is_crash


@pytest.mark.parametrize(
    ("log", "outputs"),
    [("state/log", {"log"}), ("state/v0/state/log", {"v0/state/log"}), ("log", set()), ("runs/state/log", set())],
)
def test_only_files_of_the_checkpoint_count_whatever_other_directories_are_called(tmp_path, log, outputs):
    scratch = tmp_path / ".local/state/scratch/0"
    (scratch / log).parent.mkdir(parents=True)
    (tmp_path / "link").symlink_to(scratch.parent)
    line = f"{sys.executable} -Suc 'import os; print(os.getpid()); input()' 2>{log}; true"
    with subprocess.Popen(["bash", "-c", line], cwd=scratch, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as script:
        mark = process_tree.directory_mark(str(tmp_path / "link/0"), "state")
        (program,) = programs_among([script.pid, int(script.stdout.readline())], mark)
    assert program.outputs == outputs


@pytest.mark.parametrize("has_written", [False, True])
def test_a_writer_that_is_killed_after_its_script_is_a_suspect(tmp_path, has_written):
    (tmp_path / "ckpt").mkdir()
    line = f"{sys.executable} -Suc 'import os, signal; print(os.getpid()); signal.pause()' & read -r _"
    with (
        subprocess.Popen(["bash", "-c", line], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as script,
        contextlib.closing(CrashWatch(script.pid, checkpoint_exit_code=0)) as watch,
    ):
        watch.directories.watch(CheckpointDirectory(str(tmp_path), "ckpt").directories())
        mark = process_tree.directory_mark(str(tmp_path), "ckpt")
        (program,) = programs_among([script.pid, int(script.stdout.readline())], mark)
        watch.add([program])
        if has_written:
            (tmp_path / "ckpt/half").touch()
        script.stdin.close()
        script.wait()
        program.process.send(signal.SIGKILL)
        while program.exit_code is None:
            assert select.select([watch], [], [], 60)[0]
            watch.take_events()
        assert (watch.history().suspects(), watch.history().crashes()) == ([program] if has_written else [], [])


#: It closes its output long after its program has ended.
LATE_FILTER = """awk 'BEGIN { getline <"up"; close("up") } END { system("sleep 0.2") }'"""


def piped(code, reader=LATE_FILTER):
    """Returns a pipe whose program starts once its reader has opened the FIFO `up`."""
    return f"{{ echo Warning >up; exec ./run /dev/null {code}; }} | {reader}"


@pytest.mark.parametrize(
    ("line", "is_crash"),
    [
        (f"{piped(3)} >ckpt/old", True),
        (f"{piped(3)} >ckpt/old & wait", True),
        (f"{piped(0)} >ckpt/old", False),
        (f"{piped(3)} >ckpt/old; {piped(0)} >ckpt/old", False),
    ],
    ids=["crash", "in the background", "success", "second try"],
)
def test_what_a_filter_writes_late_counts_as_its_programs(line, is_crash, tmp_path):
    assert bool(problem_after(line, tmp_path)) == is_crash


def test_a_filter_that_starts_after_the_first_sample_is_found():
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process,
        contextlib.closing(CrashWatch(os.getpid(), checkpoint_exit_code=85)) as watch,
    ):
        first, second = (Program(*process_roles.look_at([process.pid])) for _ in range(2))
        second.outputs, second.logs, second.own_outputs = {"log"}, {"log"}, {"log"}
        watch.add([first])
        watch.add([second])
        assert first.outputs == first.logs == first.own_outputs == {"log"}


@pytest.mark.parametrize(
    ("written", "later", "is_crash"),
    [
        ("old", "./run /dev/null 0 >ckpt/log", True),
        ("old", piped(0, "grep -v -f up >ckpt/log"), True),
        ("old", "rm ckpt/first; ./run /dev/null 0 >>ckpt/first", True),
        ("old", "mv ckpt/first earlier; ./run /dev/null 0 >ckpt/first", True),
        ("old", "./run /dev/null 0 >ckpt/old", False),
        ("old", "./run /dev/null 0 >ckpt/new; mv ckpt/new ckpt/state", False),
        ("old", "./run ckpt/a 0 >ckpt/log", False),
        ("plot", "./run /dev/null 0 >ckpt/old", False),
    ],
)
def test_the_log_of_a_later_step_does_not_excuse_an_overwritten_state(written, later, is_crash, tmp_path):
    assert bool(problem_after(f"./run ckpt/{written} 3 >ckpt/first; {later}", tmp_path)) == is_crash


def test_a_commit_covers_a_failed_step_whose_log_was_the_last_change(tmp_path):
    with watch_after("./run /dev/null 3 >>ckpt/log", tmp_path) as watch:
        assert watch.history().crashes()
        watch.accept_changes(is_requested=False)
        assert not watch.history().crashes()


@pytest.mark.parametrize("next_line", ["touch ckpt/failed", "rm ckpt/old", "mv ckpt/old ckpt/older"])
@pytest.mark.parametrize("file", ["/dev/null", "ckpt/half"])
def test_the_next_line_is_told_from_the_program_even_if_the_events_are_read_late(file, next_line, tmp_path):
    with watch_after(f"./run {file} 3 >ckpt/log; {next_line}", tmp_path) as watch:
        (crash,) = watch.history().crashes()
        assert crash.changed_paths - {"log"} == ({"half"} if file == "ckpt/half" else set())


@pytest.mark.parametrize(
    ("saved", "steps", "is_excused"),
    [
        ("new", "rm ckpt/old", True),
        ("new", "ln -s old ckpt/latest; ln -sfn new ckpt/latest; mv ckpt/old archive", True),
        ("new", "rm ckpt/old; ./run /dev/null 0 >ckpt/report", True),
        ("deep/state", "rm ckpt/old; mv ckpt/deep raw; mkdir ckpt/deep", False),
    ],
)
def test_a_step_that_only_logs_is_excused_if_the_last_save_is_in_place(saved, steps, is_excused, tmp_path):
    # The second program makes the watch read the events of the first.
    line = f"./run ckpt/{saved} 0; ./run /dev/null 0; {steps}; ./run /dev/null 3 >>ckpt/log"
    with watch_after(line, tmp_path) as watch:
        present = sizes_of(CheckpointDirectory(str(tmp_path), "ckpt").listing())
        (crash,) = watch.history().crashes()
        assert Aftermath(watch.history(), crash, {"old": 0}, present).has_only_logged() == is_excused


@pytest.mark.parametrize(
    ("name", "code", "is_excused"),
    [("rsync", 23, True), ("rsync", 11, False), ("tar", 1, True), ("tar", 2, True), ("cp", -9, False)],
)
def test_only_the_code_for_a_skipped_source_excuses_a_copy(name, code, is_excused, tmp_path):
    with watch_after(f"ln -s run {name}; ./{name} ckpt/new {code}", tmp_path) as watch:
        (crash,) = watch.history().crashes()
        assert (
            Aftermath(watch.history(), crash, {"old": 0}, {"old": 0, "new": 5}).has_only_skipped_files() == is_excused
        )


def test_a_sample_from_before_its_end_does_not_make_a_program_fail_twice():
    with (
        subprocess.Popen(["sh", "-c", "read line; exit 3"], stdin=subprocess.PIPE) as program,
        contextlib.closing(CrashWatch(os.getpid(), checkpoint_exit_code=85)) as watch,
    ):
        first, late = (Program(*process_roles.look_at([program.pid])) for _ in range(2))
        watch.add([first])
        program.stdin.close()
        os.waitid(os.P_PID, program.pid, os.WEXITED | os.WNOWAIT)  # Its script has not reaped it yet.
        watch.add([late])
        assert watch.history().late_failures() == [first]
