"""The one value from which commands, workers, `exec` and ssh start (docs/adr/0061)."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from functools import cached_property
from typing import NamedTuple

import depalma
from depalma.agent.core.events import LocalAttempt, LocalJob
from depalma.agent.launch.variables import Source, Variables
from depalma.agent.monitor.seal import SEAL, Seal
from depalma.model.attempts.in_task import TASK_ID
from depalma.model.attempts.set_variables import RECORD, record_of
from depalma.model.submission.reuse import hides_position
from depalma.model.submission.typed_commands import typed_words

_PACKAGE_DIRECTORY = os.path.dirname(depalma.__file__)


class Role(Enum):
    """What a process is to its job."""

    COMMAND = auto()  #: the main process of an attempt
    WORKER = auto()  #: a worker or a fork server, which serves many attempts
    SESSION = auto()  #: what a user runs inside an attempt, by `exec` or ssh


class Process(NamedTuple):
    """A process for the monitor to start."""

    role: Role
    argv: Sequence[str]
    variables: dict[str, str]  #: on top of those that it inherits
    cwd: str = ""  #: empty = its scratch directory
    attempt: LocalAttempt | None = None  #: None for a worker
    seal: Seal | None = None
    reads: Sequence[str] = ()  #: the paths of `--reads`

    @property
    def encoded_argv(self) -> list[bytes]:
        """The command line as the monitor takes it."""
        return [os.fsencode(word) for word in self.argv]

    @property
    def encoded_variables(self) -> dict[bytes, bytes]:
        """The variables as the monitor takes them. One of them brings the seal."""
        variables = {os.fsencode(name): os.fsencode(value) for name, value in self.variables.items() if name != SEAL}
        if self.seal is not None:
            variables[SEAL.encode()] = self.seal._replace(readable=(*self.seal.readable, *self.reads)).encode()
        return variables


#: Turns a process into the one that is started in its place.
Wrapper = Callable[[Process], Process]
#: Returns variables that differ between the attempts of a job.
AttemptVariables = Callable[[LocalAttempt], Mapping[str, str]]
#: What features and wrappers may raise. The attempt then fails with the error's words.
PLANNING_ERRORS = (OSError, ValueError, RuntimeError)


class LaunchPlan:
    """How the attempts of a job are started on one slot or in one worker. All paths are as the tasks see them."""

    def __init__(self, job: LocalJob, directory: str, slot: str, place: str) -> None:
        self.job = job
        self.spec = job.spec
        self.user = job.template.proven_user  #: in whose sandbox the job runs; empty = in none
        self.directory = directory  #: holds `scratch/`, `spool/` and `staged/`
        self.slot = slot  #: such as `3` for commands, and `w3` for a worker
        self.scratch = f"{directory}/scratch/{place}"  #: `place` is such as `3/task`

        # Features change the rest.
        self.variables = Variables(os.environ)
        self.attempt_variables: list[tuple[Source, AttemptVariables]] = []
        self.cwd = job.spec.cwd  #: empty = the scratch directory
        self.wrappers: list[Wrapper] = []  #: the innermost first
        self.interpreter = sys.executable  #: the Python of workers
        self.package_directory = _PACKAGE_DIRECTORY  #: where that Python finds the package `depalma`
        self.code_directory = ""  #: the first entry of a worker's `sys.path`
        #: Returns the version of a package in the job's Python environment; empty if that is not known.
        self.version_of: Callable[[str], str] = lambda package: ""
        self.has_staged_files = False  #: a prepared directory becomes the scratch directory
        self.has_own_root = False  #: the processes do not see the host's root directory

    @property
    def inherits_little(self) -> bool:
        """Whether its processes get only those variables of the agent that say where software is."""
        return bool(self.user) or self.spec.reuse

    @cached_property
    def job_variables(self) -> dict[str, str]:
        """The variables that all attempts share, once every feature has added its own."""
        # The monitor and the worker set PWD.
        return self.variables.resolve() | {f"{RECORD}JOB": f"{self.variables.record()} PWD"}

    def variables_of(self, attempt: LocalAttempt) -> dict[str, str]:
        """Returns the variables that an attempt has besides those of its job and its own numbers."""
        variables: dict[str, str] = {}
        for source, values_of in self.attempt_variables:
            if values := values_of(attempt):
                variables |= self.variables.winning(source, values)
        if variables:
            variables[f"{RECORD}ATTEMPT"] = record_of(variables, self.variables.submitted)
        return variables

    def command(self, attempt: LocalAttempt, extra: Mapping[str, str]) -> Process:
        """Returns the main process of an attempt, with `extra` variables. Its words begin as they were typed."""
        return self._of_attempt(Role.COMMAND, attempt, typed_words(self.spec), extra)

    def session(self, attempt: LocalAttempt, argv: Sequence[str], extra: Mapping[str, str]) -> Process:
        """Returns the process that runs a user's program inside a running attempt."""
        return self._of_attempt(Role.SESSION, attempt, argv, extra)

    def worker(self, program: str, *arguments: str) -> Process:
        """Returns the process that runs one of Depalma's files with the job's Python."""
        file = f"{self.package_directory}/{os.path.relpath(program, _PACKAGE_DIRECTORY)}"
        argv = self.interpreter, file, *arguments
        return self._wrapped(Process(Role.WORKER, argv, self.variables.for_interpreter()))

    def _of_attempt(self, role: Role, attempt: LocalAttempt, argv: Sequence[str], extra: Mapping[str, str]) -> Process:
        """Returns a process of an attempt, with all its variables and wrappers."""
        variables = {**self.job_variables, **_numbers_of(attempt), **self.variables_of(attempt), **extra}
        return self._wrapped(Process(role, argv, variables, self.cwd, attempt))

    def _wrapped(self, process: Process) -> Process:
        for wrap in self.wrappers:
            process = wrap(process)
        return process


def _numbers_of(attempt: LocalAttempt) -> dict[str, str]:
    """Returns the variables that say which attempt this is. A worker takes them from its message instead."""
    job, task, number = attempt.ref
    indices = attempt.job.spec.indices
    variables = {"DEPALMA_ATTEMPT": str(number), "DEPALMA_FENCE": str(attempt.argument.fence)}
    if not hides_position(attempt.job.spec):
        variables["DEPALMA_TASK_INDEX"] = str(indices[task] if indices else task)
    if indices:
        variables[TASK_ID] = f"{job}.{task}"
    return variables
