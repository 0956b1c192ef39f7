"""A warning comes where Slurm 22.05 does something else, and not for the neighbouring spelling where it agrees."""

from __future__ import annotations

import pytest

from depalma.ctl.slurm.options import export_differences
from depalma.ctl.slurm.steps.nodes import Node
from depalma.ctl.slurm.steps.request import Request
from depalma.ctl.slurm.steps.unhonoured import warnings_of

NODES = [Node("h1", "h1", "h1"), Node("h2", "h2", "h2")]
TWO_NODES = {"SLURM_TASKS_PER_NODE": "1(x2)"}
FOUR_TASKS = {"SLURM_NTASKS": "4"}
FOUR_GPUS = TWO_NODES | {"SLURM_GPUS_PER_NODE": "a100:2"}


def assert_says(warnings, expected):
    said = " ".join(warnings)
    assert expected in said if expected else said == ""


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("A=new,all", "replaces A"),
        ("ALL,A=new", ""),
        ("B=1,ALL,A=new", ""),
        ("A=new", ""),
        ("A=old,ALL", ""),
        ("ALL,A='x,y',B=\"\"", "quotes around the value of A, B"),
        ('ALL,"A=x,y"', ""),
    ],
)
def test_the_export_of_a_job(text, expected):
    assert_says(export_differences(text, {"A": "old"}, of_step=False), expected)


@pytest.mark.parametrize(
    ("job", "options", "expected"),
    [
        (FOUR_TASKS, {"ntasks-per-node": "1"}, "has 2 task(s), whereas Slurm asks for 4"),
        (FOUR_TASKS, {"ntasks-per-node": "2"}, ""),
        (FOUR_TASKS, {"nodelist": "h2", "ntasks": "1"}, ""),
        (TWO_NODES, {"nodelist": "h2"}, "has 1 task(s), whereas Slurm asks for 2"),
        (TWO_NODES, {"nodelist": "h2", "nodes": "1"}, ""),
        (FOUR_GPUS, {"gpus": "2"}, "--gpus-per-node"),
        (FOUR_GPUS, {"gpus": "4"}, ""),
        (FOUR_GPUS, {"gpus-per-task": "1", "ntasks": "1"}, "--gpus-per-node"),
        (FOUR_GPUS, {"gpus-per-task": "1", "ntasks": "4"}, ""),
        (FOUR_GPUS, {"gpus": "2", "gpus-per-node": "1"}, ""),
        (TWO_NODES, {"export": 'ALL,A="x,y"'}, "quotes"),
        (TWO_NODES | {"SLURM_TASK_EPILOG": "save"}, {}, "SLURM_TASK_EPILOG is ignored"),
        (TWO_NODES | {"SLURM_WORKING_DIR": "/data"}, {}, "SLURM_WORKING_DIR is ignored"),
        (TWO_NODES | {"SLURM_CPU_BIND": "cores"}, {}, "SLURM_CPU_BIND is ignored"),
        (TWO_NODES | {"SLURM_CPU_BIND": "none", "SLURM_MEM_PER_GPU": "100"}, {}, ""),
    ],
)
def test_a_step(job, options, expected):
    request = Request(options, ["true"], job, NODES)
    assert_says(warnings_of(request, job, has_piped_input=False), expected)
