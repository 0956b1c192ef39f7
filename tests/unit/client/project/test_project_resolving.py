"""Every source of packages becomes the same kind of environment, by the real uv and micromamba."""

from __future__ import annotations

import configparser
import contextlib
import hashlib
import json
import random
import sys
import tomllib
from pathlib import Path

import msgspec
import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet

from depalma.client.project.cache import Resolution, cache_entry
from depalma.client.project.fetching import Fetcher
from depalma.client.project.lock import read_lock
from depalma.client.project.managers.poetry import as_specifiers, installed_groups
from depalma.client.project.request import ProjectError, ProjectRequest, layered, request_of, script_metadata
from depalma.client.project.resolving import resolve
from depalma.errors import ConfigError
from depalma.model.software.environments import ClusterNeeds, Platform, PlatformNeeds
from tests.support.user_projects import (
    PASSWORD,
    PYTHON,
    commit_all,
    git,
    library,
    make_wheel,
    package_index,
    pyproject,
    uv,
    uv_variables,
    write,
)

PLATFORMS = [Platform("x86_64", "glibc 2.36"), Platform("aarch64", "glibc 2.31")]
OTHER_LOCKS = "poetry.lock", "pdm.lock", "Pipfile.lock", "pixi.lock"
OLD_APPLE = {"apple": "1.0", "pie": "1.0"}


@pytest.fixture
def index(tmp_path):
    with package_index(tmp_path / "index") as url:
        yield url


@pytest.fixture(autouse=True)
def root(index, tmp_path, monkeypatch) -> Path:
    for name, value in uv_variables(index, tmp_path / "cache").items():
        monkeypatch.setenv(name, value)
    root = tmp_path / "my lab"
    root.mkdir()
    monkeypatch.chdir(root)
    return root


def resolved(request: ProjectRequest | None = None) -> Resolution:
    request = request or request_of(".")
    with cache_entry(request) as entry:
        return resolve(request, entry, PLATFORMS)


def versions(resolution: Resolution) -> dict[str, str]:
    return {one["name"]: one["version"] for one in tomllib.loads(resolution.environment.pylock).get("packages", ())}


def fetched(resolution: Resolution, *, hosts_reach_it: bool) -> set[str]:
    with cache_entry(request_of(".")) as entry:
        fetcher = Fetcher(request_of("."), resolution, entry, print)
        assert PASSWORD not in str(fetcher.question())
        unreachable = () if hosts_reach_it else fetcher.question().urls
        return set(
            fetcher.fetch(ClusterNeeds(tuple(PlatformNeeds(*one, unreachable, False) for one in PLATFORMS))).files
        )


@pytest.mark.parametrize(
    "files",
    [
        {"pyproject.toml": pyproject("lab", "pie", "apple<2", "window; os_name == 'nt'")},
        {"pyproject.toml": pyproject("lab", "apple<2") + "[dependency-groups]\ndev = ['pie']\ndocs = ['window']"},
        {"pyproject.toml": pyproject("lab", "Pie", "apple<2").replace("\n", "\r\n").encode("utf-8-sig")},
        {"pyproject.toml": "[tool.ruff]\n", "requirements.txt": "pie\napple==1.0"},
        {"requirements.txt": "pie\r\napple == 1.0\r\n".encode("utf-16")},
        {
            "requirements.txt": "-r more/a.txt  # all\n",
            "more/a.txt": "# für Jörg\npie\n-c b.txt",
            "more/b.txt": "apple<2",
        },
    ],
)
def test_a_project_without_a_lock_is_resolved_and_left_as_it_was(files, root):
    before = set(write(root, files).rglob("*"))
    resolution = resolved()

    assert (versions(resolution), resolution.python, resolution.package_count) == (OLD_APPLE, PYTHON, 2)
    assert set(root.rglob("*")) == before
    write(root, {"train.py": "print(1)"})
    assert resolution.is_current()
    write(root, {list(files)[-1]: "# changed"})
    assert not resolution.is_current()


