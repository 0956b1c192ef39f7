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
from depalma.model.submission.reads import ABSENT, NO_STAMP, ReadPath

#: Some hosts may lack a disk. But a misspelt path must not be looked for on a thousand.
_HOSTS_ASKED = 3
_PATHS_AT_ONCE = 1_000


class NoHost(OSError):
    """No host is connected that may have a job's paths, so its tasks could not run either."""


async def stamps_of(
    state: ClusterState, queries: AgentQueries, job: Job, paths: Iterable[ReadPath]
) -> dict[ReadPath, bytes]:
    """Returns the stamps that the job's hosts find. Errors: NoHost; OSError if none of them answers."""
    # A reused task takes no resources, so a host that lacks them may look too.
    anywhere = job.request._replace(slots=0, needs=(), alternatives=(), needs_landlock=False)
    hosts = [host for host in state.hosts.values() if queries.is_connected(host.name) and not host.is_outdated]
    hosts = [host for host in hosts if suits(anywhere, host)]
    hosts.sort(key=lambda host: (not suits(job.request, host), not host.takes_work))
    found = dict.fromkeys(paths, NO_STAMP)
    missing, answers = [one for one in found if one.path.startswith(b"/")], 0
    for host in hosts:
        if not missing or answers == _HOSTS_ASKED:
            break
        for some in batched(missing, _PATHS_AT_ONCE, strict=False):
            answer = await queries.stamps(host.name, some, job.proven_user)
            found |= {one: stamp for one, stamp in answer.items() if stamp != NO_STAMP}
        answers += bool(answer)
        missing = [one for one in missing if found[one] in (NO_STAMP, ABSENT)]
    if missing and not answers:
        raise (OSError if hosts else NoHost)(f"no host has looked at {missing[0].text}")
    return found
