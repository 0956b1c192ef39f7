"""Many builds of Python come without their tests. The suite `pythons` looks for one that has them."""

from __future__ import annotations

from importlib.util import find_spec

try:
    _has_tests = find_spec("test.test_concurrent_futures.util") is not None
except ImportError:
    _has_tests = False
collect_ignore_glob = [] if _has_tests else ["test_*.py"]