def test_a_lock_decides_the_versions_and_a_stale_one_is_refused(root, monkeypatch):
    uv(write(root, {"pyproject.toml": pyproject("lab", "pie")}), "lock", "--upgrade-package", "apple==1.0")
    uv(root, "export", "-o", "pylock.toml")
    assert versions(resolved()) == OLD_APPLE
    assert resolved(request_of("pylock.toml")).environment == resolved().environment

    write(root, {"pyproject.toml": pyproject("lab", "pie", "dough")})
    monkeypatch.setenv("UV_FROZEN", "1")
    with pytest.raises(ProjectError, match=r"uv\.lock is out of date.*`uv lock`"):
        resolved()


def test_added_packages_keep_the_versions_of_the_project_where_they_can(root):
    write(root, {"requirements.txt": "apple==1.0"})
    assert versions(resolved(request_of(".", ["pie"]))) == OLD_APPLE
    assert versions(resolved(request_of(".", ["pie,apple>=2,<3"]))) == {"apple": "2.0", "pie": "1.0"}
    assert versions(resolved(request_of(None, ["apple"]))) == {"apple": "2.0"}


def test_an_extra_has_the_versions_of_the_lock(root):
    write(root, {"pyproject.toml": pyproject("lab") + "[project.optional-dependencies]\ngpu = ['pie']"})
    assert versions(resolved(request_of(".", [".[gpu]"]))) == {"apple": "2.0", "pie": "1.0"}
    uv(root, "lock", "--upgrade-package", "apple==1.0")
    assert versions(resolved(request_of(".", [".[gpu]"]))) == OLD_APPLE
    assert versions(resolved()) == {}


def test_a_script_names_its_own_packages(root):
    metadata = script_metadata("#!/bin/python\n# /// script \n# dependencies = [\n#\n#  'pie', 'apple<2']\n# ///\n")
    assert versions(resolved(ProjectRequest(packages_from=str(root / "a.py"), script_metadata=metadata))) == OLD_APPLE
    with pytest.raises(ProjectError, match="last line"):
        script_metadata("# /// script\n# dependencies = []\nimport apple\n")


def test_installed_takes_exactly_what_the_environment_has(root, tmp_path):
    prefix = str(tmp_path / "env")
    uv(root, "venv", "--python", sys.executable, prefix)
    uv(
        root,
        "pip",
        "install",
        "--python",
        prefix,
        "--no-deps",
        "pie",
        "-e",
        str(write(tmp_path / "tools", library("tools"))),
    )
    resolution = resolved(request_of("installed")._replace(caller_prefix=prefix))

    assert versions(resolution) == {"pie": "1.0"}
    assert [package.name for package in resolution.own_packages] == ["tools"]
    uv(root, "pip", "install", "--python", prefix, "apple")
    assert not resolution.is_current()


def test_a_member_of_a_workspace_uses_the_lock_of_the_workspace(root):
    write(root, {"pyproject.toml": "[tool.uv.workspace]\nmembers = ['*']\n"})
    write(root / "app", library("app", "core", more="[tool.uv.sources]\ncore = {workspace = true}"))
    write(root / "core", library("core", "pie"))
    uv(root, "lock", "--upgrade-package", "apple==1.0")
    resolution = resolved(request_of("app"))

    assert versions(resolution) == OLD_APPLE
    assert [(one.directory, one.import_paths) for one in resolution.own_packages] == [
        (str(root / name), ("src",)) for name in ("app", "core")
    ]
    write(root / "core", library("core"))
    assert not resolution.is_current()


def test_repositories_and_local_wheels_become_files_of_the_job(root, tmp_path):
    commit_all(write(tmp_path / "forked", library("forked")))
    wheel = make_wheel(root / "vendor", "bought", "3.0")
    write(root, {"requirements.txt": f"--find-links vendor\nbought\nforked @ git+file://{tmp_path}/forked"})
    resolution = resolved()

    assert set(resolution.local_files) == {wheel.name, "forked-1.0-py3-none-any.whl"}
    assert tmp_path.name not in resolution.environment.pylock
    assert resolved().environment == resolution.environment


