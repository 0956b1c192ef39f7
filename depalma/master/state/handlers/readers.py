"""Keeps the readers of jobs, schedules and data sets to users who exist. [pure]

A name that belongs to nobody would admit whoever gets it later.
"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import LogCommandRejected
from depalma.master.state.handlers.validation import bad_field
from depalma.model.attempts.ports import ALL_USERS, MAX_GUESTS


def readers_problem(state: ClusterState, readers: tuple[str, ...]) -> LogCommandRejected | None:
    """Refuses too many readers, or one who is not a user."""
    if len(readers) > MAX_GUESTS:
        return bad_field("readers", f"{len(readers)} names", f"up to {MAX_GUESTS} names of users, or all")
    for name in readers:
        if name != ALL_USERS and name not in state.users.by_name:
            advice = "give names of users, `all`, or '' for nobody"
            return LogCommandRejected("bad_field", f"readers: there is no user {name[:80]!a}; {advice}")
    return None


def drop_reader(state: ClusterState, name: str) -> None:
    """Takes a user out of the readers of all jobs, schedules and data sets."""

    def without(readers: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(other for other in readers if other != name)

    for job in state.jobs.values():
        if name in job.spec.readers:
            job.change_spec({"readers": without(job.spec.readers)})
            state.changes.jobs.add(job.id)
    for schedule in state.schedules.values():
        if name in schedule.spec.readers:
            schedule.spec = replace(schedule.spec, readers=without(schedule.spec.readers))
    for data_set in list(state.data_sets.values()):
        if name in data_set.readers:
            state.data_sets[data_set.name] = replace(data_set, readers=without(data_set.readers))
