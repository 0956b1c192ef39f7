"""Gathers the ranks' hosts by MPI."""

import os
import socket

import midway
from mpi4py import MPI

world = MPI.COMM_WORLD
assert os.environ["DEPALMA_HOST"] == socket.gethostname()
assert os.path.samefile(os.environ["DEPALMA_SCRATCH"], ".")
assert world.Split_type(MPI.COMM_TYPE_SHARED).size == world.size // 2
midway.pause(world.rank)
hosts = world.gather(socket.gethostname())
if world.rank == 0:
    os.write(1, f"world: {sorted(hosts)}\n".encode())
