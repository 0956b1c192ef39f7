"""The process that runs Python functions, task after task, for one key (`core/worker_key.py`).

Started by file name (see `main`), with its socket to the agent as descriptor 3. One message is one task, with its job
if that is new here, and the next one is read only after the answer to the one before. So what the agent can take back
from the socket has not started, and of the messages that were read all but the last are answered: a crash costs exactly
one task. A task that comes with a socket is a pilot, and gets calls on that (`pilot.py`).

What a call changes stays for the next one, as in any pool. Only its directory, its own variables and its descriptors 1
and 2 are renewed. When the agent closes the socket, the worker ends as a Python program does.

It imports little, because each worker pays for that; cloudpickle only when a value needs it, or before a fork.
"""

from __future__ import annotations

import _thread
import atexit
import faulthandler
import marshal
import os
import socket
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from time import process_time, sleep, time  # by name: a task may patch the module
from typing import TYPE_CHECKING, Any, Literal

if "depalma" not in sys.modules:  # Started by file name.
    # Depalma must be the agent's, even if this Python has another. For all else, this Python's own packages come first.
    package_root = sys.path[0] = os.path.abspath(f"{__file__}/../../../..")
    import depalma  # noqa: F401

    sys.path[0] = os.devnull  # `prepare` puts the code tree here.
    if package_root not in sys.path:
        sys.path.append(package_root)

from depalma.agent.monitor import attempt_packages, scratch_links, stray_files
from depalma.agent.workers import argument_files, child_process, outcomes, worker_job
from depalma.agent.workers.argument_files import read_item, read_whole
from depalma.agent.workers.environment import Environment
from depalma.agent.workers.kept_objects import drop_kept_state, drop_set_up_object
from depalma.agent.workers.messages import (
    CALL_OUTPUT_BYTES,
    EXCEPTION_BYTES,
    MESSAGE_BYTES,
    CallAnswer,
    Outcome,
    WorkerTask,
    receive,
)
from depalma.agent.workers.output_pipes import WorkerOutput, prepare_streams
from depalma.agent.workers.project_copy import SOURCE_TREE, ProjectCopy
from depalma.agent.workers.usage import UsageMeter
from depalma.agent.workers.worker_job import WorkerJob
from depalma.model.attempts.hash_seeds import DEFAULT_OF_WORKERS, HASH_SEED
from depalma.model.attempts.in_task import CHECKPOINT_VARIABLE
from depalma.model.software.function_names import find
from depalma.shipping import (
    coroutines,
    loading,
    log_levels,
    main_module,
    preparation,
    results,
    script,
    source_results,
)

if TYPE_CHECKING:
    from depalma.agent.workers.isolated_task import IsolatedTasks
    from depalma.agent.workers.pilot import Pilot
    from depalma.agent.workers.prepared_files import PreparedFiles

_ERROR_BYTES = 65_536
_MEASURED_S = 0.01  #: what shorter tasks use is not worth the time to find it out
_JOBS = 256  # many more than the agent counts on, see worker_handle.py
#: Tracebacks leave out the frames of files whose names begin like this.
_HIDDEN_FILES = (
    __file__,
    argument_files.__file__,
    coroutines.__file__,
    outcomes.__file__,
    worker_job.__file__,
    "<frozen importlib.",
)


