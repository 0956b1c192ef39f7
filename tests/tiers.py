"""Which tests are in the quick tier (`bin/test`), and which only in the long one (`bin/test --long`).

A plugin of pytest: `-p tests.tiers --tier quick`, `long` or `alone`. Each test is in exactly one of the three.
The quick tier should take about five minutes on two cores, and may need nothing but the extra `test`.
The tier `alone` ends a long run: its tests start programs whose own time limits need an idle machine.
The tiers `interpreter` and `dependencies` are the tests that CI repeats with other Pythons. Of the files that
are only in `dependencies`, a third has its turn in each run.
"""

from __future__ import annotations

import zlib
from fnmatch import fnmatch
from functools import cache
from pathlib import Path

import pytest

from tests.support.turns import in_turn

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
#: What relies on details of the interpreter: pickled code, workers, asyncio and TLS, and the library's file formats.
#: Another test compares the replicated state between the oldest and the newest Python.
INTERPRETER_FILES = (
    "tests/unit/agent/workers/*",
    "tests/unit/agent/monitor/test_monitor.py",
    "tests/unit/agent/test_image_layers.py",
    "tests/unit/client/test_*",
    "tests/unit/security/*",
    "tests/unit/shipping/*",
    "tests/unit/test_archive.py",
    "tests/unit/test_event_loop.py",
    "tests/unit/test_loop_errors.py",
    "tests/unit/test_package_downloads.py",
    "tests/unit/test_trees.py",
    "tests/integration/test_agent_clean_workers.py",
    "tests/system/test_script_constructs.py",
)
#: What relies on the interpreter or on a dependency. Of the pure core, that is only its encoding.
DEPENDENCY_FILES = (
    *INTERPRETER_FILES,
    "tests/unit/*",
    "!tests/unit/agent/core/*",
    "!tests/unit/scheduler/*",
    "!tests/unit/state/*",
    "tests/unit/state/test_state_kinds.py",
    "tests/unit/state/test_state_snapshot.py",
    "tests/system/test_ctl_work.py",
)
#: Those of `DEPENDENCY_FILES` that take no turns. All the others run in the quick tier too.
ALWAYS_REPEATED = (*INTERPRETER_FILES, "tests/system/test_ctl_work.py")
TURNS_OF_REPEATS = 3
#: The files that have tests with the marker `alone`.
ALONE_FILES = (
    "tests/system/test_several_hosts.py",
    "tests/system/test_like_dask.py",
    "tests/chaos/test_upgrade_over_ssh.py",
)
FILES = {"quick": QUICK_FILES, "alone": ALONE_FILES, "interpreter": INTERPRETER_FILES, "dependencies": DEPENDENCY_FILES}
#: A test with one of these markers is only in the long tier, whatever its file.
LONG_MARKERS = ("long", "one_python")


@cache
def _has_file(tier: str, path: Path, root: Path) -> bool:
    """The last pattern that matches decides, and one with `!` excludes, as in .gitignore."""
    name = path.relative_to(root).as_posix()
    matching = [pattern for pattern in FILES[tier] if fnmatch(name, pattern.removeprefix("!"))]
    if not matching or matching[-1].startswith("!"):
        return False
    return tier != "dependencies" or is_repeated_in_this_run(name)


def is_repeated_in_this_run(name: str) -> bool:
    """Returns whether a file of the tier `dependencies` has its turn. Its name decides, so new files move no others."""
    has_turn = zlib.crc32(name.encode()) % TURNS_OF_REPEATS in in_turn(range(TURNS_OF_REPEATS))
    return has_turn or any(fnmatch(name, pattern) for pattern in ALWAYS_REPEATED)


def _has_test(tier: str, item: pytest.Item) -> bool:
    if tier == "long":
        return not (_has_test("quick", item) or _has_test("alone", item))
    if not _has_file(tier, item.path, item.config.rootpath):
        return False
    if tier == "alone":
        return item.get_closest_marker("alone") is not None
    return not any(item.get_closest_marker(marker) for marker in LONG_MARKERS)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=("long", *FILES), default="quick", help="Run only the tests of this tier.")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keeps a tier from importing other files, which may need packages that are not installed."""
    tier = config.getoption("tier")
    if tier == "long":
        return None
    # Entering a directory imports its conftest.py.
    files = collection_path.rglob("test_*.py") if collection_path.is_dir() else [collection_path]
    return None if any(_has_file(tier, file, config.rootpath) for file in files) else True


def pytest_collection_modifyitems(items: list[pytest.Item], config: pytest.Config) -> None:
    tier = config.getoption("tier")
    config.hook.pytest_deselected(items=[item for item in items if not _has_test(tier, item)])
    items[:] = [item for item in items if _has_test(tier, item)]
