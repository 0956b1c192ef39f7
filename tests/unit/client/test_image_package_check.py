"""What the user's indexes and settings say about the packages for an image becomes a sample, or is refused."""

import hashlib
import subprocess
import sys

import pytest
import tomli_w

from depalma.client.project.image_package_check import samples_of
from depalma.client.project.request import ProjectRequest
from depalma.errors import ConfigError
from tests.support.user_projects import PASSWORD, make_wheel, package_index, uv_variables, write


@pytest.fixture
def asked(tmp_path, monkeypatch) -> ProjectRequest:
    for name, value in (uv_variables("", tmp_path / "cache") | {"XDG_CONFIG_HOME": str(tmp_path / "config")}).items():
        monkeypatch.setenv(name, value)
    return ProjectRequest(here=str(tmp_path), packages=("Lab_Tool>=1", "other"), image="debian:12")


@pytest.fixture
def index(tmp_path):
    with package_index(tmp_path / "index", private=True) as url:
        yield url.replace("//", f"//ann:{PASSWORD}@")


def sample(tmp_path, version: str) -> dict[str, str]:
    wheel = make_wheel(tmp_path / "index/lab-tool", "lab_tool", version)
    return {wheel.name: hashlib.sha256(wheel.read_bytes()).hexdigest()}


@pytest.mark.parametrize(
    ("place", "text"),
    [
        ("uv.toml", tomli_w.dumps({"index-url": "URL"})),
        ("config/uv/uv.toml", tomli_w.dumps({"pip": {"extra-index-url": ["URL"]}})),
        ("pyproject.toml", "[[tool.uv.index]]\nurl = 'URL'"),
        ("pyproject.toml", "[[tool.poetry.source]]\nurl = 'URL'"),
        ("Pipfile", "[[source]]\nurl = 'URL'"),
        ("requirements.txt", "--extra-index-url URL"),
        ("requirements.txt", "--find-links index/lab-tool"),
        ("UV_INDEX", "lab=URL"),
        ("PIP_INDEX_URL", "URL"),
        ("PIP_EXTRA_INDEX_URL", "URL"),
    ],
)
def test_each_index_gives_a_sample_of_its_packages(asked, index, tmp_path, monkeypatch, place, text):
    older, newest = sample(tmp_path, "1.9"), sample(tmp_path, "1.10")
    assert samples_of(asked) == {}
    if place == "PIP_EXTRA_INDEX_URL":
        monkeypatch.setenv("PIP_INDEX_URL", (tmp_path / "empty").as_uri())
    if place.isupper():
        monkeypatch.setenv(place, text.replace("URL", index))
    else:
        write(tmp_path, {place: text.replace("URL", index)})
    assert samples_of(asked) == newest
    assert samples_of(asked._replace(packages=("lab-tool==1.9",))) == older


def test_the_dependencies_of_an_address_get_samples(asked, index, tmp_path, monkeypatch):
    monkeypatch.setenv("PIP_INDEX_URL", index)
    expected, plugin = sample(tmp_path, "1.0"), make_wheel(tmp_path, "plugin", "1.0", "lab-tool")
    assert samples_of(asked._replace(packages=(f"plugin @ {plugin.as_uri()}",))) == expected


def test_an_index_that_cannot_be_read_is_not_passed_over(asked, index, monkeypatch):
    monkeypatch.setenv("PIP_INDEX_URL", index.replace(PASSWORD, "expired"))
    with pytest.raises(ConfigError, match="HTTP 401") as caught:
        samples_of(asked)
    assert "expired" not in str(caught.value)


@pytest.mark.parametrize(
    ("file", "text", "named"),
    [
        ("uv.toml", "exclude-newer = '2020-01-01'", "exclude-newer"),
        ("pyproject.toml", "[tool.uv.pip]\nof-next-year = true", "of-next-year"),
        ("fit.py.lock", "", "fit.py.lock"),
    ],
)
def test_what_chooses_versions_is_refused_unless_they_are_exact(asked, tmp_path, file, text, named):
    write(tmp_path, {file: text})
    asked = asked._replace(script_metadata="[tool.uv]\npackage = false")
    with pytest.raises(ConfigError, match=named):
        samples_of(asked, tmp_path / "fit.py")
    assert samples_of(asked._replace(packages=("tool==1", "Tool")), tmp_path / "fit.py") == {}


def test_a_package_with_a_source_needs_its_address(asked):
    metadata = 'dependencies = ["tool==1"]\n[tool.uv.sources]\ntool = {git = "https://lab.example/tool"}'
    asked = asked._replace(packages=(), script_metadata=metadata)
    with pytest.raises(ConfigError, match="'tool @ URL'"):
        samples_of(asked)
    assert samples_of(asked._replace(packages=("tool @ git+https://lab.example/tool",))) == {}


def test_the_check_needs_no_library_that_a_task_lacks():
    lacking = "import sys; sys.modules.update(packaging=None, tomli=None, tomli_w=None, yaml=None)"
    program = "import depalma.client.project.image_package_check as check, depalma.client.project.index_pages"
    subprocess.run([sys.executable, "-c", f"{lacking}; {program}; check.parse_toml('', '')"], check=True)