def test_the_client_fetches_for_each_platform_only_if_hosts_cannot(root, tmp_path):
    tags = [f"py3-none-manylinux_2_17_{machine}" for machine in ("x86_64", "aarch64", "s390x")]
    wheels = [make_wheel(tmp_path / "index/fast", "fast", "1.0", tag=tag).name for tag in tags]
    write(root, {"requirements.txt": "fast\ndough"})
    resolution = resolved()

    assert fetched(resolution, hosts_reach_it=True) == set()
    assert fetched(resolution, hosts_reach_it=False) == {*wheels[:2], "dough-1.0.tar.gz", "dough-1.0-py3-none-any.whl"}


@pytest.mark.parametrize("place", ["url", "variable in url", "named index", "netrc"])
def test_credentials_are_used_here_and_are_not_in_the_environment(place, root, tmp_path, monkeypatch):
    with package_index(tmp_path / "private", private=True) as url:
        monkeypatch.setenv("UV_INDEX_MY_LAB_USERNAME", "ann")
        monkeypatch.setenv("UV_INDEX_MY_LAB_PASSWORD", PASSWORD)
        login = {"url": f"ann:{PASSWORD}@", "variable in url": "ann:${UV_INDEX_MY_LAB_PASSWORD}@"}.get(place, "")
        write(root, {"requirements.txt": f"--extra-index-url {url.replace('//', f'//{login}')}\napple"})
        if place == "named index":
            write(
                root, {"pyproject.toml": pyproject("lab", "apple") + f"[[tool.uv.index]]\nname='my-lab'\nurl='{url}'"}
            )
        if place == "netrc":
            write(tmp_path, {"netrc": f"machine 127.0.0.1 login ann password {PASSWORD}\n"})
            monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
        resolution = resolved()

        assert url in resolution.environment.pylock
        assert PASSWORD.encode() not in msgspec.json.encode(resolution.environment)
        assert fetched(resolution, hosts_reach_it=False) == {"apple-2.0-py3-none-any.whl"}


@pytest.mark.parametrize(
    ("files", "words"),
    [
        ({"requirements.txt": "apple==7"}, "no version of apple==7"),
        ({"requirements.txt": "apple=1.0"}, "`requirements.txt`"),
        ({"requirements.txt": "-r gone.txt"}, "gone.txt, which does not exist"),
        ({"requirements.txt": "window"}, "you require window"),
        ({"pyproject.toml": "[project"}, "pyproject.toml is not valid TOML"),
        ({"pyproject.toml": pyproject("lab").encode("utf-16")}, "save it as UTF-8"),
        ({"pyproject.toml": pyproject("lab"), ".python-version": "3.9"}, "asks for Python 3.9"),
        ({"pylock.toml": "lock-version = '1.0'\npackages = [3]"}, "cannot be read"),
        (
            {"pdm.lock": "[metadata]", "pyproject.toml": pyproject("lab") + "[dependency-groups]\ndev = ['-e a']"},
            "Move",
        ),
        ({"pdm.lock": "metadata.targets = [{platform = 'macos_14_0_arm64'}]"}, "not made for Linux"),
        ({"pixi.lock": "environments: {default: {packages: {osx-arm64: []}}}"}, "platform add linux-64"),
        ({"Pipfile": "[packages]"}, "Run `pipenv lock`"),
        ({"pixi.toml": "[workspace]"}, "Run `pixi lock`"),
        ({"pyproject.toml": pyproject("lab", "pie") + "[tool.pixi.workspace]"}, "Run `pixi lock`"),
        ({"pyproject.toml": "[tool.poetry.dependencies]\npie = '*'"}, "Run `poetry lock`"),
        ({"conda-lock.yml": "version: 1", "environment.yml": "name: lab"}, "--project environment.yml"),
        *(({lock: "", "requirements.txt": "pie"}, f"{lock} cannot be used: it is damaged") for lock in OTHER_LOCKS),
        ({"environment.yml": "name: lab"}, "needs a list of packages"),
        ({"environment.yml": "dependencies: []\nplatforms: [linux-64]"}, "the section 'platforms'"),
    ],
)
def test_a_mistake_is_named(files, words, root):
    write(root, files)
    with pytest.raises(ConfigError) as caught:
        fetched(resolved(), hosts_reach_it=True)
    assert words in str(caught.value)


