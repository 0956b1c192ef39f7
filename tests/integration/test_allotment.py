"""An agent offers only what its control groups, its CPU affinity and its Slurm allocation give it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from depalma.agent.host import host_facts
from depalma.agent.monitor.cgroups import own_places

MIB = 1 << 20
FACTS = "from depalma.agent.host.host_facts import facts; own = facts(1, 0, ''); print(own.cpus, own.memory_bytes)"


def offered(before: str) -> list[int]:
    printed = subprocess.check_output(["sh", "-ec", f'{before} "$0" -c "$1"', sys.executable, FACTS])
    return list(map(int, printed.split()))


def test_affinity_and_a_slurm_allocation_count():
    assert offered(f"taskset -c {min(os.sched_getaffinity(0))}")[0] == 1
    assert offered("SLURM_CPUS_ON_NODE=1 SLURM_MEM_PER_CPU=300") == [1, 300 * MIB]
    assert offered("SLURM_MEM_PER_NODE=0") == offered(""), "to Slurm, 0 is all memory"


@pytest.mark.parametrize(
    "files",
    [
        {"cpu.max": "150000 100000", "memory.max": 300 * MIB, "memory.high": "max"},
        {"cpu.cfs_quota_us": 50000, "cpu.cfs_period_us": 100000, "memory.limit_in_bytes": 300 * MIB},
    ],
    ids=["v2", "v1"],
)
def test_the_limits_of_an_outer_group_count(tmp_path, monkeypatch, files):
    (tmp_path / "inner").mkdir()
    for name, text in (files | {"cgroup.procs": "", "inner/cgroup.procs": "", "inner/cpu.max": "max 100000"}).items():
        (tmp_path / name).write_text(f"{text}\n")
    monkeypatch.setattr(host_facts, "own_places", lambda: {"v2": str(tmp_path / "inner")})
    assert (host_facts.allotted_cpus(), host_facts.allotted_memory_bytes()) == (1, 300 * MIB)


def test_a_real_limit_of_memory_counts():
    own = own_places().get("memory", "")
    if not os.access(own, os.W_OK):
        pytest.skip("this kernel has no memory controller in which this account may make groups")
    group = Path(own, f"allotment-{os.getpid()}")
    group.mkdir()
    try:
        (group / "memory.limit_in_bytes").write_text(str(300 * MIB))
        assert offered(f"echo 0 > {group}/cgroup.procs;")[1] == 300 * MIB
    finally:
        group.rmdir()
