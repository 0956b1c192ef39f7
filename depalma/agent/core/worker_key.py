"""Which tasks may share a worker process. [pure]"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

import msgspec

from depalma.agent.monitor.task_limits import NOTHING, TaskLimits
from depalma.model import AttemptRef, JobSpec
from depalma.model.attempts.kept_workers import worker_owner
from depalma.model.attempts.set_variables import users_variables
from depalma.model.data.hub import JOB_REPOSITORIES
from depalma.model.data.job_paths import HostCwd
from depalma.model.jobs import hub_data, may_get_gpus, wants_gpus
from depalma.model.software.environments import python_of

#: Libraries that start a thread for each core of the machine, unless these say otherwise when they are loaded.
THREAD_VARIABLES = (
    "OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "BLIS_NUM_THREADS", "NUMEXPR_NUM_THREADS",
    "NUMBA_NUM_THREADS", "POLARS_MAX_THREADS", "RAYON_NUM_THREADS", "PJRT_NPROC", "TF_NUM_INTRAOP_THREADS",
    "OPENCV_FOR_THREADS_NUM",
)  # fmt: skip


class WorkerImage(NamedTuple):
    """The container image of a worker, and what else decides its mounts."""

    description: bytes  #: the JSON of the `Image`, which itself cannot be hashed
    cwd: str
    has_gpus: bool
    host_cwd: HostCwd | None = None


class WorkerKey(NamedTuple):
    """A worker runs only tasks with the same key: modules keep what they saw when they were imported."""

    code_index: int
    user: str = ""
    environment: tuple[tuple[str, str], ...] = ()
    isolated: bool = False  #: the worker runs no task itself, so that it is safe to fork
    proven_user: str = ""  #: the user, if a personal token has authenticated the name
    user_code: tuple[str, ...] = ()  #: digests of the code that came with the call
    python: str = ""  #: the key of a project's environment, or the path of an interpreter; empty = the agent's
    source: tuple[str, ...] = ()  #: the digest of a project snapshot, and its directories on `sys.path`
    kept: AttemptRef | None = None  #: the name of a kept worker (state/kept_workers.py), which has its own limits
    image: WorkerImage | None = None
    owner: str = ""  #: the `worker_owner` of its jobs
    state_name: str = ""  #: their `keep_state`, if that is a name, as of an object with `setup`
    cwd: str = ""
    limits: TaskLimits = NOTHING  #: of the worker, or of each task if it is isolated
    preload: tuple[str, ...] = ()
    #: names the job's files, if a relative entry of PYTHONPATH may lead to them, or if the worker is sealed
    files: bytes = b""
    stamps: bytes = b""  #: of the paths that a sealed worker reads in place

    @property
    def of_fork_server(self) -> WorkerKey:
        """The key of the fork server that such workers come from. It runs no user's code, so programs share it."""
        return WorkerKey(
            self.code_index,
            self.user,
            self.environment,
            proven_user=self.proven_user,
            python=self.python,
            image=self.image,
        )


def worker_key(spec: JobSpec, job: int, code_index: int, user: str = "") -> WorkerKey:
    """Returns the key of the workers of a function job."""
    environment = _key_of_environment(spec.cpus, tuple(spec.env.items()))
    if spec.data and (repositories := hub_data(spec)):  # Modules remember the hub's cache, and the models from it.
        environment += ((JOB_REPOSITORIES, msgspec.json.encode(repositories).decode()),)
    python = python_of(spec, authenticated=bool(user))
    project = spec.project
    source = (project.source.digest, project.directory, *project.import_paths) if project and project.source else ()
    image = None
    if spec.image is not None:
        image = WorkerImage(msgspec.json.encode(spec.image), spec.cwd, may_get_gpus(spec), spec.host_cwd)
    return WorkerKey(
        code_index,
        spec.user,
        environment,
        is_isolated(spec),
        user,
        python=python,
        source=source,
        image=image,
        owner=worker_owner(spec, job),
        state_name=spec.keep_state if isinstance(spec.keep_state, str) else "",
        cwd=spec.cwd,
        limits=limits_of(spec),
        preload=spec.preload,
        files=_files_of(spec),
    )


def _files_of(spec: JobSpec) -> bytes:
    if spec.reuse:  # What a module remembers of other files would become a result under the key of these.
        return msgspec.msgpack.encode((spec.inputs, spec.data, spec.after, spec.reads))
    entries = spec.env.get("PYTHONPATH", "").split(":")
    is_relative = any(entry and not entry.startswith("/") for entry in entries)
    return msgspec.msgpack.encode((spec.inputs, spec.data, spec.after)) if is_relative else b""


@lru_cache(maxsize=8)
def _key_of_environment(cpus: float, variables: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    """Returns a job's variables with the thread defaults, sorted."""
    of_job = dict(users_variables(dict(variables)))
    return tuple(sorted((thread_variables(cpus, of_job) | of_job).items()))


def thread_variables(cpus: float, variables: Mapping[str, str]) -> dict[str, str]:
    """Returns the defaults that limit threads to the `cpus` of a job with these variables."""
    # Libraries prefer their own variable to that of OpenMP: ours must not overrule a user who sets only that one.
    wanted = variables.get("OMP_NUM_THREADS", "").partition(",")[0]
    return dict.fromkeys(THREAD_VARIABLES, wanted or str(max(1, int(cpus))))


def is_isolated(spec: JobSpec) -> bool:
    """Returns whether each task of a function job runs in a process of its own, below its worker.

    A process can join only one group of `torch.distributed` or MPI, and libraries keep the GPUs that they saw first. So
    a task with GPUs needs its own process too, unless the leader assigns it to a kept worker, as it normally does.
    """
    return bool(spec.isolate or spec.hosts or wants_gpus(spec))


def limits_of(spec: JobSpec) -> TaskLimits:
    """Returns the limits of each task of a job, except its time limit, which the core applies."""
    return TaskLimits(
        spec.memory_bytes,
        spec.cpu_time_s,
        spec.max_processes,
        spec.max_files,
        spec.max_output_bytes,
        spec.scratch_bytes,
    )
