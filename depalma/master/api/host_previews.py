"""What a change of a host or a group will do, above all to the work there (see previews.py)."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Collection, Sequence
from math import inf
from operator import attrgetter

from msgspec.structs import asdict

from depalma.master.api.previews import digest_of, with_bound
from depalma.master.api.setting_previews import of_settings, time_text
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.handlers.finishing import runs_again_if_lost, runs_again_if_moved
from depalma.master.state.handlers.groups import members, waiting_for
from depalma.master.state.hosts import Host
from depalma.master.state.jobs import Job
from depalma.master.state.queue.eligibility import misfit
from depalma.model.api.previews import Preview
from depalma.model.machines.owner_policy import OwnerPolicy
from depalma.model.text.amounts import counted
from depalma.model.text.id_lists import ids_text

#: Jobs that get a sentence of their own, of each kind.
_NAMED = 10
_conditions = attrgetter("idle_s", "cpu_percent", "gpu_percent", "hours")


def of_drain(state: ClusterState, host: Host, deadline_s: float | None, *, keeps: bool, is_heard: bool) -> Preview:
    """Returns what a drain does. Only a deadline stops tasks. It `keeps` the present deadline, or replaces it."""
    will = [f"{host.name} gets no new tasks until it is undrained."]
    present_at = host.drain and host.drain.deadline_at
    if present_at is not None:
        fate = "stays" if keeps else "is lifted" if deadline_s is None else "is replaced"
        will.append(f"Its present deadline {fate}.")
    if host.attempts and not is_heard:
        will.append("Its agent does not answer. Unless it comes back, the tasks there are lost, drained or not.")
    elif host.attempts and deadline_s:
        will.append("Its tasks may finish until the deadline.")
    if deadline_s is not None:
        when = "at the deadline" if deadline_s else "now"
        return _of_stopping(state, host, runs_again_if_moved, when, will, matters=present_at)
    jobs = {state.jobs[job]: count for job, count in sorted(host.by_job.items())}
    fate = "may finish there" if is_heard else "cannot finish without that agent"
    will += _sentences(jobs, lambda job, count: f"{_tasks_of(job, count)} {fate}.")
    return Preview(will=will, digest=digest_of(host.added_at, present_at))


def of_pause(state: ClusterState, host: Host, for_s: float | None) -> Preview:
    """Returns what a pause does. It ends tasks only if it lasts until that step of the owner policy."""
    policy = host.owner_policy
    length = "until it is unpaused" if for_s is None else f"for {time_text(for_s)}"
    will = [f"{host.name} gets no new tasks {length}, and those there give way as its owner policy says."]
    after_s = _stops_after_s(policy)
    if (inf if for_s is None else for_s) <= after_s:
        return Preview(will=will, digest=digest_of(host.added_at))
    when = f"after {time_text(after_s)}"
    return _of_stopping(state, host, runs_again_if_moved, when, will, spared=_spared(state, host, policy))


def _stops_after_s(policy: OwnerPolicy) -> float:
    """Returns how long tasks give way before they are stopped, which may be for ever."""
    return min(step for step in (policy.warn_s, policy.requeue_s, inf) if step is not None)


def _spared(state: ClusterState, host: Host, policy: OwnerPolicy) -> list[int]:
    return [] if policy.requeue_all else [job for job in host.by_job if not state.jobs[job].spec.restartable]


def of_return(host: Host, what: str, *, is_under_way: bool) -> Preview:
    """Returns what ending the "drain" or the "pause" of a host does."""
    digest = digest_of(host.added_at, is_under_way)
    if not is_under_way:
        return Preview(will_not=[f"There is no {what} of {host.name} that the masters could end."], digest=digest)
    return Preview(will=[f"The {what} of {host.name} ends. It takes tasks again when it is up."], digest=digest)


def of_owner_policy(
    state: ClusterState, host: Host, policy: OwnerPolicy, kept_cards: tuple[str, ...], *, is_paused: bool
) -> Preview:
    """Returns what another owner policy changes, and which tasks it may stop that the present one would not, or later.

    Only the agent knows whether a condition holds, so any other condition may stop them.
    """
    old, after_s = host.owner_policy, _stops_after_s(policy)
    values = {field: (getattr(old, field), new) for field, new in asdict(policy).items()}
    values["keep_gpus"] = host.withheld_cards, kept_cards
    then = ["This holds at once, also for the tasks that run there."]
    changes = of_settings(f"host {host.name}", values, host.added_at, then=then)
    is_harsher = after_s < _stops_after_s(old) or policy.requeue_all > old.requeue_all
    if policy.watches:
        may_stop = is_harsher or _conditions(policy) != _conditions(old)
    else:
        may_stop = is_harsher and (is_paused or host.presence is not None)
    if not may_stop or after_s == inf:
        return changes
    when, spared = f"if the owner has the host for {time_text(after_s)},", _spared(state, host, policy)
    return _of_stopping(state, host, runs_again_if_moved, when, changes.will, matters=changes.digest, spared=spared)


def of_group(state: ClusterState, group: str, after: set[str]) -> Preview:
    """Returns who joins and who leaves a group, and which jobs it leaves without a host."""
    before = set(members(state, group))
    digest = digest_of(before, after)
    if before == after:
        return Preview(will_not=[f"The group {group} has these hosts already."], digest=digest)
    moves = {"gains": sorted(after - before), "loses": sorted(before - after)}
    will = [f"The group {group} {verb} {_first(names)}." for verb, names in moves.items() if names]
    jobs = [] if after else waiting_for(state, group)
    will += [f"Jobs that name it wait until it has a host again (ids: {ids_text(jobs)})."] * bool(jobs)
    return Preview(will=will, jobs=jobs, digest=with_bound(digest, jobs))


def of_revocation(state: ClusterState, name: str, left_behind: Sequence[str] | None) -> Preview:
    """Returns what revoking a host does. `left_behind` is None if the agents' common token stays."""
    will = ["The agents' common token is replaced."] * (left_behind is not None)
    loses = [f"The credentials and invitations of {name} never work again."]
    if left_behind:
        loses.append(f"Hosts that cannot fetch the new token are locked out too: {_first(left_behind)}.")
    host = state.hosts.get(name)
    if host is None:
        return Preview(will=will, loses=loses, digest=digest_of(will, loses))
    return _of_stopping(state, host, runs_again_if_lost, "now", [f"{name} leaves the cluster.", *will], loses, will)


