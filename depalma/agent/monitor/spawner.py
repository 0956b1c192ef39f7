"""Starts processes for the monitor, and keeps their output and scratch directories. Standard library only.

A slot has one pair of spool files and one scratch directory. They are made once and used by task after task as long as
they stay empty: most short tasks write nothing, and creating files would cost more than running them. A spool with
something in it is renamed to the output file of the task; a scratch directory with something in it goes to the agent.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import os
import resource
import signal
import socket
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NoReturn

from depalma.agent.monitor import (
    attempt_packages,
    fork_exec,
    mounts,
    output_limit,
    output_order,
    output_pipes,
    posix_spawn,
    process_tree,
    scratch_links,
    seal,
    stray_files,
    submit_directory,
    unsent_stdin,
)
from depalma.agent.monitor.cgroups import GROUPS, ControlGroups, TaskGroup
from depalma.agent.monitor.fork_exec import ChildMessages, Program, append_to, closed, leave_spare, told
from depalma.agent.monitor.image_changes import ImageChanges
from depalma.agent.monitor.image_roots import LAUNCH, ROOT_SUFFIX
from depalma.agent.monitor.kept_files import KeptFiles
from depalma.agent.monitor.lifeline import DEADLINE
from depalma.agent.monitor.messages import ExecRequest, SpawnRequest
from depalma.agent.monitor.mounts import MayHang
from depalma.agent.monitor.output_pipes import OutputPipe
from depalma.agent.monitor.process_tree import MARKER
from depalma.agent.monitor.program_resolver import ProgramRequest, ProgramResolver
from depalma.agent.monitor.task_limits import (
    LimitExceeded,
    LimitWatch,
    TaskLimits,
    shim,
    watched,
)
from depalma.agent.monitor.task_processes import TaskProcess

#: In place of a slot: the process is a fork server, neither a task nor a worker.
FORK_SERVER = -2
#: The same for the process around a user's sandbox (`sandbox.py`). The monitor in there looks after what runs there.
SANDBOX = -3
#: The same for a process that the monitor forks for itself. The agent does not hear of it.
HELPER = -4
NO_TASKS = (FORK_SERVER, SANDBOX, HELPER)
_helper_keys = itertools.count(-(1 << 50), -1)  # far from all keys of the agent
_REPORT_FD = b"DEPALMA_REPORT_FD"
_SETTLED_S = 0.5
_PEAK_ERROR_KIB = 1024  #: the kernel's counters of memory are not exact


def marker(key: int) -> str:
    """Returns the marker in the environment of process `key` of this monitor; no other monitor uses the same."""
    return f"{os.getpid()}:{key}"


SKIPPED_COMMAND = (
    "the image's entry point has ended without running the script or shell line; "
    "if stderr names no other cause, leave the entry point out with --entrypoint '', "
    "or give it plain arguments after -- (a single one with spaces or a shell's signs counts as a shell line); "
    "with sbatch and srun, drop --container-entrypoint"
)


class _OwnPeak:
    """The monitor's own peak memory. A child's `ru_maxrss` starts from that value, so a lower peak means nothing."""

    def __init__(self) -> None:
        self._kib = 0

    def above(self, peak_kib: int) -> int:
        """Returns the peak of a child if it is the child's own, else 0."""
        if peak_kib > self._kib:
            self._kib = sum(process_tree.status_numbers(os.getpid(), b"VmHWM")) + _PEAK_ERROR_KIB
        return peak_kib if peak_kib > self._kib else 0


_own_peak = _OwnPeak()


