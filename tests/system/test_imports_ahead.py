"""A module that was imported before a task began works as if the task had imported it, or the task is warned."""

from __future__ import annotations

import os

import pytest

from tests.system.calm import CALM, START_S

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def cluster(start_cluster, tmp_path_factory):
    directory = tmp_path_factory.mktemp("ahead")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CACHE_HOME", str(directory / "cache"))
        with start_cluster(masters=1, agents=1, slots=2, settings=CALM, start_s=START_S) as made:
            yield made


def with_modules(directory, texts):
    """Returns the variables of a job that has these modules. Those in `site-packages` are libraries."""
    for path, text in texts.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_text(f"import os\n{text}")
    return {"PYTHONPATH": f"{directory}:{directory}/site-packages"}


def installed_tool(directory, text):
    return with_modules(directory, {"site-packages/tool.py": f"import configparser, pathlib\n{text}"})


def test_a_module_that_reads_pwd_is_imported_anew_only_for_another_directory(cluster, tmp_path):
    (tmp_path / "rooted.py").write_text("import os\nROOT = os.getenv('PWD')\ndef root(_): return ROOT, os.getpid()")
    with cluster.client() as client:
        for directory in ("/usr", "/etc"):
            job = client.map("rooted:root", range(20), cwd=directory, env={"PYTHONPATH": str(tmp_path)})
            roots, pids = map(set, zip(*job.results(), strict=True))
            assert roots == {directory}
            assert len(pids) < 10


@pytest.mark.parametrize(
    ("path", "place", "is_warned"), [("LIB:.", "lib", False), (":LIB:src", "work", False), (":LIB", "lib", True)]
)
def test_a_function_imports_what_a_command_would_or_is_warned(cluster, tmp_path, path, place, is_warned):
    for name in ("lib", "work"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "twice.py").write_text(f"def place(_): return {name!r}")
    env = {"PYTHONPATH": path.replace("LIB", f"{tmp_path}/lib")}
    with cluster.client() as client:
        job = client.map("twice:place", [0], cwd=f"{tmp_path}/work", env=env)
        assert list(job.results()) == [place]
        assert ("PYTHONPATH has an empty entry" in str(job.tasks()[0].warnings)) is is_warned


@pytest.mark.parametrize("places", [["project"], ["site-packages", "project"]], ids=["from the start", "added later"])
def test_a_forked_worker_has_the_projects_module_and_not_its_namesake(cluster, tmp_path, places):
    (tmp_path / "project").mkdir()
    (tmp_path / "project/pyproject.toml").write_text("[project]\nname = 'twice'\nversion = '1'")
    variables = installed_tool(tmp_path, "import twice\ndef place(_): os.getlogin = str; return twice.place")
    variables["PYTHONPATH"] = f":{variables['PYTHONPATH']}"
    (tmp_path / "site-packages/twice.py").write_text("place = 'site-packages'")
    for place in places:
        (tmp_path / place / "twice.py").write_text(f"place = {place!r}")
        with cluster.client() as client:
            # Each call patches `os`, so the next one needs a new worker.
            job = client.map("tool:place", range(12), project=f"{tmp_path}/project", env=variables)
            assert set(job.results()) == {place}


OPTIONAL_IMPORT = "try: import local\nexcept ImportError: local = None"
LISTED_MODULES = "import pkgutil\nlocal = [each for each in pkgutil.iter_modules() if each.name == 'tool_lab']"
LISTED_PLUGINS = "import importlib.metadata\nlocal = importlib.metadata.entry_points(group='tool')"


@pytest.mark.parametrize(
    ("search", "file", "text"),
    [
        (OPTIONAL_IMPORT, "local.py", ""),
        (OPTIONAL_IMPORT.replace(" ImportError", ""), "local.py", ""),
        (LISTED_PLUGINS, "lab-1.dist-info/entry_points.txt", "[tool]\nlab = lab"),
        (LISTED_MODULES, "tool_lab.py", ""),
    ],
    ids=["module", "bare except", "plugin", "pkgutil"],
)
def test_a_library_finds_what_only_the_project_has(cluster, tmp_path, search, file, text):
    project = tmp_path / "project"
    (project / file).parent.mkdir(parents=True)
    (project / "pyproject.toml").write_text("[project]\nname = 'lab'\nversion = '1'")
    variables = installed_tool(tmp_path, f"{search}\ndef finds(_): os.getlogin = str; return bool(local)")
    for is_there in (False, True):
        with cluster.client() as client:
            job = client.map("tool:finds", range(12), project=str(project), env=variables)
            assert set(job.results()) == {is_there}
        (project / file).write_text(text)


