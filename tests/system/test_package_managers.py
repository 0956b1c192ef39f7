"""A project that the real uv, Poetry, PDM, Pipenv, pixi or conda has installed gets the same packages in a job."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import tomli_w

from depalma import Client, LocalCluster
from depalma.client.project.request import ProjectError
from depalma.common.files.package_files import run_tool, this_platform
from tests.support.user_projects import (
    PASSWORD,
    PYTHON,
    commit_all,
    compiled_package,
    library,
    make_sdist,
    make_wheel,
    package_index,
    pyproject,
    uv_variables,
    write,
)
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(600)

WAIT_S = 400
LIST_PACKAGES = """
import importlib.metadata, json, pathlib, sys
of_conda = [file.stem for file in pathlib.Path(sys.prefix).glob("conda-meta/*.json")]
print(json.dumps(sorted({f"{one.name} {one.version}" for one in importlib.metadata.distributions()}.union(of_conda))))
"""
TOOL_SETTINGS = {
    "POETRY_VIRTUALENVS_IN_PROJECT": "true",
    "POETRY_VIRTUALENVS_OPTIONS_NO_PIP": "true",
    "POETRY_KEYRING_ENABLED": "false",
    "PDM_CHECK_UPDATE": "0",
    "PIPENV_VENV_IN_PROJECT": "1",
    "PIP_DISABLE_PIP_VERSION_CHECK": "1",
}
NEEDED = "pie", "cake[iced]", "window; os_name == 'nt'"
GROUPS = "[project.optional-dependencies]\ngpu = ['salt']\n[dependency-groups]\ndev = ['cream']\ndocs = ['nuts']\n"
LOCKED = {"apple 2.0", "pie 1.0", "cake 1.0", "sugar 1.0"}


@pytest.fixture(scope="module")
def variables(tmp_path_factory) -> Iterator[dict[str, str]]:
    home = tmp_path_factory.mktemp("home")
    with package_index(home / "index") as url:
        variables = uv_variables(url, home / "cache")
        variables["PATH"] += os.pathsep + os.environ.get("DEPALMA_TEST_MANAGERS_PATH", os.defpath)
        places = "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME", "MAMBA_ROOT_PREFIX", "WORKON_HOME"
        yield variables | TOOL_SETTINGS | {name: str(home / name) for name in places}


@pytest.fixture(scope="module")
def cluster(start_cluster, variables) -> Iterator[LocalCluster]:
    with pytest.MonkeyPatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(name, value)
        made = start_cluster(masters=1, agents=1, slots=2, settings=STEADY, start_s=START_S)
    yield made
    assert made.stop() == []


@pytest.fixture(autouse=True)
def root(environment, variables, tmp_path, monkeypatch) -> Path:
    for name, value in (environment | variables).items():
        monkeypatch.setenv(name, value)
    for name in ("VIRTUAL_ENV", "CONDA_PREFIX", "PYTHONPATH"):  # The tools would install into an active environment.
        monkeypatch.delenv(name, raising=False)
    (tmp_path / "lab").mkdir()
    monkeypatch.chdir(tmp_path / "lab")
    return tmp_path / "lab"


@pytest.fixture
def index(tmp_path) -> Iterator[str]:
    for name in ("cream", "nuts", "salt", "sugar"):
        make_wheel(tmp_path / "index" / name, name, "1.0")
    make_wheel(tmp_path / "index/cake", "cake", "1.0", "sugar; extra == 'iced'\nProvides-Extra: iced")
    with package_index(tmp_path / "index") as url:
        yield url


def at_home(line: str) -> str:
    words = shlex.split(line)
    if shutil.which(words[0]) is None:
        pytest.skip(f"{words[0]} is not installed; bin/test --suite projects does that")
    return run_tool(*words)


def in_job(code: str, **options) -> str:
    with Client(project=".") as client:
        job = client.command(["python", "-c", code], **options)
        assert job.wait(WAIT_S).state == "succeeded", (job.tasks()[0].error, job.logs(stream="stderr"))
        return job.logs().strip()


def packages_in_job(**options) -> set[str]:
    return set(json.loads(in_job(LIST_PACKAGES, **options)))


def same_packages(prefix: str = ".venv") -> set[str]:
    """Returns the packages at home, which a job must have too, although the index has a newer release by then."""
    make_wheel(Path("../index/apple"), "apple", "3.0")
    installed = set(json.loads(run_tool(f"{prefix}/bin/python", "-c", LIST_PACKAGES)))
    assert packages_in_job() == installed
    return installed


def check_advice(manifest: str, add: str, lock: str) -> None:
    """A missing module and a stale lock must name the project's own tool."""
    with Client(project=".") as client, pytest.raises(ModuleNotFoundError, match=f"`{add} pear`"):
        client.submit(exec, "import pear").result(WAIT_S)
    Path(manifest).write_text(re.sub(r"\bpie\b", "dough", Path(manifest).read_text()))
    with pytest.raises(ProjectError, match=f"`{lock}`"):
        in_job("")


