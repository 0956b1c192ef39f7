"""Two real indexes have a package `apple`. A job gets the private one or is refused, and never gets the public one."""

from __future__ import annotations

import configparser
import io
import os
import shutil
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
import tomli_w
import trustme

from depalma.client.hub.sending import describe
from depalma.client.project.cache import Resolution, cache_entry
from depalma.client.project.fetching import Fetcher
from depalma.client.project.request import ProjectError, ProjectRequest, request_of
from depalma.client.project.resolving import resolve
from depalma.common.files.public_indexes import pypi_url
from depalma.errors import ConfigError
from depalma.model.data.hub import Repository
from depalma.model.software.environments import ClusterNeeds, Platform, PlatformNeeds
from tests.support.user_projects import PASSWORD, library, make_wheel, package_index, pyproject, uv, uv_variables, write

EXPLICIT = "[tool.uv]\nindex = [{name = 'lab', url = 'PRIVATE', explicit = true}]\nsources.apple.index = 'lab'\n"
POETRY = "[tool.poetry]\nsource = [{name = 'lab', url = 'PRIVATE', priority = 'supplemental'}]"
PDM = "[tool.pdm]\nsource = [{name = 'lab', url = 'PRIVATE'}]"
PIPFILE = "source = [{name = 'pypi', url = 'PYPI'}, {name = 'lab', url = 'PRIVATE'}]"


def pip_settings(extra_indexes: str, links: str) -> str:
    settings, text = configparser.RawConfigParser(), io.StringIO()
    settings["global"] = {"extra-index-url": extra_indexes, "find-links": links}
    settings.write(text)
    return text.getvalue()


