"""`latency.py --trace`: the hops of one call through all processes, which note the time around some of their functions.

The product has no code for this: `sitecustomize` wraps the functions before the daemons of a local cluster are forked.
"""

from __future__ import annotations

import os
import pkgutil
import tempfile
import time
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from depalma import LocalCluster  # bin/quickstart makes a .venv with it


class Hop(NamedTuple):
    """What happens until a process first enters (`>`) or leaves (`<`) a function, after the hop before."""

    process: str
    mark: str
    what: str


def commit(of: str) -> list[Hop]:
    return [
        Hop("leader", ">consensus.transport:PeerConnection.send", f"appends {of}"),
        Hop("follower", ">consensus.core:Core.deliver", "wakes, decrypts; the leader syncs meanwhile"),
        Hop("follower", ">consensus.disk:_File.sync", "checks and writes the entry"),
        Hop("follower", "<consensus.disk:_File.sync", "fdatasync"),
        Hop("leader", ">consensus.core:Core.apply_entry", "gets the acknowledgement, commits"),
    ]


HOPS = [
    Hop("client", ">client.submission.single_calls:SingleCalls.submit", "pickles the function, makes the job"),
    Hop("client", ">client.http.connections:HttpConnection.request", "encodes it"),
    Hop("leader", ">common.http_server:HttpServerConnection.data_received", "wakes with the message"),
    Hop("leader", ">master.daemon:Master.execute", "decodes and checks the job"),
    Hop("leader", ">consensus.core:Core.propose", "chooses the host"),
    *commit("submission and assignment"),
    Hop("leader", ">master.leader.agent_session:AgentSession._write", "applies both, makes the order"),
    Hop("agent", ">agent.driver:Agent.receive", "wakes with the order"),
    Hop("agent", ">agent.workers.worker_handle:WorkerHandle.send", "chooses the worker"),
    Hop("worker", "", "wakes, sets up the job, loads the function"),
    Hop("agent", ">agent.runner:Runner._readable", "wakes when the worker has cleaned up and answered"),
    Hop("agent", "<agent.session:LeaderSession._report_frames", "keeps and encodes the report"),
    Hop("leader", ">consensus.core:Core.propose", "wakes with the report"),
    *commit("the result"),
    Hop("leader", "<master.api.routes.result_streams:CompletionStream._collect", "applies it, makes the frame"),
    Hop("client", ">client.executors.futures:LoneFuture.deliver", "the thread of results wakes"),
    Hop("caller", "", "wakes with the value"),
]


def install(file: str) -> None:
    """Makes this process and its forks append their marks to a file."""
    fd = os.open(file, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    for mark in {hop.mark for hop in HOPS if hop.mark}:
        path, _, name = mark[1:].rpartition(".")
        owner = pkgutil.resolve_name(f"depalma.{path}")
        setattr(owner, name, _marking(getattr(owner, name), mark.encode(), fd))


def _marking(function: Callable[..., Any], mark: bytes, fd: int) -> Callable[..., Any]:
    def marking(*args: Any, **kwargs: Any) -> Any:
        entered = time.monotonic_ns()
        value = function(*args, **kwargs)
        os.write(fd, b"%d %b %d\n" % (os.getpid(), mark, entered if mark[:1] == b">" else time.monotonic_ns()))
        return value

    return marking


def _record(calls: int, file: Path) -> tuple[list[tuple[int, int, int]], dict[int | None, str]]:
    """Returns when each call began, ran and ended, and the role of each process."""
    starter = f"import latency_trace; latency_trace.install({str(file)!r})"
    file.with_name("sitecustomize.py").write_text(
        f"import sys\nif 'daemon_forkserver' in str(sys.orig_argv): {starter}"
    )
    os.environ["PYTHONPATH"] = f"{file.parent}:{Path(__file__).parent}"
    install(str(file))
    now = time.monotonic_ns
    with LocalCluster(3, 1, slots=2) as cluster, cluster.client() as client:
        times = [(now(), client.submit(lambda: time.monotonic_ns()).result(), now()) for _ in range(calls)]
        named = {cluster.leader(): "leader"}
        roles = {one.pid: named.get(one.id, one.role.replace("master", "follower")) for one in cluster.processes}
    return times, {**roles, os.getpid(): "client"}


def print_trace(calls: int) -> None:
    """Prints the hops of the call that took the median time, beside each hop's median over all calls."""
    marks: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
    with tempfile.TemporaryDirectory(prefix="depalma-trace-", dir="/dev/shm") as directory:
        times, roles = _record(calls, Path(directory, "marks"))
        for pid, mark, at in map(str.split, Path(directory, "marks").read_text().splitlines()):
            marks[roles[int(pid)], mark].append(int(at))
    marks["worker", ""], marks["caller", ""] = [one[1] for one in times], [one[2] for one in times]
    of_hops = [sorted(marks[hop.process, hop.mark]) for hop in HOPS]
    traces = []
    for began, _, ended in times:
        path = [began]
        for moments in of_hops:
            position = bisect_left(moments, path[-1])
            path += moments[position : position + 1]
        if path[len(HOPS) :] == [ended]:  # else it went another way
            traces.append([(after - before) / 1e6 for before, after in pairwise(path)])
    one = sorted(traces, key=sum)[len(traces) // 2]
    print(f"  at ms    took  median of {len(traces)} calls")
    for n, hop in enumerate(HOPS):
        usual = median(trace[n] for trace in traces)
        print(f"{sum(one[: n + 1]):7.2f} {one[n]:7.2f} {usual:7.2f}  {hop.process:8}  {hop.what}")
