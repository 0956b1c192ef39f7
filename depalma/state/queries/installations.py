"""Says which hosts are installing the environment that a job waits for. [pure]"""

from __future__ import annotations

from depalma.state.cluster_state import ClusterState
from depalma.state.jobs import Job

_NAMED_HOSTS = 3


def installing_text(state: ClusterState, job: Job) -> str:
    """Returns a sentence such as `h2 is installing 84 packages`; empty if no host is."""
    key, project = job.request.environment, job.spec.project
    if not key or not job.ready:
        return ""
    names = sorted(host.name for host in state.hosts.values() if key in host.installing and host.state == "up")
    if not names:
        return ""
    count = project.package_count if project is not None else 0
    what = "its image" if job.spec.image else {0: "its environment", 1: "1 package"}.get(count, f"{count} packages")
    if len(names) == 1:
        return f"{names[0]} is installing {what}"
    if len(names) > _NAMED_HOSTS:
        return f"{len(names)} hosts are installing {what}"
    return f"{', '.join(names[:-1])} and {names[-1]} are installing {what}"
