"""Which limit of the stack a Slurm script gets from its submitter."""

from __future__ import annotations

import subprocess

import pytest

from depalma.agent.scripts.bundle import ON_HOST


@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize(
    ("data", "submitted", "expected"),
    [
        ("unlimited", "1024", "2048"),
        ("unlimited", "4096", "4096"),
        ("unlimited", "unlimited", "8000"),
        ("1000000", "4096", "2048"),
        ("1000000", "unlimited", "8000"),
    ],
)
def test_the_stack_only_grows_and_stays_within_the_limits_of_the_host(shell, data, submitted, expected):
    of_host = f"ulimit -s 8000; ulimit -S -s 2048; ulimit -d {data}"
    line = f'{of_host}; . "$0"; raise_limit -s {submitted}; ulimit -s'
    assert subprocess.check_output([shell, "-ec", line, ON_HOST / "job.sh"], text=True) == f"{expected}\n"
