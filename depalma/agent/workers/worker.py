"""The process that runs Python functions, task after task, for one key (`core/worker_key.py`).

Started by file name as `worker.py DIRECTORY NUMBER CODE_DIR OUTPUT_LIMIT_BYTES RESULT_LIMIT_BYTES`, with its socket to
the agent as descriptor 3. One message is one task, with its job if that is new here, and the next one is read only
after the answer to the one before. So what the agent can take back from the socket has not started, and of the messages
that were read all but the last are answered: a crash costs exactly one task. A worker that cannot clean up after a task
(`baseline.py`) answers and ends.

It imports little, because each worker pays for that; cloudpickle only when a value needs it.
"""

from __future__ import annotations

import faulthandler
import gc
import hashlib
import itertools
import marshal
import os
import pickle
import socket
import struct
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from time import process_time, sleep, time  # by name: a task may patch the module
from typing import TYPE_CHECKING, Any, NamedTuple

if (package_root := os.path.abspath(f"{__file__}/../../../..")) not in sys.path:  # started by file name
    sys.path.append(package_root)

from depalma.agent.workers.baseline import Baseline
from depalma.agent.workers.environment import Environment
from depalma.agent.workers.library_globals import LibraryGlobals
from depalma.agent.workers.object_snapshot import ObjectSnapshot
from depalma.agent.workers.process_settings import watch_setters
from depalma.agent.workers.random_state import reseed_after_fork
from depalma.agent.workers.usage import UsageMeter
from depalma.model.function_names import find
from depalma.shipping import loaded_functions, loading, results, script_classes

if TYPE_CHECKING:
    from depalma.agent.workers.isolated_task import IsolatedTasks

_MESSAGE_BYTES = 262_144
_INLINE_BYTES = 4096  # = model.INLINE_LIMIT_BYTES, which would cost an import of msgspec
_ERROR_BYTES = 65_536
_MODULES = 2000  #: told to the agent at once
_MEASURED_S = 0.01  #: what shorter tasks use is not worth the time to find it out
_JOBS = 256  # many more than the agent counts on, see worker_handle.py
_STREAM_NAMES = {1: "out", 2: "err"}
_ITEM = struct.Struct("<2Q")
#: With this variable set, tasks find a worker as earlier ones have left it.
_KEEP_STATE = "DEPALMA_KEEP_STATE"


class WorkerTask(NamedTuple):
    """A task, as the agent sends it."""

    job: int
    task: int
    attempt: int
    fence: int
    argument: bytes | None
    path: str  #: the file with the argument, if it is large
    item: int  #: its place in that file; -1 = all of it
    inputs: str  #: a directory that becomes the scratch directory
    keep_scratch: str  #: where the scratch directory goes at the end; empty = to the trash
    gpus: str  #: as CUDA_VISIBLE_DEVICES names them
    variables: dict[str, str]
    job_key: int  #: of the `WorkerJob`


class WorkerJob:
    """What the tasks of a job share in this worker."""

    def __init__(self, shared: tuple[Any, ...], rest: tuple[Any, ...]) -> None:
        self.key, self.reference, self.pickled, self.path, self.environment, self.cwd, self.limits = shared
        self.user_code, self.unforkable, self.of_user, self.has_one_task = rest
        self.is_cleaned_up = not self.limits and not self.environment.get(_KEEP_STATE)
        self._function: Callable[..., Any] | None = None

    def function(self) -> Callable[..., Any]:
        """Returns the job's function. Errors: whatever its module raises."""
        if self.reference:
            if self._function is None:
                self._function = find(self.reference)
            return self._function
        if not (self.pickled or self.path):
            raise RuntimeError("neither the job nor the task's argument names a function")
        if self.has_one_task and self.is_cleaned_up:
            return loaded_functions.load(self.pickled or self.path)
        return loaded_functions.function_of(self.pickled or self.path, self.key)


