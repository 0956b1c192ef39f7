"""Clusters of real processes on this machine, to try things out, for tests, and for `depalmactl dev`."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from depalma.deploy.local.cluster import LocalCluster

__all__ = ["LocalCluster"]


def __getattr__(name: str) -> object:
    """Imports `LocalCluster` lazily, so that importing `processes` does not import the whole client."""
    if name != "LocalCluster":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from depalma.deploy.local.cluster import LocalCluster

    return LocalCluster
