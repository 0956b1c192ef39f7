"""`selftest` and DeepSpeed's real launcher, on stand-ins for the driver's libraries."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from uuid import UUID

import pytest

from depalma import LocalCluster
from depalma.ctl.selftest import gpu_probe
from tests.support.gpus import Device, Nvml


@pytest.fixture(scope="module")
def nvml(tmp_path_factory):
    cards = (Device(f"GPU-{UUID(int=number)}", "NVIDIA L4", 22) for number in range(3))
    made = Nvml(tmp_path_factory.mktemp("driver"), *cards)
    made.add_compute_libraries()
    return made


@pytest.fixture(scope="module")
def cluster(nvml):
    settings = {"lease_s": 30.0, "shared_folders": [str(nvml.directory)]}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LD_LIBRARY_PATH", str(nvml.directory))
        patch.setenv("CUDA_VISIBLE_DEVICES", "1,2")
        with LocalCluster(masters=1, agents=1, slots=2, settings=settings) as made:
            yield made


@pytest.fixture
def client(cluster, wait_until):
    with cluster.client() as made:
        wait_until(made.gpus, lambda gpus: [(gpu.state, gpu.busy_percent) for gpu in gpus] == [("free", 0)] * 2)
        yield made


@pytest.mark.timeout(300)
def test_deepspeed_starts_a_rank_on_each_assigned_card(client, tmp_path):
    python = os.environ.get("DEPALMA_TEST_TORCH_PYTHON") or pytest.skip("needs DEPALMA_TEST_TORCH_PYTHON")
    rank = tmp_path / "rank"
    rank.write_text('#!/bin/sh\necho "rank $LOCAL_RANK of $WORLD_SIZE sees $CUDA_VISIBLE_DEVICES"\n')
    rank.chmod(0o755)
    # A torch for the CPU counts no cards. DeepSpeed then takes the machine's number from LOCAL_SIZE.
    variables = {"DS_ACCELERATOR": "cpu", "LOCAL_SIZE": "3", "HOME": str(tmp_path)}
    job = client.command([python, "-m", "deepspeed.launcher.runner", "--no_python", rank], gpus=2, env=variables)
    assert job.wait(280).state == "succeeded", job.logs(stream="stderr")
    assert {"rank 0 of 2 sees 1,2", "rank 1 of 2 sees 1,2"} <= set(job.logs().splitlines())


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        ("", "saw only this card"),
        ("init", "cuInit returned the error 999"),
        ("order", "saw another card"),
        ("result", "wrong numbers"),
    ],
)
def test_selftest_computes_on_each_card_in_a_sandbox(client, nvml, ctl, tmp_path, fault, words):
    (nvml.directory / "compute_fault").write_text(fault)
    (tmp_path / "token").write_text(client.add_user(f"ann{fault}").token)
    (tmp_path / "token").chmod(0o600)
    printed = ctl("--token-file", str(tmp_path / "token"), "selftest", "-o", "json", code=1 if fault else 0).stdout
    rows = [row for row in json.loads(printed) if row["check"].startswith("gpu")]
    assert [row["check"] for row in rows] == ["gpu h1:0", "gpu h1:1"]
    for index, row in enumerate(rows, 1):
        for part in (words, f"CUDA_VISIBLE_DEVICES={index}", "CUDA 12080", "in a user's sandbox"):
            assert part in row["detail"]


def test_the_probe_speaks_hip_on_a_card_of_amd(nvml):
    variables = {"DEPALMA_GPUS": "0", "ROCR_VISIBLE_DEVICES": "GPU-0000000000000abc", "LD_LIBRARY_PATH": nvml.directory}
    (nvml.directory / "compute_fault").write_text("")
    report = json.loads(subprocess.check_output([sys.executable, "-I", gpu_probe.__file__], env=variables))
    assert report["seen"] == [{"uuid": "0000000000000abc", "is_right": True}]