class Worker:
    """One worker process."""

    def __init__(
        self,
        sock: socket.socket,
        root: str,
        number: str,
        output_limit_bytes: int,
        result_limit_bytes: int,
        libraries: LibraryGlobals,
    ) -> None:
        self.sock = sock
        self.result_limit_bytes = result_limit_bytes
        self.root = root
        self.output_limit_bytes = output_limit_bytes
        self.spool = f"{root}/spool/w{number}"
        self.scratch = f"{root}/scratch/w{number}"
        self.jobs: dict[int, WorkerJob] = {}
        self.pid = os.getpid()
        self._code_dir = sys.path[0]
        self._entered: WorkerJob | None = None
        self._libraries = libraries
        self._baseline: Baseline | None = None
        self._usage = UsageMeter()
        self._streams = {1: sys.stdout, 2: sys.stderr}
        self._spool_inodes = {number: os.fstat(number).st_ino for number in self._streams}
        self._task_variables: dict[str, str] = {}  #: of the last task
        self._trashed = 0
        self._left_files = False  #: the last task did
        #: a time in the past: while the scratch directory has it, it is empty, which spares listing it
        self._empty_at_ns = int(time() - 3600) * 10**9 + self.pid
        self._newest = newest_module()
        self._isolated: IsolatedTasks | None = None
        self._groups = os.environ.pop("DEPALMA_CGROUPS", "")
        os.makedirs(self.scratch, mode=0o700, exist_ok=True)
        os.environ["DEPALMA_SCRATCH"] = self.scratch
        self._environment = Environment()

    def serve(self) -> None:
        """Runs tasks until the agent closes the socket, or one has tainted this process."""
        self._say()
        buffer = memoryview(bytearray(_MESSAGE_BYTES))  # `recv` would map and unmap so much for each message
        while True:
            data = buffer[: self.sock.recv_into(buffer)]
            if not data:
                return
            task, job = marshal.loads(data)
            if job is not None:
                shared, rest = job
                made = WorkerJob(marshal.loads(_read(shared)) if isinstance(shared, str) else shared, rest)
                self.jobs.pop(made.key, None)
                self.jobs[made.key] = made
                if len(self.jobs) > _JOBS:
                    del self.jobs[next(iter(self.jobs))]
            if not self._run(WorkerTask(*task)):
                return

    def _run(self, task: WorkerTask) -> bool:
        """Runs a task and answers. Returns whether this process is fit for another one."""
        started, cpu_s = time(), process_time()
        job = self.jobs[task.job_key]
        if task.inputs:
            os.rename(task.inputs, self.scratch)  # over the empty one
        tainted, took_s, baseline = "", 0.0, None
        if problem := self._enter(job) if self._entered is not job else "":
            ending: tuple[Any, ...] = (None, "", 0, problem, None, None, "", None)
        elif job.limits:
            ending = self._run_isolated(task, job.limits)
        else:
            packed = self._work(task)
            if os.getpid() != self.pid:
                os._exit(0)  # the function forked, and its child came back here
            took_s, baseline = time() - started, self._baseline
            tainted = baseline.end_task() if baseline is not None else ""
            ending = (*packed, None, None, "", self._usage.since(cpu_s) if took_s > _MEASURED_S else None)
        wrote = self._keep_output(task)
        self._tell_modules()
        self._say(*task[:3], *ending, started, time(), wrote, self._left_files)
        if baseline is not None and (tainted := tainted or baseline.restore(took_s)):
            self._say("tainted", task.job, tainted[:200])
        if tainted or problem:
            return False
        if os.access(f"{self.spool}.visited", os.F_OK):
            self._await_exec_sessions()
        return self._isolated is None or self._preload(self._isolated, job)

    def _say(self, *message: Any) -> None:
        self.sock.send(marshal.dumps(message))

    def _preload(self, isolated: IsolatedTasks, job: WorkerJob) -> bool:
        """Imports what an isolated task had to. Returns whether this process may still fork."""
        if not isolated.learnt:
            return True
        package = isolated.preload(job.unforkable)
        if package:
            self._say("unforkable", [package])
        for number, stream in self._streams.items():  # what the modules print is no output of the next task
            stream.flush()
            self._renew_spool(number)
        self._renew_scratch("")
        return not package

    def _await_exec_sessions(self) -> None:
        """Waits until what users ran inside the last task is gone: the next one starts alone, in an empty directory."""
        while os.path.exists(f"{self.spool}.visited"):
            sleep(0.002)  # the agent knows that the task has ended, and kills them
        self._renew_scratch("")

    def _tell_modules(self) -> None:
        """Tells the agent what had to be imported: workers that are forked later have it from the beginning.

        Not only when the task has ended: those that it submits need new workers, and mostly the same modules.
        """
        if newest_module() == self._newest or os.getpid() != self.pid:
            return
        if self._baseline is not None and self._baseline.unshareable:
            self._say("unforkable", [name.partition(".")[0] for name in self._baseline.unshareable[:_MODULES]])
        self._tell(new_modules(self._newest))
        self._newest = newest_module()

    def _tell(self, found: list[tuple[str, str]]) -> None:
        tree = self._code_dir + "/"
        found = [(name, file) for name, file in found if not loading.is_shipped(name)]
        libraries = [name for name, file in found[:_MODULES] if not file.startswith(tree)]
        own = [name for name, file in found[:_MODULES] if file.startswith(tree)]
        self._say("learnt", libraries, own)

    def _work(self, task: WorkerTask) -> tuple[bytes | None, str, int, str]:
        """Returns the task's value, or the file that it is in, its size, and what went wrong."""
        try:
            value = self._call(task)
            if clients := sys.modules.get("depalma.client.lifetime"):
                clients.send_all()  # what the task has submitted and not waited for
            return (*self._pack(results.dump_value(value, self.result_limit_bytes)), "")
        except BaseException as problem:  # SystemExit too: it ends the task, not the worker
            if os.getpid() != self.pid:
                os._exit(1)
            error = describe(problem)
            return (*self._pack_exception(problem, error), error)

    def _run_isolated(self, task: WorkerTask, limits: tuple[Any, ...]) -> tuple[Any, ...]:
        """Runs a task in a process of its own."""
        if self._isolated is None:
            # Only workers that need it pay for it.
            from depalma.agent.workers.isolated_task import IsolatedTasks

            self._isolated = IsolatedTasks(self._groups)

        def work() -> tuple[Any, ...]:
            self.pid = os.getpid()
            return self._work(task)

        outcome = self._isolated.run(work, limits, self.scratch, (f"{self.spool}.out", f"{self.spool}.err"))
        if self._isolated.learnt:  # at once: this worker may never get another task
            self._tell(self._isolated.learnt)
        if outcome.record is not None:
            return (*outcome.record, None, None, "", self._isolated.usage)
        return None, "", 0, outcome.error, outcome.exit_code, outcome.signal, outcome.code, self._isolated.usage

    def _call(self, task: WorkerTask) -> Any:
        job, argument = self.jobs[task.job_key], task.argument
        self._enter_task(task, job)
        if task.path:
            argument = read_item(task.path, task.item) if task.item >= 0 else _read(task.path)
        own, args, kwargs = pickle.loads(argument) if argument else (None, (), {})
        function = job.function() if own is None else find(own) if isinstance(own, str) else own
        script_classes.note()
        return function(*args, **kwargs)

    def _enter(self, job: WorkerJob) -> str:
        """Sets up what the tasks of a job share. Returns why that is not possible; empty if it is."""
        try:
            if self._task_variables:
                self._environment.replace(self._task_variables, {})
            self._environment.replace(self._entered.environment if self._entered else {}, job.environment)
            loading.enter(self.root, job.user_code, of_user=job.of_user)
        except (OSError, ValueError) as error:
            return f"the environment or the code of the task cannot be set up: {error!r}"
        self._entered, self._task_variables = job, {}
        if self._baseline is None and job.is_cleaned_up:
            self._baseline = Baseline(self._environment, self._libraries, self._tell_modules)
            loaded_functions.watch = lambda function: ObjectSnapshot([function]).changed
        return ""

    def _enter_task(self, task: WorkerTask, job: WorkerJob) -> None:
        """Sets the variables and the working directory of a task."""
        environment, variables = self._environment, task.variables
        environment.set(b"DEPALMA_TASK_INDEX", b"%d" % task.task)
        environment.set(b"DEPALMA_ATTEMPT", b"%d" % task.attempt)
        environment.set(b"DEPALMA_FENCE", b"%d" % task.fence)
        if task.gpus:
            variables.update(CUDA_VISIBLE_DEVICES=task.gpus, DEPALMA_GPUS=task.gpus, CUDA_DEVICE_ORDER="PCI_BUS_ID")
        if variables != self._task_variables:
            environment.replace(self._task_variables, variables)
            self._task_variables = variables
        try:
            os.chdir(job.cwd or self.scratch)
        except OSError as error:
            raise RuntimeError(f"working directory {job.cwd or self.scratch}: {error.strerror}") from None

    def _pack(self, data: bytes) -> tuple[bytes | None, str, int]:
        """Returns a pickled result, or where it was put if it is large. Errors: OSError."""
        if len(data) <= _INLINE_BYTES:
            return data, "", len(data)
        digest = hashlib.sha256(data).hexdigest()
        target = f"{self.root}/blobs/out/{digest}"
        temporary = f"{target}.{self.pid}"
        try:
            with open(temporary, "wb") as file:
                file.write(data)
            os.rename(temporary, target)
        except OSError:
            with suppress(OSError):
                os.unlink(temporary)
            raise
        return None, digest, len(data)

    def _pack_exception(self, problem: BaseException, error: str) -> tuple[bytes | None, str, int]:
        try:
            return self._pack(results.dump_error(problem, self.result_limit_bytes))
        except OSError:
            # The disk is full; a short exception that says the same needs none.
            return self._pack(pickle.dumps(RuntimeError(error.rstrip().rsplit("\n", 1)[-1][:900])))

    def _keep_output(self, task: WorkerTask) -> bool:
        """Moves what the task printed to its own file; the next task gets a new one. Returns whether it printed."""
        wrote = False
        for number, stream in self._streams.items():
            try:
                stream.flush()
                found = os.fstat(number)
                if not found.st_size and found.st_ino == self._spool_inodes[number]:
                    continue
            except (OSError, ValueError):
                pass  # the function has closed it, or the disk is full
            spool, directory = f"{self.spool}.{_STREAM_NAMES[number]}", f"{self.root}/output/{task.job}"
            with suppress(OSError):
                size_bytes = os.stat(spool).st_size
                if size_bytes > self.output_limit_bytes:
                    from depalma.agent.monitor.output_limit import shorten

                    shorten(spool, self.output_limit_bytes)
                if size_bytes:
                    os.makedirs(directory, mode=0o700, exist_ok=True)
                    os.rename(spool, f"{directory}/{task.task}.{task.attempt}.{_STREAM_NAMES[number]}")
                    wrote = True
            self._renew_spool(number)
        self._left_files = self._renew_scratch(task.keep_scratch)
        return wrote

    def _renew_spool(self, number: int) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND
        fd = os.open(f"{self.spool}.{_STREAM_NAMES[number]}", flags, 0o600)
        self._spool_inodes[number] = os.fstat(fd).st_ino
        if fd != number:  # else the function had closed the descriptor
            os.dup2(fd, number)
            os.close(fd)
        os.set_inheritable(number, True)

    def _renew_scratch(self, keep: str) -> bool:
        """Gives the next task an empty directory; returns whether this one had to go to `keep`, or to the trash."""
        try:
            found = os.lstat(self.scratch)
            if found.st_mtime_ns == self._empty_at_ns and found.st_mode & 0o700 == 0o700:
                return False
            if not os.path.islink(self.scratch) and not os.listdir(self.scratch):
                os.utime(self.scratch, ns=(self._empty_at_ns, self._empty_at_ns))
                return False
        except OSError:
            pass  # the function removed it, or took the permissions away
        self._trashed += 1
        target = keep or f"{self.root}/trash/{self.pid}.{self._trashed}"
        with suppress(FileNotFoundError):
            try:
                os.rename(self.scratch, target)
            except PermissionError:
                os.chmod(self.scratch, 0o700)  # what must not be written cannot be moved either
                os.rename(self.scratch, target)
        os.mkdir(self.scratch, 0o700)
        return True


