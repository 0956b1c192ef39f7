"""Asks hosts for the stamps of the paths that tasks read in place.

The client could not make them: it may lack the disk, and an earlier step or the night may write the files.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import batched

from depalma.master.leader.agent_queries import AgentQueries
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.jobs import Job
from depalma.master.state.queue.eligibility import suits
from depalma.model.submission.reads import NO_STAMP, ReadPath

#: Some hosts may lack a disk. But a misspelt path must not be looked for on a thousand.
_HOSTS_ASKED = 3
_PATHS_AT_ONCE = 1_000


async def stamps_of(
    state: ClusterState, queries: AgentQueries, job: Job, paths: Iterable[ReadPath]
) -> dict[ReadPath, bytes]:
    """Returns the stamps that hosts which could run the job find. Errors: OSError if none answers."""
    hosts = [host for host in state.hosts.values() if queries.is_connected(host.name) and not host.is_outdated]
    hosts = sorted((host for host in hosts if suits(job.request, host)), key=lambda host: not host.takes_work)
    found = dict.fromkeys(paths, NO_STAMP)
    missing, answers = [one for one in found if one.path.startswith(b"/")], 0
    for host in hosts:
        if not missing or answers == _HOSTS_ASKED:
            break
        for some in batched(missing, _PATHS_AT_ONCE, strict=False):
            found |= (answer := await queries.stamps(host.name, some, job.proven_user))
        answers += bool(answer)
        missing = [one for one in missing if found[one] == NO_STAMP]
    if missing and not answers:
        raise OSError(f"no host has looked at {missing[0].text}")
    return found
