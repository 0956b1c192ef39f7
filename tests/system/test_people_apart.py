"""A personal token puts its jobs into a sandbox, on a whole cluster; the shared token does not."""

from __future__ import annotations

import importlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

from depalma import Client, LocalCluster

MODULE = """
import os

def sees(path, data=b""):
    return os.system(f"cat {path} >/dev/null") == 0, len(data)

def child_sees(path):
    import depalma
    with depalma.Client() as client:
        return next(iter(client.map(sees, [path]).results()))
"""


def test_own_code_data_and_children_stay_in_the_sandbox(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "anns_code.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    code = importlib.import_module("anns_code")
    with LocalCluster(masters=1, agents=1, slots=2, settings={"lease_s": 30}) as cluster, cluster.client() as shared:
        secret = cluster.token_file
        with Client(cluster.masters, token=shared.add_user("ann").token, ca=cluster.ca) as ann, ann.executor() as pool:
            assert pool.submit(code.sees, secret, os.urandom(3_000_000)).result() == (False, 3_000_000)
            assert pool.submit(code.child_sees, secret).result() == (False, 0)
        assert list(shared.map(code.sees, [secret], user="ann").results()) == [(True, 0)]

        variables = {"DEPALMA_MASTERS": cluster.masters[0], "DEPALMA_TOKEN_FILE": secret, "DEPALMA_CA": cluster.ca}
        words = [sys.executable, "-m", "depalma.ctl", "doctor"]
        doctor = subprocess.run(words, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert doctor.returncode == 1
    assert "h1: the agent's account holds keys" in doctor.stdout
    assert ("h1: the agent runs as root" in doctor.stdout) == (os.getuid() == 0)