def of_removal(state: ClusterState, host: Host, lost_data: Sequence[str]) -> Preview:
    """Returns what removing a host does. `lost_data` has sentences about what exists only there."""
    will = [f"{host.name} leaves the cluster and its agent exits. It stays away until it is added again."]
    return _of_stopping(state, host, runs_again_if_lost, "now", will, lost_data)


def of_loss(state: ClusterState, host: Host) -> Preview:
    """Returns what declaring a silent host lost does."""
    will = [f"{host.name} counts as off. If it is merely cut off, its tasks run twice for a while."]
    return _of_stopping(state, host, runs_again_if_lost, "now", will)


def _of_stopping(
    state: ClusterState,
    host: Host,
    runs_again: Callable[[Job, int], bool],
    when: str,
    will: list[str],
    lost_data: Sequence[str] = (),
    matters: object = None,
    spared: Collection[int] = (),
) -> Preview:
    """Returns the preview of an action that ends the attempts on a host, except those of the `spared` jobs.

    The digest covers `matters`, and the jobs that end as lost. Of those that run again it covers only the users, since
    jobs may come and go faster than anybody reads.
    """
    moved: dict[Job, int] = {}
    lost: dict[Job, int] = {}
    for job_id, index, _ in sorted(host.attempts):
        job = state.jobs[job_id]
        if not job.is_cancelled(index) and job_id not in spared:
            fate = moved if runs_again(job, index) else lost
            fate[job] = fate.get(job, 0) + 1

    def move(job: Job, count: int) -> str:
        start = "from the last checkpoint" if job.spec.checkpoint else "from the beginning"
        gang = ", and so will the rest of the gang" if job.request.gang > 1 else ""
        wait = "" if _fits_elsewhere(state, job, host) else " No other host can take this work now, so it will wait."
        return f"{_tasks_of(job, count)} will be stopped {when} and run again {start}{gang}.{wait}"

    def loss(job: Job, count: int) -> str:
        why = "has no retries left for lost tasks" if job.spec.restartable else "is not restartable"
        waiters = [_named(state.jobs[each]) for each in sorted(state.dependents.waiters_of(job.id))]
        waiting = f" Waiting for it: {_first(waiters)}." if waiters else ""
        return f"{_tasks_of(job, count)} will be stopped {when} and end as lost, since the job {why}.{waiting}"

    resumed = {job: count for job, count in moved.items() if job.spec.checkpoint}
    restarted = {job: count for job, count in moved.items() if not job.spec.checkpoint}
    users = (zlib.crc32(job.spec.user.encode()) for job in moved)
    return Preview(
        will=[*will, *_sentences(resumed, move)],
        loses=[*_sentences(lost, loss), *_sentences(restarted, move), *lost_data],
        jobs=sorted(job.id for job in moved | lost),
        digest=with_bound(digest_of(host.added_at, [job.id for job in lost], lost_data, matters), users),
    )


def _fits_elsewhere(state: ClusterState, job: Job, host: Host) -> bool:
    """Returns whether enough other hosts could run a job's task now, if they were empty."""
    others = (other for other in state.hosts.values() if other is not host)
    fitting = sum(any(not misfit(way, other, other.slots) for way in job.request.variants) for other in others)
    return fitting >= (job.spec.hosts or 1)


def _sentences(tasks: dict[Job, int], sentence: Callable[[Job, int], str]) -> list[str]:
    """Returns a sentence for each of the first jobs, and one that counts the others."""
    more = [f"Not listed: {counted(len(tasks) - _NAMED, 'more job')} of this kind."] * (len(tasks) > _NAMED)
    return [*(sentence(job, count) for job, count in list(tasks.items())[:_NAMED]), *more]


def _first(names: Sequence[str]) -> str:
    """Returns the first names, and how many more there are."""
    return ", ".join(names[:_NAMED]) + f" and {len(names) - _NAMED} more" * (len(names) > _NAMED)


def _tasks_of(job: Job, count: int) -> str:
    return f"{counted(count, 'task')} of {_named(job)}"


def _named(job: Job) -> str:
    about = ", ".join(filter(None, (job.spec.name, job.spec.user)))
    return f"job {job.id} ({about})" if about else f"job {job.id}"