class SpawnedProcess:
    """A process that the monitor started, and what is known to belong to it."""

    __slots__ = (
        "awaited",
        "cause",
        "cut_files",
        "ended_alone",
        "ended_at",
        "exec_processes",
        "exec_task",
        "image_changes",
        "in_submit_dir",
        "is_saving",
        "keep_scratch",
        "keeping",
        "kept_files",
        "key",
        "kill_at",
        "leaf",
        "left_files",
        "left_running",
        "lifeline",
        "limit_watch",
        "lingers_since_s",
        "loss",
        "messages",
        "orphans",
        "output_paths",
        "pid",
        "pipes",
        "relay",
        "report_pipes",
        "scratch",
        "seal",
        "slot",
        "started_at",
        "status",
        "stuck",
        "unsent_stdin",
        "usage",
        "was_terminated",
        "wrote",
    )  # fmt: skip

    def __init__(self, key: int, slot: int, output_paths: tuple[str, str]) -> None:
        self.key = key
        self.slot = slot  #: -1: no spool and no scratch directory of its own
        self.scratch = ""  #: its scratch directory, if it has a slot
        self.seal: seal.Seal | None = None
        self.keep_scratch = ""  #: where its scratch directory goes; empty = to the trash
        self.output_paths = output_paths  #: where spooled output goes; empty = it went to a file of the user's choice
        self.pid = 0
        self.started_at = 0.0
        self.ended_at = 0.0
        self.status: int | None = None  #: wait status, once the main process is reaped
        self.orphans: set[int] = set()  #: descendants that have become children of the monitor
        self.kill_at: float | None = None  #: the end of its grace time (CLOCK_BOOTTIME), once it was told to end
        self.is_saving = False  #: it was warned of its eviction, and is not suspended any more
        self.limit_watch: LimitWatch | None = None  #: if it has limits
        self.cause: LimitExceeded | None = None  #: why the monitor killed it
        self.image_changes: ImageChanges | None = None  #: if it is a command in an image
        self.kept_files: KeptFiles | None = None  #: if it has `image_changes`
        self.keeping: Iterator[None] | None = None  #: the remaining steps that move its files out of its image
        self.loss = ""  #: see `ProcessExit`
        self.wrote = False  #: there is output of it
        self.left_files = self.in_submit_dir = False  #: see `ProcessExit`
        self.exec_processes: list[SpawnedProcess] = []  #: what users run inside it
        self.exec_task: int | None = None  #: the key of the task inside which a user runs it
        self.messages: ChildMessages | None = None  #: if the monitor forked: what it says until it is its program
        self.stuck = ""  #: where it hung in the kernel when it was killed
        self.usage: tuple[float, int] | None = None  #: see `ProcessExit`
        self.leaf: TaskGroup | None = None  #: its control group, once it has run for a while
        self.lifeline = -1  #: of a sandbox (`lifeline.py`) or a relay: they end when it is closed
        self.pipes: list[OutputPipe] = []  #: of its output, as far as the monitor copies it
        self.report_pipes: list[OutputPipe] = []  #: that of its reported lines, if it has one
        self.relay: SpawnedProcess | None = None  #: copies its output to files that may hang
        self.left_running: tuple[str, ...] = ()  #: see `ProcessExit`
        self.cut_files: tuple[str, ...] = ()  #: see `ProcessExit`
        self.lingers_since_s = 0.0  #: when its main process was found to have ended before others (CLOCK_BOOTTIME)
        self.ended_alone = False  #: no other process of it was there when its main one ended
        self.awaited: list[TaskProcess] = []  #: those that handle its warning or its SIGTERM
        self.was_terminated = False  #: see `ProcessExit`
        self.unsent_stdin = -1  #: the pipe that it has in place of its caller's stdin, if it has one

    def extend_lifeline(self, until_s: float) -> None:
        """Writes a new deadline into the pipe that keeps a sandbox alive. If that fails, the sandbox is made to end."""
        if self.lifeline >= 0 and self.slot == SANDBOX:
            try:
                os.write(self.lifeline, DEADLINE.pack(until_s))
            except OSError:  # it has ended, or has not read for hours
                self.cut_lifeline()

    def cut_lifeline(self) -> None:
        """Closes the pipe or socket whose end tells a sandbox to kill itself, or an output relay to finish."""
        if self.lifeline >= 0:
            os.close(self.lifeline)
            self.lifeline = -1

    def pids(self) -> list[int]:
        """Returns the ids of all processes of this tree, including orphans and zombies."""
        tops = [self.pid, *self.orphans]
        return [pid for top in tops for pid in (top, *(child for child, _ in process_tree.descendants(top)))]

    def settled_pids(self) -> list[int]:
        """Returns the process ids, without a worker's new children, which may be joining their own control group."""
        if self.slot >= 0:
            return self.pids()
        return [pid for pid in self.pids() if (now := process_tree.stat(pid)) and process_tree.age_s(now) > _SETTLED_S]

    def reap(self) -> int:
        """Reaps the main process, which has ended, and notes its usage. Returns its peak memory in bytes."""
        doing = self.messages.doing(self.pid) if self.messages is not None else ""
        _, self.status, usage = os.wait4(self.pid, 0)
        self.ended_at = self.ended_at or time.time()  # It may have waited for its filters since.
        if doing and os.WIFSIGNALED(self.status):
            self.stuck = f"it had not begun: {doing}"
        self.add_usage(usage)
        return usage.ru_maxrss * 1024

    def add_usage(self, usage: resource.struct_rusage) -> None:
        """Counts a reaped process of the tree, which includes the descendants that it has reaped itself."""
        cpu_s, peak_bytes = self.usage or (0.0, 0)
        cpu_s += usage.ru_utime + usage.ru_stime
        self.usage = cpu_s, max(peak_bytes, _own_peak.above(usage.ru_maxrss) * 1024)

    def start_failure(self) -> str:
        """Returns why a forked child failed to execute its program; empty if it did not fail or was not forked.

        Call it once, since it closes the child's messages.
        """
        messages, self.messages = self.messages, None
        if messages is None:
            return ""
        try:
            self.in_submit_dir |= messages.in_submit_dir
            return messages.failure()
        finally:
            messages.close()

    def check_limits(self) -> None:
        """Kills the process tree if it exceeds one of its limits, and notes the cause."""
        if self.limit_watch is None or self.cause is not None or self.status is not None:
            return
        self.cause = self.limit_watch.look(self.pids)
        if self.cause is not None:
            self.kill_at = 0.0  # again and again, until nothing is left
            self.limit_watch.group.kill()
            self.signal(signal.SIGKILL)

    def kill(self) -> None:
        """Kills all its processes at once; the monitor repeats that until none is left."""
        self.kill_at = 0.0
        self.signal(signal.SIGKILL)

    def is_in_grace(self, now: float) -> bool:
        """Returns whether a process that was warned or told to end still runs, and has time left."""
        has_time = self.kill_at is None or now < self.kill_at
        return has_time and self.slot >= 0 and any(process.is_alive() for process in self.awaited)

    def signal(self, number: int) -> None:
        """Signals each of its processes once: the process group, and those that have left the group."""
        others = [(pid, os.getpid()) for pid in self.orphans]
        others += [below for pid in self.orphans for below in process_tree.descendants(pid)]
        if self.status is None:
            others += process_tree.descendants(self.pid)
            with contextlib.suppress(PermissionError):  # `sudo` has made it another user's
                try:
                    os.killpg(self.pid, number)
                except ProcessLookupError:  # it has just been forked, and has no group of its own yet
                    os.kill(self.pid, number)
        for pid, parent in others:
            now = process_tree.stat(pid)
            if now is not None and (self.status is not None or now.pgrp != self.pid):
                process_tree.send(pid, parent, number)


