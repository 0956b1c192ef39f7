"""A submission says which of the user's settings do not reach the packages that are added to an image."""

import os
import subprocess
import sys

import pytest
import tomli_w

from depalma.client.project.request import ProjectRequest
from depalma.client.unused_package_settings import unused_settings_warning

INDEX = "https://ann:secret@lab.example/simple"
EXPLICIT = f'[[tool.uv.index]]\nname = "lab"\nurl = "{INDEX}"\nexplicit = true\n'


@pytest.fixture
def asked(tmp_path, monkeypatch) -> ProjectRequest:
    for name in [name for name in os.environ if name.startswith(("UV_", "PIP_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("UV_CONFIG_FILE", str(tmp_path / "of-the-user.toml"))
    return ProjectRequest(here=str(tmp_path), packages=("Lab_Tool>=1",), image="debian:12")


@pytest.mark.parametrize(
    ("file", "text", "named"),
    [
        ("uv.toml", tomli_w.dumps({"index-url": INDEX}), "your project's settings"),
        ("uv.toml", tomli_w.dumps({"pip": {"extra-index-url": [INDEX]}}), "your project's settings"),
        ("pyproject.toml", f'[[tool.uv.index]]\nurl = "{INDEX}"', "your project's settings"),
        ("pyproject.toml", EXPLICIT + '[tool.uv.sources]\nlab-tool = {index = "lab"}', "your project's settings"),
        ("of-the-user.toml", f'[[index]]\nurl = "{INDEX}"', "of-the-user.toml"),
        ("requirements.txt", f"--extra-index-url {INDEX}\ntool", "the indexes of requirements.txt"),
        ("pyproject.toml", f'[[tool.poetry.source]]\nurl = "{INDEX}"', "the sources of pyproject.toml"),
        ("requirements.txt", "tool\n-e .", ""),
        ("fit.py.lock", "", "fit.py.lock"),
        ("pyproject.toml", EXPLICIT + '[tool.uv.sources]\ntorch = {index = "lab"}', ""),
        ("pyproject.toml", "[tool.uv]\npackage = false", ""),
        ("uv.toml", "damaged", ""),
        ("of-the-user.toml", "damaged", ""),
    ],
)
def test_a_file_that_chooses_packages_is_named(asked, tmp_path, file, text, named):
    (tmp_path / file).write_text(text)
    warning = unused_settings_warning(asked._replace(script_metadata=""), tmp_path / "fit.py")
    assert (named in warning, bool(warning), "secret" in warning) == (True, bool(named), False)


@pytest.mark.parametrize(
    ("variable", "named"), [("UV_INDEX", "your UV_INDEX,"), ("PIP_EXTRA_INDEX_URL", "pip's extra")]
)
def test_a_variable_is_named_if_packages_are_added(asked, monkeypatch, variable, named):
    monkeypatch.setenv(variable, INDEX)
    assert named in unused_settings_warning(asked)
    assert unused_settings_warning(asked._replace(packages=())) == ""


def test_the_check_needs_no_library_that_a_task_lacks():
    program = (
        "import sys; sys.modules.update(packaging=None, tomli_w=None); import depalma.client.unused_package_settings"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_sources_of_a_script_are_named(asked):
    metadata = 'dependencies = ["tool"]\n[tool.uv.sources]\ntool = {git = "https://lab.example/tool"}'
    assert "the script's [tool.uv]" in unused_settings_warning(asked._replace(packages=(), script_metadata=metadata))