@pytest.mark.parametrize(
    "lookup",
    [
        "configparser.ConfigParser().read('rate.ini')",
        "os.path.exists('rate.ini')",
        "'rate.ini' in os.listdir()",
        "not os.path.isdir('tmp')",
        "os.sys.path.insert(0, 'lib') or __import__('importlib.util').util.find_spec('local')",
        "not os.system('test -e rate.ini')",
        "sqlite3.connect('rate.ini').close() or os.path.samefile('.', os.path.dirname(__file__))",
        "True\ntry: sqlite3.connect('file:rate.ini?mode=ro', uri=True).close()\nexcept sqlite3.Error: FOUND = False",
        "os.getcwd() == os.path.dirname(__file__)",
    ],
)
def test_each_isolated_task_finds_the_file_that_its_module_reads_at_import(cluster, tmp_path, lookup):
    (tmp_path / "rate.ini").touch()
    (tmp_path / "lib/local").mkdir(parents=True)
    (tmp_path / "rates.py").write_text(
        f"import configparser, os, sqlite3\nFOUND = {lookup}\ndef finds(_): return bool(FOUND)"
    )
    with cluster.client() as client:
        options = {"isolate": True, "env": {"PYTHONPATH": str(tmp_path)}}
        client.map("rates:finds", range(8), **options).wait()  # What this job has imported must not serve the next.
        job = client.map("rates:finds", range(8), cwd=str(tmp_path), **options)
        assert list(job.results()) == [True] * 8


@pytest.mark.parametrize("isolate", [False, True])
@pytest.mark.parametrize(
    ("search", "file"),
    [
        ("local = configparser.ConfigParser().read('conf/tool.ini')", "conf/tool.ini"),
        ("local = (pathlib.Path.cwd() / 'tool.toml').exists()", "tool.toml"),
        ("try: local = open('toolrc').close\nexcept OSError: local = None", "toolrc"),
        (OPTIONAL_IMPORT, "local/part.py"),
    ],
    ids=["configparser", "pathlib", "open", "namespace package"],
)
def test_a_task_is_warned_if_a_library_has_missed_its_file(cluster, tmp_path, search, file, isolate):
    project = tmp_path / "project"
    project.mkdir()
    (project / "pyproject.toml").write_text("[project]\nname = 'lab'\nversion = '1'")
    variables = installed_tool(tmp_path, f"{search}\ndef finds(_): os.getlogin = str; return bool(local)")
    for is_there in (False, True):
        with cluster.client() as client:
            job = client.map("tool:finds", range(12), project=str(project), env=variables, isolate=isolate)
            for task, has_found in enumerate(list(job.results())):
                assert ("has not seen" in job.logs(task, stream="stderr")) == (has_found != is_there)
        (project / file).parent.mkdir(exist_ok=True)
        (project / file).touch()


def test_a_task_is_warned_if_a_library_has_read_the_settings_of_another_directory(cluster, tmp_path):
    text = (
        "path = pathlib.Path(os.environ['TOOL'])\nTEXT = path.exists() and path.read_text()\ndef text(_): return TEXT"
    )
    variables = installed_tool(tmp_path, text) | {"TOOL": "tool.yaml"}
    with cluster.client() as client:
        for name in "abc":
            (tmp_path / name).mkdir()
            (tmp_path / name / "tool.yaml").write_text(name)
            job = client.map("tool:text", [0], cwd=str(tmp_path / name), env=variables)
            assert (list(job.results()) != [name]) == ("tool.yaml" in job.logs(stream="stderr"))


def test_a_library_that_remembers_the_working_directory_writes_to_that_of_its_task(cluster, tmp_path):
    variables = installed_tool(tmp_path, "HERE = pathlib.Path.cwd()\ndef write(n): (HERE / f'{n}.out').touch()")
    with cluster.client() as client:
        list(client.map("tool:write", range(12), cwd=str(tmp_path), env=variables, isolate=True).results())
    assert len(list(tmp_path.glob("*.out"))) == 12


@pytest.mark.parametrize("isolate", [False, True])
def test_a_task_is_warned_if_a_library_has_missed_a_variable_that_it_sets(cluster, tmp_path, isolate):
    variables = installed_tool(tmp_path, "BACKEND = os.environ.get('BACKEND')")
    (tmp_path / "train.py").write_text(
        "import os\nos.environ['BACKEND'] = 'mine'\nimport tool\ndef backend(_): os.getlogin = str; return tool.BACKEND"
    )
    with cluster.client() as client:
        list(client.map("tool:os.strerror", range(12), env=variables, isolate=isolate).results())
        job = client.map("train:backend", range(12), env=variables, isolate=isolate)
        for task, backend in enumerate(list(job.results())):
            assert ("BACKEND" in job.logs(task, stream="stderr")) == (backend != "mine")


