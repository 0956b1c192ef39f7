"""Depalma distributes jobs over a cluster of workstations, with a master that cannot be lost.

    from depalma import Client

    with Client() as client:                          # the cluster of `depalmactl context`
        client.submit(pow, 2, 10).result()            # one call: a Future
        list(client.map(abs, [-1, -2]).results())     # many calls: a JobHandle
        client.command(["make", "test"]).wait()       # a program
        with client.executor(cpus=2) as executor:     # in place of a ProcessPoolExecutor
            list(executor.map(abs, [-1, -2]))

No cluster yet? `with LocalCluster() as cluster, cluster.client() as client:` starts one on this machine.

    Client, AsyncClient     submit, watch and control work; the second for asyncio
    Executor, TaskFuture    `concurrent.futures` on the cluster
    JobHandle, TaskHandle   results, state and output
    JobOptions              what a job may ask for: cpus, memory, gpus, retries, timeout_s and more
    progress                a progress bar for a job or futures, also in notebooks
    report                  inside a task: tell how far it is, and other numbers
    checkpoint, should_stop inside a long task: save its state, and learn when it has to leave its host
    DepalmaError            the base of all errors; JobFailed has the remote exception as its cause
"""

from __future__ import annotations

import _thread
import os
from importlib import import_module
from typing import TYPE_CHECKING

from depalma.common import own_variables as own_variables  # It notes the variables of this moment.
from depalma.integrations import joblib_registration
from depalma.upgrades import moved_modules

if TYPE_CHECKING:
    from depalma.client.aio import AsyncClient
    from depalma.client.aio import AsyncGraph as AsyncGraph
    from depalma.client.aio import AsyncJobHandle as AsyncJobHandle
    from depalma.client.aio import AsyncTaskHandle as AsyncTaskHandle
    from depalma.client.client import Client
    from depalma.client.executors.executor import Executor
    from depalma.client.executors.futures import TaskFuture
    from depalma.client.forwarding.port_forward import PortForward as PortForward
    from depalma.client.gang_secret import gang_secret as gang_secret
    from depalma.client.in_task import checkpoint as checkpoint
    from depalma.client.in_task import should_stop as should_stop
    from depalma.client.jobs.handles import JobHandle as JobHandle
    from depalma.client.jobs.handles import TaskHandle as TaskHandle
    from depalma.client.methods.cluster import CodeVersion as CodeVersion
    from depalma.client.options import JobOptions
    from depalma.client.output.progress import progress
    from depalma.client.reporting import report as report
    from depalma.client.sessions.exec import ExecResult as ExecResult
    from depalma.client.submission.graph_dependencies import GraphError
    from depalma.client.submission.graphs import Graph as Graph
    from depalma.deploy.local import LocalCluster
    from depalma.errors import (
        ArchiveError,
        CheckpointFailed,
        ConfigError,
        DepalmaError,
        HostMismatch,
        JobCancelled,
        JobFailed,
        JobLost,
        JobTimeout,
        NoLeader,
        Rejected,
        RemoteError,
        TaskPruned,
    )
    from depalma.model.software.requirements import BadRequirements
    from depalma.shipping.stored_value import StoredValue as StoredValue

__version__ = "0.8.0"  # the build reads it from here

#: Names are imported on first use, so that `import depalma` costs next to nothing.
_HOME = {
    "Client": "depalma.client.client",
    "AsyncClient": "depalma.client.aio",
    "AsyncJobHandle": "depalma.client.aio",
    "AsyncTaskHandle": "depalma.client.aio",
    "Executor": "depalma.client.executors.executor",
    "gang_secret": "depalma.client.gang_secret",
    "LocalCluster": "depalma.deploy.local",
    "TaskFuture": "depalma.client.executors.futures",
    "JobHandle": "depalma.client.jobs.handles",
    "TaskHandle": "depalma.client.jobs.handles",
    "progress": "depalma.client.output.progress",
    "report": "depalma.client.reporting",
    "checkpoint": "depalma.client.in_task",
    "should_stop": "depalma.client.in_task",
    "CheckpointFailed": "depalma.errors",
    "JobOptions": "depalma.client.options",
    "Graph": "depalma.client.submission.graphs",
    "AsyncGraph": "depalma.client.aio",
    "GraphError": "depalma.client.submission.graph_dependencies",
    "CodeVersion": "depalma.client.methods.cluster",
    "PortForward": "depalma.client.forwarding.port_forward",
    "ExecResult": "depalma.client.sessions.exec",
    "DepalmaError": "depalma.errors",
    "NoLeader": "depalma.errors",
    "Rejected": "depalma.errors",
    "ConfigError": "depalma.errors",
    "JobFailed": "depalma.errors",
    "JobLost": "depalma.errors",
    "JobCancelled": "depalma.errors",
    "JobTimeout": "depalma.errors",
    "TaskPruned": "depalma.errors",
    "HostMismatch": "depalma.errors",
    "RemoteError": "depalma.errors",
    "StoredValue": "depalma.shipping.stored_value",
    "ArchiveError": "depalma.errors",
    "BadRequirements": "depalma.model.software.requirements",
}

#: Without the classes that only a client makes, such as JobHandle; these can be imported by name.
__all__ = [
    "ArchiveError",
    "AsyncClient",
    "BadRequirements",
    "CheckpointFailed",
    "Client",
    "ConfigError",
    "DepalmaError",
    "Executor",
    "GraphError",
    "HostMismatch",
    "JobCancelled",
    "JobFailed",
    "JobLost",
    "JobOptions",
    "JobTimeout",
    "LocalCluster",
    "NoLeader",
    "Rejected",
    "RemoteError",
    "TaskFuture",
    "TaskPruned",
    "progress",
]


#: Before Python 3.15, an import fails with a deadlock if one thread begins with a package and another with its module.
_importing = _thread.RLock()
if hasattr(os, "register_at_fork"):  # Windows has no forks.
    os.register_at_fork(after_in_child=lambda: globals().update(_importing=_thread.RLock()))


def __getattr__(name: str) -> object:
    """Imports a public name at its first use, so that `import depalma` stays fast."""
    if name in _HOME:
        with _importing:
            value = getattr(import_module(_HOME[name]), name)
        globals()[name] = value
        return value
    raise AttributeError(f"module 'depalma' has no attribute {name!r}")


def __dir__() -> list[str]:
    return [*_HOME, "__version__"]


joblib_registration.install()
moved_modules.install()
