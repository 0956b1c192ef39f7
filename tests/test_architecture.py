"""The rules of the house (docs/architecture.md), read from the syntax trees."""

from __future__ import annotations

import ast
import graphlib
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PACKAGE = ROOT / "depalma"
MODULES = sorted(PACKAGE.rglob("*.py"))
TESTS = sorted((ROOT / "tests").rglob("*.py"))

IMPURE = frozenset(["time", "random", "uuid", "os", "socket", "threading", "asyncio", "subprocess", "logging"])
PURE = (
    "model/", "items.py", "accounting.py", "dispatcher.py", "scheduler/", "state/", "agent/core/",
    "agent/files/needs.py", "agent/projects/needs.py",
    "agent/host/load_history.py", "leader/leases.py", "leader/idle_jobs.py", "leader/code_lag.py",
    "leader/failure_attribution.py", "leader/failure_causes.py", "blobs/chains.py",
    "consensus/append_filter.py", "consensus/replication.py", "consensus/messages.py", "consensus/envelope.py",
    "jobarchive/record.py", "jobarchive/usage.py", "jobarchive/search.py", "jobarchive/ranges.py",
    "history/recorder.py", "web/patches.py", "web/client_hello.py", "jobarchive/results.py",
)  # fmt: skip
#: Third-party package → where it may be imported (prefixes below depalma/).
HOMES = {
    "pysyncobj": ("consensus/",),
    "rich": ("ctl/", "client/progress_bar.py"),
    "psutil": ("remote.py", "monitor.py", "agent/", "deploy/joined_agents.py", "integrations/dask_processes.py"),
    "click": ("ctl/",),
    "uvloop": ("master.py", "consensus/"),
    "yaml": ("files/yaml_files.py", "client/context_file.py", "ctl/", "local/"),
    "cloudpickle": ("client/", "agent/", "shipping/", "integrations/dask_"),
    "cryptography": (
        "ctl/slurm/step_identity.py",
        "security/certificates.py",
    ),
    "asyncssh": ("agent/ssh/server.py", "agent/ssh/sessions.py"),
    "huggingface_hub": ("client/hub/program.py",),
    "pynvml": ("agent/gpus/nvml_probe.py",),
    "pathspec": ("model/ignore_rules.py",),
    "blake3": ("model/manifests.py",),
    "uv": ("files/package_files.py",),
    "packaging": ("files/package_files.py", "files/package_builds.py", "client/project/", "agent/images/"),
    "tomli_w": ("files/code_archive.py", "client/project/", "files/package_builds.py"),
    **dict.fromkeys(("backports", "compression"), ("agent/images/layers.py",)),
    "urllib3": ("files/http_downloads.py",),
    "pyfastcdc": ("files/chunking.py",),
    "distributed": ("integrations/dask.py", "integrations/dask_processes.py"),
    "dask": ("integrations/dask_caller.py", "integrations/dask_processes.py"),
    "joblib": ("integrations/joblib_backend.py",),
    "pytest": ("integrations/pytest_plugin.py",),
    "snakemake_interface_common": ("integrations/snakemake_executor.py",),
    "snakemake_interface_executor_plugins": ("integrations/snakemake_executor.py",),
    **dict.fromkeys(("jupyter_server", "jupyterlab", "tornado", "traitlets"), ("ctl/notebook/on_host.py",)),
    "sqlite3": ("jobarchive/", "history/", "backup/databases.py"),
}
#: Part → parts of depalma that it must not import.
CLOSED = {
    "client/": ("consensus", "state", "master", "leader", "api", "agent", "ctl", "testing"),
    "ctl/": ("consensus", "state", "master", "leader", "api", "agent", "testing"),
    "agent/": ("consensus", "state", "master", "leader", "api", "client", "ctl", "testing"),
    "remote.py": ("consensus", "state", "master", "leader", "api", "client", "ctl", "testing"),
    "monitor.py": ("consensus", "state", "master", "leader", "api", "client", "ctl", "testing"),
    "shipping/": ("consensus", "state", "master", "leader", "api", "agent", "client", "ctl", "testing"),
    "streams/": ("consensus", "state", "master", "leader", "api", "agent", "client", "ctl", "testing"),
    "integrations/": ("consensus", "state", "master", "leader", "api", "agent", "ctl", "testing"),
    "deploy/": ("consensus", "state", "master", "leader", "api", "agent", "ctl", "testing"),
    "local/": ("consensus", "state", "master", "leader", "api", "ctl", "testing"),
    "state/": ("consensus", "leader", "api", "agent", "client", "ctl", "testing", "dispatcher", "master", "config"),
    "consensus/": ("state", "leader", "api", "agent", "client", "ctl", "dispatcher", "master", "model", "testing"),
    "scheduler/": ("consensus", "leader", "api", "agent", "client", "ctl", "testing", "master", "dispatcher"),
    "dispatcher.py": ("consensus", "leader", "api", "agent", "client", "ctl", "testing", "master"),
    "jobarchive/": ("consensus", "leader", "api", "agent", "client", "ctl", "testing", "master"),
    "history/": ("consensus", "leader", "api", "agent", "client", "ctl", "testing", "master"),
    "master.py": ("agent", "client", "ctl", "testing"),
    "blobs/": ("agent", "client", "ctl", "testing", "master"),
    "leader/": ("api", "agent", "client", "ctl", "testing", "master"),
    "api/": ("agent", "client", "ctl", "testing", "master"),
    "web/": ("agent", "client", "ctl", "testing", "master"),
    "testing/": ("ctl",),
}


