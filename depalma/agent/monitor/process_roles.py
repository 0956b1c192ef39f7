"""Says what part each process of a task plays when the task gets a signal. Standard library only.

The program that saves is seldom the task's main process. In `sh -c 'uv run train.py | tee log'` it stands below a
script and a launcher, and beside a reader of its output.
"""

from __future__ import annotations

import enum
import os
import re
import signal
from collections.abc import Container, Iterable, Iterator
from itertools import takewhile

from depalma.agent.monitor import process_tree, shell_traps

#: Programs that start another one and end when that one has ended. Given a signal, they would pass it on, so that it
#: arrives twice, or cut the grace time short: torchrun kills its workers after 30 s. The kernel cannot tell them from
#: a training that has child processes, so they are known by name. docs/reference/checkpoints.md lists them.
_LAUNCHERS = frozenset(
    [
        "uv", "pixi", "pdm", "conda", "mamba", "micromamba", "time", "timeout", "flock", "srun",
        "torchrun", "torch.distributed.run", "torch.distributed.launch", "accelerate", "tini", "dumb-init",
        "deepspeed", "deepspeed.launcher.launch", "fabric",
    ]
)  # fmt: skip
#: These run commands as a script does. Unlike a launcher, they go on with the next one, and so must get SIGTERM.
_RUNNERS = frozenset(["make", "gmake", "xargs"])
#: These catch USR1 or USR2 to print statistics, to run more commands at once, or to talk among themselves.
_OWN_USE_OF_USER_SIGNALS = _RUNNERS | {"dd", "rsync"}
#: These end soon after their input, and what they write is unreadable before that.
_COMPRESSORS = frozenset(["gzip", "pigz", "bgzip", "bzip2", "pbzip2", "lbzip2", "xz", "zstd", "lz4"])
#: The name that PyTorch gives the workers of a DataLoader. If one of them dies, an exception is raised in the training
#: wherever that is, even in the middle of a save.
DATA_WORKER_NAME = "pt_data_worker"
#: PyTorch's `torch_shm_manager`, without which a training aborts. It outlives the worker that has started it.
_MEMORY_MANAGER_NAME = "torch_shm_manag"
_STDIN, _STDOUT, _STDERR = 0, 1, 2
#: A shell exits with the first plus the number of the signal that has killed its child. `conda run`, like many
#: programs in Python, exits with the negative number, which arrives as the second minus the signal's.
_SHELL_SIGNAL_BASE, _EXIT_CODES = 128, 256
#: Below these, a negative exit code is more often the program's own, as in `exit(-1)`.
_PASSED_SIGNALS = range(signal.SIGQUIT, signal.SIGSYS + 1)


class Role(enum.Enum):
    """The part of a process. Without a saver, all processes of a task have the role OTHER."""

    SAVER = enum.auto()  #: It handles the signal, so it may save when the signal arrives.
    SCRIPT = enum.auto()  #: It is a shell above a saver.
    LAUNCHER = enum.auto()  #: It is one of `_LAUNCHERS` above a saver.
    READER = enum.auto()  #: It reads the output of a saver, whose next `print` would fail without it.
    DATA_WORKER = enum.auto()  #: It loads or shares data for a saver.
    OTHER = enum.auto()


