"""Starts Ray for the benchmarks so that it talks to nothing outside this machine."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType
from unittest.mock import patch


@contextmanager
def local_ray(cpus: int) -> Iterator[ModuleType]:
    """Yields the module `ray`, connected to a new cluster."""
    with tempfile.TemporaryDirectory() as home:
        # Without this file Ray asks the metadata servers of three clouds where it runs, even with its statistics off.
        Path(home, "ray_bootstrap_config.yaml").write_text("max_workers: 0\n")
        # The last variable keeps it on the loopback address, also on Linux.
        with patch.dict(os.environ, HOME=home, RAY_USAGE_STATS_ENABLED="0", RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0"):
            import ray

            with ray.init("local", num_cpus=cpus, include_dashboard=False, log_to_driver=False, logging_level="ERROR"):
                yield ray
