"""Says which files on this host its tasks still need, so that nothing evicts or frees them. [pure]"""

from __future__ import annotations

from depalma.agent.core.agent_core import AgentCore
from depalma.model import AttemptRef
from depalma.model.data.digests import is_chunked


def needs_blob(core: AgentCore, digest: str) -> bool:
    """Returns whether an attempt may still read a blob, or a report names it that is not yet known to be committed."""
    if core.uses_blob(digest):
        return True
    if not is_chunked(digest):
        return False  # The masters never free a plain blob before its grace period has ended.
    for given in (each.argument for each in core.attempts.values() if each.state == "preparing"):
        if digest in (given.checkpoint, *(files.digest for files in given.checkpoint_ranks)):
            return True
    payloads = (payload for report in core.pending.values() for payload in (report.result, report.outputs))
    return any(payload is not None and payload.digest == digest for payload in payloads)


def needs_home(core: AgentCore, user: str) -> bool:
    """Returns whether a user has an attempt or a kept worker here. Other idle workers may stay for ever."""
    keys = (executor.key for executor in core.executors.by_id.values())
    has_kept_worker = any(key is not None and key.kept is not None and key.proven_user == user for key in keys)
    return has_kept_worker or any(attempt.job.template.proven_user == user for attempt in core.attempts.values())


def may_wait_for_room(core: AgentCore, ref: AttemptRef) -> bool:
    """Returns whether the results of an ended attempt are still wanted, however long the store stays full."""
    return ref in core.attempts and not core.attempts[ref].is_cancelled
