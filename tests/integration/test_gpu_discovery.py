"""Finding GPUs: NVIDIA's real binding over a stand-in for its library, and a tree like AMD's in sysfs."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from depalma.agent.gpus import nvidia
from depalma.agent.gpus.meter import GpuMeter
from depalma.agent.gpus.variables import CUDA, HIP, ROCR, gpu_variables
from depalma.master.scheduler.foreign_load import is_gpu_busy
from depalma.model import JobSpec
from depalma.model.machines.gpus import Card
from depalma.model.protocols.agents import Assignment
from tests.support.gpus import EXCLUSIVE_PROCESS, GPU_IS_LOST, NO_PERMISSION, PROHIBITED, VERSION_MISMATCH, Device, Nvml

GIB = 1 << 30
DEVICES = (
    Device("GPU-aa11", "NVIDIA T400", 4),
    Device("GPU-aa22", "NVIDIA A100-SXM4-40GB", 40),
    Device("MIG-1", "NVIDIA A100-SXM4-40GB MIG 3g.20gb", 20, parent=1),
    Device("MIG-2", "NVIDIA A100-SXM4-40GB MIG 1g.5gb", 5, parent=1),
)


@pytest.fixture(autouse=True)
def _without_this_machines_gpus(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nvidia, "is_installed", lambda: False)
    for name in CUDA, ROCR, HIP:
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def nvml(tmp_path: Path) -> Nvml:
    return Nvml(tmp_path, *DEVICES)


@pytest.fixture
def meter(nvml: Nvml, monkeypatch: pytest.MonkeyPatch) -> Iterator[GpuMeter]:
    monkeypatch.setenv("LD_LIBRARY_PATH", str(nvml.directory))
    monkeypatch.setattr(nvidia, "is_installed", lambda: True)  # only new processes obey that variable
    with closing(GpuMeter(nvml.directory)) as made:
        yield made


def found(meter: GpuMeter) -> list[str]:
    meter.measure()
    return [card.uuid for card in meter.cards or ()]


def test_cards_and_mig_instances_are_found_as_far_as_the_agent_sees_them(meter, nvml, monkeypatch):
    nvml.use(os.getpid(), "MIG-1", 3, 50)
    assert found(meter) == ["GPU-aa11", "MIG-1", "MIG-2"]
    assert meter.cards[1] == Card("MIG-1", DEVICES[2].name, 20 * GIB, is_instance=True)
    own = {os.getpid()}
    assert meter.readings["MIG-1"].memory_of(own) == 3 * GIB
    assert [meter.readings[uuid].busy_percent_of(own, own, shares=False) for uuid in ("MIG-1", "MIG-2")] == [None, 0]
    lists = {
        "": [],
        "1": ["MIG-1", "MIG-2"],
        "MIG-2, GPU-aa1": ["MIG-2", "GPU-aa11"],
        "0,-1,1": ["GPU-aa11"],
        "GPU-aa": [],
    }
    for listed, expected in lists.items():
        monkeypatch.setenv(CUDA, listed)
        assert found(meter) == expected, listed


def test_a_failing_driver_is_named_once_and_takes_no_card_off_the_list(meter, nvml, monkeypatch, caplog):
    cards = found(meter)
    nvml.plug(DEVICES[0]._replace(error=GPU_IS_LOST), *DEVICES[1:])
    assert found(meter) == found(meter) == cards
    assert caplog.messages == [meter.problem()] == ["NVIDIA's driver says of GPU 0: GPU is lost"]
    for fault, words in (VERSION_MISMATCH, "version mismatch"), ("crash", "ended with 139"), ("hang", "not answer"):
        with monkeypatch.context() as patch:
            patch.setattr(nvidia, "ANSWER_S", 0.1 if fault == "hang" else 60)
            nvml.fail(fault)
            assert (found(meter), meter.latest) == (cards, ())
            assert words in meter.problem()
    nvml.plug(DEVICES[0])
    assert (found(meter), meter.problem()) == (["GPU-aa11"], "")


def test_the_first_reading_after_an_update_of_the_driver_meets_the_new_library(meter, nvml):
    assert (len(found(meter)), meter.problem()) == (3, "")
    nvml.replace_library(VERSION_MISMATCH)
    meter.measure()
    assert "restart the machine" in meter.problem()


def put(directory: Path, **files: object) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (directory / name).write_text(f"{text}\n")


def amd_card(root: Path, node: int, unique_id: int, memory_bytes: int) -> Path:
    properties = f"simd_count 440\ngfx_target_version 90010\ndrm_render_minor {127 + node}\nunique_id {unique_id}"
    put(root / f"sys/class/kfd/kfd/topology/nodes/{node}", properties=properties, gpu_id=5000 + node)
    put(root / "dev/dri", **{f"renderD{127 + node}": ""})
    device = root / f"sys/class/drm/renderD{127 + node}/device"
    put(device, gpu_busy_percent=61, mem_info_vram_total=memory_bytes, mem_info_vram_used=GIB)
    return device


def test_amd_cards_are_named_as_rocm_takes_them(tmp_path, monkeypatch):
    assert not GpuMeter(tmp_path).has_driver
    put(tmp_path / "sys/class/kfd/kfd/topology/nodes/0", properties="cpu_cores_count 8\nsimd_count 0", gpu_id=0)
    amd_card(tmp_path, 1, 0, GIB // 2)  # integrated
    put(amd_card(tmp_path, 2, 0xABC, 64 * GIB), product_name="AMD Instinct MI210")
    amd_card(tmp_path, 10, 0, 16 * GIB)
    put(tmp_path / "sys/class/kfd/kfd/proc/77", vram_5002=GIB, vram_5010=0)
    meter, uuid = GpuMeter(tmp_path), "GPU-0000000000000abc"
    assert found(meter) == [uuid, "2"]
    assert meter.cards[0] == Card(uuid, "AMD Instinct MI210 gfx90a", 64 * GIB, "amd", cuda_index=1)
    assert [(each.memory_of({77}), each.busy_percent) for each in meter.readings.values()] == [(GIB, 61), (0, 61)]
    variables = gpu_variables(Assignment(1, 0, 1, 1, gpus=(1,), cards=meter.cards[:1]), JobSpec(kind="command"), {})
    assert [variables.get(name) for name in (ROCR, HIP, CUDA, "GPU_DEVICE_ORDINAL")] == [None, "1", "1", "1"]
    monkeypatch.setenv(ROCR, "1,2")  # Tasks inherit it, and HIP counts what it lets through.
    monkeypatch.setenv(CUDA, "0")
    assert (found(meter), meter.cards[0].cuda_index) == ([uuid], 0)


def test_a_sleeping_amd_gpu_is_idle_and_not_lost(tmp_path):
    device, meter = amd_card(tmp_path, 1, 0, 16 * GIB), GpuMeter(tmp_path)
    (device / "gpu_busy_percent").unlink()
    (device / "gpu_busy_percent").mkdir()  # so that reading it fails
    put(device / "power", runtime_status="suspended")
    assert (found(meter), meter.latest[0].busy_percent, meter.problem()) == (["0"], 0, "")
    put(device / "power", runtime_status="error")
    assert (found(meter), meter.problem()) == (["0"], "AMD's GPU 0 does not answer")


def test_cards_are_numbers_only_where_cuda_counts_as_the_agent_does(meter, nvml):
    def visible(*before):
        nvml.plug(*before, Device("GPU-last", "NVIDIA L4", 22))
        meter.measure()
        given = Assignment(1, 0, 1, 1, gpus=(0,), cards=meter.cards[-1:])
        variables = gpu_variables(given, JobSpec(kind="command"), {})
        assert variables["DEPALMA_GPU_UUIDS"] == "GPU-last"
        return variables[CUDA]

    assert visible(DEVICES[0]._replace(error=GPU_IS_LOST)) == "GPU-last"
    assert visible(DEVICES[0]) == "1"
    assert visible(DEVICES[0]._replace(error=NO_PERMISSION)) == "GPU-last"
    assert visible(*DEVICES[:3]) == "GPU-last"


def test_memory_is_what_programs_can_have(meter, nvml):
    nvml.plug(Device("GPU-1", "L4", 24, reserved_mib=1024, compute_mode=EXCLUSIVE_PROCESS), Device("GPU-2", "GB10", 0))
    meter.measure()
    unified = psutil.virtual_memory().total
    facts = [(card.memory_bytes, card.is_exclusive, card.is_unified) for card in meter.cards]
    assert facts == [(23 * GIB, True, False), (unified, False, True)]


def test_the_use_of_unified_memory_is_that_of_the_processes_on_the_card(meter, nvml):
    nvml.plug(Device("GPU-1", "GB10", 0))
    nvml.use(os.getpid(), "GPU-1", psutil.virtual_memory().total // GIB, 0)
    meter.measure()
    assert is_gpu_busy(meter.latest[0])


def test_a_card_on_which_nobody_may_compute_keeps_its_place(meter, nvml):
    nvml.plug(Device("GPU-1", "T400", 4, compute_mode=PROHIBITED), Device("GPU-2", "L4", 24))
    meter.measure()
    assert [(card.is_prohibited, card.cuda_index) for card in meter.cards] == [(True, 0), (False, 1)]


def test_a_strix_halo_offers_the_memory_that_it_maps(tmp_path):
    put(amd_card(tmp_path, 1, 0, GIB // 2), mem_info_gtt_total=96 * GIB)
    meter, properties = GpuMeter(tmp_path), tmp_path / "sys/class/kfd/kfd/topology/nodes/1/properties"
    assert found(meter) == []
    properties.write_text(properties.read_text().replace("90010", "110501"))
    assert (found(meter), meter.cards[0].memory_bytes, meter.cards[0].is_unified) == (["0"], 96 * GIB, True)


def test_the_module_that_a_sandbox_cannot_load_is_loaded_or_named(meter, tmp_path, monkeypatch):
    put(tmp_path / "dev", nvidiactl="")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert found(meter)
    assert "nvidia-modprobe -u -c=0" in meter.problem()
    put(tmp_path, **{"nvidia-modprobe": f"#!/bin/sh\n: > {tmp_path}/dev/nvidia-uvm"})
    (tmp_path / "nvidia-modprobe").chmod(0o755)
    meter.measure()
    assert meter.problem() == ""


def test_a_slow_driver_is_asked_less_often(meter, nvml):
    nvml.fail("slow")
    meter.measure()
    assert meter.idle_period_s >= 20
    assert meter.latest[0].reading_s >= 1
