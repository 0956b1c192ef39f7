"""A submission is refused if settings that hosts do not read would choose the packages for an image."""

import subprocess
import sys

import pytest
import tomli_w

from depalma.client.project.request import ProjectRequest
from depalma.client.unused_package_settings import refuse_unused_settings, warning_of_own_index
from depalma.errors import ConfigError

INDEX = "https://ann:secret@lab.example/simple"
EXPLICIT = f'[[tool.uv.index]]\nname = "lab"\nurl = "{INDEX}"\nexplicit = true\n'


def refusal(request: ProjectRequest, script=None) -> str:
    try:
        refuse_unused_settings(request, script)
    except ConfigError as error:
        return str(error)
    return ""


@pytest.fixture
def asked(tmp_path) -> ProjectRequest:
    return ProjectRequest(here=str(tmp_path), packages=("Lab_Tool>=1",), image="debian:12")


@pytest.mark.parametrize(
    ("file", "text", "named"),
    [
        ("uv.toml", tomli_w.dumps({"index-url": INDEX}), "your project's settings"),
        ("uv.toml", tomli_w.dumps({"pip": {"extra-index-url": [INDEX]}}), "your project's settings"),
        ("pyproject.toml", f'[[tool.uv.index]]\nurl = "{INDEX}"', "your project's settings"),
        ("pyproject.toml", EXPLICIT + '[tool.uv.sources]\nlab-tool = {index = "lab"}', "your project's settings"),
        ("requirements.txt", f"--extra-index-url {INDEX}\ntool", "the indexes of requirements.txt"),
        ("pyproject.toml", f'[[tool.poetry.source]]\nurl = "{INDEX}"', "the sources of pyproject.toml"),
        ("requirements.txt", "tool\n-e .", ""),
        ("fit.py.lock", "", "fit.py.lock"),
        ("pyproject.toml", EXPLICIT + '[tool.uv.sources]\ntorch = {index = "lab"}', ""),
        ("pyproject.toml", "[tool.uv]\npackage = false", ""),
        ("uv.toml", "damaged", ""),
    ],
)
def test_a_file_that_chooses_packages_is_named(asked, tmp_path, file, text, named):
    (tmp_path / file).write_text(text)
    said = refusal(asked._replace(script_metadata=""), tmp_path / "fit.py")
    assert (named in said, bool(said), "secret" in said) == (True, bool(named), False)


def test_the_check_needs_no_library_that_a_task_lacks():
    program = (
        "import sys; sys.modules.update(packaging=None, tomli_w=None); import depalma.client.unused_package_settings"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_sources_of_a_script_are_named(asked):
    metadata = 'dependencies = ["tool"]\n[tool.uv.sources]\ntool = {git = "https://lab.example/tool"}'
    assert "the script's [tool.uv]" in refusal(asked._replace(packages=(), script_metadata=metadata))


def test_exact_versions_and_addresses_leave_nothing_to_choose(asked, tmp_path):
    (tmp_path / "uv.toml").write_text(tomli_w.dumps({"index-url": INDEX}))
    exact = "tool==1", "Tool", "other @ https://lab.example/other.whl", "https://lab.example/third.whl"
    assert refusal(asked._replace(packages=exact)) == ""
    assert "'more==VERSION'" in refusal(asked._replace(packages=(*exact, "more")))


@pytest.mark.parametrize(("variable", "named"), [("UV_INDEX", "your UV_INDEX"), ("PIP_EXTRA_INDEX_URL", "pip's extra")])
def test_the_index_of_this_machine_is_named_unless_versions_are_exact(asked, monkeypatch, variable, named):
    monkeypatch.setenv(variable, INDEX)
    assert named in warning_of_own_index(asked)
    assert warning_of_own_index(asked._replace(packages=("tool==1.0",))) == ""
