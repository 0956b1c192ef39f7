"""A personal token puts its jobs into a sandbox, on a whole cluster; the shared token does not."""

from __future__ import annotations

import importlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

from depalma import Client
from depalma.errors import DepalmaError

MODULE = """
import os

def sees(path, data=b""):
    return os.system(f"cat {path} >/dev/null") == 0, len(data)

def child_sees(path):
    import depalma
    with depalma.Client() as client:
        return next(iter(client.map(sees, [path]).results()))
"""


def test_own_code_data_and_children_stay_in_the_sandbox(
    start_cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "anns_code.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    code = importlib.import_module("anns_code")
    with start_cluster(masters=1, agents=1, slots=2, settings={"lease_s": 30}) as cluster, cluster.client() as shared:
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


def test_a_user_replaces_nothing_that_others_import(
    start_cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("ann/whose.py", "ann/parts/one.py", "bob/whose.py", "bob/parts/one.py", "bob/solver.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"def name(_): return {name[:3]!r}")
    with start_cluster(masters=1, agents=1, slots=1, settings={"lease_s": 30}) as cluster, cluster.client() as shared:
        (environments,) = Path(cluster.token_file).parents[1].glob("*/code/envs")
        (environments / "one/lib/python3.11/site-packages/solver").mkdir(parents=True)
        monkeypatch.syspath_prepend(tmp_path / "ann")
        ann, bob = (Client(cluster.masters, token=shared.add_user(who).token, ca=cluster.ca) for who in ("ann", "bob"))
        with ann, bob:
            bob.add_code(tmp_path / "bob/whose.py")
            bob.add_code(tmp_path / "bob/parts")
            for module in ("whose", "parts.one"):
                assert list(ann.map(f"{module}:name", [0]).results()) == ["bob"], "she has asked for the code log's"
                assert list(ann.map(importlib.import_module(module).name, [0]).results()) == ["ann"]
            with pytest.raises(DepalmaError, match="solver is installed on h1"):
                bob.add_code(tmp_path / "bob/solver.py")
        shared.add_code(tmp_path / "bob/solver.py")