class Lab:
    """A project, and a machine whose mirror of PyPI is `public`. PRIVATE, PUBLIC and PYPI in texts stand for URLs,
    and SERVER for the host and port of PRIVATE.
    """

    def __init__(self, top: Path, public: str, private: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.top, self.root, self.public, self.private, self._monkeypatch = (
            top,
            top / "lab",
            public,
            private,
            monkeypatch,
        )

    def has(self, settings: dict[str, str]) -> None:
        """Writes files of the project, and sets the variables, whose names are in capitals."""
        for name, text in settings.items():
            text = text.replace("SERVER", self.private.partition("//")[2])
            text = text.replace("PRIVATE", self.private).replace("PUBLIC", self.public).replace("PYPI", pypi_url())
            if name.isupper():
                self._monkeypatch.setenv(name, text)
            else:
                write(self.root, {name: text})

    def resolve(self, request: ProjectRequest | None = None) -> Resolution:
        request = request or request_of(".")
        with cache_entry(request) as entry:
            return resolve(request, entry, [Platform("x86_64", "glibc 2.36")])

    def gets(self, request: ProjectRequest | None = None) -> dict[str, str]:
        """Returns the version of each package, or `private` for one from that index."""
        resolution = self.resolve(request)
        assert not resolution.warnings
        packages = tomllib.loads(resolution.environment.pylock).get("packages", ())
        return {one["name"]: "private" if f"{self.private}/" in str(one) else one["version"] for one in packages}

    def brings(self, request: ProjectRequest | None = None) -> set[str]:
        """Returns the files that this machine downloads for hosts that reach no server."""
        request = request or request_of(".")
        resolution = self.resolve(request)
        with cache_entry(request) as entry:
            fetcher = Fetcher(request, resolution, entry, print)
            needs = PlatformNeeds("x86_64", "glibc 2.36", fetcher.question().urls, False)
            return set(fetcher.fetch(ClusterNeeds((needs,))).files)

    def script(self, metadata: str) -> ProjectRequest:
        return ProjectRequest(packages_from=str(self.root / "fit.py"), script_metadata=metadata)


@pytest.fixture
def lab(tmp_path, monkeypatch):
    with package_index(tmp_path / "public") as public, package_index(tmp_path / "private") as private:
        for name in os.listdir(tmp_path / "private"):
            shutil.rmtree(tmp_path / "private" / name)
        make_wheel(tmp_path / "private/apple", "apple", "1.0", "peel; python_version < '3'")
        variables = {"XDG_CONFIG_HOME": str(tmp_path / "config"), "PIP_CONFIG_FILE": str(tmp_path / "pip.conf")}
        for name, value in (uv_variables(public, tmp_path / "cache") | variables).items():
            monkeypatch.setenv(name, value)
        write(tmp_path, {"pip.conf": pip_settings("", ""), "lab/fit.py": ""})
        monkeypatch.chdir(tmp_path / "lab")
        yield Lab(tmp_path, public, private, monkeypatch)


@pytest.mark.parametrize(
    "settings",
    [
        {"requirements.txt": "-r base.txt", "base.txt": "--extra-index-url PRIVATE"},
        {"requirements.txt": "--index-url PRIVATE\n--extra-index-url PYPI"},
        {"requirements.txt": "--extra-index-url PRIVATE", "../config/uv/uv.toml": "[[index]]\nurl = 'PUBLIC'"},
        {"uv.toml": "[[index]]\nurl = 'PRIVATE'"},
        {"pyproject.toml": POETRY},
        {"pyproject.toml": PDM},
        {"Pipfile": PIPFILE},
        {"pixi.toml": "pypi-options.extra-index-urls = ['PRIVATE']"},
        {"environment.yml": "dependencies:\n- pip:\n  - --extra-index-url PRIVATE"},
        {"PIP_EXTRA_INDEX_URL": "PRIVATE"},
        {"../pip.conf": pip_settings("file:///gone\n  PRIVATE", "/gone")},
        {"UV_DEFAULT_INDEX": "", "PIP_INDEX_URL": "PRIVATE", "PIP_EXTRA_INDEX_URL": "PYPI"},
        {"UV_DEFAULT_INDEX": "", "PIP_INDEX_URL": "PRIVATE", "pyproject.toml": "[tool.other]\ndefault = true"},
        {"UV_INDEX": "PRIVATE", "requirements.txt": "--extra-index-url PUBLIC/whl/cpu"},
        {"../other.toml": tomli_w.dumps({"extra-index-url": ["PRIVATE"]}), "UV_CONFIG_FILE": "../other.toml"},
    ],
    ids=str,
)
def test_added_packages_and_scripts_get_the_private_package(lab, settings):
    lab.has(settings)
    for request in (request_of(None, ["apple"]), lab.script("dependencies = ['apple']")):
        assert lab.gets(request) == {"apple": "private"}


@pytest.mark.parametrize(
    "settings", [{"requirements.txt": "--extra-index-url PRIVATE"}, {"PIP_EXTRA_INDEX_URL": "PRIVATE"}]
)
def test_so_do_dependencies_and_a_script_with_settings(lab, settings):
    lab.has(
        settings | {"fit.py": "# /// script\n# dependencies = ['pie']\n# [tool.uv]\n# prerelease = 'allow'\n# ///\n"}
    )
    script = lab.script("dependencies = ['pie']\n[tool.uv]\nprerelease = 'allow'")
    for request in (request_of(".", ["pie"]), script):
        assert lab.gets(request) == {"apple": "private", "pie": "1.0"}


def test_the_index_of_a_requirements_file_replaces_the_mirror_of_the_machine(lab):
    lab.has({"requirements.txt": "-i PRIVATE\napple"})
    assert lab.gets() == {"apple": "private"}
    with pytest.raises(ProjectError, match="pie was not found"):
        lab.gets(request_of(".", ["pie"]))


@pytest.mark.parametrize(
    "settings",
    [
        {"requirements.txt": "-i PRIVATE\n--extra-index-url PUBLIC\npie"},
        {"requirements.txt": "-i PUBLIC\n--extra-index-url PRIVATE\npie"},
        {
            "requirements.txt": "pie",
            "UV_DEFAULT_INDEX": "",
            "PIP_INDEX_URL": "PRIVATE",
            "PIP_EXTRA_INDEX_URL": "PUBLIC",
        },
    ],
    ids=str,
)
def test_a_mirror_of_pypi_comes_last_wherever_it_is_named(lab, settings):
    make_wheel(lab.top / "public/pip", "pip", "1.0")
    lab.has(settings)
    assert lab.gets() == {"apple": "private", "pie": "1.0"}


def test_the_settings_of_pip_in_the_active_environment_count(lab):
    lab.has({"../pip.conf": "", "../env/pip.conf": pip_settings("PRIVATE", ""), "VIRTUAL_ENV": str(lab.top / "env")})
    assert lab.gets(request_of(None, ["apple"])) == {"apple": "private"}


def test_an_installed_package_comes_from_its_source_in_the_project(lab):
    lab.has({"pyproject.toml": pyproject("lab", "pie", "apple") + EXPLICIT})
    uv(lab.root, "sync", "--python", sys.executable)
    request = request_of("installed")._replace(caller_prefix=str(lab.root / ".venv"))
    assert lab.gets(request) == {"apple": "private", "pie": "1.0"}


def test_old_copies_on_an_extra_index_of_pip_hide_no_release(lab):
    shutil.copy(lab.top / "public/apple/apple-1.0-py3-none-any.whl", lab.top / "private/apple")
    lab.has({"PIP_EXTRA_INDEX_URL": "PRIVATE", "requirements.txt": "pie\napple"})
    assert lab.gets() == {"apple": "2.0", "pie": "1.0"}


def test_a_lock_from_another_mirror_gives_way_to_an_added_version(lab):
    with package_index(lab.top / "other") as other:
        shutil.copytree(lab.top / "public", lab.top / "other", dirs_exist_ok=True)
        lab.has({"wanted.in": "apple==1.0"})
        uv(lab.root, "pip", "compile", "wanted.in", "--default-index", other, "-o", "pylock.toml")
        assert lab.gets(request_of(".", ["apple>=2"])) == {"apple": "2.0"}


def test_an_extra_index_of_pip_that_refuses_the_login_is_not_passed_over(lab):
    with package_index(lab.top / "locked", private=True) as url:
        make_wheel(lab.top / "locked/apple", "apple", "2.1")
        lab.has({"PIP_EXTRA_INDEX_URL": url, "requirements.txt": "apple"})
        with pytest.raises(ProjectError, match="HTTP 401"):
            lab.gets()
        lab.has({"PIP_EXTRA_INDEX_URL": url.replace("//", f"//ann:{PASSWORD}@")})
        assert lab.gets() == {"apple": "2.1"}
        assert PASSWORD not in lab.resolve().environment.pylock


@pytest.mark.parametrize("lock", ["", "uv.lock", "pylock.toml"])
def test_an_added_package_keeps_a_private_package_of_the_project_or_is_refused(lab, lock):
    lab.has({"pyproject.toml": pyproject("lab", "apple") + EXPLICIT})
    if lock:
        uv(lab.root, "export", "-o", "pylock.toml")
    if lock == "pylock.toml":
        for name in ("uv.lock", "pyproject.toml"):
            os.remove(name)
    assert lab.gets(request_of(".", ["pie", "apple"])) == {"apple": "private", "pie": "1.0"}
    with pytest.raises(ProjectError, match="apple"):
        lab.gets(request_of(".", ["apple>=2"]))


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"pyproject.toml": pyproject("lab", "apple") + POETRY}, "poetry lock"),
        ({"pyproject.toml": pyproject("lab", "apple") + "[tool.poetry.dependencies]\napple.git = 'a'"}, "poetry lock"),
        ({"pyproject.toml": pyproject("lab", "apple") + "[tool.poetry]\nof-next-year = 1"}, "of-next-year"),
        ({"pyproject.toml": pyproject("lab", "apple") + PDM}, "pdm lock"),
        ({"pyproject.toml": pyproject("lab", "apple") + "[tool.pdm.resolution]\nexcludes = ['a']"}, "pdm lock"),
        ({"pyproject.toml": pyproject("lab", "apple"), "pdm.toml": "pypi.url = 'PRIVATE'"}, "pdm lock"),
    ],
)
def test_settings_that_only_another_tool_reads_need_its_lock(lab, settings, named):
    lab.has(settings)
    with pytest.raises(ProjectError, match=named):
        lab.gets()