class Worker:
    """One worker process."""

    def __init__(
        self,
        sock: socket.socket,
        root: str,
        number: str,
        output_limit_bytes: int,
        result_limit_bytes: int,
    ) -> None:
        self.sock = sock
        self.result_limit_bytes = result_limit_bytes
        self.root = root
        self._parent, self._trash = f"{root}/scratch/w{number}", f"{root}/trash"
        self.scratch = stray_files.scratch_in(self._parent)
        self.jobs: dict[int, WorkerJob] = {}
        self.pid = os.getpid()
        #: The job whose environment and code are set up in this process.
        self._entered: WorkerJob | None = None
        self._job_of_last_call: int | None = None
        self._project: ProjectCopy | None = None
        self._prepared: PreparedFiles | None = None  #: in the scratch directory, if there are any
        self._prepared_in_project: PreparedFiles | None = None
        #: An initializer or `setup` has begun and not succeeded, so this worker must not be reused.
        self._is_half_prepared = False
        self._usage = UsageMeter()
        self._output = WorkerOutput(f"{root}/spool/w{number}", output_limit_bytes)
        self._exec_marker = f"w{number}.visited".encode()  #: in the spool directory, while users run commands here
        self._log_levels = log_levels.CallerLevels()
        self._task_variables: dict[str, str] = {}  #: of the last task
        self._pip_variables: dict[tuple[str | None, str], dict[str, str]] = {}  #: by `WorkerJob.search_paths`
        self._trashed = 0
        #: a time in the past: while the scratch directory has it, it is empty, which spares listing it
        self._empty_at_ns = int(time() - 3600) * 10**9 + self.pid
        self._isolated: IsolatedTasks | None = None
        self._pilot: Pilot | None = None  #: while one runs; the tasks are then its calls
        self._groups = os.environ.pop("DEPALMA_CGROUPS", "")
        stray_files.clear(self._parent, self._trash)
        os.makedirs(self.scratch, mode=0o700, exist_ok=True)
        os.environ["DEPALMA_SCRATCH"] = self.scratch
        attempt_packages.renew(self.scratch, self._trash)
        self._real_scratch = os.path.realpath(self.scratch)
        self._start_variables = dict(os.environ)
        self._environment = Environment()
        preparation.release = self._release_object
        child_process.become_child()

    def serve(self) -> None:
        """Runs tasks until the agent closes the socket, or this process is not fit for another one."""
        socket.send_fds(self.sock, [marshal.dumps(("ready",))], self._output.descriptors)
        buffer = memoryview(bytearray(MESSAGE_BYTES))  # `recv` would map and unmap so much for each message
        while True:
            data, sockets = receive(self.sock, buffer, 1)
            if not data:
                sys.unraisablehook = self._tell_of_failed_handler
                return
            task, job = marshal.loads(data)
            if job is not None:
                self._remember_job(*job)
            if not (self._run_pilot(WorkerTask(*task), *sockets) if sockets else self._run(WorkerTask(*task))):
                return

    def _tell_of_failed_handler(self, failure: sys.UnraisableHookArgs) -> None:
        """Passes on the exception of an exit handler. Python only prints it, and no task is left to get that output."""
        if "atexit" in (failure.err_msg or "") and failure.exc_value is not None:
            with suppress(OSError):
                self._say("failed_handler", describe(failure.exc_value).splitlines()[-1][:500])

    def _remember_job(self, shared: tuple[Any, ...] | str, rest: tuple[Any, ...]) -> None:
        """Stores a job as `WorkerHandle.job_message` has sent it, and evicts the oldest one if there are too many."""
        job = WorkerJob(marshal.loads(read_whole(shared)) if isinstance(shared, str) else shared, rest)
        self.jobs.pop(job.key, None)
        self.jobs[job.key] = job
        if len(self.jobs) > _JOBS:
            del self.jobs[next(iter(self.jobs))]

    def _run_pilot(self, task: WorkerTask, descriptor: int) -> bool:
        """Runs the calls of a pilot, and then answers for the pilot itself. Returns what `_run` does."""
        # Only workers that need it pay for it.
        from depalma.agent.workers.pilot import Pilot

        started_at = time()
        pilot = self._pilot = Pilot(descriptor, task)
        is_fit = all(map(self._run, pilot.calls()))
        self._pilot = None
        if task.inputs:
            os.rename(task.inputs, self._new_trash())
        self._answer(task, Outcome(), pilot.end(), started_at)
        self._await_exec_sessions()
        return is_fit

    def _run(self, task: WorkerTask) -> bool:
        """Runs a task and answers. Returns whether this process is fit for another one."""
        job = self.jobs[task.job_key]
        self._drop_late_files()
        started_at = time()
        if self._prepared:
            if task.inputs:
                self._prepared.add_inputs(task.inputs)
            self._prepared.make_output_directories()
        elif task.inputs:
            os.rename(task.inputs, self.scratch)  # over the empty one
        try:
            if job is not self._entered:
                self._enter(job)
            if self._project is not None and task.inputs:
                self._project.show_scratch(job.checkpoint)
        except (OSError, ValueError) as error:
            failure = Outcome(error=f"the environment or the code of the task cannot be set up: {error!r}")
            self._answer(task, failure, None, started_at)
            return False
        if job.preload and (refusal := self._preload(job)):
            self._answer(task, refusal, None, started_at)
            return False
        if job.isolation:
            return self._run_isolated(task, job, started_at)
        return self._run_here(task, job, started_at)

    def _preload(self, job: WorkerJob) -> Outcome | None:
        """Imports the modules that a job names, unless they are there. Returns the task's failure if that fails."""
        try:
            for name in job.preload:
                if name not in sys.modules:
                    __import__(name)
                    if job.isolation and _thread._count():
                        raise RuntimeError(f"preload: {name} starts a thread, which a fork would lack; leave it out")
        except BaseException as problem:
            return self._failure(problem)
        return None

    def _failure(self, problem: BaseException) -> Outcome:
        """Returns the outcome of a task that has raised an exception."""
        error = describe(problem)
        limit_bytes = min(self.result_limit_bytes, EXCEPTION_BYTES) if self._pilot else self.result_limit_bytes
        return outcomes.pack_exception(self.root, problem, error, limit_bytes)._replace(error=error)

    def _run_here(self, task: WorkerTask, job: WorkerJob, started_at: float) -> bool:
        """Runs a task in this process and answers. Returns whether another task may follow."""
        cpu_s = process_time()
        outcome = self._work(task)
        if os.getpid() != self.pid:
            os._exit(0)  # The function has forked, and its child came back here.
        if still_open := self._open_output(job.outputs) if job.outputs else "":
            outcome = outcomes.with_open_output(self.root, outcome, still_open)
        usage = self._usage.since(cpu_s) if time() - started_at > _MEASURED_S else None
        self._answer(task, outcome, usage, started_at)
        if self._is_half_prepared:  # The next try must not find what this one has done.
            return False
        if still_open:  # Later calls would write to a file that has left, and would not fail for it.
            return False
        self._await_exec_sessions()
        return True

    def _open_output(self, outputs: tuple[str, ...]) -> str:
        """Returns an output that this process or one below it has open for writing; empty if there is none."""
        # Only workers that need it pay for it.
        from depalma.agent.workers.open_outputs import open_output

        return open_output([self.scratch, *([self._project.top] if self._project else [])], outputs)

    def _run_isolated(self, task: WorkerTask, job: WorkerJob, started_at: float) -> bool:
        """Runs a task in a process of its own. Returns whether this process may fork again."""
        if self._isolated is None:
            # Only workers that need it pay for it.
            from depalma.agent.workers.isolated_task import IsolatedTasks

            self._isolated = IsolatedTasks(self._groups)
            import_for_forks()
        isolated = self._isolated

        def work() -> Outcome:
            self.pid = os.getpid()
            child_process.become_child()
            self._output.close()  # Its descriptors would count against the task's limit of open files.
            return self._work(task)

        outcome = isolated.run(work, job.isolation, self.scratch, self._output.spools)
        self._answer(task, outcome, isolated.usage, started_at)
        if isolated.is_told_to_end:
            return False
        self._await_exec_sessions()
        if attempt_packages.is_used(self.scratch):
            attempt_packages.renew(self.scratch, self._trash)
        return True

    def _answer(self, task: WorkerTask, outcome: Outcome, usage: tuple[float, int] | None, started_at: float) -> None:
        """Moves an ended task's output and files to their places, and sends its outcome to the agent."""
        if self._pilot is not None:
            self._pilot.answer(self._end_call(task, outcome, started_at, self._pilot.sends_output), usage)
            return
        ref = task.job, task.task, task.attempt
        if error := stray_files.clear(self._parent, self._trash, keeps=True):
            self._say("loss", ref, error)
        wrote = False
        if self._output.end_task():
            wrote = self._output.keep(f"{self.root}/output/{task.job}/{task.task}.{task.attempt}")
            loss = self._output.take_loss()
            if loss is not None:
                outcome = outcomes.with_lost_output(outcome, loss)
        left_files = self._move_files(task.keep_scratch, started_at)
        self._say("ended", ref, tuple(outcome), usage, started_at, time(), wrote, left_files)

    def _end_call(self, call: WorkerTask, outcome: Outcome, started_at: float, sends_output: bool) -> CallAnswer:
        """Returns the answer to a pilot's call. Nobody can come back for its files, so they go to the trash."""
        if (error := stray_files.clear(self._parent, self._trash, keeps=True)) and not outcome.error:
            outcome = outcomes.failed_instead(self.root, outcome, error)
        output, is_last, left = None, False, []
        if self._output.end_task():
            is_last = self._output.size_bytes() > CALL_OUTPUT_BYTES
            output = self._output.take() if sends_output and not is_last else None
            if (loss := self._output.take_loss()) is not None:
                outcome = outcomes.with_lost_output(outcome, loss)
        if self._move_files(call.keep_scratch, started_at):
            with suppress(OSError):  # The call has removed its directory.
                left = [] if call.inputs or self._prepared else sorted(os.listdir(call.keep_scratch))[:5]
            with suppress(FileNotFoundError):
                os.rename(call.keep_scratch, self._new_trash())
        return CallAnswer(tuple(outcome), output, left, is_last)

    def _move_files(self, keep: str, started_at: float) -> bool:
        """Moves what an ended task has written to the directory `keep`. Returns whether there was anything."""
        if self._project is not None:
            self._project.clean(time() - started_at)
        if self._prepared_in_project:
            self._prepared_in_project.share_with_first_call(self.scratch)
        left_files = self._renew_scratch(keep)
        if self._prepared:
            left_files |= self._prepared.share_with_first_call(keep)
        if left_files and keep:  # Resolving the paths would slow down all short calls.
            self._leave(keep)
        return left_files

    def _warn(self, task: WorkerTask, warning: str, kind: Literal["dropped", "warning"]) -> None:
        """Adds to the attempt's warnings, through the agent, and to its stderr.

        `dropped` is about lost files, and is stored with the checkpoint.
        """
        self._say(kind, (task.job, task.task, task.attempt), warning)
        with suppress(OSError):  # The function has closed its standard error.
            os.write(2, os.fsencode(f"depalma: {warning}\n"))

    def _say(self, *message: Any) -> None:
        self.sock.send(marshal.dumps(message))

    def _await_exec_sessions(self) -> None:
        """Waits until the exec sessions of the last task are gone, so that the next task starts alone."""
        while os.access(self._exec_marker, os.F_OK, dir_fd=self._output.directory):
            sleep(0.002)  # the agent knows that the task has ended, and kills them

    def _drop_late_files(self) -> None:
        """Discards files that were written since the last answer, as by an exec session of the last task."""
        stray_files.clear(self._parent, self._trash)
        if self._project is not None:
            self._project.clean(took_s=0.0)
        self._renew_scratch("")

    def _work(self, task: WorkerTask) -> Outcome:
        """Calls the task's function, and packs what it returns or raises."""
        job = self.jobs[task.job_key]
        if job.caller_python != results.PYTHON:
            found = f"{sys.executable} is Python {results.PYTHON}"
            error = f"HostMismatch: made by Python {job.caller_python}, but {found}"
            return Outcome(error=error, error_code="host_mismatch")
        script.begin_task(job.function)
        preparation.watch = partial(self._preparing, task)
        try:
            value = self._call(task)
            if clients := sys.modules.get("depalma.client.process.lifetime"):
                clients.send_all()  # what the task has submitted and not waited for
            return (self._pilot or outcomes).pack(self.root, *results.dump_pieces(value))
        except BaseException as problem:  # SystemExit too: it ends the task, not the worker
            if os.getpid() != self.pid:
                os._exit(1)
            return self._failure(problem)._replace(system_exit=outcomes.exit_code_of(problem))
        finally:
            if clients := sys.modules.get("depalma.client.process.lifetime"):
                clients.end_call()
            reporting = sys.modules.get("depalma.client.reporting")
            if reporting is not None:
                reporting.end_task()

    def _call(self, task: WorkerTask) -> Any:
        """Sets up a task's environment, loads its argument and function, and calls it. A coroutine is awaited."""
        job, argument = self.jobs[task.job_key], task.argument
        self._enter_task(task, job)
        if task.job != self._job_of_last_call:
            job.python_path.check_imported()
            self._job_of_last_call = task.job
        source_results.begin_task(task.source_results)
        if task.path:
            argument = read_item(task.path, task.item) if task.item >= 0 else read_whole(task.path)
        own, args, kwargs = script.load(argument) if argument else (None, (), {})
        function = job.function() if own is None else find(own) if isinstance(own, str) else own
        return coroutines.completed(function(*args, **kwargs))

    @contextmanager
    def _preparing(self, task: WorkerTask, name: str) -> Iterator[None]:
        """Runs around an initializer or `setup`, and notes the files that it writes, which stay for later calls.

        The agent is told meanwhile, so that its report can name the initializer if this process dies.
        """
        # Only workers that need it pay for it.
        from depalma.agent.workers.prepared_files import PreparedFiles

        ref, job = (task.job, task.task, task.attempt), self.jobs[task.job_key]
        in_scratch = PreparedFiles(self.scratch, self._prepared)
        in_project = PreparedFiles(self._project.top, self._prepared_in_project) if self._project else None
        self._is_half_prepared = True
        self._say("preparing", ref, name)
        try:
            yield
        finally:
            self._say("preparing", ref, "")
        if strays := stray_files.strays(self._parent):  # Later calls would lack them.
            raise RuntimeError(f"{name}: {stray_files.error_for(strays)}")
        in_scratch.note(job.outputs, job.checkpoint)
        if self._project and in_project is not None:
            in_project.note(job.outputs)
            self._project.spared = in_project.files
        self._prepared, self._prepared_in_project, self._is_half_prepared = in_scratch, in_project, False

    def _release_object(self) -> None:
        """Frees the object that was set up last, and deletes the files of its `setup`."""
        drop_set_up_object()
        if self._prepared is not None:
            self._prepared = self._prepared.discard()
        if self._prepared_in_project is not None:
            self._prepared_in_project = self._prepared_in_project.discard()

    def _enter(self, job: WorkerJob) -> None:
        """Sets up what the tasks of a job share. Errors: OSError, ValueError."""
        if SOURCE_TREE in job.environment:  # All jobs of a worker have the same project snapshot.
            self._project = self._project or ProjectCopy(self.scratch, job.environment)
        if job.search_paths not in self._pip_variables:
            self._pip_variables[job.search_paths] = _pip_variables(self._start_variables | job.environment)
        job.environment.update(self._pip_variables[job.search_paths])
        job.environment.setdefault("PWD", os.path.realpath(job.cwd) if job.cwd else self._real_scratch)
        self._environment.replace(self._task_variables, {})
        self._environment.replace(self._entered.variables if self._entered else {}, job.variables)
        if self._entered is None:  # All jobs of a worker have the same PYTHONPATH.
            project = self._project.start if self._project else ""
            job.python_path.add_absolute_entries(project=project, last=attempt_packages.site_of(self.scratch))
        loading.enter(self.root, job.user_code)
        self._entered, self._task_variables = job, {}
        if job.log_levels != self._log_levels.applied:
            self._log_levels.apply(job.log_levels)

    def _enter_task(self, task: WorkerTask, job: WorkerJob) -> None:
        """Sets the variables and the working directory of a task."""
        environment, variables = self._environment, task.variables
        environment.set(b"DEPALMA_TASK_INDEX", None if job.hides_position else b"%d" % task.task)
        environment.set(b"DEPALMA_ATTEMPT", b"%d" % task.attempt)
        environment.set(b"DEPALMA_FENCE", b"%d" % task.fence)
        if variables != self._task_variables:
            environment.replace(self._task_variables, variables)
            self._task_variables = variables
        if job.checkpoint:
            path = scratch_links.stable_path(job.checkpoint, self.scratch, task.job, task.task)
            environment.set(CHECKPOINT_VARIABLE.encode(), os.fsencode(path))
        job.check_directory()
        directory = job.cwd or self.scratch
        try:
            os.chdir(directory)
        except OSError as error:
            raise RuntimeError(f"working directory {directory}: {error.strerror}") from None
        if job.python_path.has_relative_entries:
            job.python_path.add_relative_entries()

    def _renew_scratch(self, keep: str) -> bool:
        """Gives the next task an empty scratch directory. Returns whether files went to `keep` or the trash."""
        if self._prepared:
            os.makedirs(self.scratch, mode=0o700, exist_ok=True)
            return self._prepared.move_others(keep or self._new_trash())
        try:
            found = os.lstat(self.scratch)
            if found.st_mtime_ns == self._empty_at_ns and found.st_mode & 0o700 == 0o700:
                return False
            if not os.path.islink(self.scratch) and not os.listdir(self.scratch):
                os.utime(self.scratch, ns=(self._empty_at_ns, self._empty_at_ns))
                return False
        except OSError:
            pass  # the function removed it, or took the permissions away
        target = keep or self._new_trash()
        with suppress(FileNotFoundError):
            try:
                os.rename(self.scratch, target)
            except PermissionError:
                os.chmod(self.scratch, 0o700)  # what must not be written cannot be moved either
                os.rename(self.scratch, target)
        os.mkdir(self.scratch, 0o700)
        return True

    def _leave(self, kept: str) -> None:
        """Leaves the files of an ended call, so that exit handlers cannot change them while they are packed."""
        with suppress(OSError):  # The function has removed its working directory.
            if f"{os.getcwd()}/".startswith(f"{os.path.realpath(kept)}/"):
                os.chdir(self.scratch)

    def _new_trash(self) -> str:
        self._trashed += 1
        return f"{self._trash}/{self.pid}.{self._trashed}"


