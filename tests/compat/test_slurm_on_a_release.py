"""A Slurm script of today's client runs on a cluster of 0.3."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from depalma.ctl.main import cli
from tests.compat.mixed_cluster import MixedCluster
from tests.compat.releases import released

pytestmark = pytest.mark.long
#: The host's own python3 may be too old, so srun has to find the agent's.
SCRIPT = "#SBATCH -N 2\ncase $_d_python in /*) srun -N 2 -l printenv SLURM_NNODES | sort ;; esac"


def test_two_nodes_become_one_host(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = released("0.3", tmp_path_factory)
    monkeypatch.chdir(tmp_path)
    with MixedCluster(tmp_path, old, masters=1, agents=2) as cluster:
        cluster.start(old)
        runner = CliRunner(env=cluster.variables)
        Path("ann").write_text(json.loads(runner.invoke(cli, "user add ann -o json").stdout)["token"])
        for user in ("", "--token-file ann"):
            submitted = runner.invoke(cli, f"{user} submit --wait -", input=SCRIPT)
            assert "all tasks run on one host" in submitted.stderr
            assert runner.invoke(cli, f"logs {submitted.stdout}").stdout == "0: 1\n1: 1\n"