#: What runs beside the agent and must come up fast, and alone: nothing but the standard library and itself.
ALONE = ("monitor.py", "agent/monitor/", "model/amounts.py")


def name_of(path: Path) -> str:
    return path.relative_to(PACKAGE).as_posix()


@cache
def tree_of(path: Path) -> ast.Module:
    return ast.parse(path.read_text(), str(path))


@cache
def imports_of(path: Path) -> list[tuple[int, str]]:
    """Returns line and full name of everything that the file imports at run time, wherever in the file it stands."""
    return list(_imports(path, tree_of(path)))


def _imports(path: Path, tree: ast.Module) -> Iterator[tuple[int, str]]:
    typing_only = {
        id(inner)
        for node in ast.walk(tree)
        if isinstance(node, ast.If) and ast.unparse(node.test) in ("TYPE_CHECKING", "typing.TYPE_CHECKING")
        for statement in node.body
        for inner in ast.walk(statement)
    }
    for node in ast.walk(tree):
        if id(node) in typing_only:
            continue
        if isinstance(node, ast.Import):
            yield from ((node.lineno, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = node.module or ""
            if node.level:
                here = ("depalma", *path.relative_to(PACKAGE).parts)[: -node.level]
                base = ".".join((*here, base)).rstrip(".")
            yield from ((node.lineno, f"{base}.{alias.name}") for alias in node.names)


def offences(allowed: object) -> str:
    return "\n  ".join(["", *map(str, allowed)])  # type: ignore[call-overload]


def test_the_package_is_there() -> None:
    """The other tests would pass on an empty list."""
    assert len(MODULES) > 10


@pytest.mark.parametrize("rule", PURE)
def test_pure_modules_import_nothing_that_touches_the_world(rule: str) -> None:
    found = [
        f"depalma/{name_of(path)}:{line} imports {name}"
        for path in MODULES
        if name_of(path).startswith(rule)
        for line, name in imports_of(path)
        if name.split(".")[0] in IMPURE
    ]

    assert not found, offences(found)


@pytest.mark.parametrize("package", HOMES)
def test_third_party_packages_stay_at_home(package: str) -> None:
    found = [
        f"depalma/{name_of(path)}:{line} imports {name}"
        for path in MODULES
        if not name_of(path).startswith(HOMES[package])
        for line, name in imports_of(path)
        if name.split(".")[0] == package
    ]

    assert not found, offences(found)


@pytest.mark.parametrize("part", CLOSED)
def test_parts_do_not_reach_into_each_other(part: str) -> None:
    found = [
        f"depalma/{name_of(path)}:{line} imports {name}"
        for path in MODULES
        if name_of(path).startswith(part)
        for line, name in imports_of(path)
        if name.startswith("depalma.") and name.split(".")[1] in CLOSED[part]
    ]

    assert not found, offences(found)


def module_name(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


def test_no_modules_import_each_other_in_a_circle() -> None:
    """Imports inside functions count too: they only hide a circle. Those for annotations alone do not."""
    paths = {module_name(path): path for path in MODULES}
    graph = graphlib.TopologicalSorter[str]()
    for module, path in paths.items():
        for _, name in imports_of(path):
            # The name is that of a module, or of something in a module.
            imported = name if name in paths else name.rpartition(".")[0]
            if imported in paths:
                graph.add(module, imported)

    try:
        graph.prepare()
    except graphlib.CycleError as error:
        pytest.fail(" imports ".join(reversed(error.args[1])))


def test_a_master_loads_nothing_of_the_client() -> None:
    """Not even by way of a third module, which the rules above would miss."""
    program = "import sys, depalma.master; print(*sys.modules)"

    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, cwd=ROOT)

    loaded = done.stdout.split()
    assert "depalma.master" in loaded
    assert [name for name in loaded if name.startswith("depalma.client")] == []


def test_monitor_and_watchdog_load_the_standard_library_only() -> None:
    allowed = ("depalma.agent.monitor.", "depalma.monitor", "depalma.model.amounts.", "depalma.security.trust.")
    found = [
        f"depalma/{name_of(path)}:{line} imports {name}"
        for path in MODULES
        if name_of(path).startswith(ALONE)
        for line, name in imports_of(path)
        if not name.startswith(allowed) and name.split(".")[0] not in sys.stdlib_module_names
    ]

    assert not found, offences(found)


def test_imports_are_of_known_packages() -> None:
    """A new dependency needs a record in docs/adr and a line in pyproject.toml (yarl is aiohttp's own URL type)."""
    known = {"depalma", "aiohttp", "yarl", "msgspec", *HOMES, *sys.stdlib_module_names}
    found = [
        f"depalma/{name_of(path)}:{line} imports {name}"
        for path in MODULES
        for line, name in imports_of(path)
        if name.split(".")[0] not in known
    ]

    assert not found, offences(found)


def is_broad(handler: ast.ExceptHandler) -> bool:
    caught = handler.type
    names = caught.elts if isinstance(caught, ast.Tuple) else [caught]
    return any(name is None or ast.unparse(name) in ("Exception", "BaseException") for name in names)


def swallows(node: ast.AST) -> bool:
    if isinstance(node, ast.ExceptHandler):
        return is_broad(node) and all(isinstance(statement, ast.Pass | ast.Continue) for statement in node.body)
    return (
        isinstance(node, ast.Call)
        and getattr(node.func, "attr", getattr(node.func, "id", "")).endswith("suppress")
        and any(ast.unparse(argument) in ("Exception", "BaseException") for argument in node.args)
    )


def test_no_error_is_swallowed() -> None:
    """`except Exception: pass` hides the bug that the next reader looks for."""
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for path in (*MODULES, *TESTS)
        for node in ast.walk(tree_of(path))
        if swallows(node)
    ]

    assert not found, offences(found)


def sleeps_in(function: ast.AST) -> Iterator[int]:
    """Yields the lines of sleeps in the function itself, not in functions within it (those run as tasks, or wait)."""
    for node in ast.iter_child_nodes(function):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            continue
        if isinstance(node, ast.While) and "monotonic" in ast.unparse(node):
            continue  # a wait with a deadline
        if isinstance(node, ast.Call) and ast.unparse(node.func) in ("time.sleep", "asyncio.sleep", "sleep"):
            argument = node.args[0] if node.args else None
            if not (isinstance(argument, ast.Constant) and argument.value == 0):
                yield node.lineno
        yield from sleeps_in(node)


def test_tests_wait_for_what_they_need_and_do_not_sleep() -> None:
    """A test that sleeps is slow on a fast machine and wrong on a slow one."""
    found = [
        f"{path.relative_to(ROOT)}:{line} in {node.name}"
        for path in TESTS
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_")
        for line in sleeps_in(node)
    ]

    assert not found, offences(found)


def tracked_files() -> list[Path]:
    listing = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, capture_output=True, check=False)
    if listing.returncode != 0:
        pytest.skip("not a git checkout")
    return [ROOT / name for name in listing.stdout.decode().split("\0") if name]


