"""The fuzzer's commands about kept workers."""

from __future__ import annotations

from typing import Any

from depalma.master.state import commands as c
from depalma.model import JobSpec


def kept_worker(fuzzer: Any) -> c.AnyLogCommand:
    rng, bench = fuzzer.rng, fuzzer.bench
    if rng.random() < 0.2:
        return rng.choice([c.RetireWorkers, c.ReleaseWorkers])(fuzzer.host_name(), (fuzzer.ref(),), bench.now)
    workers = [(host, name) for host in bench.state.hosts.values() for name in host.workers]
    if not workers or rng.random() < 0.2:
        needs = rng.choice([{"gpus": 1}, {"gpus": 0.5}, {"gpu_memory_bytes": 1 << 30}, {"memory_bytes": 1 << 30}])
        owner = rng.choice([{"keep_state": True}, {"client": "a client"}])
        spec = JobSpec(kind="function", function="m:f", count=5, code_index=0, **owner, **needs)
        return c.SubmitJob(fuzzer.request(), spec, bench.now)
    host, name = rng.choice(workers)
    if rng.random() < 0.3:
        return c.AssignTasks(bench.term, host.name, host.incarnation, (fuzzer.ref(),), bench.now, worker=name)
    return rng.choice([c.RetireWorkers, c.ReleaseWorkers])(host.name, (name, fuzzer.ref()), bench.now)
