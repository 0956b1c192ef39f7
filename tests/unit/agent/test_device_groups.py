"""An agent that was started without a group which its account has joined since says so."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

RENDER = 61109
ASK = "from depalma.agent.host.health_checks import groups_problem; print(groups_problem())"


@pytest.mark.skipif(os.geteuid() != 0, reason="it needs root")
@pytest.mark.parametrize(
    ("members", "held", "is_told"), [("ann,root", [], True), ("ann,root", [RENDER], False), ("ann", [], False)]
)
def test_a_missing_group_is_named(members: str, held: list[int], is_told: bool, tmp_path: Path) -> None:
    (tmp_path / "group").write_text(f"root:x:0:\nrender:x:{RENDER}:{members}\n")
    script = 'mount --bind "$0" /etc/group && exec "$@"'
    argv = ["unshare", "--mount", "sh", "-c", script, tmp_path / "group", sys.executable, "-c", ASK]
    said = subprocess.check_output(argv, text=True, extra_groups=held).strip()
    assert said.startswith("root has joined the group render") if is_told else not said