def test_uv(root, index, monkeypatch):
    monkeypatch.setenv("UV_DEFAULT_INDEX", index)
    write(root, library("lab", *NEEDED, more=GROUPS))
    at_home("uv sync")
    assert same_packages() == LOCKED | {"cream 1.0", "lab 1.0"}
    check_advice("pyproject.toml", "uv add", "uv lock")


def test_poetry(root, index, tmp_path, monkeypatch):
    monkeypatch.setenv("POETRY_HTTP_BASIC_OUR_LAB_USERNAME", "ann")
    monkeypatch.setenv("POETRY_HTTP_BASIC_OUR_LAB_PASSWORD", PASSWORD)
    bought, far = make_wheel(root / "vendor", "bought", "3.0"), make_wheel(tmp_path / "index", "far", "1.0")
    with package_index(tmp_path / "index", private=True) as private:
        more = f"[tool.poetry]\ngroup.docs.optional = true\nsource = [{{name = 'our-lab', url = '{private}'}}]\n"
        files = f"bought @ {bought.as_uri()}", f"far @ {index}/{far.name}"
        write(root, library("lab", *NEEDED, *files, more=GROUPS + more))
        at_home("poetry install")
        installed = same_packages()
        assert installed == LOCKED | {"cream 1.0", "lab 1.0", "bought 3.0", "far 1.0"}
        assert packages_in_job(packages=[".[gpu]"]) == installed | {"salt 1.0"}
        check_advice("pyproject.toml", "poetry add", "poetry lock")


def test_poetry_with_the_tables_and_the_lock_of_its_first_release(root, index):
    settings = f"""[tool.poetry]
package-mode = false
source = [{{name = "lab", url = "{index}"}}]
dependencies = {{python = "^3.10", pie = "*"}}
group.test.dependencies.cream = "*"
"""
    write(root, {"pyproject.toml": settings})
    at_home("poetry install")
    assert same_packages() == {"apple 2.0", "pie 1.0", "cream 1.0"}
    lock = (root / "poetry.lock").read_text().replace('lock-version = "2.1"', 'lock-version = "2.0"')
    write(root, {"poetry.lock": re.sub("groups = .*", "", lock)})
    same_packages()


def test_poetry_without_a_lock(root, index, monkeypatch):
    monkeypatch.setenv("UV_DEFAULT_INDEX", index)
    more = f"""[dependency-groups]
test = ["cream"]
[tool.poetry]
package-mode = false
source = [{{name = "unlocked", url = "{index}"}}]  # Poetry caches the hashes of each source by its name.
group.dev.dependencies = {{apple = "^1.0", cake = {{version = "~1.0", extras = ["iced"]}}}}
group.docs = {{optional = true, dependencies.nuts = "*"}}
"""
    write(root, {"pyproject.toml": pyproject("lab", "pie") + more})
    at_home("poetry install")
    os.remove("poetry.lock")
    with pytest.raises(ProjectError, match=r"\[tool.poetry\] source\nRun `poetry lock`"):
        packages_in_job()
    write(root, {"pyproject.toml": pyproject("lab", "pie") + re.sub("source = .*", "", more)})
    assert same_packages() == {"apple 1.0", "pie 1.0", "cake 1.0", "sugar 1.0", "cream 1.0"}