class TaskProcess:
    """A process of a task, as it was just before a signal. Two looks at the same process compare equal."""

    def __init__(self, pid: int, stat: process_tree.ProcessStat) -> None:
        self.pid = pid
        self.stat = stat
        self.name = "".join(filter(str.isprintable, process_tree.name(pid)))
        self.executable = _executable(pid, stat)
        self.is_shell = self.executable in shell_traps.SHELLS  # `name` may be that of its script
        self.is_compressor = self.name in _COMPRESSORS
        self.dies_of_sigterm = self.is_compressor or self.name == "sort"  #: It catches SIGTERM only to clean up.
        self.catches_signal = False
        self.handles_signal = False  #: it catches the signal and, if it is a shell, has a trap for it
        self.has_own_use = False  #: it catches the signal, but not as a warning
        self.is_trap_guessed = False
        self.parent: TaskProcess | None = None
        self.role = Role.OTHER

    def __eq__(self, other: object) -> bool:
        """Returns whether both are the same process."""
        return isinstance(other, TaskProcess) and (self.pid, self.stat.start) == (other.pid, other.stat.start)

    def __hash__(self) -> int:
        return self.pid

    def send(self, number: int) -> None:
        """Signals the process, unless it is gone or its id has been reused."""
        process_tree.send_same(self.pid, self.stat.start, number)

    def wait_status(self, pidfd: int | None) -> int | None:
        """Returns the wait status of the process if it is a zombie or its pidfd has the status; otherwise None."""
        status = process_tree.wait_status_of_zombie(self.pid, self.stat.start)
        return process_tree.wait_status_of(pidfd) if status is None and pidfd is not None else status

    def ancestors(self) -> Iterator[TaskProcess]:
        """Yields the processes above this one, its parent first."""
        above = self.parent
        while above is not None:
            yield above
            above = above.parent

    def command_line(self) -> list[str]:
        """Returns its words; none while it waits for a file server, since reading them might then hang."""
        return [] if self.stat.state == "D" else os.fsdecode(process_tree.read(f"/proc/{self.pid}/cmdline")).split("\0")

    def python_program(self) -> str:
        """Returns the name of the script or module that it runs; empty if it is no Python, or has neither."""
        # In an image, Depalma's own tools run as `LOADER --library-path DIRECTORIES PYTHON …` (agent/images/tools.py).
        is_loader = self.executable.startswith(("ld-", "ld.so", "ld64."))
        if not (is_loader or self.executable.startswith("python")):
            return ""
        words = self.command_line()
        arguments = takewhile(lambda word: word != "-c", words[4:] if is_loader else words[1:])
        names = (os.path.basename(word) for word in arguments if not word.startswith("-"))
        return next((name for name in names if name != "steps.pyz"), "")  # Our srun is `steps.pyz srun`.

    def input_pipe(self) -> str:
        """Returns the name of the pipe that is its standard input; empty if that is no pipe."""
        source = process_tree.link(self.pid, f"fd/{_STDIN}")
        return source if source.startswith("pipe:") else ""

    def output_pipes(self) -> set[str]:
        """Returns the names of all pipes that it has open for writing."""
        try:
            return set(process_tree.open_for_writing(self.pid, "pipe:").values())
        except OSError:  # It has ended, or belongs to another account.
            return set()

    def reads_argument(self) -> bool:
        """Returns whether it reads a file that its command line names, as `gzip -c file` does."""
        try:
            names = {os.path.basename(path) for path in process_tree.open_for_reading(self.pid).values()}
        except OSError:  # It has ended, or belongs to another account.
            return False
        return any(os.path.basename(word) in names for word in self.command_line()[1:] if word)

    def is_alive(self) -> bool:
        """Returns whether the process can still do anything."""
        now = process_tree.stat(self.pid)
        return now is not None and now.start == self.stat.start and not process_tree.is_stuck(self.pid)


def look_at(pids: Iterable[int]) -> list[TaskProcess]:
    """Returns the living processes of a task, without roles. `pids` has parents before their children."""
    by_pid: dict[int, TaskProcess] = {}
    for pid in pids:
        stat = process_tree.stat(pid)
        if stat is not None and not process_tree.is_stuck(pid):
            process = by_pid[pid] = TaskProcess(pid, stat)
            process.parent = by_pid.get(stat.ppid)
    return list(by_pid.values())


def survey(pids: Iterable[int], number: int, *, ends_scripts: bool = False) -> list[TaskProcess]:
    """Returns the living processes of a task with their roles for a signal.

    `ends_scripts`: scripts without a trap for the signal get it too, and may save in their exit traps.
    """
    processes = look_at(pids)
    for process in processes:
        process.handles_signal = process.catches_signal = process_tree.handles(process.pid, number)
        if number in (signal.SIGUSR1, signal.SIGUSR2) and process.executable in _OWN_USE_OF_USER_SIGNALS:
            process.handles_signal, process.has_own_use = False, process.catches_signal
        if process.is_shell and process.catches_signal:
            process.handles_signal, process.is_trap_guessed = shell_traps.find(process.pid, process.executable, number)
    reacting = {one for one in processes if one.handles_signal or (ends_scripts and _may_run_exit_trap(one, number))}
    # These need no reader, and a compressor may be one itself.
    dying = {one for one in processes if one.dies_of_sigterm and number == signal.SIGTERM}
    reacting -= {one for one in dying if one.is_compressor and one.input_pipe()}
    fed = _compressors_fed_by(filter(_may_save, reacting - dying), processes) if number == signal.SIGTERM else []
    reacting -= {one for one in fed if not one.handles_signal}  # An exit trap makes no saver of a compressor's shell.
    _mark_savers_and_wrappers(processes, reacting)
    writers = [one for one in processes if one.role in (Role.SAVER, Role.LAUNCHER) and one not in dying]
    if ends_scripts:  # A trap that prints would die of SIGPIPE without its reader.
        writers += [process for process in reacting if process.role is Role.SCRIPT]
    others = [process for process in processes if process.role is Role.OTHER]
    fed = [one for one in fed if one.role is Role.OTHER]
    for reader in (*fed, *readers_of(writers + fed, others)):
        reader.role = Role.READER
    for process in processes:
        served = {DATA_WORKER_NAME: process.ancestors(), _MEMORY_MANAGER_NAME: processes}.get(process.name, ())
        if any(one.role is Role.SAVER for one in served):
            process.role = Role.DATA_WORKER
    return processes


def survey_poller(pids: Iterable[int], inner_pid: int) -> list[TaskProcess]:
    """Returns the roles for a warning that a process learns by polling `should_stop()`, without a signal.

    `inner_pid` is the poller's id in its own namespace. The saver is the program that a script has started and that the
    poller belongs to. Only that program and the scripts and launchers above it are returned.
    """
    processes = look_at(pids)
    for poller in processes:
        if process_tree.namespace_pids(poller.pid)[-1:] == [inner_pid]:
            programs = (one for one in (poller, *poller.ancestors()) if one.executable not in _RUNNERS)
            _mark_savers_and_wrappers(processes, {one for one in programs if is_run_by_script(one, _RUNNERS)})
    return [process for process in processes if process.role is not Role.OTHER]


