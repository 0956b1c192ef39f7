"""User code and large data reach real workers, from programs as users write them."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from depalma import Client, LocalCluster, Rejected
from depalma.client import api_call
from depalma.client.transfers import attachments as uploads
from depalma.shipping.pickling import dumps
from depalma.testing.clock import ManualClock
from tests.system.calm import START_S, STEADY

MIB = 1 << 20
Run = Callable[..., str]


@pytest.fixture(scope="module")
def on_hosts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory from which the hosts import by themselves."""
    return tmp_path_factory.mktemp("hosts")


@pytest.fixture(scope="module")
def cluster(on_hosts: Path) -> Iterator[LocalCluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(on_hosts), prepend=os.pathsep)
        made = LocalCluster(
            masters=1, agents=1, slots=2, settings={**STEADY, "max_blob_bytes": 32 * MIB}, start_s=START_S
        )
    yield made
    assert made.stop() == []


def write(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)


@pytest.fixture
def run(environment: dict[str, str], tmp_path: Path) -> Run:
    """Runs a script beside some files; returns what it printed."""

    def run(script: str, files: dict[str, str]) -> str:
        write(tmp_path, {"main.py": script, **files})
        done = subprocess.run(
            [sys.executable, "main.py"], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=110
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    return run


PROJECT = {
    "helpers.py": """
import importlib
def double(x): return 2 * x
def late():
    from lab.tables import read
    return read("table.txt")
def plugin(name): return importlib.import_module(name).NAME
def needs_package(): import only_here
def nested():
    import depalma
    with depalma.Client() as client:
        return client.submit(late).result()
""",
    "shapes.py": "class Square:\n    def __rmul__(self, n): return f'{n} squares'",
    "chosen.py": "NAME = 'chosen'",
    "space/lazy.py": "NAME = 'lazy'",
    "src/lab/__init__.py": "from importlib.metadata import version\nVERSION = version('the-lab')",
    "src/lab/tables.py": "from importlib.resources import files\ndef read(n): return (files('lab') / n).read_text()",
    "src/lab/table.txt": "a table",
    "src/lab/tls.key": "secret",
    "site-packages/lab.pth": "../src",
    "site-packages/the_lab-2.dist-info/METADATA": "Name: the-lab\nVersion: 2",
    "site-packages/the_lab-2.dist-info/direct_url.json": '{"dir_info": {"editable": true}}',
    "site-packages/only_here.py": "",
    "site-packages/rare-1.5.dist-info/METADATA": "Name: rare\nVersion: 1.5",
    "site-packages/rare-1.5.dist-info/top_level.txt": "only_here",
}
SCRIPT = """
import functools, pathlib, site
site.addsitedir("site-packages")
import depalma, helpers, shapes

class Quota(Exception):
    def __init__(self, user, limit):
        super().__init__(f"{user}\\nis over {limit}")

def over():
    raise Quota("ann", 3) from KeyError("k")

def inside():
    from space import lazy
    return lazy.NAME

@functools.cache
def fib(n): return n if n < 2 else fib(n - 1) + fib(n - 2)

with depalma.Client() as client, client.executor() as executor:
    assert list(client.map(helpers.double, range(3), isolate=True).results()) == [0, 2, 4]
    assert client.submit(helpers.late).result() == client.submit(helpers.nested).result() == "a table"
    assert client.submit(helpers.plugin, "chosen").result() == "chosen"
    assert (client.submit(inside).result(), client.submit(fib, 50).result()) == ("lazy", 12586269025)

    job = client.map(helpers.double, [], open=True)
    client.job(job.id).add([shapes.Square()])
    job.close()
    assert list(job.results()) == ["2 squares"]

    assert executor.submit(helpers.double, 1).result() == 2
    held = client.map(helpers.double, [1], hold=True)
    source = pathlib.Path("helpers.py")
    source.write_text(source.read_text().replace("2 * x", "3 * x"))
    assert executor.submit(helpers.double, 1).result() == client.submit(helpers.double, 1).result() == 3
    held.release()
    assert list(held.results()) == [2]

    error = executor.submit(over).exception()
    assert (type(error), str(error), type(error.__cause__)) == (Quota, "ann\\nis over 3", KeyError)
    assert ", in over" in error.__notes__[0]
    print(executor.submit(helpers.needs_package).exception())
    import lab.tables
    assert executor.submit(lab.tables.read, "tls.key").result() == "secret"  # The host has the package's place.
    held = client.map(lab.tables.read, ["tls.key"], hold=True)
    pathlib.Path("src").rename("moved")
    held.release()
    try:
        list(held.results())
    except FileNotFoundError as error:
        print(error.__notes__[0])
"""


def test_a_script_with_modules_and_an_editable_package(run: Run) -> None:
    missing, not_sent = run(SCRIPT, PROJECT).splitlines()
    assert re.match(r"No module named 'only_here' on h1\. .* packages=..rare==1\.5", missing)
    assert not_sent.startswith("lab/tls.key was not sent with your code: it is hidden, looks like a secret")


def test_which_of_several_modules_of_one_name_is_used(run: Run, client: Client, on_hosts: Path, tmp_path: Path) -> None:
    """User code comes before the code log and the host's, and has its caller's place even if it is the same."""
    shared = "import os\ndef f(): return os.path.dirname(__file__)"
    write(on_hosts, {"tools.py": "def f(): return 'host'", "shared.py": shared})
    write(tmp_path, {"log/added.py": "def f(): return 'log'"})
    client.add_code(tmp_path / "log/added.py")
    script = "import depalma, added, shared, tools\n"
    script += "print(*depalma.Client().submit(lambda: (added.f(), tools.f(), shared.f())).result())"

    for user in ("ann", "bob"):
        assert client.submit("tools:f").result(60) == "host"
        assert client.submit("added:f").result(60) == "log"
        own = f"def f(): return {user!r}"
        assert run(script, {"added.py": own, "tools.py": own, "shared.py": shared}) == f"{user} {user} {tmp_path}\n"


DATASET = """
import inspect, multiprocessing, pathlib, subprocess, sys, os
HERE = pathlib.Path(__file__).parent
def rows(_=None): return sum(len(file.read_text().split()) for file in HERE.glob("data/*.csv"))
def save(): (HERE / "model.txt").write_text("fitted")
def read(_): return (HERE / "data/a.csv").read_text()
def file(): return __file__
def own_text(_): return inspect.getsource(own_text)
def fail(_): return 1 / 0  # as sent
def in_children():
    found = []
    for method in ("fork", "spawn", "forkserver"):
        with multiprocessing.get_context(method).Pool(1) as pool:
            found.append(pool.apply(file))
    variables = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    printed = subprocess.check_output([sys.executable, "-P", "-m", "dataset"], env=variables, text=True)
    return {*found, printed.strip()}
def nested(_=None):
    import depalma
    with depalma.Client() as client:
        return client.submit(rows).result(), client.submit(file).result()
if __name__ == "__main__": print(__file__)
"""
PACKAGE = """
import importlib, importlib.resources, pkgutil
def describe(_):
    import space.part
    plugins = [importlib.import_module(f"{__name__}.{one.name}").__file__ for one in pkgutil.iter_modules(__path__)]
    data = (importlib.resources.files(__name__) / "table.txt").read_text(), pkgutil.get_data(__name__, "table.txt")
    return __file__, list(__path__), plugins, data, space.part.__file__, list(space.__path__)
"""
WITH_DATA = {
    "lib/dataset.py": DATASET,
    "lib/data/a.csv": "1 2 3",
    "lib/data/b.csv": "4 5 6",
    "lib/kit/__init__.py": PACKAGE,
    "lib/kit/plugin.py": "",
    "lib/kit/table.txt": "sent",
    "lib/space/part.py": "",
}
IMPORTS = """
import os, sys
from pathlib import Path
sys.path.insert(0, os.path.abspath("lib"))
import depalma, dataset, kit
client = depalma.Client()
"""


def test_a_module_finds_its_neighbours_where_its_caller_has_them(run: Run, tmp_path: Path) -> None:
    script = """
with client.executor() as executor:
    assert executor.submit(dataset.rows).result() == client.submit(dataset.rows).result() == 6
    assert executor.submit(kit.describe, 0).result() == kit.describe(0)
    executor.submit(dataset.save).result()
    assert executor.submit(dataset.in_children).result() == {dataset.__file__}
"""
    run(IMPORTS + script, WITH_DATA)
    assert (tmp_path / "lib/model.txt").read_text() == "fitted"


@pytest.mark.parametrize("change", ["edit", "remove"])
def test_a_module_runs_and_shows_what_was_sent_whatever_its_place_has(run: Run, change: str) -> None:
    script = f"""
import shutil
expected = [kit.describe(0), dataset.own_text(0), (0, dataset.__file__)]
functions = kit.describe, dataset.own_text, dataset.nested, dataset.fail, dataset.read
jobs = [client.map(function, [0], hold=True) for function in functions]
if {change!r} == "remove":
    shutil.rmtree("lib")
else:
    shutil.rmtree("lib/data")
    for path in [*Path("lib").rglob("*.py"), Path("lib/kit/table.txt")]:
        path.write_text("raise SystemError\\n" * 20)
for job in jobs:
    job.release()
first = int({change!r} == "remove")  # A package with data then has no `__file__`, which `describe` returns.
found = [value for job in jobs[first:3] for value in job.results()]
assert found == expected[first:], found
print(jobs[3].wait().tasks()[0].error)
try:
    list(jobs[4].results())
except FileNotFoundError as error:
    print(*getattr(error, "__notes__", ()))
"""
    printed = run(IMPORTS + script, WITH_DATA)
    assert re.search(r'lib/dataset.py", line 9, in fail\n.* 1 / 0  # as sent', printed)
    assert ("dataset.py was sent as code, but this host has no /" in printed) == (change == "remove")


def test_a_module_of_a_project_has_its_place_in_the_workers_copy(run: Run) -> None:
    script = """
with client.executor(project=".", python=sys.executable) as executor:
    look = lambda: (os.getcwd(), dataset.rows(), dataset.in_children(), kit.describe(0)[:2], dataset.nested())
    top, *found, (rows, file) = executor.submit(look).result()
    assert top != os.getcwd()
    assert found == [6, {f"{top}/lib/dataset.py"}, (f"{top}/lib/kit/__init__.py", [f"{top}/lib/kit"])], found
    assert rows == 6 and file.endswith(".project/lib/dataset.py") and not file.startswith(top), file
job = client.map(lambda _: dataset.save(), [0], project=".", python=sys.executable, outputs=["lib/model.txt"])
assert list(job.results()) == [None] and not Path("lib/model.txt").exists()
"""
    run(IMPORTS + script, WITH_DATA)


def test_a_module_of_a_project_finds_the_files_of_its_call(run: Run) -> None:
    module = """
from pathlib import Path
ROOT = Path(__file__).resolve().parents[1]
(ROOT / "made").mkdir(exist_ok=True)
def look(_):
    (ROOT / "made/file").touch()
    (ROOT / "ckpt").mkdir(exist_ok=True)
    (ROOT / "ckpt/state").touch()
    paths = ROOT.glob("data/**/*.txt", recurse_symlinks=True)
    found = {str(path.relative_to(ROOT)): path.read_text() for path in paths}
    return found, Path("ckpt/state").exists(), (ROOT / "models/old").exists()
"""
    script = """
import sys, depalma
from lab import core
def call(**options):
    print(*depalma.Client().map(core.look, [0, 1], project=".", python=sys.executable, cpus=2, **options).results())
call(inputs=["new=data"], checkpoint="ckpt", outputs=["models", "made"])
"""
    files = {"data/a.txt": "old", "data/b.txt": "b", "models/old": "", "new/a.txt": "newer", "new/more/c.txt": "c"}
    printed = run(script, {"lab/__init__.py": "", "lab/core.py": module, **files})
    found = {"data/a.txt": "newer", "data/b.txt": "b", "data/more/c.txt": "c"}
    assert [*map(eval, printed.replace(") (", ")\n(").splitlines())] == [(found, True, False)] * 2


def test_a_package_with_data_fails_where_its_file_would_lead_to_none(run: Run) -> None:
    package = "import pathlib\ndef count(_): return len(list(pathlib.Path(__file__).parent.glob('*.txt')))"
    script = """
import shutil, depalma, words
job = depalma.Client().map(words.count, [0], hold=True)
shutil.rmtree("words")
job.release()
try:
    print(*job.results())
except NameError as error:
    print(*error.__notes__)
"""
    assert 'has no __file__. Pass project="."' in run(script, {"words/__init__.py": package, "words/stop.txt": "the"})


def test_reuse_counts_the_place_of_a_module_only_within_a_project(run: Run) -> None:
    script = """
import importlib, os, sys, depalma
def call(directory, **options):
    sys.modules.pop("sample", None)
    sys.path[0] = os.path.abspath(directory)
    return next(iter(client.map(importlib.import_module("sample").draw, [0], reuse=True, **options).results()))
with depalma.Client() as client:
    print(call("a") == call("b"))
    options = {"project": ".", "python": sys.executable}
    print(call("a", **options) == call("a", **options), call("a", **options) == call("b", **options))
"""
    sample = "import os\ndef draw(_): return os.urandom(8)"
    assert run(script, {"a/sample.py": sample, "b/sample.py": sample}) == "True\nTrue False\n"


def test_a_compiled_module_is_loaded_from_what_was_sent(run: Run, tmp_path: Path) -> None:
    library, name = Path(msgspec._core.__file__), "_core"
    write(tmp_path, {"fast/__init__.py": f"def file(_):\n    from . import {name}\n    return {name}.__file__"})
    shutil.copy(library, tmp_path / "fast")
    script = """
import depalma, fast, shutil
job = depalma.Client().map(fast.file, [0], hold=True)
shutil.rmtree("fast")
job.release()
print(*job.results())
"""
    assert run(script, {}) == f"{tmp_path}/fast/{library.name}\n"


SWEEP = """
import os, sys, time
from pathlib import Path
import depalma
def read(name="settings/rate"): return Path(name).read_text()
client = depalma.Client(project=".", python=sys.executable)
"""


def test_a_call_of_an_executor_gets_the_project_as_it_is_at_its_submit(run: Run) -> None:
    script = """
with client.executor() as executor:
    futures = []
    for rate in "121":
        Path("settings/rate").write_text(rate)
        futures.append(executor.submit(read))
    for name in ("new", "settings/new"):
        Path(name).write_text(name)
        futures.append(executor.submit(read, name))
    os.remove("new")
    print(*[future.result() for future in futures], *executor.map(os.path.exists, ["new"]))
"""
    assert run(SWEEP + script, {"settings/rate": "0"}) == "1 2 1 new settings/new False\n"


def test_an_executor_keeps_its_job_while_nothing_changes_that_calls_could_read(run: Run) -> None:
    script = """
printed = os.fdopen(os.dup(1), "w")
os.dup2(os.open("output.txt", os.O_WRONLY | os.O_CREAT), 1)
jobs = set()
with client.executor() as executor:
    for number in range(3):
        print("calling", flush=True)
        Path(f"settings/{number}.pyc").touch()
        executor.submit(read).result()
        jobs.add(executor.job_id)
print(len(jobs), file=printed, flush=True)
"""
    assert run(SWEEP + script, {"settings/rate": "0"}) == "1\n"


def test_max_workers_holds_across_the_snapshots_of_a_project(run: Run) -> None:
    script = """
gate = Path.cwd() / "gate.pyc"
def wait():
    while not gate.exists(): time.sleep(0.01)
with client.executor(max_workers=1) as executor:
    executor.submit(wait)
    Path("settings/rate").write_text("1")
    later = executor.submit(lambda: gate.exists() and read())
    executor.flush()
    client.submit(int).result()  # The other slot is free.
    gate.touch()
    print(later.result())
"""
    assert run(SWEEP + script, {"settings/rate": "0"}) == "1\n"


def where() -> str:
    return __name__


def test_a_function_of_a_test_runs(client: Client) -> None:
    assert client.submit(where).result(60) == __name__


def test_the_program_of_the_manual(run: Run) -> None:
    page = (Path(__file__).parents[2] / "docs/python/code-and-data.md").read_text()
    helpers, *program = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    script = "\n".join(program)
    assert run(script, {"helpers.py": helpers}).splitlines() == re.findall(r"print\(.*  # (.*)", script)


def stored_bytes(cluster: LocalCluster) -> int:
    return sum(path.stat().st_size for path in Path(cluster.directory).glob("*/blobs/*/*"))


def test_a_large_closure_is_stored_once_a_machine(cluster: LocalCluster, client: Client) -> None:
    data, before = os.urandom(2 * MIB), stored_bytes(cluster)
    with client.executor() as executor:
        futures = [each.submit(lambda n=n: data[n]) for each in (client, executor) for n in range(10)]
        futures += [executor.submit(data.__getitem__, n) for n in range(10)]
    assert bytes(future.result(60) for future in futures) == 3 * data[:10]
    assert 4 * MIB <= stored_bytes(cluster) - before < 5 * MIB


def test_what_the_masters_have_just_confirmed_is_not_asked_for(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    confirmed, clock = uploads.Confirmed(), ManualClock()
    monkeypatch.setattr(uploads, "time", clock)
    one, other = dumps(os.urandom(MIB)), dumps(os.urandom(MIB))

    def requests(*pickles: bytes) -> list[str]:
        sent: list[str] = []
        call = uploads.upload_attachments(pickles, confirmed)
        api_call.run(call, lambda request: sent.append(request.method) or client._core.connections.call(request))
        return sent

    upload = ["POST", "PUT", "POST", "PUT", "POST"]  # the question, the manifest, the holder, the chunks, the commit
    assert [requests(one), requests(one)] == [upload, []]
    clock.advance(1.5)
    assert [requests(other), requests(one, other)] == [upload, []]
    clock.advance(1.5)
    assert requests(one) == ["POST"]
    clock.epoch -= 3600
    assert requests(one) == ["POST"]


def test_a_value_that_is_too_large_is_refused_at_the_call(client: Client) -> None:
    with pytest.raises(Rejected, match=r"34,603,008 bytes are too much for the masters .* only 1 of the 2 hosts"):
        client.submit(len, bytes(33 * MIB))


def test_a_backup_has_what_waiting_tasks_need(client: Client, value: Callable[..., Any], tmp_path: Path) -> None:
    data = os.urandom(MIB)
    job = client.map(len, [client.put(data)] * 100, hold=True)  # so many that the arguments are a blob themselves
    assert value("snapshot", "save", "all.snap", "--blobs")["blobs_missing"] == []
    assert (tmp_path / "all.snap").read_bytes().count(data) == 1
    job.cancel()


def test_a_handle_outlives_the_leader_and_the_masters_copies(fresh_cluster: Callable[..., LocalCluster]) -> None:
    cluster = fresh_cluster(masters=3, agents=1)
    with cluster.client() as client:
        held = client.map(len, [client.put(bytes(MIB))], hold=True)
        cluster.kill(cluster.leader())
        held.release()
        assert list(held.results()) == [MIB]

        handle = client.put(bytes(2 * MIB))
        copies = [path for path in Path(cluster.directory).glob("*/blobs/*/*") if path.parent.name != "cache"]
        assert copies
        for path in copies:
            path.unlink()
        assert client.submit(len, handle).result(60) == 2 * MIB