POETRY_BACKEND = '[build-system]\nrequires = ["poetry-core"]\nbuild-backend = "poetry.core.masonry.api"\n'


@pytest.mark.parametrize("head", ["", '[project]\nname = "lab"\nversion = "1"\n'], ids=["only groups", "project"])
def test_poetry_without_a_lock_builds_no_project_that_is_no_package(root, index, monkeypatch, head):
    monkeypatch.setenv("UV_DEFAULT_INDEX", index)
    settings = "[tool.poetry]\npackage-mode = false\ngroup.dev.dependencies.cream = '*'\n"
    write(root, {"pyproject.toml": head + settings + POETRY_BACKEND})
    assert packages_in_job() == {"cream 1.0"}


def test_poetry_without_a_lock_and_with_only_standard_groups(root, index, monkeypatch):
    monkeypatch.setenv("UV_DEFAULT_INDEX", index)
    settings = '[dependency-groups]\ntest = ["cream"]\n[tool.poetry]\npackage-mode = false\n'
    write(root, {"pyproject.toml": settings + POETRY_BACKEND})
    assert packages_in_job() == {"cream 1.0"}
    write(root, {"pyproject.toml": "[tool.poetry]\npackage-mode = false\n" + POETRY_BACKEND})
    assert packages_in_job() == set()


def test_poetry_without_a_lock_drops_no_dynamic_dependencies(root):
    project = '[project]\nname = "lab"\nversion = "1"\ndynamic = ["dependencies"]\n'
    write(root, {"pyproject.toml": f'{project}[tool.poetry]\npackage-mode = false\ndependencies.pie = "*"\n'})
    with pytest.raises(ProjectError, match="poetry lock"):
        packages_in_job()


def test_pdm(root, index):
    make_wheel(root / "vendor", "bought", "3.0")
    make_wheel(root.parent / "index/cuda/torch", "torch", "2.5+cu121")
    needed = *NEEDED, "torch", "bought @ file:///${PROJECT_ROOT}/vendor/bought-3.0-py3-none-any.whl"
    more = f"[tool.pdm]\ndistribution = false\nsource = [{{name = 'cuda', url = '{index}/cuda'}}]\n"
    write(root, {"pyproject.toml": pyproject("lab", *needed) + GROUPS + more, "pdm.toml": f"pypi.url = '{index}'"})
    at_home("pdm install")
    installed = same_packages()
    assert installed == LOCKED | {"cream 1.0", "nuts 1.0", "bought 3.0", "torch 2.5+cu121"}

    shutil.rmtree(".venv")  # A fresh clone has neither of these, and gets neither.
    os.remove(".pdm-python")
    before = set(os.listdir())
    assert (packages_in_job(), set(os.listdir())) == (installed, before)
    check_advice("pyproject.toml", "pdm add", "pdm lock")


def test_pipenv(root, index):
    bought = make_wheel(root / "vendor", "bought", "3.0")
    pipfile = f"""[[source]]
name = "lab"
url = "{index}"
verify_ssl = false
[packages]
pie = "*"
cake = {{version = "*", extras = ["iced"]}}
bought = {{path = "./vendor/{bought.name}"}}
[dev-packages]
cream = "*"
[requires]
python_version = "{PYTHON}"
"""
    write(root, {"Pipfile": pipfile})
    at_home("uv venv")  # An environment that Pipenv makes also has pip and setuptools, which are in no lock.
    at_home("pipenv install")
    assert same_packages() == LOCKED | {"bought 3.0"}
    check_advice("Pipfile", "pipenv install", "pipenv lock")


def test_pixi(root, index, tmp_path, monkeypatch):
    monkeypatch.setenv("CONDA_OVERRIDE_CUDA", "12")
    commit_all(write(tmp_path / "forked", library("forked")))
    write(root / "tools", library("tools"))
    manifest = f"""[workspace]
channels = ["conda-forge"]
platforms = ["{this_platform().conda_name}"]
conda-pypi-map = {{}}
[system-requirements]
cuda = "12"
[dependencies]
python = "{PYTHON}.*"
six = "*"
[activation.env]
PRECISION = "double"
[pypi-dependencies]
pie = "*"
tools = {{path = "tools", editable = true}}
forked = {{git = "file://{tmp_path}/forked"}}
"""
    write(root, {"pixi.toml": manifest + tomli_w.dumps({"pypi-options": {"index-url": index}})})
    at_home("pixi install")
    monkeypatch.delenv("CONDA_OVERRIDE_CUDA")  # The machine that submits needs no GPU.
    assert same_packages(".pixi/envs/default") > {"apple 2.0", "pie 1.0", "tools 1.0", "forked 1.0"}
    assert in_job("import os; print(os.environ['PRECISION'])") == at_home("pixi run printenv PRECISION")
    check_advice("pixi.toml", "pixi add", "pixi lock")