def describe(problem: BaseException) -> str:
    """Returns the traceback as the user would see it, without our own frames, its end at most 64 KiB."""
    try:
        below = problem.__traceback__
        while below is not None and below.tb_frame.f_code.co_filename == __file__:
            below = below.tb_next
        text = "".join(traceback.format_exception(type(problem), problem, below))
    except BaseException as error:
        text = f"{type(problem).__name__} (its traceback cannot be shown: {type(error).__name__})"
    data = text.encode(errors="backslashreplace")
    if len(data) > _ERROR_BYTES:
        return "…" + data[3 - _ERROR_BYTES :].decode(errors="ignore")
    return data.decode()


def _read(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()


def read_item(path: str, item: int) -> bytes:
    """Returns item `item` of a packed arguments file (items.py) without reading the others."""
    with open(path, "rb") as file:
        magic, count = struct.unpack("<4sI", file.read(8))
        if magic != b"DPI1" or item >= count:
            raise RuntimeError(f"argument {item} is not in its blob of {count} items")
        file.seek(8 + 8 * item)
        begin, end = _ITEM.unpack(file.read(16))
        if not begin <= end <= os.fstat(file.fileno()).st_size:
            raise RuntimeError(f"argument {item} is damaged in its blob: {begin}..{end}")
        file.seek(8 + 8 * (count + 1) + begin)
        return file.read(end - begin)


def prepare(code_dir: str) -> None:
    """Prepares this interpreter to run the functions of a code tree."""
    sys.path[0] = code_dir
    sys.argv = ["depalma-worker"]
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(line_buffering=True, errors="backslashreplace")  # type: ignore[union-attr]
    faulthandler.enable()
    watch_setters()


def after_fork() -> None:
    """Prepares a forked process. It has to write to little of the memory that it inherits: each page is copied then.

    So inherited objects are taken out of garbage collection, which would write to every one (80 ms with scikit-learn).
    """
    gc.freeze()
    reseed_after_fork()


def newest_module() -> str:
    """Returns the module that was imported last."""
    return next(reversed(sys.modules))


def new_modules(since: str) -> list[tuple[str, str]]:
    """Returns the modules imported after this one that can be imported by name, each with its file.

    Older ones are not touched, see `after_fork`.
    """
    found = []
    for name in list(itertools.takewhile(lambda name: name != since, reversed(sys.modules))):
        spec = getattr(sys.modules.get(name), "__spec__", None)
        if name != "__main__" and spec is not None:
            found.append((name, str(getattr(spec, "origin", "") or "")))
    return found[::-1]


def main() -> None:
    """Entry: `worker.py DIRECTORY NUMBER CODE_DIR OUTPUT_LIMIT_BYTES RESULT_LIMIT_BYTES`."""
    root, number, code_dir, output_bytes, result_bytes = sys.argv[1:6]
    prepare(code_dir)
    sock = socket.socket(fileno=3)
    sock.setblocking(True)
    os.set_inheritable(3, False)
    Worker(sock, root, number, int(output_bytes), int(result_bytes), LibraryGlobals()).serve()
    os._exit(0)


if __name__ == "__main__":
    main()