@pytest.mark.parametrize(
    ("files", "python"),
    [
        ({".python-version": "# ours\r\n3.12.1\r\n".encode("utf-16")}, "3.12.1"),
        ({".python-version": "3.14+freethreaded\n"}, "3.14t"),
        ({".python-version": "cpython-3.13.2+freethreaded-linux-x86_64-gnu\n"}, "3.13.2t"),
        ({".venv/pyvenv.cfg": "version_info = 3.13.2\n"}, "3.13"),
        ({"pyproject.toml": pyproject("lab").replace(">=3.11", "==3.10.*")}, "3.10"),
    ],
)
def test_the_project_chooses_its_python(files, python, root):
    write(root, files)
    assert resolved().python == python


def test_a_lock_with_groups_gives_its_default_groups(root):
    markers = {"a": "'default' in dependency_groups", "b": "'docs' in dependency_groups or 'gpu' in extras"}
    text = "lock-version = '1.0'\ndefault-groups = ['default']\n"
    text += "".join(f'[[packages]]\nname = "{name}"\nmarker = "{marker}"\n' for name, marker in markers.items())
    assert [package["name"] for package in read_lock(text, root, "3.12", "pylock.toml")] == ["a"]


def test_packages_add_up_until_a_job_wants_no_project():
    client = {"project": ".", "packages": ["dask[array,bag]"]}
    assert layered(client, {"packages": "a, b"}) == {"project": ".", "packages": ("dask[array,bag]", "a", "b")}
    assert request_of(**layered(client, {"project": False})) is None


@pytest.mark.long
def test_conda_is_solved_for_each_platform_and_pip_adds_only_the_rest(root, index, tmp_path, monkeypatch):
    monkeypatch.setenv("MAMBA_ROOT_PREFIX", str(tmp_path / "mamba"))
    offered = {
        "linux-64": ["python 3.12.1"],
        "linux-aarch64": ["python 3.12.2"],
        "noarch": ["apple 1.0 python", "pip 24 python"],
    }
    for platform, packages in offered.items():
        records = {
            f"{name}-{version}-0.conda": {
                "name": name,
                "version": version,
                "build": "0",
                "build_number": 0,
                "depends": needs,
                "sha256": "0" * 64,
            }
            for name, version, *needs in map(str.split, packages)
        }
        write(tmp_path / "index/t/secret/lab" / platform, {"repodata.json": json.dumps({"packages.conda": records})})
    text = f"name: lab\nchannels: [{index}/t/secret/lab]\ndependencies:\n- apple\n- pip:\n  - pie\n"
    write(root, {"environment.yml": text.encode("utf-16")})
    resolution = resolved()

    assert (resolution.python, versions(resolution)) == ("3.12", {"pie": "1.0"})
    assert f"{index}/lab/linux-aarch64/python-3.12.2-0.conda" in str(resolution.environment.conda["linux-aarch64"])
    assert "secret" not in str(resolution.environment)
    assert "/t/secret/" in resolution.private_urls[f"{index}/lab/noarch/apple-1.0-0.conda"]
    write(root, {"environment.yml": "dependencies: [apple]"})
    (tmp_path / "index/open").symlink_to("t/secret/lab")
    monkeypatch.setenv("CONDA_CHANNELS", f"{index}/open")
    assert "/noarch/apple-1.0-0.conda" in str(resolved().environment.conda)
    write(root, {"environment.yml": text.replace("- apple", "- pear")})
    with pytest.raises(ProjectError, match="pear"):
        resolved()


