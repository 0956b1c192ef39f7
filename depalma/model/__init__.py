"""Values that all parts of Depalma share: job specifications, and the views that programs get. [pure]

Each is loaded at its first use. Programs that start fast, such as `depalmactl --help`, use small modules of this
directory and none of the rest.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from depalma.model.api.views import (
        AttemptView,
        CodeView,
        EventView,
        HostView,
        JobView,
        MasterView,
        ProcessView,
        ScheduleView,
        TaskCounts,
        TaskView,
        WebhookView,
    )
    from depalma.model.attempts.reports import ERROR_CODES, Report
    from depalma.model.jobs import (
        INLINE_LIMIT_BYTES,
        MAX_ALTERNATIVES,
        MAX_TASKS,
        Alternative,
        AttemptRef,
        Dependency,
        JobSpec,
        Payload,
        slots_of,
    )
    from depalma.model.machines.hosts import (
        GpuLoad,
        HostFacts,
        HostState,
        Load,
        LoadFigures,
        LoadHistory,
        LoadPoint,
        MasterAddress,
    )
    from depalma.model.machines.owner_policy import OwnerPolicy
    from depalma.model.output.tail import OutputTail
    from depalma.model.task_states import FINAL_STATES, TaskState

__all__ = (
    "ERROR_CODES", "FINAL_STATES", "INLINE_LIMIT_BYTES", "MAX_ALTERNATIVES", "MAX_TASKS", "Alternative",
    "AttemptRef", "AttemptView", "CodeView", "Dependency", "EventView", "GpuLoad", "HostFacts", "HostState",
    "HostView", "JobSpec", "JobView", "Load", "LoadFigures", "LoadHistory", "LoadPoint", "MasterAddress",
    "MasterView", "OutputTail", "OwnerPolicy", "Payload", "ProcessView", "Report", "ScheduleView", "TaskCounts",
    "TaskState", "TaskView", "WebhookView", "slots_of",
)  # fmt: skip

_PARTS = (
    "task_states",
    "jobs",
    "attempts.reports",
    "machines.hosts",
    "api.views",
    "machines.owner_policy",
    "output.tail",
)


def __getattr__(name: str) -> object:
    """Imports a name of `__all__` at its first use. Any other name, such as that of a submodule, imports nothing."""
    if name in __all__:
        for part in _PARTS:
            module = import_module(f"depalma.model.{part}")
            if name in vars(module):
                value = globals()[name] = vars(module)[name]
                return value
    raise AttributeError(f"module 'depalma.model' has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
