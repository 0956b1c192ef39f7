"""Adds, changes and removes data sets. [pure]"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, LogCommandRejected
from depalma.master.state.commands.data_sets import AddDataSet, RemoveDataSet, SetDataSet
from depalma.master.state.handlers.readers import readers_problem
from depalma.master.state.handlers.table import handler
from depalma.master.state.handlers.validation import (
    bad_field,
    name_problem,
    payload_problem,
    range_problem,
    text_problem,
)
from depalma.model.data.data_sets import DataSet, replacement_problem
from depalma.model.data.digests import is_chunked

MAX_DATA_SETS = 10_000
_MAX_NUMBER = 1 << 50


@handler
def add_data_set(state: ClusterState, command: AddDataSet) -> Applied | LogCommandRejected:
    """Adds a data set, or its next version."""
    known = state.dedup.find("data.add", command.request)
    if known:
        return Applied(known.value, state.version)
    wrong = data_set_problem(command) or version_problem(state, command.name, command.user, command.by, command.force)
    if wrong:
        return wrong
    newest = state.data_sets.get(command.name)
    if newest is None or newest.tree != command.tree:
        newest = state.data_sets[command.name] = DataSet(
            name=command.name,
            version=1 if newest is None else newest.version + 1,
            tree=command.tree,
            files=command.files,
            size_bytes=command.size_bytes,
            added_at=command.at,
            user=command.user,
            readers=() if newest is None else newest.readers,
            login="" if command.user else command.by,
            made_by=command.made_by,
        )
        _update_schedules(state, newest)
        state.events.add("data.added", command.at, detail={"name": newest.name, "version": newest.version})
    state.dedup.keep("data.add", command.request, newest.version, command.at)
    return Applied(newest.version, state.version)


def data_set_problem(command: AddDataSet) -> LogCommandRejected | None:
    """Refuses invalid fields of the log command. The checks do not depend on the state."""
    if not is_chunked(command.tree.digest):
        return bad_field("tree.digest", command.tree.digest, "the digest of a stored tree")
    return (
        name_problem("name", command.name)
        or text_problem("user", command.user)
        or text_problem("by", command.by)
        or payload_problem("tree", command.tree)
        or range_problem("files", command.files, 0, _MAX_NUMBER)
        or range_problem("size_bytes", command.size_bytes, 0, _MAX_NUMBER)
    )


def version_problem(
    state: ClusterState, name: str, user: str, by: str, force: bool | None
) -> LogCommandRejected | None:
    """Refuses a version that `by` adds for the owner `user`, if the name is another's or there is no room for it."""
    newest = state.data_sets.get(name)
    if newest is None and len(state.data_sets) >= MAX_DATA_SETS:
        return LogCommandRejected("too_many", f"a cluster may have at most {MAX_DATA_SETS} data sets")
    if newest is not None and newest.user != user:
        return LogCommandRejected("name_taken", f"another user has just added a data set {name}")
    # Old rule: anybody who may change a data set replaces it.
    if not (force or state.replays_before(8)) and (problem := replacement_problem(newest, by)):
        return LogCommandRejected("name_taken", problem)
    return None


def _update_schedules(state: ClusterState, newest: DataSet) -> None:
    """Gives a new version to the schedules that use its data set, since their jobs are yet to be submitted."""
    for schedule in state.schedules.values():
        for position, used in enumerate(schedule.spec.data):
            # After a removal the name may have gone to a user whose data this schedule must not read.
            if used.name == newest.name and used.user == newest.user:
                data = list(schedule.spec.data)
                data[position] = replace(used, version=newest.version, tree=newest.tree, made_by=newest.made_by)
                schedule.spec = replace(schedule.spec, data=tuple(data))


@handler
def set_data_set(state: ClusterState, command: SetDataSet) -> Applied | LogCommandRejected:
    """Replaces the readers of a data set."""
    if known := state.dedup.find("data.set", command.request):
        return Applied(known.value, state.version)
    if wrong := change_problem(state, command):
        return wrong
    state.data_sets[command.name] = replace(state.data_sets[command.name], readers=command.readers)
    state.events.add("data.changed", command.at, detail={"name": command.name, "readers": ", ".join(command.readers)})
    state.dedup.keep("data.set", command.request, None, command.at)
    return Applied(None, state.version)


def change_problem(state: ClusterState, command: SetDataSet) -> LogCommandRejected | None:
    return _unknown(state, command) or readers_problem(state, command.readers)


def _unknown(state: ClusterState, command: SetDataSet | RemoveDataSet) -> LogCommandRejected | None:
    """Refuses a log command whose data set is gone, or is another user's by now."""
    data_set = state.data_sets.get(command.name)
    if data_set is None or data_set.user != command.user:
        return LogCommandRejected("unknown_data", f"there is no data set {command.name[:80]}")
    return None


@handler
def remove_data_set(state: ClusterState, command: RemoveDataSet) -> Applied | LogCommandRejected:
    """Takes a data set off the list."""
    known = state.dedup.find("data.remove", command.request)
    if known:
        return Applied(known.value, state.version)
    if wrong := _unknown(state, command):
        return wrong
    del state.data_sets[command.name]
    state.events.add("data.removed", command.at, detail={"name": command.name})
    state.dedup.keep("data.remove", command.request, None, command.at)
    return Applied(None, state.version)
