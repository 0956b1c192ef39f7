"""The scripts of `bin/` leave an installation alone from which a cluster may run. This needs a package index."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from depalma.common.files.package_files import uv_program

ROOT = Path(__file__).parents[2]

pytestmark = pytest.mark.timeout(600)


def call(*argv, checkout):
    variables = {name: value for name, value in os.environ.items() if not name.startswith("DEPALMA_")}
    variables |= {
        "DEPALMA_TEST_RUN": os.environ["DEPALMA_TEST_RUN"],
        "DEPALMA_UV": uv_program(),
        "XDG_CONFIG_HOME": str(checkout.parent / "config"),
        "XDG_STATE_HOME": str(checkout.parent / "state"),
        "SSL_CERT_FILE": os.environ["PIP_CERT"],  # tests/conftest.py hides the public CAs from all but pip
    }
    done = subprocess.run(argv, cwd=checkout, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def installed_files(venv):
    files = (path for path in venv.rglob("*") if path.is_file() and "__pycache__" not in path.parts)
    return {path: path.stat().st_mtime_ns for path in files}


def test_a_cluster_of_the_readme_works_on_after_the_quickstart_and_the_tests(tmp_path):
    checkout = tmp_path / "checkout"
    for name in ("bin", "depalma", "examples", "snakemake_executor_plugin_depalma"):
        shutil.copytree(ROOT / name, checkout / name)
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, checkout)
    call(uv_program(), "venv", "--seed", "--python", sys.executable, checkout=checkout)
    call(uv_program(), "pip", "install", "--python", ".venv", ".", checkout=checkout)
    before = installed_files(checkout / ".venv")

    call(".venv/bin/depalmactl", "dev", "--detach", "--masters", "1", "--agents", "1", checkout=checkout)
    try:
        call("bin/quickstart", "--help", checkout=checkout)
        call("bin/test", "--version", checkout=checkout)

        assert installed_files(checkout / ".venv") == before
        assert call(".venv/bin/depalmactl", "run", "--", "echo", "well", checkout=checkout) == "well\n"
    finally:
        call(".venv/bin/depalmactl", "dev", "--stop", checkout=checkout)