@pytest.mark.parametrize("isolate", [False, True])
@pytest.mark.parametrize("setting", ["import settings", "import settings, tool", "os.environ.update(BACKEND='mine')"])
def test_a_library_is_imported_after_the_variables_that_precede_it(cluster, tmp_path, setting, isolate):
    variables = installed_tool(tmp_path, "BACKEND = dict(os.environ).get('BACKEND')")
    (tmp_path / "settings.py").write_text("import os\nos.environ.setdefault('BACKEND', 'mine')")
    at_import, in_call = (setting, "pass") if setting.startswith("import") else ("", setting)
    (tmp_path / "train.py").write_text(
        f"import os\n{at_import}\ndef backend(_): {in_call}; import tool; os.getlogin = str; return tool.BACKEND"
    )
    with cluster.client() as client:
        assert set(client.map("train:backend", range(16), env=variables, isolate=isolate).results()) == {"mine"}


def test_a_task_is_warned_if_a_library_has_read_a_variable_that_it_removes(cluster, tmp_path):
    variables = installed_tool(tmp_path, "BACKEND = os.getenv('BACKEND')") | {"BACKEND": "of the job"}

    def backend(_):
        del os.environ["BACKEND"]
        import tool

        return tool.BACKEND

    with cluster.client() as client:
        list(client.map("tool:os.strerror", range(12), env=variables).results())
        job = client.map(backend, [0], env=variables)
        (seen,) = job.results()
        assert ("BACKEND" in job.logs(0, stream="stderr")) == (seen is not None)


def test_a_variable_that_a_library_sets_keeps_no_other_from_being_imported_ahead(cluster, tmp_path):
    variables = installed_tool(tmp_path, "os.environ['BACKEND'] = 'default'")
    (tmp_path / "site-packages/later.py").write_text("import os\nPID = os.getpid()")
    (tmp_path / "train.py").write_text(
        "import os, tool\ndef is_ahead(_): import later; return later.PID != os.getpid()"
    )
    with cluster.client() as client:
        assert any(list(client.map("train:is_ahead", range(16), env=variables, isolate=True).results()))


def test_a_library_that_runs_a_program_at_import_costs_no_worker(cluster, tmp_path):
    variables = installed_tool(tmp_path, "import subprocess\nsubprocess.run(['true'])\npid = lambda _: os.getpid()")
    with cluster.client() as client:
        assert len(set(client.map("tool:pid", range(30), env=variables, max_running=1).results())) < 10


def test_a_module_of_the_user_reads_the_files_of_each_working_directory(cluster, tmp_path):
    (tmp_path / "rates.py").write_text("import pathlib\nRATE = pathlib.Path('rate').read_text()\nrate = lambda _: RATE")
    with cluster.client() as client:
        for name in "abc":
            (tmp_path / name).mkdir()
            (tmp_path / name / "rate").write_text(name)
            job = client.map("rates:rate", [0], cwd=str(tmp_path / name), env={"PYTHONPATH": str(tmp_path)})
            assert list(job.results()) == [name]


@pytest.mark.parametrize(
    ("place", "end"),
    [
        (".", "os.environ['BACKEND'] = 'mine'; import tool"),
        ("site-packages", "assert os.path.samefile('.', os.environ['DEPALMA_SCRATCH'])"),
        ("site-packages", "import with_file"),
    ],
)
def test_an_import_that_is_cut_short_before_a_fork_leaves_nothing(cluster, tmp_path, place, end):
    texts = {
        "site-packages/tool.py": "",
        "site-packages/with_file.py": "FILE = open(__file__)",
        f"{place}/core.py": "RATE = 1",
        f"{place}/train.py": f"import core\ncore.RATE *= 2\n{end}\nrate = lambda _: core.RATE",
    }
    with cluster.client() as client:
        job = client.map("train:rate", range(12), env=with_modules(tmp_path, texts), isolate=True)
        assert set(job.results()) == {2}


