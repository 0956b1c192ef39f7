"""Decides at a submission whether the job runs in its caller's directory, by asking the hosts that could run it.

The decision goes into the job's spec, so it holds for all tasks and outlasts the leader.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from depalma.master.leader.agent_queries import AgentQueries
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.queue.eligibility import misfit, suits
from depalma.master.state.queue.resource_requests import request_of
from depalma.model import JobSpec
from depalma.model.data.job_paths import SubmitDirectory
from depalma.model.data.submit_directory import DirectoryChoice

#: How long a submission waits for the hosts. A client's third attempt gives up after four seconds.
_SUBMISSION_WAITS_S = 3.5


class Undecided(Exception):
    """A job can neither run in its caller's directory nor safely do without it."""


async def choose_directory(
    state: ClusterState, queries: AgentQueries, spec: JobSpec, directory: SubmitDirectory, user: str
) -> DirectoryChoice:
    """Returns where an executor's calls are to run. `user` names the sandbox of its tasks, if they have one."""
    asked, ready = _hosts_for(state, spec, user)
    return _choice(asked, ready, await queries.shared_directory(asked, directory, user, enough=ready))


async def settled_directories(
    state: ClusterState, queries: AgentQueries, specs: Sequence[JobSpec], directory: SubmitDirectory, user: str
) -> list[SubmitDirectory]:
    """Returns the directory that these commands offer, with the choice for each of them. Errors: Undecided.

    All get the same kind of directory, since the steps of a graph pass files through it.
    """
    hosts = [_hosts_for(state, spec, user) for spec in specs]
    asked, ready = ({name for pair in hosts for name in pair[side]} for side in (0, 1))
    answers = await queries.shared_directory(asked, directory, user, enough=ready, within_s=_SUBMISSION_WAITS_S)
    sharing = tuple(sorted(host for host in answers if answers[host]))
    # Without its directory, `./step` would not be found, unless an image has it.
    can_do_without = not directory.is_shared and all(spec.script or spec.image for spec in specs)
    if answers and not sharing and not can_do_without:
        raise Undecided(
            f"the job is to run in {directory.path}, which no host shares; send its files with --project or --input, "
            "or give an absolute --cwd to use whatever each host has at that path"
        )
    if can_do_without and not _choice(asked, ready, answers).is_shared:
        if silent := sorted(ready - answers.keys()):
            raise Undecided(
                f"{silent[0]} has not said whether it shares {directory.path}; try again, or give --in-scratch or --cwd"
            )
        return [replace(directory, is_shared=False, hosts=())] * len(specs)
    # Unless a host lacks the directory, later ones may take part. A task fails on one without it, which loses nothing.
    lacking = answers.keys() - sharing
    return [replace(directory, is_shared=True, hosts=sharing if lacking & suitable else ()) for suitable, _ in hosts]


def _hosts_for(state: ClusterState, spec: JobSpec, user: str) -> tuple[set[str], set[str]]:
    """Returns the hosts that could run a job, and those of them that take work now."""
    request = request_of(replace(spec, submit_directory=None), 0, is_personal=bool(user))
    # An agent of the previous release gets no new tasks, so its answer is not waited for.
    hosts = [host for host in state.hosts.values() if host.state == "up" and not host.is_outdated]
    hosts = [host for host in hosts if suits(request, host)]
    ready = {host.name for host in hosts if not all(misfit(each, host, host.slots) for each in request.variants)}
    return {host.name for host in hosts}, ready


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
