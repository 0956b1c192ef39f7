"""A host whose kernel denies both namespaces and Landlock takes no job of a personal token, unless that is allowed."""

from __future__ import annotations

import json
import os
import platform
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from depalma import Client, LocalCluster
from depalma.deploy.local import directory as local_directory

#: `unshare` and `landlock_create_ruleset`
_CALLS = {"x86_64": (272, 444), "aarch64": (97, 444)}
#: Runs an agent under a seccomp filter, as containers have them: two system calls fail with EPERM.
CONFINED_AGENT = """
import ctypes, os, struct, sys
steps = [(0x20, 0, 0, 0), (0x15, 1, 0, %d), (0x15, 0, 1, %d), (6, 0, 0, 0x50001), (6, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
libc = ctypes.CDLL(None)
assert libc.prctl(38, 1, 0, 0, 0) == libc.prctl(22, 2, struct.pack("HP", 5, ctypes.addressof(code)), 0, 0) == 0
os.execv(sys.executable, [sys.executable, "-m", "depalma.remote", "--join", "-"])
"""
REMEDY = "allow_no_sandbox: true"


@pytest.fixture
def cluster(fresh_cluster) -> LocalCluster:
    return fresh_cluster(masters=1, agents=1)


@contextmanager
def joined_without_sandbox(invitation: str, home: Path) -> Iterator[None]:
    argv = [sys.executable, "-c", CONFINED_AGENT % _CALLS[platform.machine()]]
    with subprocess.Popen(argv, env=os.environ | {"HOME": str(home)}, stdin=subprocess.PIPE, text=True) as agent:
        try:
            agent.stdin.write(invitation)
            agent.stdin.close()
            yield
        finally:
            agent.terminate()


@pytest.mark.long
def test_personal_jobs_go_there_only_once_the_cluster_file_allows_it(cluster, client, ctl, wait_until, tmp_path):
    if client.host("h1").isolation.method == "none":
        pytest.skip("this kernel has no sandboxes")
    with joined_without_sandbox(ctl("host", "invite", "h9").stdout, tmp_path):
        wait_until(lambda: [host.state for host in client.hosts()] == ["up", "up"])
        assert (client.host("h9").isolation.method, client.host("h9").reason) == ("none", ""), "there are no users yet"
        with Client(cluster.masters, token=client.add_user("ann").token) as ann:
            assert client.command(["true"], on_host="h9").wait(60).state == "succeeded"
            spread = ann.command(["true"], array=12)
            assert spread.wait(60).state == "succeeded"
            assert {task.host for task in spread.tasks()} == {"h1"}
            assert REMEDY in ann.dry_run(["true"], on_host="h9").no_host
            sealed = client.command(["true"], reuse=True, array=8)
            assert (sealed.wait(60).state, {task.host for task in sealed.tasks()}) == ("succeeded", {"h1"})
            unsealable = client.command(["echo"], reuse=True, on_host="h9")
            wait_until(lambda: "cannot seal tasks with --reuse" in unsealable.why())
            bound = ann.command(["true"], on_host="h9")

            ctl("host", "drain", "h1")
            waiting = ann.command(["true"], alternatives=[{"cpus": 0.5}])
            cluster.restart("m1")
            assert REMEDY in bound.why()
            assert "h1 is drained" in waiting.why()
            obstacles = json.loads(ctl("-o", "json", "why", str(waiting.id)).stdout)["obstacles"]
            assert [each["hosts"][0]["name"] for each in obstacles if each["id"] == "sandbox"] == ["h9"]
            assert REMEDY in ctl("why", "-v", str(waiting.id)).stdout
            assert REMEDY in client.host("h9").reason
            assert "has no sandbox" in ctl("host", "show", "h9").stdout
            assert "h9: has no sandbox" in ctl("doctor", code=None).stdout
            assert client.command(["true"]).wait(60).state == "succeeded", "later jobs pass them"
            assert bound.state == waiting.state == "queued"

            file = cluster.directory / "cluster.yaml"
            config = yaml.safe_load(file.read_text())
            config["hosts"].append({"name": "h9", "allow_no_sandbox": True})
            file.write_text(yaml.safe_dump(config))
            cluster.restart("m1")
            assert bound.wait(60).state == waiting.wait(60).state == "succeeded"
            assert client.host("h9").reason == ""
            assert "h9: users are not kept apart" in ctl("doctor", code=None).stdout


def test_a_local_cluster_keeps_the_permission_over_a_new_start(tmp_path: Path) -> None:
    local_directory.make(tmp_path, masters=1, agents=2, slots=1)
    file = tmp_path / local_directory.CLUSTER_FILE
    file.write_text(file.read_text().replace("name: h2", "name: h2\n  allow_no_sandbox: true"))
    hosts = local_directory.make(tmp_path, masters=1, agents=3, slots=1).hosts
    assert [host.allow_no_sandbox for host in hosts] == [False, True, False]