@pytest.mark.parametrize("isolate", [False, True])
@pytest.mark.parametrize("setup", ["import experiment", "import config; config.RATE = 2"])
def test_the_users_modules_run_in_their_order(cluster, tmp_path, setup, isolate):
    texts = {
        "config.py": "RATE = 1",
        "experiment.py": "import config\nconfig.RATE = 2\nRESULTS = os.path.abspath('results')",
        "model.py": "from config import RATE",
        "train.py": f"{setup}\nimport model\ndef rate(_): os.getlogin = str; return model.RATE",
    }
    with cluster.client() as client:
        job = client.map("train:rate", range(24), env=with_modules(tmp_path, texts), isolate=isolate)
        assert set(job.results()) == {2}


def test_a_module_of_the_user_is_imported_anew_only_for_other_inputs(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    text = "import pathlib\nRATE = pathlib.Path('rate').read_text()\nrate = lambda _: (RATE, os.getpid())"
    variables = with_modules(tmp_path, {"rates.py": text})
    pids = set()
    with cluster.client() as client:
        for rate in ("a", "bb", "ccc"):
            (tmp_path / "rate").write_text(rate)
            for _ in range(6):
                ((seen, pid),) = client.map("rates:rate", [0], inputs=["rate"], env=variables).results()
                assert seen == rate
                pids.add(pid)
    assert len(pids) < 3 * 6


@pytest.mark.parametrize("isolate", [False, True])
def test_a_library_that_the_user_puts_first_is_not_replaced_by_its_namesake(cluster, tmp_path, isolate):
    texts = {
        "site-packages/tool.py": "VERSION = 1",
        "newer/site-packages/tool.py": "VERSION = 2",
        "train.py": f"import sys\nsys.path.insert(0, '{tmp_path}/newer/site-packages')\nimport tool\n"
        "def version(_): os.getlogin = str; return tool.VERSION",
    }
    with cluster.client() as client:
        job = client.map("train:version", range(24), env=with_modules(tmp_path, texts), isolate=isolate)
        assert set(job.results()) == {2}


def test_the_variable_of_one_module_does_not_reach_a_job_without_it(cluster, tmp_path):
    rest = "import tool\nbackend = lambda _: tool.BACKEND"
    texts = {
        "site-packages/tool.py": "BACKEND = os.getenv('BACKEND')",
        "lab/special.py": f"os.environ['BACKEND'] = 'mine'\n{rest}",
        "lab/plain.py": rest,
    }
    variables = with_modules(tmp_path, texts)
    with cluster.client() as client:
        for function, expected in (("lab.special:backend", "mine"), ("lab.plain:backend", None)):
            assert set(client.map(function, range(8), env=variables, isolate=True).results()) == {expected}


@pytest.mark.parametrize(("change", "expected"), [("pop('BACKEND')", None), ("update(BACKEND='mine')", "mine")])
def test_only_the_part_of_a_library_that_follows_a_variable_is_imported_anew(cluster, tmp_path, change, expected):
    texts = {
        "site-packages/tool/__init__.py": "PID = os.getpid()",
        "site-packages/tool/late.py": "import other\nBACKEND = dict(os.environ).get('BACKEND')",
        "site-packages/other.py": "",
        "train.py": f"import tool\nos.environ.{change}\nimport tool.late\n"
        "look = lambda _: (tool.late.BACKEND, tool.PID != os.getpid())",
    }
    variables = with_modules(tmp_path, texts) | {"BACKEND": "of the job"}
    with cluster.client() as client:
        job = client.map("train:look", range(16), env=variables, isolate=True)
        backends, are_ahead = zip(*job.results(), strict=True)
    assert set(backends) == {expected}
    assert any(are_ahead)


@pytest.mark.parametrize("isolate", [False, True])
def test_a_task_sees_the_kind_of_a_loader(cluster, isolate):
    def has_source(name):
        from importlib import machinery, util

        return isinstance(util.find_spec(name).loader, machinery.SourceFileLoader)

    with cluster.client() as client:
        assert list(client.map(has_source, ["this"], isolate=isolate).results()) == [True]


@pytest.mark.parametrize(
    ("options", "tasks", "is_warned"),
    [({}, 3, True), ({"isolate": True}, 3, True), ({"isolate": True}, 1, False), ({"keep_state": True}, 3, False)],
)
def test_tasks_that_may_repeat_a_seed_are_warned(cluster, tmp_path, options, tasks, is_warned):
    text = "import random\nrandom.seed(1)\nSEEN = []\ndraw = lambda n: SEEN.append(n) or random.random()"
    with cluster.client() as client:
        job = client.map("study:draw", range(tasks), env=with_modules(tmp_path, {"study.py": text}), **options)
        assert len(list(job.results())) == tasks
        assert {"study sets a seed" in job.logs(task, stream="stderr") for task in range(tasks)} == {is_warned}
