"""The same shell programs on Slurm and on Depalma print the same, or the manual lists them.

Slurm's answers are recorded by bin/record_slurm.py.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

from tests.support.differences import Differences
from tests.support.separate_hosts import separate_hosts
from tests.support.slurm_programs import PROGRAMS, recorded_answers

pytestmark = pytest.mark.timeout(600)
REFUSED = Differences("slurm-differences.md", "What is refused")
OTHERS = Differences("slurm-differences.md", "Other differences")


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """The cluster that originals/slurm/helpers.sh describes."""
    accounts = {"account=physics": "", "account=biology": ""}
    with separate_hosts(tmp_path_factory.mktemp("lab"), masters=1, hosts=2, slurm=accounts) as made:
        names = "".join(f"{made.network.address(host)} {host}\n" for host in made.agents)
        for host in made.agents:
            (made.directory / "disks" / host / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
            made.ctl("host", "set", host, "--gpus=2", "--resource=disk=2")
        made.ctl("host", "set", "h1", "--resource=solver=1", "--priority=1")
        made.ctl("host", "set", "h2", "--group=small", "--label=fast=yes")
        made.ctl("slurm", "install", "--shadow", str(made.shared / "commands"))
        yield made


@pytest.mark.parametrize("name", sorted(PROGRAMS))
def test_a_program_prints_the_same_or_is_listed(lab, name):
    path = f"{lab.shared}/commands:{Path(sys.executable).parent}:/usr/bin:/bin"
    ours, stderr = PROGRAMS[name].run(lab.shared, lab.client_environ | {"PATH": path})
    table = REFUSED if name in REFUSED else OTHERS
    table.judge(name, ours, recorded_answers()[name])
    assert "warning: " not in stderr
    if table is REFUSED:
        assert re.search(r"(?m)^\w+: error: ", stderr), "the manual promises an error"


@pytest.mark.parametrize("table", [REFUSED, OTHERS], ids=["refused", "others"])
def test_each_row_of_the_manual_names_a_program(table):
    table.check_rows(PROGRAMS)
