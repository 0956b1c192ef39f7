"""An agent whose home the kernel lists as a mount of a file server."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

CLUSTER = """
cluster: lab
masters: [{id: m1, host: 127.0.0.1, dir: /nowhere}]
hosts: [{name: h1}]
"""
#: No server stands behind the mount, so nothing can be made there. It ends with the namespace.
MOUNT = """
mount -i -t fuse.sshfs -o fd=3,rootmode=40000,user_id=0,group_id=0 files:/ada "$HOME" 3<>/dev/fuse && exec "$@"
"""


@pytest.mark.parametrize("words", [[], ["install"]], ids=["start", "install"])
def test_the_agent_names_the_server_and_the_remedy(tmp_path: Path, words: list[str]) -> None:
    if os.geteuid() != 0:
        pytest.skip("mounting needs root")
    if not os.path.exists("/dev/fuse"):
        pytest.skip("this kernel has no FUSE")
    (tmp_path / "home").mkdir()
    (tmp_path / "lab.yaml").write_text(CLUSTER)
    agent = [sys.executable, "-m", "depalma.remote", *words, "--config", tmp_path / "lab.yaml", "--name", "h1"]
    argv = ["unshare", "--mount", "--net", "sh", "-c", MOUNT, "sh", *agent]

    done = subprocess.run(argv, env=os.environ | {"HOME": str(tmp_path / "home")}, capture_output=True, check=False)

    assert done.returncode == 2, done.stderr
    assert b"on a file server (files:/ada/.local/state/depalma/agent-h1): name one as the host's `dir`" in done.stderr
