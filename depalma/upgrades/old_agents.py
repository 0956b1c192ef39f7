"""What the state has refused for the age of an agent, while agents of any release could get tasks. [pure]

Only the replay of a log from before 0.7 asks this, so that it refuses what its release has refused.
"""

from __future__ import annotations

from depalma.model import JobSpec

_PLAIN = JobSpec(kind="command")
#: The fields that each release has added to a job, the newest release first.
_FIELDS = {
    6: ("entrypoint", "keep"),
    5: ("image", "share"),
    4: (
        "checkpoint", "checkpoint_every_s", "checkpoint_exit_code", "data", "durable", "gpu_memory_bytes", "gpu_model",
        "hosts", "idle_gpu_s", "idle_s", "indices", "memory_max_bytes", "ports", "project", "resume_on_timeout",
        "sources", "survive_s", "terminal", "warn_before_s", "warn_signal",
    ),
}  # fmt: skip
_CHANGES_JOBS = 4


def was_too_old_to_run(agent_release: int, spec: JobSpec, *, is_changed: bool) -> bool:
    """Returns whether an agent could not run a job. `is_changed` says that the job has a revision."""
    if agent_release >= max(_FIELDS):
        return False
    return agent_release < max(_release_needed(spec), _CHANGES_JOBS if is_changed else 0)


def release_needed_to_change(before: JobSpec, after: JobSpec, *, concerns_agents: bool) -> int:
    """Returns the release that the agents of a job's running tasks needed for a change of the job."""
    needed = _release_needed(after)
    if needed > max(_CHANGES_JOBS, _release_needed(before)):
        return needed
    return _CHANGES_JOBS if concerns_agents else 0


def _release_needed(spec: JobSpec) -> int:
    """Returns the first release whose agents could read a specification; 0 if all could."""
    for release, fields in _FIELDS.items():
        if any(getattr(spec, field) != getattr(_PLAIN, field) for field in fields):
            return max(release, _release_of_parts(spec))
    return _release_of_parts(spec)


def _release_of_parts(spec: JobSpec) -> int:
    """Returns the first release whose agents could read the values that are nested in a specification."""
    from_hub = [data for data in spec.data if data.hub is not None]
    if any(one.takes_some_files for one in spec.after) or any(data.pattern or "%2F" in data.name for data in from_hub):
        return 6
    takes_checkpoint = any(one.checkpoint or one.checkpoint_task is not None for one in spec.after)
    has_build_settings = spec.project is not None and spec.project.has_build_settings
    if from_hub or any(data.path for data in spec.data) or takes_checkpoint or has_build_settings:
        return 5
    chooses_cards = any(each.gpu_memory_bytes or each.gpu_model for each in spec.alternatives)
    return 4 if chooses_cards or any(one.files for one in spec.after) else 0
