"""Large requests on three real masters: they cost no election, and are whole even if the leader dies in one."""

from __future__ import annotations

import json
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from depalma.model import Dependency
from tests.support.large_commands import CLIENT_SHAPES, chain, post_for, spec

pytestmark = pytest.mark.long


def call(cluster, master, path, body=None):
    (url,) = (process.url for process in cluster.processes if process.id == master)
    headers = {"Authorization": f"Bearer {Path(cluster.token_file).read_text().strip()}"}
    request = urllib.request.Request(url + path, None if body is None else msgspec.json.encode(body), headers)
    with urllib.request.urlopen(request, timeout=100) as answer:
        return json.load(answer)


def test_large_requests_cost_no_election_and_survive_one(fresh_cluster, wait_until):
    # Beside other tests a master may get no processor for longer than the default timeout.
    cluster = fresh_cluster(masters=3, agents=1, settings={"election_s": [1.0, 2.0]})
    leader = cluster.leader()
    with cluster.client() as client:
        running = client.command(["sleep", "600"])
        term = call(cluster, leader, "/v1/overview")["term"]

        for shape in CLIENT_SHAPES:
            commands, ids = shape(1 if shape is chain else 0.05), None
            while True:
                try:
                    _, command = commands.send(ids)
                except StopIteration:
                    break
                ids = tuple(call(cluster, leader, *post_for(command)).get("ids", ()))

        assert call(cluster, leader, "/v1/overview")["term"] == term
        assert call(cluster, leader, f"/v1/tasks/{running.id}.0")["attempt"] == 1

        count = 1_000_000
        arrays = [spec(count=count), spec(Dependency(-1, each=True), count=count)]
        first, second = call(cluster, leader, "/v1/graphs", {"jobs": arrays})["ids"]
        committed = {master.id: master for master in client.masters()}[leader].commit_index
        with ThreadPoolExecutor(1) as thread:
            cancelled = thread.submit(client.job(first).cancel)
            wait_until(lambda: any(master.commit_index > committed for master in client.masters()))
            cluster.kill(leader)
            cancelled.result()
    cluster.restart(leader)

    for master in ("m1", "m2", "m3"):

        def cancelled_tasks(master=master):
            (newest,) = call(cluster, master, "/v1/jobs?limit=1&consistency=stale")["jobs"] or [None]
            return newest is not None and newest["id"] == second and newest["tasks"]["cancelled"]

        assert wait_until(cancelled_tasks) == count
