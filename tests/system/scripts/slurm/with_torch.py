"""Gathers the ranks' hosts by gloo, under torchrun or by Slurm's own variables."""

import os
import socket

import midway
import torch.distributed as dist

if "RANK" in os.environ:
    dist.init_process_group("gloo")
else:
    dist.init_process_group("gloo", rank=int(os.environ["SLURM_PROCID"]), world_size=int(os.environ["SLURM_NTASKS"]))
dist.barrier()
midway.pause(dist.get_rank())
hosts = [None] * dist.get_world_size()
dist.all_gather_object(hosts, socket.gethostname())
if dist.get_rank() == 0:
    os.write(1, f"world: {sorted(hosts)}\n".encode())
dist.destroy_process_group()
