"""How Slurm's jobs and steps are spread over nodes, and PMI-1."""

from __future__ import annotations

import random
import re
from contextlib import suppress

import pytest

from depalma.ctl.slurm.options import STEP
from depalma.ctl.slurm.steps import nodes, variables
from depalma.ctl.slurm.steps.pmi import World, WorldBroken, process_mapping
from depalma.ctl.slurm.steps.request import Request
from depalma.ctl.spec.script import Script
from depalma.model.submission import slurm_layout as layout
from tests.unit.ctl.test_ctl_script import lab

NODES = [nodes.Node(f"10.0.0.{number}", f"h{number}", f"pc{number}.lab") for number in range(3)]


@pytest.mark.parametrize(
    ("options", "hosts", "arguments"),
    [
        ("-N 2 --ntasks-per-node=2 -c 2 --mem=1G", 2, "--memory 1G --cpus 4"),
        ("-N 2-4 -n 3 --gpus=4", 2, "--gpus 2 --cpus 2"),
        ("-n 4 --ntasks-per-node=2", 2, "--cpus 2"),
        ("-n 2 --tres-per-task=cpu=2,gres/gpu=1", 1, "--gpus 2 --cpus 4"),
        ("--workdir /a", 1, "--cwd /a"),
        ("-n 8", 1, "--cpus 8"),
        ("-n 12", 2, "--cpus 6"),
        ("-N 2 -n 1", 1, ""),
        ("-N 2 -w n[01-02]", 2, ""),
        ("-w n[01-02]", 2, ""),
        ("-N 2 -C amd|intel", 2, "--label cpu in amd,intel"),
    ],
)
def test_the_hosts_of_a_job(options, hosts, arguments):
    cluster, script = lab(), Script(f"#SBATCH {options}\n")
    cluster.hosts = [host | {"version": "0.4.0"} for host in cluster.hosts]
    assert " ".join(word for directive in script.directives(cluster) for word in directive.arguments) == arguments
    assert script.slurm.nodes == hosts


def request(line):
    return Request(*STEP.parse([*line.split(), "true"]), {"SLURM_TASKS_PER_NODE": "2(x3)"}, NODES)


@pytest.mark.parametrize(
    ("line", "size"),
    [
        ("--of-a-plugin=1", (3, 6)),
        ("-n2", (2, 2)),
        ("-N1", (1, 2)),
        ("-N 2-9 --ntasks-per-node 1", (3, 3)),
        ("-n4 --ntasks-per-node=4", (1, 4)),
        ("-w h0,pc1", (2, 4)),
        ("-x 10.0.0.[1-2] -n3", (1, 3)),
    ],
)
def test_the_nodes_and_tasks_of_a_step(line, size):
    assert (request(line).node_count, request(line).tasks) == size


def test_any_options_give_a_step_that_fits_or_a_message():
    rng = random.Random(1)
    names = ["-N", "-n", "-w", "-x", "-r", "-c", "-G", "--ntasks-per-node", "--mpi", "--gres"]
    values = ["0", "1", "2", "5", "1-2", "h1", "h[0-2]", "h[2-1]", "gpu:1", "-1"]
    for _ in range(1000):
        with suppress(ValueError):
            step = request(" ".join(f"{name} {rng.choice(values)}" for name in rng.sample(names, 2)))
            assert 1 <= step.node_count <= min(step.tasks, len(step.allowed))


def test_the_process_mapping_tells_the_node_of_each_rank():
    rng = random.Random(1)
    for _ in range(100):
        tasks = rng.randint(1, 30)
        by_node = layout.ranks_by_node(tasks, rng.randint(1, tasks), cyclic=rng.random() < 0.5)
        places = [next(node for node, ranks in enumerate(by_node) if rank in ranks) for rank in range(tasks)]
        blocks = [map(int, block) for block in re.findall(r"(\d+),(\d+),(\d+)", process_mapping(places))]
        assert [first + at // each for first, count, each in blocks for at in range(count * each)] == places
        assert layout.total_of(layout.counts_text([len(ranks) for ranks in by_node])) == tasks


def test_any_pmi_request_is_answered_or_ends_the_step():
    rng, world = random.Random(1), World("w", [0])
    commands = ["init", "put", "get", "abort", "barrier_in", "finalize", "spawn", ""]
    words = ["key=a", "value=b c", "exitcode=-", "exitcode=-1", "pmi_version=1", "=", "\xb2"]
    for _ in range(1000):
        with suppress(WorldBroken):
            [(_, answer)] = world.handle(0, " ".join([f"cmd={rng.choice(commands)}", *rng.sample(words, 2)]) + "\n")
            assert re.fullmatch(r"cmd=\w+ rc=.+", answer)


def test_no_rank_waits_for_one_that_has_ended():
    world = World("w", [0, 0])
    world.note_exit(1, 0)
    world.handle(0, "cmd=init pmi_version=1")
    with pytest.raises(WorldBroken, match="task 1 has ended"):
        world.handle(0, "cmd=barrier_in")
    with pytest.raises(WorldBroken, match="without MPI_Finalize"):
        world.note_exit(0, 0)


def test_a_task_gets_the_gpus_and_paths_of_its_own_host():
    first, second = (
        {"DEPALMA_HOST": host, "PWD": f"/{host}/1", "DEPALMA_GPUS": "3,5", "_d_cuda_devices": f"{host}3,{host}5"}
        for host in "ab"
    )
    origin, target = nodes.describe(first, "", 0), nodes.describe(second, "", 0)
    moved = nodes.moved_environment(first | {"FILES": "/a/1/x:/a/10:/mnt/a/1"}, origin, target, second)
    assert moved == second | {"FILES": "/b/1/x:/a/10:/mnt/a/1"}
    assert variables.of_gpus([1], moved) == {"SLURM_STEP_GPUS": "5", "CUDA_VISIBLE_DEVICES": "b5"}
    of_amd = variables.of_gpus([1], moved | dict.fromkeys(("_d_cuda_devices", "_d_rocm_devices"), "2,3"))
    assert (of_amd["CUDA_VISIBLE_DEVICES"], of_amd["HIP_VISIBLE_DEVICES"]) == ("3", "3")