def is_run_by_script(process: TaskProcess, skipped: Container[str] = ()) -> bool:
    """Returns whether a process is a program below a script, with no program above it but launchers and `skipped`."""
    above = [one for one in process.ancestors() if one.executable not in skipped]
    has_script = not process.is_shell and any(one.is_shell for one in above)
    return has_script and all(one.is_shell or is_launcher(one) for one in above)


def _mark_savers_and_wrappers(processes: list[TaskProcess], reacting: set[TaskProcess]) -> None:
    """Makes savers of the processes that react to the signal, and scripts and launchers of the wrappers above them.

    Children are visited before parents, so a shell with a trap is a saver only if there is none below it.
    """
    above_saver: set[TaskProcess] = set()
    for process in reversed(processes):
        if process in above_saver and process.is_shell:
            process.role = Role.SCRIPT
        elif process in above_saver and is_launcher(process):
            process.role = Role.LAUNCHER
        elif process in reacting and _may_save(process):
            process.role = Role.SAVER
            above_saver.update(process.ancestors())


def _may_run_exit_trap(process: TaskProcess, number: int) -> bool:
    """Returns whether a shell may run an exit trap on a signal. A subshell may catch the signal only to die of it."""
    is_catching_shell = process.is_shell and process.catches_signal
    return is_catching_shell and shell_traps.may_run_exit_trap(process.pid, process.executable, number)


def _may_save(process: TaskProcess) -> bool:
    return process.name != DATA_WORKER_NAME and not is_launcher(process)


def readers_of(writers: list[TaskProcess], candidates: list[TaskProcess]) -> list[TaskProcess]:
    """Returns the candidates that get the output of the writers through one pipe or several."""
    by_input: dict[str, list[TaskProcess]] = {}
    for process in candidates:
        if source := process.input_pipe():
            by_input.setdefault(source, []).append(process)
    readers, pending = [], list(writers)
    while pending and by_input:
        writer = pending.pop()
        for fd in (_STDOUT, _STDERR):
            found = by_input.pop(process_tree.link(writer.pid, f"fd/{fd}"), [])
            readers += found
            pending += found  # The pipeline may go on.
    return readers


def _compressors_fed_by(writers: Iterable[TaskProcess], candidates: list[TaskProcess]) -> list[TaskProcess]:
    """Returns the compressors that read any pipe of the writers, and the shells around them, which have that pipe too.

    Another program at such a pipe might never end without the signal.
    """
    pipes = {one.input_pipe() for one in candidates if one.is_compressor and not one.reads_argument()}
    if pipes:
        pipes &= {pipe for writer in writers for pipe in writer.output_pipes()}
    return [one for one in candidates if one.input_pipe() in pipes]


def signal_behind(code: int, *, may_be_launcher: bool = True) -> int:
    """Returns the signal that has killed a process or, by its exit code, its child; 0 for none."""
    if may_be_launcher and _EXIT_CODES - code in _PASSED_SIGNALS:
        return _EXIT_CODES - code
    return -code if code < 0 else max(code - _SHELL_SIGNAL_BASE, 0)


def is_launcher(process: TaskProcess) -> bool:
    """Returns whether a process is one of the known programs that only start another one."""
    return process.name in _LAUNCHERS or process.python_program() in _LAUNCHERS


def is_step_daemon(process: TaskProcess) -> bool:
    """Returns whether a process is Depalma's own daemon in a Slurm job with several nodes."""
    return process.python_program() == "stepd"


def requeuers(process: TaskProcess, mark: str) -> dict[TaskProcess, bool]:
    """Returns Depalma's own `scontrol requeue` and the processes that wait for it; nothing for any other process.

    Each comes with whether it is writing to the checkpoint: it may have asked from a signal handler, within a save.
    `mark` is the checkpoint's `directory_mark`, or empty if there is none.
    """
    if process.python_program() not in ("depalma.ctl", "depalmactl"):
        return {}
    if not {b"scontrol", b"requeue"} <= set(process_tree.read(f"/proc/{process.pid}/cmdline").split(b"\0")):
        return {}
    return {one: not mark or process_tree.may_write_in(one.pid, mark) for one in (process, *process.ancestors())}


def _executable(pid: int, stat: process_tree.ProcessStat) -> str:
    """Returns the name of the file that a process runs, without an ending as in `zsh-5.9` or `bash-static`."""
    path = process_tree.link(pid, "exe")
    if not path and stat.state != "D":  # Of another account's process, only the command line can be read.
        path = os.fsdecode(process_tree.read(f"/proc/{pid}/cmdline")).partition("\0")[0]
    return re.sub(r"-(static|[0-9.]+)$", "", os.path.basename(path))
