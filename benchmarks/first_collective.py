"""From the submission of a job on 8 hosts to its first collective, beside the program alone. Needs root.

    python benchmarks/first_collective.py [--torch-python PATH]

Alone, the same program is started directly in the same network namespaces, with its variables set beforehand.
Importing PyTorch eight times on one machine varies by more than Depalma takes, so a small program is measured too.

Run it with the Python of the `.venv` that bin/quickstart makes.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).parents[1]))

from rows import print_row

from tests.support.separate_hosts import SeparateHosts, separate_hosts

HOSTS = 8
#: Rank 0 of each program prints the time at which it has the sum.
SOCKETS = """
import os, socket, time
rank, size = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
master = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
if rank == 0:
    server = socket.create_server(master)
    assert sum(server.accept()[0].recv(1)[0] for _ in range(size - 1)) == sum(range(size))
    print(time.monotonic())
else:
    while (connection := socket.socket()).connect_ex(master):
        time.sleep(0.005)
    connection.send(bytes([rank]))
"""
TORCH = """
import time, torch, torch.distributed as dist
dist.init_process_group("gloo")
total = torch.ones(1)
dist.all_reduce(total)
assert total == dist.get_world_size()
print(time.monotonic())
dist.destroy_process_group()
"""


def submitted_s(lab: SeparateHosts, argv: list[str]) -> float:
    """Includes the start of depalmactl."""
    began_s = time.monotonic()
    return float(lab.ctl("run", "--hosts", str(HOSTS), "--", *argv).stdout.split()[-1]) - began_s


def alone_s(lab: SeparateHosts, argv: list[str]) -> float:
    common = {"MASTER_ADDR": lab.network.address("h1"), "MASTER_PORT": "29500", "WORLD_SIZE": str(HOSTS)}
    common |= {"GLOO_SOCKET_IFNAME": "eth0", "OMP_NUM_THREADS": "1"}
    began_s = time.monotonic()
    ranks = [
        subprocess.Popen(
            ["nsenter", "--net", "--mount", "--uts", f"--target={lab.pid(host)}", *argv],
            env=os.environ | common | {"RANK": str(rank)},
            stdout=subprocess.PIPE,
        )
        for rank, host in enumerate(lab.agents)
    ]
    outputs = [rank.communicate()[0] for rank in ranks]
    return float(outputs[0].split()[-1]) - began_s


def measure(lab: SeparateHosts, what: str, argv: list[str], rounds: int) -> None:
    alone, submitted = zip(*((alone_s(lab, argv), submitted_s(lab, argv)) for _ in range(rounds)), strict=True)
    work = f"from `depalmactl run --hosts {HOSTS}` to the first collective, {what}"
    print_row(work, "s", median(submitted), {"the program alone": median(alone)})


def main() -> None:
    """Prints the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    default = os.environ.get("DEPALMA_TEST_TORCH_PYTHON", Path(__file__).parents[1] / ".venv-torch/bin/python")
    parser.add_argument("--torch-python", type=Path, default=default, help="a Python that has PyTorch")
    python = parser.parse_args().torch_python.absolute()
    with tempfile.TemporaryDirectory() as directory, separate_hosts(Path(directory), hosts=HOSTS) as lab:
        measure(lab, "a sum over sockets", [sys.executable, "-c", SOCKETS], rounds=7)
        if python.exists():
            subprocess.run([python, "-c", "import torch"], check=True)  # so that neither side reads it from the disk
            measure(lab, "PyTorch with Gloo", [str(python), "-c", TORCH], rounds=2)
        else:
            print(f"PyTorch is left out: there is no {python}", file=sys.stderr)


if __name__ == "__main__":
    main()