def test_conda(root, index, monkeypatch):
    for name in ("PIP_INDEX_URL", "UV_DEFAULT_INDEX"):
        monkeypatch.setenv(name, index)
    dependencies = f"[python={PYTHON}, udunits2, pip, {{pip: [pie, apple<3]}}]"
    write(root, {"environment.yml": f"channels: [conda-forge]\ndependencies: {dependencies}\nvariables: {{SEED: 7}}"})
    at_home("micromamba create --yes --no-pyc --prefix ../home --file environment.yml")
    assert same_packages("../home") > {"apple 2.0", "pie 1.0"}

    assert in_job("import os; print(os.environ['SEED'])") == "7"

    # The package udunits2 sets this variable in its activate.d.
    variable = "__import__('os').environ['UDUNITS2_XML_PATH'].replace(__import__('sys').prefix, '')"
    expected = run_tool("micromamba", "run", "--prefix", root.parent / "home", "python", "-c", f"print({variable})")
    assert in_job(f"print({variable})") == expected
    assert in_job(f"print({variable})", env={"UDUNITS2_XML_PATH": "mine"}) == "mine"
    with Client(project=".") as client:
        assert client.submit(eval, variable).result(WAIT_S) == expected


@pytest.mark.parametrize(
    ("place", "setting"),
    [
        ("index", "no-build-isolation-package = ['flash']"),
        ("index", "extra-build-dependencies.flash = [{requirement = 'torch', match-runtime = true}]"),
        ("repository", "no-build-isolation-package = ['flash']"),
        ("directory", "no-build-isolation-package = ['flash']"),
    ],
)
def test_a_package_is_built_against_the_torch_of_the_project(place, setting, root, index, tmp_path, monkeypatch):
    monkeypatch.setenv("UV_DEFAULT_INDEX", index)  # The host's own index has no torch.
    built_with = "__import__('torch').VERSION + os.environ['ARCH'] + settings['mode']"
    make_sdist(tmp_path / "index/flash", "flash", built_with)
    commit_all(compiled_package(tmp_path / "repository/flash", "flash", built_with).parent)
    requirement = {
        "index": "flash",
        "repository": f"flash @ git+file://{tmp_path}/repository#subdirectory=flash",
        "directory": f"flash @ file://{tmp_path}/repository/flash",
    }[place]
    settings = f"[tool.uv]\n{setting}\nextra-build-variables.flash.ARCH = ' sm90 '\nconfig-settings.mode = 'fast'\n"
    for version in ("2.5+cu121", "2.6+cu121"):
        make_wheel(tmp_path / "index/torch", "torch", version)
        write(root, {"pyproject.toml": pyproject("lab", f"torch=={version}", requirement) + settings})
        at_home("uv sync --refresh")
        assert in_job("import flash; print(flash.VERSION)") == f"{version} sm90 fast"


@pytest.mark.parametrize("kind", ["gztar", "zip"])
def test_the_subdirectory_of_an_archive_is_built_with_its_extra_requirements(kind, root, index, tmp_path):
    compiled_package(tmp_path / "main", "outer")
    compiled_package(tmp_path / "main/inner", "inner", "__import__('apple').VERSION")
    archive = Path(shutil.make_archive(str(tmp_path / "index/main"), kind, tmp_path, "main"))
    requirement = f"inner @ {index}/{archive.name}#subdirectory=inner"
    write(root, {"requirements.txt": requirement, "uv.toml": "extra-build-dependencies.inner = ['apple<2']"})
    assert in_job("import inner; print(inner.VERSION)") == "1.0"
