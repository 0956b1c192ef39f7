"""Hides GPUs from tasks that have asked for none."""

from __future__ import annotations

from msgspec.structs import replace

from depalma.common.config import Settings
from depalma.master.state.cluster_state import ClusterState
from depalma.master.state.hosts import Host
from depalma.model import JobSpec


def hides_gpus(settings: Settings, state: ClusterState) -> bool:
    """Returns whether GPUs are hidden from tasks that ask for none: by the setting, or else by the state's default."""
    return state.hides_gpus if settings.hide_gpus is None else settings.hide_gpus


def may_have_gpus(host: Host | None) -> bool:
    """Returns whether a host may have GPUs to hide, even before its agent has listed its cards."""
    return host is not None and host.facts is not None and (host.facts.finds_cards or host.gpu_count > 0)


def with_gpus_hidden(spec: JobSpec, host: Host) -> JobSpec:
    """Returns a job whose tasks see only the GPUs that they are given, unless it names devices itself."""
    if any(f"{runtime}_VISIBLE_DEVICES" in spec.env for runtime in ("CUDA", "ROCR", "HIP")):
        return spec
    hidden = {"CUDA_VISIBLE_DEVICES": ""}
    if host.cards and host.cards[0].vendor == "amd":
        # Ray refuses to be imported where only the first of these is set.
        hidden["ROCR_VISIBLE_DEVICES"] = hidden["HIP_VISIBLE_DEVICES"] = ""
    return replace(spec, env=spec.env | hidden)
