"""The rules of the house (depalma/DESIGN.md), read from the syntax trees."""

from __future__ import annotations

import ast
import graphlib
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from depalma.model.task_states import FINAL_STATES

ROOT = Path(__file__).parents[1]
PACKAGE = ROOT / "depalma"
MODULES = sorted(PACKAGE.rglob("*.py"))
TESTS = sorted((ROOT / "tests").rglob("*.py"))

IMPURE = frozenset(["time", "random", "uuid", "os", "socket", "threading", "asyncio", "subprocess", "logging"])
PURE = (
    "model/",
    "items.py",
    "common/back_off.py",
    "master/scheduler/",
    "master/state/",
    "agent/core/",
    "client/direct/records.py",
    "client/direct/copies.py",
    "client/direct/failures.py",
    "client/direct/placement.py",
    "client/direct/plan.py",
    "agent/programs/call_queue.py",
    "agent/scratch/needs.py",
    "agent/projects/needs.py",
    "agent/host/load_history.py",
    "master/leader/leases.py",
    "master/leader/stalls.py",
    "master/leader/failure_attribution.py",
    "master/blobs/chains.py",
    "consensus/append_filter.py",
    "consensus/replication.py",
    "consensus/messages.py",
    "consensus/envelope.py",
    "master/jobarchive/record.py",
    "master/jobarchive/usage.py",
    "master/jobarchive/search.py",
    "master/jobarchive/ranges.py",
    "master/history/recorder.py",
    "master/web/patches.py",
    "master/api/client_hello.py",
    "master/jobarchive/results.py",
)
#: Third-party package → where it may be imported (prefixes below depalma/).
HOMES = {
    "pysyncobj": ("consensus/",),
    "rich": ("ctl/", "client/output/progress_bar.py"),
    "psutil": ("remote.py", "monitor.py", "agent/", "deploy/joined_agents.py", "integrations/dask_processes.py"),
    "click": ("ctl/",),
    "uvloop": ("master/daemon.py", "consensus/"),
    "yaml": (
        "common/files/yaml_files.py",
        "client/connecting/context_file.py",
        "client/submission/graph_text.py",
        "ctl/",
        "deploy/local/",
    ),
    "cloudpickle": ("client/", "agent/", "shipping/", "integrations/dask_"),
    "cryptography": (
        "ctl/slurm/step_identity.py",
        "common/security/certificates.py",
    ),
    "asyncssh": ("agent/ssh/server.py", "agent/ssh/sessions.py"),
    "huggingface_hub": ("client/hub/program.py",),
    "pynvml": ("agent/gpus/nvml_probe.py",),
    "pathspec": ("model/data/ignore_rules.py",),
    "blake3": ("model/data/manifests.py", "common/files/task_files.py", "master/leader/reuse/"),
    "uv": ("common/files/package_files.py",),
    "packaging": (
        "common/files/package_files.py",
        "common/files/package_builds.py",
        "client/project/",
        "agent/images/",
    ),
    "tomli": ("client/project/request.py", "common/files/package_builds.py", "agent/images/package_settings.py"),
    "tomli_w": ("common/files/code_archive.py", "client/project/", "common/files/package_builds.py"),
    "urllib3": ("common/files/http_downloads.py",),
    "pyfastcdc": ("common/files/chunking.py",),
    "distributed": ("integrations/dask.py", "integrations/dask_processes.py"),
    "dask": ("client/executors/dask_scheduler.py", "integrations/dask_caller.py", "integrations/dask_processes.py"),
    "joblib": ("integrations/joblib_backend.py",),
    "pytest": ("integrations/pytest_plugin.py",),
    "snakemake_interface_common": ("integrations/snakemake_executor.py",),
    "snakemake_interface_executor_plugins": ("integrations/snakemake_executor.py",),
    **dict.fromkeys(("jupyter_server", "jupyterlab", "tornado", "traitlets"), ("ctl/notebook/on_host.py",)),
    "sqlite3": ("master/jobarchive/", "master/history/", "master/backup/databases.py"),
}
#: Small modules of values that every package may import.
SHARED = ("errors", "items", "model", "back_off", "own_variables", "after_import")
#: The top of the package, from the ground up. Each name imports only from the floors below its own.
FLOORS = (
    "errors items",
    "model",
    "common",
    "accounting archive consensus shipping",
    "client",
    "agent master",
    "deploy integrations monitor remote testing",
    "ctl",
)
#: Each part may import it, and does so where an old form comes in.
UPGRADES = "upgrades"
#: Each part (see `part_of_name`), and the further ones that it may import, also for annotations. A part imports
#: only those above it, so none import each other.
MAY_IMPORT = {
    "errors": "",
    "items": "",
    "back_off": "",
    "own_variables": "",
    "after_import": "",
    "model": "",
    "event_loop": "",
    "loop_errors": "",
    "http_server": "",
    "request_trace": "",
    "preflight": "",
    "files": "",
    "archive": "files",
    "accounting": "",
    "security": "files",
    "config": "files security",
    "service": "files",
    "images": "files",
    "shipping": "files",
    "streams": "security",
    "blob_files": "files",
    "state": "",
    "upgrades": "event_loop shipping state",
    "joining": "config security",
    "scheduler": "state",
    "consensus": "event_loop files security",
    "client": "files images request_trace security shipping streams",
    "integrations": "client shipping",
    "local": "client config security",
    "agent": "blob_files config event_loop files http_server images joining loop_errors preflight security service "
    "shipping streams",
    "monitor": "agent",
    "remote": "agent config files joining security",
    "blobs": "blob_files config event_loop files scheduler security state",
    "jobarchive": "blobs event_loop state",
    "audit": "event_loop files jobarchive state",
    "history": "event_loop jobarchive state",
    "leader": "blob_files blobs config consensus event_loop files jobarchive joining scheduler security state",
    "api": "audit blob_files blobs config consensus event_loop files history http_server images jobarchive joining "
    "leader request_trace scheduler security shipping state",
    "web": "api consensus http_server security",
    "backup": "audit blob_files blobs client config consensus files history jobarchive security state",
    "daemon": "api audit backup blobs config consensus event_loop files history http_server jobarchive leader "
    "loop_errors scheduler security state web",
    "deploy": "backup blobs client config consensus files joining local security service state",
    "ctl": "backup client config deploy files joining local security shipping streams",
    "testing": "backup consensus scheduler state",
    "__main__": "daemon",
    "__init__": "client daemon integrations local shipping",
}
#: What runs beside the agent and must come up fast, and alone: nothing but the standard library and itself.
ALONE = ("monitor.py", "agent/monitor/", "model/text/amounts.py", "model/attempts/shell_variables.py")