def test_the_index_of_pip_is_used_unless_the_project_names_one(root, index, tmp_path, monkeypatch):
    for name in ("UV_DEFAULT_INDEX", "UV_INDEX_URL", "UV_CONFIG_FILE", "PIP_INDEX_URL"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
    with package_index(tmp_path / "mirror", private=True) as mirror:
        settings = configparser.RawConfigParser()
        settings["global"] = {"index-url": mirror.replace("//", f"//ann:{PASSWORD}@")}
        with (tmp_path / "pip.conf").open("w") as file:
            settings.write(file)
        write(root, {"requirements.txt": "apple"})
        resolution = resolved()
        assert f"{mirror}/" in resolution.environment.pylock
        assert PASSWORD not in resolution.environment.pylock
        assert fetched(resolution, hosts_reach_it=True) == {"apple-2.0-py3-none-any.whl"}

    write(root, {"requirements.txt": f"-i {index}\napple"})
    assert f"{index}/" in resolved().environment.pylock
    write(root, {"requirements.txt": "apple", "uv.toml": f'[[index]]\nurl = "{index}"\ndefault = true'})
    assert f"{index}/" in resolved().environment.pylock


def test_old_pins_need_not_fit_later_pythons_or_other_systems(root, tmp_path):
    needs = f"apple>=2; python_version > '{PYTHON}' or os_name == 'nt'"
    make_wheel(tmp_path / "index/tart", "tart", "1.0", needs)
    pins = ["tart", "apple==1.0"]
    write(root, {"requirements.txt": "\n".join(pins), "pyproject.toml": pyproject("lab", *pins)})
    script = ProjectRequest(packages_from=str(root / "a.py"), script_metadata=f"dependencies = {pins}")
    for request in (request_of("."), request_of("requirements.txt"), request_of(None, pins), script):
        assert versions(resolved(request)) == {"apple": "1.0", "tart": "1.0"}


def test_the_settings_of_uv_apply_without_a_lock(root):
    make_wheel(root / "vendor", "bought", "3.0")
    settings = "[tool.uv]\nfind-links = ['vendor']\nconstraint-dependencies = ['apple<2']\n"
    write(root, {"pyproject.toml": pyproject("lab", "pie", "bought") + settings})
    assert versions(resolved()) == OLD_APPLE | {"bought": "3.0"}


@pytest.mark.parametrize("locked", [True, False])
def test_an_added_package_leaves_the_dependencies_of_a_special_build(locked, root, tmp_path):
    make_wheel(tmp_path / "index/torch", "torch", "2.5", "apple==2.0", "pie")
    make_wheel(tmp_path / "index/metrics", "metrics", "1.0", "torch")
    make_wheel(tmp_path / "cuda/torch", "torch", "2.5+cu121", "apple==1.0")
    with package_index(tmp_path / "cuda") as url:
        settings = f"[tool.uv]\nindex = [{{name='cuda', url='{url}', explicit=true}}]\nsources.torch.index = 'cuda'"
        write(root, {"pyproject.toml": pyproject("lab", "torch") + settings})
        if locked:
            uv(root, "lock")
        found = versions(resolved(request_of(".", ["metrics"])))
    assert found == {"apple": "1.0", "metrics": "1.0", "torch": "2.5+cu121"}


def test_an_old_copy_in_the_index_of_pytorch_hides_no_release_but_a_private_package_does(root, index, tmp_path):
    for path, version in (("whl/cu121", "2.0"), ("private", "0.5")):
        make_wheel(tmp_path / "index" / path / "apple", "apple", "0.5")
        write(root, {"requirements.txt": f"--extra-index-url {index}/{path}\napple"})
        assert versions(resolved()) == {"apple": version}
    write(root, {"requirements.txt": f"--extra-index-url {index}/private\napple==2.0"})
    with pytest.raises(ProjectError, match="UV_INDEX_STRATEGY=unsafe-best-match"):
        resolved()


@pytest.mark.parametrize(("added", "version"), [("pie", "2.0"), ("apple>=2", "2.0"), ("apple", "1.0")])
def test_an_added_package_replaces_one_of_the_project_only_if_it_must(root, index, tmp_path, added, version):
    make_wheel(tmp_path / "index/pie", "pie", "1.0", "apple>=2")
    write(root, {"requirements.txt": "apple==1.0"})
    resolution = resolved(request_of(".", [added]))
    assert (versions(resolution)["apple"], resolution.warnings) == (version, [])


@pytest.fixture
def poetry_lock(root, tmp_path, monkeypatch) -> str:
    """A project that Poetry 2.5 has locked, on a machine without Poetry."""
    monkeypatch.setenv("PATH", str(tmp_path))
    wheel, _newer = (make_wheel(tmp_path / "index/six", "six", version) for version in ("1.15.0", "1.16.0"))
    lock = f"""
[[package]]
name = "six"
version = "1.15.0"
groups = ["main"]
files = [{{file = "{wheel.name}", hash = "sha256:{hashlib.sha256(wheel.read_bytes()).hexdigest()}"}}]
[metadata]
python-versions = ">=3.9"
content-hash = "79a1567670b3594ff089fbbb22bcb4bb3c39cc5a6b475734eefc4c7d465b8525"
"""
    write(root, {"poetry.lock": lock, "pyproject.toml": pyproject("lab", "six>=1.15.0").replace("3.11", "3.9")})
    return lock


def test_the_lock_of_poetry_2_needs_no_poetry_but_other_locks_need_their_tool(poetry_lock, root):
    write(root, {"pdm.lock": "[metadata]"})
    with pytest.raises(ProjectError, match=r"both poetry\.lock and pdm\.lock"):
        resolved()
    assert versions(resolved(request_of("poetry.lock"))) == {"six": "1.15.0"}
    with pytest.raises(ProjectError, match="Install pdm"):
        resolved(request_of("pdm.lock"))
    (root / "pdm.lock").unlink()
    write(root, {"poetry.lock": poetry_lock.replace('groups = ["main"]', "")})
    with pytest.raises(ProjectError, match="`poetry lock` of Poetry 2 converts it"):
        resolved()


def test_a_file_that_was_replaced_after_locking_is_refused(poetry_lock, tmp_path):
    make_wheel(tmp_path / "index/six", "six", "1.15.0", "pie")
    with pytest.raises(ProjectError, match=r"no file of six 1\.15\.0 has the hash that was locked"):
        resolved()


def test_a_damaged_lock_of_poetry_gives_no_other_version(poetry_lock, root):
    rng = random.Random(1)
    for _ in range(30):
        lines = poetry_lock.splitlines()
        at = rng.randrange(len(lines))
        lines[at] = rng.choice(["", *(f"{lines[at].partition('=')[0]}= {value}" for value in ("1", "[1]", "{}"))])
        write(root, {"poetry.lock": "\n".join(lines)})
        with contextlib.suppress(ProjectError):
            assert versions(resolved()) in ({}, {"six": "1.15.0"})


@pytest.mark.parametrize(
    ("constraint", "minors"),
    [("^3.11", [11, 12]), ("~3.11.2", [11]), ("3.10.* || >= 3.12 <4", [10, 12]), ("3.11.4", [11]), ("*", [10, 11, 12])],
)
def test_the_notation_of_poetry_for_pythons(constraint, minors):
    allowed = [SpecifierSet(one) for one in as_specifiers(constraint).split("||")]
    assert [minor for minor in (10, 11, 12) if any(f"3.{minor}.4" in one for one in allowed)] == minors


@pytest.mark.parametrize("version", ['version = "1.0"', 'dynamic = ["version"]'])
def test_only_a_computed_version_is_found_anew_after_a_commit_or_a_tag(root, version):
    wheel = make_wheel(root, "lab", "1.0").name
    backend = f"import shutil\ndef build_wheel(to, *_):\n    shutil.copy({wheel!r}, to)\n    return {wheel!r}\n"
    build_system = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n"
    settings = pyproject("lab").replace('version = "1.0"', version) + build_system
    commit_all(write(root, {"pyproject.toml": settings, "backend.py": f"{backend}build_editable = build_wheel\n"}))

    for change in (["tag", "2.0"], ["commit", "--allow-empty", "-m", "Next"]):
        resolution = resolved()
        assert resolution.is_current()
        git(root, *change)
        assert resolution.is_current() == ("dynamic" not in version)


@pytest.mark.parametrize(
    ("groups", "expected"),
    [
        ("[tool.poetry.group.dev.dependencies]\npie = '*'\napple = '^1.0'", OLD_APPLE),
        ("[tool.poetry.dev-dependencies]\npie = {version = '1.0'}\napple = '~1'", OLD_APPLE),
        ("[tool.poetry.group.test.dependencies]\nwindow = {version = '*', platform = 'win32'}", {}),
        ("[tool.poetry.dev-dependencies]\npie = {platform = 'darwin || linux'}\napple = '~1'", OLD_APPLE),
        ("[tool.poetry.dev-dependencies]\npie = {platform = '!=win32, != darwin'}\napple = '~1'", OLD_APPLE),
        ("[tool.poetry.group.docs]\noptional = true\ndependencies.pie = '*'", {}),
        (
            "[dependency-groups]\ntest = ['apple<2']\ndocs = ['pie']\n[tool.poetry.group.docs]\noptional = true",
            {"apple": "1.0"},
        ),
        (
            "[tool.poetry.group]\ndev.include-groups = ['old']\nold.optional = true\n"
            "old.dependencies.apple = [{version = '1.*', python = '^3.9'}, {version = '2.*', python = '<3.9'}]",
            {"apple": "1.0"},
        ),
        (
            "[tool.poetry.group.dev.dependencies]\nbought = {path = 'vendor/bought-3.0-py3-none-any.whl'}",
            {"bought": "3.0"},
        ),
    ],
)
def test_a_project_of_poetry_without_a_lock_has_the_groups_that_poetry_installs(groups, expected, root):
    make_wheel(root / "vendor", "bought", "3.0")
    write(root, {"pyproject.toml": pyproject("lab") + groups})
    resolution = resolved()
    assert (versions(resolution), resolution.warnings) == (expected, [])


@pytest.mark.parametrize(
    ("python", "is_installed"),
    [(">3.11", True), ("<=3.11", False), ("!=3.11", True), ("3.11", True), ("<3.11", False), ("!=3.11.*", False)],
)
def test_a_bound_on_python_means_what_it_does_to_poetry(python, is_installed, root):
    """The answers are those of Poetry 2.5 for Python 3.11.2."""
    project = {"tool": {"poetry": {"dev-dependencies": {"pie": {"python": python}}}}}
    (requirement,) = installed_groups(project, root).requirements
    running = {"python_version": "3.11", "python_full_version": "3.11.2"}
    assert Requirement(requirement).marker.evaluate(running) is is_installed


@pytest.mark.parametrize(
    "given", ["{version = '*', source = 'lab'}", "{allow-prereleases = true}", "'^1 || ^3'", "3", "'latest'"]
)
def test_what_only_poetry_can_resolve_in_a_group_is_refused(given, root):
    write(root, {"pyproject.toml": pyproject("lab") + f"[tool.poetry.dev-dependencies]\napple = '1.0'\npie = {given}"})
    with pytest.raises(ProjectError, match=r"only Poetry can resolve pie\nRun `poetry lock`"):
        resolved()
