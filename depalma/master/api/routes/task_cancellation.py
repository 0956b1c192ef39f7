"""/v1/tasks/cancel and /v1/tasks/prune: stop single tasks."""

from __future__ import annotations

import re
from functools import partial

from aiohttp import web
from msgspec import Struct

from depalma.common.event_loop import in_slices
from depalma.master.api.context import Api, now
from depalma.master.api.previews import PREVIEW_QUERY, ask_first, refuse_if
from depalma.master.api.problems import bad_field
from depalma.master.api.request_parsing import BodyDecoder, idempotency_key
from depalma.master.api.route import Mode, Permission, Route
from depalma.master.api.task_previews import tasks_preview
from depalma.master.state.commands import CancelTasks, PruneTasks
from depalma.master.state.handlers.pruning import can_be_pruned, pruning_problem
from depalma.master.state.handlers.task_cancellation import is_live, tasks_problem
from depalma.model.api.previews import Preview

#: Tasks of one request.
MAX_TASKS = 10_000
_TASK = re.compile(r"([1-9][0-9]{0,17})\.([0-9]{1,18})")


class TasksToCancel(Struct, frozen=True, forbid_unknown_fields=True):
    tasks: tuple[str, ...]  #: like "42.7"
    by: str = ""


class TasksCancelled(Struct, frozen=True):
    cancelled: list[str]  #: the others had ended


class TasksPruned(Struct, frozen=True):
    pruned: list[str]  #: the others were on no host, or were being stopped already


_CANCEL = BodyDecoder(TasksToCancel)


async def cancel(api: Api, request: web.Request) -> web.StreamResponse:
    """Cancels all named tasks, or none if one of them is unknown."""
    cancelled, version = await _stop(api, request, CancelTasks)
    return api.reply(request, TasksCancelled(cancelled), version=version)


async def prune(api: Api, request: web.Request) -> web.StreamResponse:
    """Has the named tasks that run warned and ended as pruned, or none if one of them is unknown."""
    pruned, version = await _stop(api, request, PruneTasks)
    return api.reply(request, TasksPruned(pruned), version=version)


async def _stop(api: Api, request: web.Request, kind: type[CancelTasks | PruneTasks]) -> tuple[list[str], int]:
    """Proposes a command for the tasks of a request. Returns those that it has affected, and the state's version."""
    wanted: TasksToCancel = await api.parsed(request, _CANCEL)
    if not 1 <= len(wanted.tasks) <= MAX_TASKS:
        raise bad_field("tasks", f"{len(wanted.tasks)} ids", f"1 to {MAX_TASKS} in one request")
    if len(wanted.by) > 200:
        raise bad_field("by", wanted.by, "up to 200 characters")
    tasks = tuple(dict.fromkeys(map(_parsed, wanted.tasks)))
    command = kind(idempotency_key(request), tasks, now(), wanted.by)
    await ask_first(
        api, request, partial(_preview, api, command), "prune_tasks" if kind is PruneTasks else "cancel_tasks"
    )
    applied = await api.execute(command)
    assert isinstance(applied.value, tuple | list)
    over = set(applied.value)
    return [f"{job}.{index}" for place, (job, index) in enumerate(tasks) if place not in over], applied.version


async def _preview(api: Api, command: CancelTasks | PruneTasks) -> Preview:
    api.permitted(command)
    if isinstance(command, PruneTasks):
        refuse_if(pruning_problem(api.state, command))
        is_hit, fate = can_be_pruned, "be warned, and then ended for good"
        why = "only a running task that is not being stopped can be pruned"
    else:
        refuse_if(tasks_problem(api.state, command))
        is_hit, fate, why = is_live, "be cancelled", "a task that has ended cannot be cancelled"
    return await in_slices(tasks_preview(api.state, command.tasks, is_hit, fate=fate, spared_because=why))


def _parsed(text: str) -> tuple[int, int]:
    match = _TASK.fullmatch(text)
    if not match:
        raise bad_field("tasks", text, "JOB.INDEX, like 42.7")
    return int(match[1]), int(match[2])


ROUTES = (
    Route("POST", "/v1/tasks/cancel", Permission.CONTROL, cancel, Mode.WRITE, "Cancel single tasks", PREVIEW_QUERY,
          body=_CANCEL, returns=TasksCancelled),
    Route("POST", "/v1/tasks/prune", Permission.CONTROL, prune, Mode.WRITE, "Prune running tasks", PREVIEW_QUERY,
          body=_CANCEL, returns=TasksPruned),
)  # fmt: skip
