"""Decides before a submission whether the job runs in its caller's directory, by asking the hosts that could run it.

The decision goes into the job's spec, so it holds for all tasks and outlasts the leader.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from depalma.leader.agent_queries import AgentQueries
from depalma.model import JobSpec
from depalma.model.job_paths import SubmitDirectory
from depalma.model.submit_directory import DirectoryChoice
from depalma.state.cluster_state import ClusterState
from depalma.state.queue.eligibility import misfit, suits
from depalma.state.queue.resource_requests import request_of


async def choose_directory(
    state: ClusterState, queries: AgentQueries, spec: JobSpec, directory: SubmitDirectory, user: str
) -> DirectoryChoice:
    """Returns where a job is to run. `user` names the sandbox of its tasks, if they have one."""
    request = request_of(replace(spec, submit_directory=None), 0)
    # An agent of the previous release knows no such question.
    hosts = [host for host in state.hosts.values() if host.state == "up" and not host.is_outdated]
    hosts = [host for host in hosts if suits(request, host)]
    ready = {host.name for host in hosts if not all(misfit(each, host, host.slots) for each in request.variants)}
    asked = [host.name for host in hosts]
    return _choice(asked, ready, await queries.shared_directory(asked, directory, user, enough=ready))


def _choice(asked: Collection[str], ready: Collection[str], answers: Mapping[str, bool]) -> DirectoryChoice:
    """Chooses by the hosts' answers. Those that are `ready` take work now."""
    # The caller's own workstation may be the only one to share it, and take no tasks while its owner is there.
    deciding = [is_shared for host, is_shared in answers.items() if host in ready] or list(answers.values())
    if deciding and not any(deciding):
        return DirectoryChoice(is_shared=False)
    if not deciding or sum(answers.values()) == len(asked):
        # Hosts that come later may take part. On one that lacks the directory a task fails, which loses nothing.
        return DirectoryChoice(is_shared=True)
    sharing = tuple(sorted(host for host in answers if answers[host]))
    return DirectoryChoice(is_shared=True, hosts=sharing, hosts_left_out=len(asked) - len(sharing))
