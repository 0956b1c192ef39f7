"""The master of the API's tests."""

from tests.unit.api.conftest import agent, bench, others, settings

__all__ = ["agent", "bench", "others", "settings"]