def test_several_indexes_of_another_tool_leave_only_addresses(lab):
    lab.has({"Pipfile": PIPFILE.replace("PYPI", "PUBLIC")})
    with pytest.raises(ProjectError, match="only Pipenv can tell"):
        lab.gets(request_of(None, ["apple"]))
    assert lab.gets(request_of(None, [f"apple @ {lab.private}/apple/apple-1.0-py3-none-any.whl"])) == {
        "apple": "private"
    }


# ---------------------------------------------------------------- requirements.txt beside pyproject.toml


@pytest.mark.parametrize("files", [{"pyproject.toml": pyproject("lab", "pie")}, library("lab", "pie")], ids=len)
def test_the_pins_of_requirements_hold_beside_a_pyproject_and_add_no_package(lab, files):
    lab.has(files)
    assert lab.gets() == {"apple": "2.0", "pie": "1.0"}
    lab.has({"requirements.txt": "-r pins.txt\nwindow==1.0", "pins.txt": "apple[red]==1.0 \\\n  --hash=sha256:00"})
    assert lab.gets() == {"apple": "1.0", "pie": "1.0"}


@pytest.mark.parametrize("line", ["--index-url PRIVATE", "--extra-index-url PRIVATE"])
def test_the_indexes_of_requirements_hold_beside_a_pyproject_even_if_that_is_named(lab, line):
    lab.has({"pyproject.toml": pyproject("lab", "apple"), "requirements.txt": f"{line}\napple"})
    assert lab.gets() == lab.gets(request_of("pyproject.toml")) == {"apple": "private"}