class SlotDirectories:
    """Spools and scratch directories below the agent's directory."""

    def __init__(self, root: str, output_limit_bytes: int) -> None:
        self.output_limit_bytes = output_limit_bytes
        self.spool = f"{root}/spool"
        self.scratch = f"{root}/scratch"
        self.trash = f"{root}/trash"
        self._open: dict[int, list[int]] = {}
        self._scratch_ready: set[int] = set()  #: slots with an empty one
        self._packages_ready: set[int] = set()  #: slots with a place for packages
        self._trashed = 0
        for directory in (self.spool, self.scratch, self.trash):
            os.makedirs(directory, mode=0o700, exist_ok=True)

    def spools(self, slot: int) -> list[int]:
        """Returns the two open spool files of a slot, empty."""
        pair = self._open.get(slot)
        if pair is None:
            output_order.remove(f"{self.spool}/{slot}")
            pair = [self._new_spool(slot, "out")]
            try:
                pair.append(self._new_spool(slot, "err"))
            except OSError:
                os.close(pair[0])
                raise
            self._open[slot] = pair
        return pair

    def path_of(self, slot: int) -> str:
        """Returns the path of a slot's scratch directory."""
        return stray_files.scratch_in(f"{self.scratch}/{slot}")

    def _clear_parent(self, slot: int, *, keeps: bool = False) -> str:
        return stray_files.clear(f"{self.scratch}/{slot}", self.trash, keeps=keeps)

    def scratch_of(self, slot: int, inputs: str = "") -> str:
        """Returns a slot's scratch directory. It is empty, unless the directory `inputs` is renamed to become it."""
        path = self.path_of(slot)
        self._clear_parent(slot)  # of a monitor that was killed, or of files that could not be moved before
        if slot not in self._packages_ready:
            attempt_packages.renew(path, self.trash)
            self._packages_ready.add(slot)
        if slot not in self._scratch_ready:
            self._move_away(path)  # a monitor that was killed has left it, or it could not be moved before
        if inputs:
            os.rename(inputs, path)  # over the empty one, if there is one
            self._scratch_ready.add(slot)
        elif slot not in self._scratch_ready:
            os.makedirs(path, mode=0o700, exist_ok=True)
            self._scratch_ready.add(slot)
        return path

    def keep_image_files(self, process: SpawnedProcess, until_s: float) -> bool:
        """Moves an ended command's files out of its image until a monotonic time. Returns whether all are out."""
        if process.kept_files is None:
            return True
        process.keeping = process.keeping or process.kept_files.keep()
        return all(time.monotonic() < until_s for _ in process.keeping)

    def leave_image(self, process: SpawnedProcess) -> str:
        """Saves the files that a command has written into its image.

        It fails a command that its entry point has not run, or whose files have no place. Returns that error, if any.
        """
        changes, kept_files = process.image_changes, process.kept_files
        if changes is None or kept_files is None:
            return ""
        self.keep_image_files(process, until_s=math.inf)  # Steps are left only when all tasks have been killed.
        if process.status is None or not os.WIFEXITED(process.status):
            return ""
        if changes.has_skipped_command():
            process.status = process.status or 126 << 8
            return SKIPPED_COMMAND
        if problem := kept_files.problem():
            process.status = 1 << 8  # Any other code may be the one that asks to run again.
        elif process.status and (hint := changes.hint()):
            output_pipes.add_to_stderr(os.fsencode(f"depalma: {hint}\n"), process.pipes)
        return problem

    def finish(self, process: SpawnedProcess) -> str:
        """Clears an ended command's slot for the next one: moves its spooled output and its scratch files away.

        Returns an error message if that failed, and otherwise an empty string. A process without a slot is ignored.
        """
        try:
            if process.slot >= 0:
                self._finish(process)
        except OSError as error:
            return f"output could not be kept: {error.strerror}: {error.filename}"
        return ""

    def _finish(self, process: SpawnedProcess) -> None:
        """Saves a slot's spooled output, and renews its scratch and package directories even if that fails.

        It notes on the process whether there were output and files. Errors: OSError.
        """
        slot, path = process.slot, self.path_of(process.slot)
        pair = self._open.get(slot)
        try:
            if pair is not None:
                sizes_bytes = [os.fstat(fd).st_size for fd in pair]
                process.wrote = any(sizes_bytes)
                if process.wrote:
                    # First of all: whatever fails below, the next task gets new files.
                    del self._open[slot]
                    self._keep(slot, pair, sizes_bytes, process.output_paths)
        finally:
            if attempt_packages.is_used(path):
                attempt_packages.renew(path, self.trash)
            process.loss = self._clear_parent(slot, keeps=True)
            self._renew_scratch(slot, path, process.keep_scratch)
            process.left_files = slot not in self._scratch_ready
            if process.image_changes is not None:
                self._move_away(path + ROOT_SUFFIX)
            if process.seal is not None:
                seal.empty_places(path, self.trash)

    def _keep(self, slot: int, pair: list[int], sizes_bytes: list[int], output_paths: tuple[str, str]) -> None:
        """Renames a slot's non-empty spools to the task's output files, shortened to the limit, and closes them."""
        try:
            for name, size_bytes, path in zip(("out", "err"), sizes_bytes, output_paths, strict=True):
                if size_bytes > self.output_limit_bytes:
                    output_limit.shorten(f"{self.spool}/{slot}.{name}", self.output_limit_bytes)
                if size_bytes and path:
                    _rename(f"{self.spool}/{slot}.{name}", path)
            if all(sizes_bytes) and all(output_paths):
                output_order.move(f"{self.spool}/{slot}", output_paths[0].removesuffix(".out"))
        finally:
            for fd in pair:
                os.close(fd)

    def _new_spool(self, slot: int, name: str) -> int:
        path = f"{self.spool}/{slot}.{name}"
        # A new inode: whoever still has the old one open cannot write into the next task's output.
        if os.path.exists(path):
            os.unlink(path)
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        leave_spare(fd, path)
        return fd

    def _renew_scratch(self, slot: int, path: str, keep: str) -> None:
        """Moves a slot's scratch directory to `keep`, or to the trash, unless it is empty and can be reused."""
        if slot in self._scratch_ready:
            self._scratch_ready.discard(slot)  # If the move fails, `scratch_of` tries again before the next task.
            if not self._move_away(path, keep):
                self._scratch_ready.add(slot)

    def _move_away(self, path: str, keep: str = "") -> bool:
        """Moves what is at a path away, unless it is an empty directory. Returns whether nothing is there any more."""
        try:
            if not os.path.islink(path) and not mounts.begins_at(path) and not os.listdir(path):
                return False
        except FileNotFoundError:
            return True
        except (NotADirectoryError, PermissionError):
            pass  # the task put something else in its place, or took the permissions away
        self._trashed += 1
        target = keep or f"{self.trash}/{os.getpid()}.{self._trashed}"
        try:
            os.rename(path, target)
        except PermissionError:
            os.chmod(path, 0o700)  # a directory that must not be written cannot be moved either
            os.rename(path, target)
        return True


