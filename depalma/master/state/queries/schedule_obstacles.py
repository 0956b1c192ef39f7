"""Says why a schedule skips its runs until a person acts. [pure]"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.handlers.schedules import refusal_of_run
from depalma.master.state.queries.never_starts import never_warning
from depalma.master.state.schedule import Schedule


def schedule_obstacle(state: ClusterState, schedule: Schedule, *, is_private: bool) -> str:
    """Returns the reason, which everybody may see; empty if there is none. `is_private` is as in `TickSchedule`."""
    if refused := refusal_of_run(state, schedule, is_private=is_private):
        is_removed = any(data.hub is None and data.name not in state.data_sets for data in schedule.spec.data)
        return "a data set that it uses has been removed" if is_removed else refused
    last = state.jobs.get(schedule.last_job)
    if schedule.overlap != "skip" or last is None or last.is_final:
        return ""
    if last.held:
        return f"its last job, {last.id}, is held; release or cancel it"
    if last.suspension is not None:
        return f"its last job, {last.id}, is suspended; resume or cancel it"
    if never_warning(state, last):
        return f"its last job, {last.id}, can never start; see: depalmactl why {last.id}"
    return ""
