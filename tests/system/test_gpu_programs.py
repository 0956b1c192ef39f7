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
from tests.support.gpus import VERSION_MISMATCH, Device, Nvml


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


def gpu_rows(ctl, *options: str, code: int) -> dict[str, tuple[str, str]]:
    rows = json.loads(ctl(*options, "selftest", "-o", "json", code=code).stdout)
    return {row["check"]: (row["status"], row["detail"]) for row in rows if row["check"].startswith("gpu")}


@pytest.mark.parametrize(
    ("fault", "words", "without_card"),
    [
        ("", "saw only", "ok"),
        ("init", "cuInit returned the error 999", "fail"),
        ("order", "saw another card", "ok"),
        ("all", "but saw 3", "fail"),
        ("memory", "cuMemAlloc_v2 returned the error 2 (CUDA_ERROR_OUT_OF_MEMORY)", "ok"),
        ("result", "wrong numbers", "ok"),
    ],
)
def test_selftest_computes_on_each_card_in_a_sandbox(client, nvml, ctl, tmp_path, fault, words, without_card):
    (nvml.directory / "compute_fault").write_text(fault)
    (tmp_path / "token").write_text(client.add_user(f"ann{fault}").token)
    (tmp_path / "token").chmod(0o600)
    rows = gpu_rows(ctl, "--token-file", str(tmp_path / "token"), code=1 if fault else 0)
    assert rows.pop("gpu h1:none")[0] == without_card
    assert list(rows) == ["gpu h1:0", "gpu h1:1", "gpu h1:all"]
    for listed, (status, detail) in zip(("1", "2", "1,2"), rows.values(), strict=True):
        assert status == ("fail" if fault else "ok")
        for part in (words, f"CUDA_VISIBLE_DEVICES={listed} ", "CUDA 12080", "with a personal token"):
            assert part in detail


def test_selftest_names_a_taken_card_and_a_failing_driver(client, nvml, ctl, wait_until):
    (nvml.directory / "compute_fault").write_text("")
    holder = client.command(["sleep", "600"], gpus=1)
    wait_until(lambda: holder.tasks("running"))
    rows = gpu_rows(ctl, code=0)
    assert [status for status, _ in rows.values()] == ["skip", "ok", "ok"]
    assert "it is taken" in rows["gpu h1:0"][1]

    nvml.replace_library(VERSION_MISMATCH)
    wait_until(client.gpus, lambda gpus: gpus[1].state == "away")
    status, detail = gpu_rows(ctl, code=1)["gpu h1"]
    assert (status, "version mismatch" in detail) == ("fail", True)
    nvml.replace_library()
    wait_until(client.gpus, lambda gpus: gpus[1].state == "free")
    holder.cancel()


@pytest.mark.parametrize(
    ("listed", "fault", "seen", "error"),
    [("3", "", ["0000000000000003"], ""), ("", "", [], ""), ("3", "memory", [], "(hipErrorOutOfMemory)")],
)
def test_the_probe_speaks_hip_on_a_card_of_amd(nvml, listed, fault, seen, error):
    variables = dict.fromkeys(("DEPALMA_GPUS", "CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"), listed)
    (nvml.directory / "compute_fault").write_text(fault)
    program = [sys.executable, "-I", gpu_probe.__file__]
    report = json.loads(subprocess.check_output(program, env=variables | {"LD_LIBRARY_PATH": nvml.directory}))
    assert report["seen"] == [{"uuid": uuid, "is_right": True} for uuid in seen]
    assert report.get("error", "").rpartition(" ")[2] == error
