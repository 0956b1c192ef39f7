"""Submits a function for two nodes, and waits for the result of each."""

import os
import socket

import cloudpickle
import midway
import submitit


def work():
    job = submitit.JobEnvironment()
    midway.pause(job.global_rank)
    socket.create_server((job.hostnames[job.node], 0)).close()
    return socket.gethostname()


cloudpickle.register_pickle_by_value(midway)
executor = submitit.SlurmExecutor("submitit")
executor.update_parameters(nodes=2, ntasks_per_node=1, time=60)
os.write(1, f"world: {sorted(executor.submit(work).results())}\n".encode())
