"""Shared by the unit tests."""

from __future__ import annotations

from hypothesis import HealthCheck, settings

# Where others work too, the process may stand still for longer than an example, or making one, may take by default.
# Fixtures that examples share are factories here.
# The examples follow from the seed that tests/conftest.py sets, and not from what earlier runs have stored.
settings.register_profile(
    "patient",
    derandomize=False,
    database=None,
    print_blob=True,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture],
)
settings.load_profile("patient")
