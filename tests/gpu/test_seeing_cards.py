"""A task sees the card that it has asked for, and no card otherwise, however it is started."""

from __future__ import annotations

import hashlib
import json
import os
import platform
import re
import subprocess
from pathlib import Path

import pytest

from tests.gpu.jobs import succeeded
from tests.support.gpus import cluster_of_account
from tests.support.images import member, run, tar_of

#: What the driver's library needs of an image.
C_LIBRARY = ("libdl.so.2", "libm.so.6", "libpthread.so.0", "librt.so.1")


def seen(client, argv, **options) -> list[str]:
    """Returns the cards that a command prints, with a GPU and without one."""
    jobs = [client.command(argv, gpus=gpus, **options) for gpus in (1, 0)]
    assert [job.wait(100).state for job in jobs] == ["succeeded"] * 2, [job.tasks()[0].error for job in jobs]
    return [job.logs().strip() for job in jobs]


@pytest.fixture(scope="module")
def image(top, card_user) -> str:
    """An archive as of `docker save`, with one program, the C library, and nothing of CUDA."""
    libraries = [Path(path) for path in re.findall(r"(/\S+) \(0x", run("ldd", card_user))]
    libraries += [each.with_name(name) for each in libraries if each.name == "libc.so.6" for name in C_LIBRARY]
    files = {"card_user": Path(card_user)} | {str(path)[1:]: path for path in libraries}
    layer = tar_of(*(member(name, path.read_bytes(), mode=0o755) for name, path in files.items()))
    configuration = {
        "os": "linux",
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    documents = {"config.json": configuration, "manifest.json": [{"Config": "config.json", "Layers": ["layer.tar"]}]}
    members = [member(name, json.dumps(document).encode()) for name, document in documents.items()]
    (top / "image.tar").write_bytes(tar_of(member("layer.tar", layer), *members))
    return str(top / "image.tar")


def test_two_hosts_of_a_local_cluster_offer_a_card_once(client, card):
    assert [(gpu.host, gpu.uuid) for gpu in client.gpus()] == [("h1", card.uuid)]


def test_as_the_account_of_the_tests(client, card, card_user, image):
    assert seen(client, [card_user]) == seen(client, ["/card_user"], image=image) == [card.uuid, ""]


@pytest.mark.skipif(os.getuid() != 0, reason="only root can start agents under another account")
@pytest.mark.parametrize("kind", ["namespaces", "landlock", "accounts"])
def test_in_each_sandbox_without_root(top, card, card_user, image, kind):
    with cluster_of_account(top / kind, kind, Path(card_user).parent) as (cluster, ann):
        assert seen(ann, [card_user]) == [card.uuid, ""]
        if kind != "landlock":
            assert seen(ann, ["/card_user"], image=image) == [card.uuid, ""]
        if kind != "accounts":
            with cluster.client() as without_sandbox:
                assert seen(without_sandbox, [card_user]) == [card.uuid, ""]


def test_in_a_seal(client, card, card_user, image):
    """The driver opens files of its own below /dev, /proc and /sys, for which no job should have to ask."""
    assert seen(client, ["./card_user"], inputs=[card_user], reuse=True) == [card.uuid, ""]
    assert seen(client, ["/card_user"], image=image, reuse=True) == [card.uuid, ""]
    computing = client.command(["./card_user", "100", "0", "3"], inputs=[card_user], reuse=True, gpus=1)
    assert succeeded(computing).split() == ["ready", "1", "2", "3"]


def test_under_sbatch(ctl, card, card_user, tmp_path):
    for name, directive in {"with": "--gres=gpu:1", "without": "--ntasks=1"}.items():
        (tmp_path / "job.sh").write_text(f"#!/bin/sh\n#SBATCH {directive} -o {name}\n{card_user}\nsrun {card_user}\n")
        ctl("sbatch", "--wait", "job.sh")
    assert [(tmp_path / name).read_text().split() for name in ("with", "without")] == [[card.uuid] * 2, []]


def test_in_a_kept_worker(client, card, card_user):
    def look():
        import ctypes

        return os.getpid(), ctypes.CDLL("libcuda.so.1").cuInit(0), subprocess.check_output([card_user], text=True)

    with client.executor(gpus=1, initializer=int) as executor:
        first, second = (executor.submit(look).result(60) for _ in range(2))
    assert first == second
    assert first[1:] == (0, f"{card.uuid}\n")
    with client.executor() as executor:
        assert executor.submit(look).result(60)[1:] == (100, "")  # CUDA_ERROR_NO_DEVICE


def test_selftest_computes_on_the_card(client, ctl):
    rows = json.loads(ctl("selftest", "-o", "json").stdout)
    assert {row["status"] for row in rows if row["check"].startswith("gpu h1")} == {"ok"}