class Spawner:
    """Starts processes with `posix_spawn`, which is fast and runs none of our code in the child. What may hang before
    it has become its program is started by a fork of the monitor instead (`fork_exec.py`)."""

    def __init__(self, slots: SlotDirectories, groups: ControlGroups, is_crowded: Callable[[], bool]) -> None:
        self._is_crowded = is_crowded
        self.slots = slots
        self.groups = groups
        self.resolver = ProgramResolver()
        self.output = output_pipes.OutputCopier()
        self.environments: dict[int, dict[bytes, bytes]] = {}
        self.defaults: dict[bytes, bytes] = {}  #: variables of every process whose environment lacks them
        self._null = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)

    def spawn(self, process: SpawnedProcess, request: SpawnRequest, fd: int, until_s: float) -> None:
        """Starts what is asked for, in a session of its own; `until_s`: the end of the lease. Errors: SpawnError."""
        slot, cwd = request.slot, request.cwd
        if slot >= 0:
            process.scratch = self.slots.path_of(slot)
        process.keep_scratch = request.keep_scratch
        if slot >= 0 and LAUNCH.encode() in request.variables:
            process.image_changes = ImageChanges(process.scratch)
            process.kept_files = KeptFiles(process.image_changes, _below_scratch(request, b"DEPALMA_CHECKPOINT"))
        environment = self._environment(request)
        if slot < 0:
            environment[GROUPS.encode()] = self.groups.shared().encode()
        opened: list[int] = []
        with told(), closed(opened):
            scratch = self.slots.scratch_of(slot, request.inputs) if slot >= 0 else ""
            stdin = self._stdin(process, request.stdin, opened)
            streams = (stdin, *self._outputs(slot, *request.outputs), *((fd,) if fd >= 0 else ()))
            if request.report_file:
                process.report_pipes.append(self.output.report_pipe(request.report_file))
                environment[_REPORT_FD] = b"%d" % len(streams)
                streams = (*streams, process.report_pipes[0].writer)
            if slot == SANDBOX:  # `sudo` passes on the standard streams only
                stdin, process.lifeline = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
                opened.append(stdin)
                process.extend_lifeline(until_s)
                streams = (stdin, fd, streams[2])
            limited = None
            if request.limits:
                limited = partial(self._under_limits, process, TaskLimits(*request.limits))
            program = ProgramRequest(request.argv, environment, cwd or scratch, bool(cwd), streams, "", limited)
            with submit_directory.callers_umask(environment):
                self._begin(process, program, opened, pipes=not request.has_descriptor)
            if len(process.pipes) == 2 and all(process.output_paths):  # Both streams go to the slot's spools.
                process.pipes[1].stderr_of = f"{self.slots.spool}/{slot}"

    def spawn_in_task(
        self,
        process: SpawnedProcess,
        request: ExecRequest,
        fds: list[int],
        limited: Callable[[list[bytes]], list[bytes]] | None,
    ) -> None:
        """Starts what a user runs inside a task, on its terminal, or with three descriptors as standard input, output
        and error. `limited` puts a command line under the limits of the task. Errors: SpawnError."""
        argv, environment, cwd, terminal = request.argv, self._environment(request), request.cwd, request.terminal
        under_limits = None if limited is None else lambda argv, _: limited(argv)
        opened: list[int] = []
        with told(), closed(opened):
            program = ProgramRequest(argv, environment, cwd, True, tuple(fds), terminal, under_limits)
            with submit_directory.callers_umask(environment):
                self._begin(process, program, opened, pipes=False)

    def _environment(self, request: SpawnRequest | ExecRequest) -> dict[bytes, bytes]:
        """Returns the variables of a new process, with the marker by which the monitor recognizes its orphans."""
        known = self.environments.get(request.environment, {})
        whole = {**self.defaults, **known, **request.variables, MARKER.encode(): marker(request.key).encode()}
        whole.update(attempt_packages.variables(whole))
        scratch_links.use_stable_checkpoint(whole)
        return whole

    def _begin(self, process: SpawnedProcess, request: ProgramRequest, opened: list[int], *, pipes: bool) -> None:
        """Starts a process by `posix_spawn`, or by a fork if that might hang or take long.

        With `pipes`, the process writes to pipes and not to its output files themselves (`output_pipes.py`).
        """
        if text := request.environment.pop(seal.SEAL.encode(), b""):
            process.seal = seal.Seal.decode(text)
            if process.exec_task is None:  # What a user runs inside a task shares these with it.
                seal.empty_places(process.seal.scratch, self.slots.trash)
        # `posix_spawn` cannot apply a seal. And it waits until the child has had a processor, which a lease cannot.
        if process.seal is not None or self._is_crowded() or not posix_spawn.IS_USABLE:
            self._fork(process, request, opened, pipes=pipes)
            return
        try:
            if submit_directory.SUBMIT_DIR_ID in request.environment:
                request, process.in_submit_dir = self._with_directory(request, None)
            program = self.resolver.resolve(request, opened, None)
            if pipes:
                self.output.insert_pipes(program.descriptors, process.pipes)
            process.started_at = time.time()
            process.pid = self._posix_spawn(program, request.terminal)
        except MayHang:
            self.output.finish(process.pipes)
            self._fork(process, request, opened, pipes=pipes)

    def _fork(self, process: SpawnedProcess, request: ProgramRequest, opened: list[int], *, pipes: bool) -> None:
        """Starts a process by a fork, which itself touches the paths that may hang.

        Output files on such paths are written by a relay process, so that the monitor never blocks on them.
        """
        streams = tuple(self._open_if_local(stream, request.cwd, opened) for stream in request.streams)
        request = request._replace(streams=streams)
        if request.limited is not None:  # the monitor itself has to make the control groups and watch the limits
            prefix = request.limited([], [stream for stream in streams[1:3] if isinstance(stream, int)])
            request = request._replace(limited=lambda argv, _: [*prefix, *argv])
        descriptors = [stream if isinstance(stream, int) else -1 for stream in streams]
        if pipes:
            self.output.insert_pipes(descriptors, process.pipes)
            if -1 in descriptors:
                near, far = (end.detach() for end in socket.socketpair(type=socket.SOCK_SEQPACKET))
                opened += near, far
                process.relay = fork_helper(output_pipes.relay, [far])
                process.relay.lifeline = os.dup(near)
                descriptors.append(near)
        given = [fd for fd in descriptors if fd >= 0]
        process.started_at = time.time()
        process.pid, process.messages = fork_exec.fork(partial(self._resolve_in_child, request, process.seal), given)

    def _with_directory(self, request: ProgramRequest, messages: ChildMessages | None) -> tuple[ProgramRequest, bool]:
        """Chooses between submit and scratch directory.

        Returns the request, and whether the former won. Errors: MayHang.
        """
        cwd, environment = submit_directory.choose(request.environment, request.cwd, self.resolver.mounts, messages)
        return request._replace(cwd=cwd, environment=environment), cwd != request.cwd

    def _open_if_local(self, stream: int | str, cwd: str, opened: list[int]) -> int | str:
        """Opens a file if that cannot hang, so that the monitor can see how large it gets; else returns its name."""
        if isinstance(stream, str):
            try:
                self.resolver.mounts.check(os.path.join(cwd or "/", stream))
            except MayHang:
                return stream
            return append_to(os.path.join(cwd or "/", stream), opened)
        return stream

    def _resolve_in_child(
        self, request: ProgramRequest, sealed: seal.Seal | None, messages: ChildMessages, given: list[int]
    ) -> Program:
        """Resolves the program in the process that is to become it, with its descriptors. Errors: SpawnError."""
        self.resolver.mounts.trust()
        if submit_directory.SUBMIT_DIR_ID in request.environment:
            request, messages.in_submit_dir = self._with_directory(request, messages)
        numbers = iter(given)
        streams = tuple(next(numbers) if isinstance(stream, int) else stream for stream in request.streams)
        with told():
            program = self.resolver.resolve(request._replace(streams=streams), [], messages)
            relay_socket = next(numbers, None)
            if relay_socket is not None:
                output_pipes.hand_to_relay(program.descriptors, relay_socket)
            if sealed is not None:
                messages.say("opening the paths that it may read")
                program.environment.update(seal.enter(sealed))
            return program

    def _under_limits(
        self, process: SpawnedProcess, limits: TaskLimits, argv: list[bytes], files: list[int]
    ) -> list[bytes]:
        """Returns the command line that runs `argv` under limits, and watches them; `files`: where it writes."""
        watch = process.limit_watch = self._watch_limits(process, limits, files)
        if process.slot < 0:  # The kernel would add up the CPU time of all calls of a worker.
            limits = limits._replace(cpu_s=0.0)
        return shim(limits, watch.group, argv)

    def _watch_limits(self, process: SpawnedProcess, limits: TaskLimits, files: list[int]) -> LimitWatch:
        """Makes the control groups and the watch for a task's limits. Only new output in `files` counts."""
        outputs = [(f"/proc/self/fd/{fd}", os.fstat(fd).st_size) for fd in files]
        named = [(os.readlink(path), size_bytes) for path, size_bytes in outputs]
        # A worker's directory is named like its spool files, such as `w3.out`.
        scratch = process.scratch or stray_files.scratch_in(
            f"{self.slots.scratch}/{os.path.basename(named[0][0]).partition('.')[0]}"
        )
        return watched(self.groups, str(process.key), limits, scratch, list(dict(named).items()))

    def _stdin(self, process: SpawnedProcess, given: bytes | str | None, opened: list[int]) -> int:
        """Returns the descriptor of the standard input: of bytes, of a file, of nothing, or one that shows a read."""
        if given is None:
            process.unsent_stdin = unsent_stdin.open_pipe()
            return process.unsent_stdin
        if not given:
            return self._null
        if isinstance(given, str):
            opened.append(os.open(given, os.O_RDONLY | os.O_CLOEXEC))
        else:
            opened.append(fork_exec.memory_file(b"stdin"))
            os.write(opened[-1], given)
            os.lseek(opened[-1], 0, os.SEEK_SET)
        return opened[-1]

    def _outputs(self, slot: int, out: str, err: str) -> list[int | str]:
        """Returns where standard output and error go: what starts with `>` is a file of the user's."""
        spools = self.slots.spools(slot) if slot >= 0 else [self._null, self._null]
        return [out[1:] if out[:1] == ">" else spools[0], err[1:] if err[:1] == ">" else spools[1]]

    def _posix_spawn(self, program: Program, terminal: str) -> int:
        try:
            return posix_spawn.start(program, terminal)
        except OSError as error:
            self.resolver.forget()
            raise fork_exec.not_started(program.argv[0], error) from error


def fork_helper(work: Callable[[ChildMessages, list[int]], NoReturn], descriptors: list[int]) -> SpawnedProcess:
    """Forks the monitor for work that may hang. `work` gets the new numbers of the descriptors. Errors: OSError."""
    helper = SpawnedProcess(next(_helper_keys), HELPER, ("", ""))
    helper.pid, messages = fork_exec.fork(work, descriptors)
    messages.close()
    return helper


def _rename(source: str, target: str) -> None:
    try:
        os.rename(source, target)
    except FileNotFoundError:
        Path(target).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        os.rename(source, target)


def _below_scratch(request: SpawnRequest, variable: bytes) -> str:
    """Returns the path in a variable of a command relative to its scratch directory; empty if it is not set."""
    path = request.variables.get(variable, b"")
    return os.fsdecode(path and path.removeprefix(request.variables[b"DEPALMA_SCRATCH"] + b"/"))