def _pip_variables(whole: dict[str, str]) -> dict[str, str]:
    """Returns the variables with which a function's `pip` installs for this worker alone."""
    added = attempt_packages.variables({os.fsencode(name): os.fsencode(value) for name, value in whole.items()})
    return {attempt_packages.PIP_PYTHON: sys.executable} | {name.decode(): os.fsdecode(added[name]) for name in added}


def describe(problem: BaseException) -> str:
    """Returns the traceback as the user would see it, without our own frames, its end at most 64 KiB."""
    try:
        report = traceback.TracebackException.from_exception(problem, compact=True)
        report.stack[:] = [frame for frame in report.stack if not frame.filename.startswith(_HIDDEN_FILES)]
        text = "".join(report.format())
    except BaseException as error:
        text = f"{type(problem).__name__} (its traceback cannot be shown: {type(error).__name__})"
    data = text.encode(errors="backslashreplace")
    if len(data) > _ERROR_BYTES:
        return "…" + data[3 - _ERROR_BYTES :].decode(errors="ignore")
    return data.decode()


def _at_breakpoint(*args: Any, **kwargs: Any) -> Any:
    """Fails the call at `breakpoint()`, unless its job has chosen another debugger, or none. Errors: RuntimeError."""
    if os.environ.get("PYTHONBREAKPOINT"):
        return sys.__breakpointhook__(*args, **kwargs)
    raise RuntimeError("breakpoint() has no terminal in a task: call run_here() on its future, and it stops there")