def name_of(path: Path) -> str:
    return path.relative_to(PACKAGE).as_posix()


@cache
def tree_of(path: Path) -> ast.Module:
    return ast.parse(path.read_text(), str(path))


@cache
def imports_of(path: Path, *, with_annotations: bool = False) -> list[tuple[int, str]]:
    """Returns line and full name of everything that the file imports at run time, wherever in the file it stands."""
    return list(_imports(path, tree_of(path), with_annotations))


def _imports(path: Path, tree: ast.Module, with_annotations: bool) -> Iterator[tuple[int, str]]:
    typing_only = {
        id(inner)
        for node in ast.walk(tree)
        if isinstance(node, ast.If) and ast.unparse(node.test) in ("TYPE_CHECKING", "typing.TYPE_CHECKING")
        for statement in node.body
        for inner in ast.walk(statement)
    }
    for node in ast.walk(tree):
        if id(node) in typing_only and not with_annotations:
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


def part_of(path: Path) -> str:
    return part_of_name(".".join(path.relative_to(ROOT).with_suffix("").parts))


def part_of_name(name: str) -> str:
    """Returns the part that holds a dotted name: a name at the top, or a room of `common`, `master` or `deploy`."""
    _, first, second, *_ = *name.split("."), ""
    is_room = first in ("common", "master") or (first == "deploy" and second == "local")
    return second if is_room else first


