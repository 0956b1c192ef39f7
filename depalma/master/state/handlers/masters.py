"""The commands about masters. [pure]

The log entry that carries the command decides which masters make a majority, from the moment it is appended
(consensus/DESIGN.md). The state keeps who the masters are, their addresses and what changed when, for everybody else.
"""

from __future__ import annotations

from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.commands import Applied, ChangeMasters, LogCommandRejected, NoteFailedBackup
from depalma.master.state.event_log import Detail
from depalma.master.state.handlers.table import handler
from depalma.model import MasterAddress

_PROBLEM_CHARACTERS = 500


@handler
def change_masters(state: ClusterState, command: ChangeMasters) -> Applied | LogCommandRejected:
    """Notes who the masters are now. The leader has checked them; the change is in force already."""
    state.note_founding(command.at)
    before = state.masters
    state.masters = {master.id: master for master in command.masters}
    state.dedup.keep("change_masters", command.request, None, command.at)
    for kind, masters in (
        ("master.added", [master for name, master in state.masters.items() if name not in before]),
        ("master.moved", [master for name, master in state.masters.items() if before.get(name, master) != master]),
        ("master.removed", [master for name, master in before.items() if name not in state.masters]),
    ):
        for master in masters:
            state.events.add(kind, command.at, detail=_detail(master, command.by))
    state.changes.masters = True
    return Applied(None, state.version)


@handler
def note_failed_backup(state: ClusterState, command: NoteFailedBackup) -> Applied:
    """Adds the event `backup.failed`."""
    detail = {"master": command.master, "place": command.place, "problem": command.problem[:_PROBLEM_CHARACTERS]}
    state.events.add("backup.failed", command.at, detail=detail)
    return Applied(None, state.version)


def _detail(master: MasterAddress, by: str) -> Detail:
    """Returns the details of an event about a master: its id, its addresses, and who has asked for the change."""
    url = f"http://{master.host}:{master.port}"  # not master.url: a replay must make the same event
    detail = {"master": master.id, "url": url, "raft": f"{master.host}:{master.raft_port}"}
    return {**detail, "by": by} if by else detail