def prepare(code_dir: str) -> None:
    """Prepares this interpreter to run the functions of a code tree."""
    sys.path[0] = code_dir
    sys.argv = ["depalma-worker"]
    if os.environ.get(HASH_SEED) == DEFAULT_OF_WORKERS:
        del os.environ[HASH_SEED]  # It has had its effect, and a function gets the same variables as a command.
    prepare_streams()
    faulthandler.enable()
    sys.breakpointhook = _at_breakpoint
    main_module.install()
    child_process.import_ahead()
    atexit.register(drop_kept_state)  # The handlers of the user come later, and so run before it.


def import_for_forks() -> None:
    """Imports what nearly every call needs of Depalma itself, and would take each fork longer than the rest."""
    with suppress(ImportError):  # The call that needs it reports that.
        import cloudpickle  # noqa: F401


def main() -> None:
    """Entry: `worker.py DIRECTORY NUMBER CODE_DIR OUTPUT_LIMIT_BYTES RESULT_LIMIT_BYTES`."""
    root, number, code_dir, output_bytes, result_bytes = sys.argv[1:6]
    prepare(code_dir)
    sock = socket.socket(fileno=3)
    sock.setblocking(True)
    os.set_inheritable(3, False)
    Worker(sock, root, number, int(output_bytes), int(result_bytes)).serve()


if __name__ == "__main__":
    main()