# One letter of each is in brackets, so that this file does not find itself.
FOREIGN = re.compile(
    r"/[w]ork/(main|shared|steering|\.)"
    r"|/[r]oot/"
    r"|/[h]ome/(?!(user|you|me|USER|ada|alice|bob)\b)[a-z]"
    r"|/tmp/[b]rief"
    r"|[p]ypi\.(org|python)|[f]iles\.pythonhosted|[r]egistry\.npmjs|[i]ndex-url\s*="
)


def test_no_tracked_file_names_a_machine_or_a_registry() -> None:
    found = []
    for path in tracked_files():
        if not path.is_file():
            continue  # deleted, not committed yet
        for number, line in enumerate(path.read_text(errors="replace").splitlines(), 1):
            if FOREIGN.search(line):
                found.append(f"{path.relative_to(ROOT)}:{number}: {line.strip()[:100]}")

    assert not found, offences(found)


def test_the_package_imports_next_to_nothing() -> None:
    """`import depalma` loads no server, no event loop and no drawing."""
    heavy = ["aiohttp", "asyncio", "psutil", "pysyncobj", "rich", "click", "yaml", "msgspec"]
    program = f"import sys, depalma; print(*[name for name in {heavy} if name in sys.modules])"

    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, cwd=ROOT)

    assert done.stdout.strip() == ""


def test_the_runner_and_the_plan_know_no_feature() -> None:
    """`files/` also has the spools and the scratch directories, which every attempt has."""
    agent = PACKAGE / "agent"
    features = {path.parent.name for path in agent.glob("*/feature.py")} - {"launch", "files"}
    assert {"images", "projects", "checkpoints"} <= features
    closed = (*(f"depalma.agent.{name}." for name in features), "depalma.agent.files.feature")
    paths = [
        agent / "runner.py",
        agent / "workers/worker_handle.py",
        *agent.glob("launch/*.py"),
        *agent.glob("core/*.py"),
    ]
    found = [
        f"{name_of(path)}:{line}: {name}"
        for path in paths
        for line, name in imports_of(path)
        if name.startswith(closed)
    ]
    assert not found, offences(found)