def parts_imported_by(part: str) -> dict[str, str]:
    """Returns the other parts that a part imports, each with a line that does so."""
    found = {}
    for path in MODULES:
        if part_of(path) == part:
            for line, name in imports_of(path, with_annotations=True):
                imported = part_of_name(name) if name.startswith("depalma.") else part
                # Plugins of other programs use the package as its users do.
                is_public_name = part == "integrations" and imported not in MAY_IMPORT
                if imported not in (part, "__version__", UPGRADES) and not is_public_name:
                    found[imported] = f"depalma/{name_of(path)}:{line} imports {name}"
    return found


@pytest.mark.parametrize("part", sorted({part_of(path) for path in MODULES}))
def test_a_part_imports_just_what_is_listed(part: str) -> None:
    listed, imported = set(MAY_IMPORT[part].split()), parts_imported_by(part)

    unlisted = [line for other, line in imported.items() if other not in listed and other not in SHARED]
    assert not unlisted, offences(unlisted)
    assert listed <= imported.keys(), "take what is no longer imported off the list"


@pytest.mark.parametrize("part", MAY_IMPORT)
def test_a_part_imports_only_those_above_it(part: str) -> None:
    above = list(MAY_IMPORT)[: list(MAY_IMPORT).index(part)]
    assert parts_imported_by(part).keys() <= set(above)


def test_imports_run_only_to_lower_floors() -> None:
    floor_of = {name: number for number, floor in enumerate(FLOORS) for name in floor.split()}
    assert floor_of.keys() == {path.stem for path in PACKAGE.glob("[a-z]*")} - {"py", UPGRADES}

    found = [
        f"depalma/{name_of(path)}:{line} imports {name}"
        for path in MODULES
        if (own := module_name(path).split(".")[1:2]) and own[0] in floor_of
        for line, name in imports_of(path, with_annotations=True)
        if name.startswith("depalma.")
        and (other := name.split(".")[1]) in floor_of.keys() - set(own)
        and floor_of[other] >= floor_of[own[0]]
    ]

    assert not found, offences(found)


def module_name(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


def test_no_modules_import_each_other_in_a_circle() -> None:
    """Imports inside functions or for annotations count too: they only hide a circle."""
    # A simulated cluster and its nodes are one thing in two files.
    paths = {module_name(path): path for path in MODULES if name_of(path) != "testing/node.py"}
    graph = graphlib.TopologicalSorter[str]()
    for module, path in paths.items():
        for _, name in imports_of(path, with_annotations=True):
            # The name is that of a module, or of something in a module.
            imported = name if name in paths else name.rpartition(".")[0]
            # The package has its version before it imports anything.
            if imported in paths and name != "depalma.__version__":
                graph.add(module, imported)

    try:
        graph.prepare()
    except graphlib.CycleError as error:
        pytest.fail(" imports ".join(reversed(error.args[1])))


def test_no_two_parts_of_the_agent_import_each_other() -> None:
    """Its parts are its directories. Imports for annotations alone count too."""
    parts = {path.parent.name for path in (PACKAGE / "agent").glob("*/__init__.py")}
    arrows = {
        (part, other): f"depalma/{name_of(path)}:{line} imports {name}"
        for part in sorted(parts)
        for path in (PACKAGE / "agent" / part).rglob("*.py")
        for line, name in imports_of(path, with_annotations=True)
        if name.startswith("depalma.agent.") and (other := name.split(".")[2]) in parts - {part}
    }
    assert ("scratch", "core") in arrows

    found = [line for (part, other), line in arrows.items() if (other, part) in arrows]
    assert not found, offences(found)


def test_what_runs_on_the_python_of_a_job_keeps_the_syntax_of_3_11() -> None:
    """Ruff refuses newer syntax only in the files that pyproject.toml lists, so they may import no others."""
    listed = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["per-file-target-version"]
    parts = {part for pattern in listed for names in re.findall("{(.*)}", pattern) for part in names.split(",")}
    paths = {module_name(path): path for path in MODULES}
    waiting = [module for module in paths if module.startswith(("depalma.client", "depalma.integrations"))]
    waiting += ["depalma.agent.workers.worker", "depalma.agent.workers.forkserver"]
    reached = set()
    while waiting:
        if (module := waiting.pop()) not in reached:
            reached.add(module)
            names = (name if name in paths else name.rpartition(".")[0] for _, name in imports_of(paths[module]))
            waiting += filter(paths.__contains__, names)

    assert {part_of(paths[module]) for module in reached} <= parts


def test_a_master_loads_nothing_of_the_client() -> None:
    """Not even by way of a third module, which the rules above would miss."""
    program = "import sys, depalma.master.daemon; print(*sys.modules)"

    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, cwd=ROOT)

    loaded = done.stdout.split()
    assert "depalma.master" in loaded
    assert [name for name in loaded if name.startswith("depalma.client")] == []


