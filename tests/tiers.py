"""Which tests are in the quick tier (`bin/test`), and which only in the long one (`bin/test --long`).

A plugin of pytest: `-p tests.tiers --tier quick` or `--tier long`. Each test is in exactly one of the two.
The quick tier should take about five minutes on two cores, and may need nothing but the extra `test`.
"""

from __future__ import annotations

from fnmatch import fnmatch
from pathlib import Path

import pytest

#: The files of the quick tier. A `*` also matches subdirectories.
QUICK_FILES = (
    "tests/test_architecture.py",
    "tests/unit/*",
    "tests/sim/*",
    "tests/compat/test_surface.py",
    # Everyday work on a real cluster.
    "tests/system/test_client_cluster.py",
    "tests/system/test_ctl_work.py",
    # Real masters and agents that are killed or frozen.
    "tests/integration/test_agent_watchdog.py",
    "tests/system/test_client_faults.py",
)
#: A test with one of these markers is in the long tier, whatever its file.
LONG_MARKERS = ("long", "one_python")


def _is_quick_file(path: Path, config: pytest.Config) -> bool:
    name = path.relative_to(config.rootpath).as_posix()
    return any(fnmatch(name, pattern) for pattern in QUICK_FILES)


def _tier_of(item: pytest.Item) -> str:
    is_marked = any(item.get_closest_marker(marker) for marker in LONG_MARKERS)
    return "quick" if _is_quick_file(item.path, item.config) and not is_marked else "long"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=("quick", "long"), default="quick", help="Run only the tests of this tier.")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keeps the quick tier from importing other files, which may need packages that are not installed."""
    if config.getoption("tier") != "quick":
        return None
    # Entering a directory imports its conftest.py.
    files = collection_path.rglob("test_*.py") if collection_path.is_dir() else [collection_path]
    return None if any(_is_quick_file(file, config) for file in files) else True


def pytest_collection_modifyitems(items: list[pytest.Item], config: pytest.Config) -> None:
    tier = config.getoption("tier")
    config.hook.pytest_deselected(items=[item for item in items if _tier_of(item) != tier])
    items[:] = [item for item in items if _tier_of(item) == tier]
