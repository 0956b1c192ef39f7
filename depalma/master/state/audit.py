"""The entry that a command makes in the audit log. [pure]

The state keeps the latest entries, apart from the events, so that none is lost before each master has written it to its
files (`audit/`).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import msgspec
from msgspec import Struct

from depalma.master.state.commands import (
    AddSchedule,
    AddTasks,
    AnyLogCommand,
    ChangeMasters,
    ExecTask,
    SubmitGraph,
    SubmitJob,
)
from depalma.master.state.commands.base import Origin
from depalma.master.state.event_secrets import program_of
from depalma.model import JobSpec

KEEP_ENTRIES = 10_000
_DETAIL_CHARACTERS = 2_000
#: The first of these fields that a command has says what it is about.
_TARGETS: Final = ("name", "host", "group", "user", "job")
#: Only fields that are named here get into the audit log: command lines, environments and URLs may hold secrets.
_DETAILS: Final = frozenset(
    {
        "age_s", "anew", "changes", "cron", "deadline_at", "digest", "drop_labels", "expires_at", "force", "from_id",
        "gpus", "groups", "half_life_s", "hosts", "keep", "kind", "kinds", "labels", "limit", "most", "name", "person",
        "priority", "reason", "requirements", "resources", "role", "rollback_of", "slots", "submits_for", "tags",
        "token_id", "tty", "until", "users", "weight", "zone",
    }
)  # fmt: skip
_json = msgspec.json.Encoder().encode


class AuditEntry(Struct, frozen=True, array_like=True, gc=False):
    """`model.users.AuditView`, as it is stored."""

    index: int
    at: float
    person: str
    proven: bool
    token: str
    address: str
    action: str
    target: str
    detail: str


def entry_of(command: AnyLogCommand, origin: Origin, answer: Any, version: int) -> AuditEntry:
    """Returns the audit entry for a log command that was applied with this answer."""
    if type(command) is SubmitJob:
        action, target, values = "job.submit", str(answer), _for(command.spec.user, origin)
        if command.spec.share:
            values["share"] = command.spec.share
        values |= _readers([command.spec])
    elif type(command) is AddTasks:
        action, target, values = "job.add_tasks", str(command.job), {"count": command.count}
    else:
        action, target, values = _described(command, origin, answer)
        action, target = origin.action or action, origin.target or target
    detail = _json(values).decode() if values else ""
    if len(detail) > _DETAIL_CHARACTERS:
        detail = _json({"too_long": list(values)}).decode()
    return AuditEntry(
        version, command.at, origin.user, origin.proven, origin.token, origin.address, action, target, detail
    )


def _for(user: str, origin: Origin) -> dict[str, Any]:
    """Returns the audit detail that names a job's owner, if somebody else has submitted the job."""
    return {} if user == origin.user else {"for": user}


def _readers(specs: Iterable[JobSpec]) -> dict[str, Any]:
    """Returns the audit detail that names all readers of new jobs, if they have any."""
    names = list(dict.fromkeys(name for spec in specs for name in spec.readers))
    return {"readers": names} if names else {}


def _described(command: AnyLogCommand, origin: Origin, answer: Any) -> tuple[str, str, dict[str, Any]]:
    """Derives an audit entry's action, target and details from a log command, copying only fields without secrets."""
    action = str(command.__struct_config__.tag)
    if isinstance(command, SubmitGraph):
        users = ",".join(dict.fromkeys(spec.user for spec in command.specs))
        return "job.submit", ",".join(map(str, answer)), _for(users, origin) | _readers(command.specs)
    fields = msgspec.structs.asdict(command)
    if isinstance(command, ExecTask):
        action, target = "task.exec", f"{answer[0]}.{answer[1]}"
    elif isinstance(command, ChangeMasters):
        target = ",".join(f"{master.id}={master.host}:{master.port}" for master in command.masters)
    elif "jobs" in fields and action.startswith("job."):
        target = ",".join(map(str, fields["jobs"]))
    elif "tasks" in fields:
        target = ",".join(dict.fromkeys(str(task[0]) for task in fields["tasks"]))
    else:
        target = next((str(fields.pop(name)) for name in _TARGETS if name in fields), "")
    values = {name: value for name, value in fields.items() if name in _DETAILS and value not in (None, "", (), {})}
    # Old rule: an entry of the kind `code.append`, which its origin names, has this detail even if it is 0.
    if values.get("rollback_of") == 0 and not origin.action:
        del values["rollback_of"]
    if fields.get("argv"):
        values["program"] = program_of(fields["argv"][0])
    if isinstance(command, AddSchedule):
        values |= _for(command.spec.user, origin) | _readers([command.spec])
    if "readers" in fields:  # An empty list counts too: it closes a data set.
        values["readers"] = fields["readers"]
    return action, target, values