def test_monitor_and_watchdog_load_the_standard_library_only() -> None:
    allowed = (
        "depalma.agent.monitor.", "depalma.monitor", "depalma.model.text.amounts.",
        "depalma.model.attempts.shell_variables.", "depalma.common.security.trust.",
    )  # fmt: skip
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


#: The files that may name several final states together, and why.
NAME_FINAL_STATES = {
    "model/task_states.py": "the table",
    "master/state/task_states.py": "their bytes and transitions",
    "model/api/accounting.py": "fields that the archive stores",
    "ctl/commands/administration/accounting.py": "the promised columns of an export",
    "agent/gangs/rendezvous.py": "outcomes of attempts",
    "client/output/progress.py": "ends of futures",
    "ctl/commands/watching/report.py": "curves of a timeline",
    "model/output/ranking.py": "caveats of a ranking",
}


def literal_collections(path: Path) -> Iterator[tuple[int, list[str]]]:
    """Yields the line and the words of each collection that a file spells out. `FAILED` is taken for `failed`."""
    if path.suffix == ".js":
        for number, line in enumerate(path.read_text().splitlines(), 1):
            for words in re.findall(r'\[[^][]*\]|"[\w,]+"', line):
                yield number, re.findall(r'(?<=[",])\w+(?=[",])', words)
        return
    for node in ast.walk(tree_of(path)):
        match node:
            case ast.Tuple(items) | ast.List(items) | ast.Set(items) | ast.Dict(items):
                names = [item.id.lower() for item in items if isinstance(item, ast.Name) and item.id.isupper()]
                yield node.lineno, names + [item.value for item in items if isinstance(item, ast.Constant)]
            case ast.Constant(str(text)):
                yield node.lineno, text.split(",")


def test_only_the_table_says_which_final_states_belong_together() -> None:
    """A reader with a list of its own would overlook a new state. Take a set from `model/task_states.py`."""
    found = [
        f"depalma/{name_of(path)}:{line}"
        for path in (*MODULES, *PACKAGE.rglob("*.js"))
        if name_of(path) not in NAME_FINAL_STATES and not name_of(path).startswith(UPGRADES)
        for line, words in literal_collections(path)
        if len(FINAL_STATES.intersection(words)) > 1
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


def tracked_files(*options: str) -> list[Path]:
    listing = subprocess.run(["git", "ls-files", "-z", *options], cwd=ROOT, capture_output=True, check=False)
    if listing.returncode != 0:
        pytest.skip("not a git checkout")
    return [ROOT / name for name in listing.stdout.decode().split("\0") if name]


def test_git_ignores_no_source_file() -> None:
    """Such a file would be there for its author, and missing in each clone."""
    assert not set(MODULES) - set(tracked_files("--cached", "--others", "--exclude-standard"))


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
    """Every attempt has a scratch directory, so of `scratch/` only its feature is closed to them."""
    agent = PACKAGE / "agent"
    features = {path.parent.name for path in agent.glob("*/feature.py")} - {"launch", "scratch"}
    assert {"images", "projects", "checkpoints"} <= features
    closed = (*(f"depalma.agent.{name}." for name in features), "depalma.agent.scratch.feature")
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