@pytest.mark.parametrize("name", ["", "apple @ "])
def test_an_address_in_requirements_holds_beside_a_pyproject(lab, name):
    lab.has(library("lab", "pie") | {"requirements.txt": f"-e .\n{name}PRIVATE/apple/apple-1.0-py3-none-any.whl"})
    assert lab.gets() == {"apple": "private", "pie": "1.0"}


def test_a_pin_that_contradicts_the_pyproject_is_refused_with_a_way_past_it(lab):
    lab.has({"pyproject.toml": pyproject("lab", "apple>=2"), "requirements.txt": "apple==1.0"})
    with pytest.raises(ProjectError, match=r"(?s)apple==1\.0.*requirements\.txt.*--project pyproject\.toml"):
        lab.gets()
    assert lab.gets(request_of("pyproject.toml")) == {"apple": "2.0"}
    uv(lab.root, "lock")
    assert lab.gets() == {"apple": "2.0"}


# ---------------------------------------------------------------- trust


@pytest.fixture
def tls_lab(lab, monkeypatch):
    """The private index has a certificate of the authority `../ca.pem`, and `apple 3.0`."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(lab.top / "ca.pem")
    trustme.CA().cert_pem.write_to_path(lab.top / "other.pem")
    for name in ("PIP_CERT", "SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    lab.has({"UV_HTTP_RETRIES": "0"})
    with package_index(lab.top / "tls", authority=authority) as lab.private:
        make_wheel(lab.top / "tls/apple", "apple", "3.0")
        yield lab


APPLE = "apple-3.0-py3-none-any.whl"
AS_MAIN = {"UV_DEFAULT_INDEX": "", "PIP_INDEX_URL": "PRIVATE"}
AS_EXTRA = {"PIP_EXTRA_INDEX_URL": "PRIVATE"}


@pytest.mark.parametrize(
    "settings",
    [
        AS_MAIN | {"../pip.conf": "[global]\ncert = ../ca.pem"},
        AS_EXTRA | {"PIP_CERT": "../ca.pem"},
        AS_EXTRA | {"../pip.conf": "[global]\ntrusted-host =\n  [::1]:80\n  SERVER"},
        AS_MAIN | {"PIP_TRUSTED_HOST": "127.0.0.1"},
        AS_EXTRA | {"UV_INSECURE_HOST": "PRIVATE"},
        AS_EXTRA | {"../config/uv/uv.toml": "allow-insecure-host = ['SERVER']"},
        {"uv.toml": "allow-insecure-host = ['*']\nindex = [{url = 'PRIVATE'}]"},
        {"requirements.txt": "-i PRIVATE\n--trusted-host SERVER"},
    ],
    ids=str,
)
def test_an_index_comes_with_its_settings_of_trust(tls_lab, settings):
    tls_lab.has(settings)
    for request in (request_of(None, ["apple"]), tls_lab.script("dependencies = ['apple']")):
        assert tls_lab.brings(request) == {APPLE}


def test_a_lock_is_checked_and_downloaded_with_the_trust_of_pip(tls_lab):
    tls_lab.has({"pyproject.toml": pyproject("lab", "apple") + EXPLICIT})
    uv(tls_lab.root, "lock", "--allow-insecure-host", "127.0.0.1")
    tls_lab.has({"PIP_CERT": "../ca.pem"})
    assert tls_lab.brings() == {APPLE}


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"PIP_CERT": "../other.pem"},
        {"PIP_TRUSTED_HOST": "* PRIVATE localhost 127.0.0.1:1 127.0.0"},  # pip knows neither a star nor URLs.
        {"UV_INSECURE_HOST": "http://SERVER 127.0.0.1:1"},
    ],
    ids=str,
)
def test_nothing_else_is_trusted_and_the_error_names_a_remedy(tls_lab, settings):
    lock = f'[[packages]]\nname = "apple"\nversion = "3.0"\nwheels = [{{url = "PRIVATE/apple/{APPLE}", hashes = {{}}}}]'
    by_download = {"pylock.toml": f'lock-version = "1.0"\ncreated-by = "hand"\n{lock}'}
    by_uv = {"wanted.txt": "-i PRIVATE\napple"}
    by_page = AS_EXTRA | {"wanted.txt": "apple"}
    for files in (by_download, by_uv, by_page):
        tls_lab.has(settings | files)
        with pytest.raises(ProjectError, match=r"(?s)certificate.*SSL_CERT_FILE"):
            tls_lab.brings(request_of([*files][-1]))


def test_the_certificate_of_pip_does_not_replace_those_of_the_machine(tls_lab):
    tls_lab.has(AS_MAIN | {"PIP_CERT": "../other.pem", "SSL_CERT_FILE": str(tls_lab.top / "ca.pem")})
    assert tls_lab.brings(request_of(None, ["apple"])) == {APPLE}


def test_the_certificate_of_pip_holds_for_the_library_of_the_hub_but_not_for_the_hub(tls_lab):
    module = (
        "import os\nclass errors: GatedRepoError = RepositoryNotFoundError = RevisionNotFoundError = KeyError\n"
        "def repo_info(*_, **__): raise OSError(f\"it trusts {os.environ.get('SSL_CERT_FILE')}\")"
    )
    with zipfile.ZipFile(make_wheel(tls_lab.top / "tls/huggingface-hub", "huggingface_hub", "1.0"), "a") as wheel:
        wheel.writestr("huggingface_hub/__init__.py", module)
        wheel.writestr("huggingface_hub/hf_api.py", "RepoFile = None")
    tls_lab.has(AS_MAIN | {"PIP_CERT": "../ca.pem", "UV_TOOL_DIR": str(tls_lab.top / "tools")})
    with pytest.raises(ConfigError, match="it trusts None"):
        describe(Repository("model", "lab/tiny", "main"))


@pytest.mark.parametrize("file", ["pyproject.toml", "../config/uv/uv.toml"])
@pytest.mark.parametrize("settings", [AS_EXTRA, {"requirements.txt": "--extra-index-url PRIVATE"}], ids=str)
def test_the_refusal_after_a_403_names_a_way_past_it(lab, settings, file):
    with package_index(lab.top / "bucket", bucket=True) as lab.private:
        shutil.rmtree(lab.top / "bucket/pie")
        make_wheel(lab.top / "bucket/apple", "apple", "3.0")
        lab.has(settings)
        with pytest.raises(ProjectError, match=r"(?s)403.*ignore-error-codes"):
            lab.gets(request_of(None, ["pie"]))
        table = "tool.uv.index" if file == "pyproject.toml" else "index"
        lab.has({file: f"[[{table}]]\nurl = 'PRIVATE'\nignore-error-codes = [403]"})
        assert lab.gets(request_of(None, ["pie"])) == {"apple": "private", "pie": "1.0"}


# ---------------------------------------------------------------- uv's other settings


@pytest.mark.parametrize("is_locked", [False, True])
@pytest.mark.parametrize("file", ["pyproject.toml", "uv.toml", "../config/uv/uv.toml"])
def test_a_pin_of_uv_stops_no_project(lab, file, is_locked):
    write(lab.top, {"pyproject.toml": ""})  # uv is then asked for the workspace.
    lab.has(library("lab", "pie", "apple", more=EXPLICIT + "exclude-dependencies = ['window']\n"))
    lab.has({"../config/uv/uv.toml": "resolution = 'lowest-direct'\n"})
    if is_locked:
        uv(lab.root, "lock")
    with open(file, "a") as stream:
        stream.write("required-version = '==0.5.1'\n")
    resolution = lab.resolve(request_of(".", ["dough"]))
    assert [one.name for one in resolution.own_packages] == ["lab"]
    assert lab.gets() == {"apple": "private", "pie": "1.0"}


def test_a_pin_of_uv_stops_no_script(lab):
    lab.has({"fit.py": "# /// script\n# dependencies = ['apple']\n# ///\n"})
    uv(lab.root, "lock", "--script", "fit.py", "--upgrade-package", "apple==1.0")
    assert lab.gets(lab.script("dependencies = ['apple']\ntool.uv.required-version = '==0.5.1'")) == {"apple": "1.0"}


@pytest.mark.parametrize(
    "settings",
    [
        {"UV_TORCH_BACKEND": "auto"},
        {"uv.toml": "torch-backend = 'auto'"},
        {"../config/uv/uv.toml": "pip.torch-backend = 'auto'"},
    ],
)
def test_the_gpu_of_this_machine_never_chooses_torch(lab, settings):
    make_wheel(lab.top / "public/torch", "torch", "2.5")
    make_wheel(lab.top / "public/metrics", "metrics", "1.0", "torch")
    lab.has({"pyproject.toml": pyproject("lab", "torch"), "requirements.txt": "apple"})
    uv(lab.root, "lock")
    lab.has(settings)

    assert lab.gets(request_of(".", ["metrics"])) == {"torch": "2.5", "metrics": "1.0"}
    assert lab.gets(request_of("requirements.txt")) == {"apple": "2.0"}
    with pytest.raises(ProjectError, match="UV_TORCH_BACKEND=cu128"):
        lab.gets(request_of("requirements.txt", ["metrics"]))
    lab.has({"UV_CUDA_DRIVER_VERSION": "560.28", "UV_OFFLINE": "1"})
    with pytest.raises(ProjectError, match=r"(?s)torch.*network was disabled"):  # uv looks on PyTorch's index now.
        lab.gets(request_of(None, ["torch"]))


@pytest.mark.parametrize(
    "more",
    [
        EXPLICIT + "dev-dependencies = ['pie', 'apple']",
        "[dependency-groups]\nDev = ['pie']",
        "[dependency-groups]\nmy_tools = ['pie']\ndev = ['dough']\n[tool.uv]\ndefault-groups = ['My-Tools']",
        "[dependency-groups]\ndev = ['pie']\n[tool.uv.pip]\nno-emit-package = ['apple']\nresolution = 'lowest'",
        "[dependency-groups]\ndev = ['pie']\n[tool.uv]\nexclude-newer-package = {\n  a = '2020-01-01', # TOML 1.1\n}",
    ],
)
def test_without_a_lock_a_job_gets_what_uv_would_lock(lab, more):
    lab.has({"pyproject.toml": pyproject("lab") + more})
    without = lab.gets()
    uv(lab.root, "lock")
    assert without == lab.gets()
    assert without.keys() == {"apple", "pie"}
