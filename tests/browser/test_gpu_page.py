"""The page that says which GPUs are free, and who has the others."""

from __future__ import annotations

from pathlib import Path

import pytest
from playwright.sync_api import expect

from depalma import LocalCluster
from tests.browser.driver import chromium, sign_in, visit
from tests.support.gpus import Device, Nvml


def test_cards_are_shown_with_their_holders(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    nvml = Nvml(tmp_path, Device("GPU-a", "NVIDIA GeForce RTX 4090", 24), Device("GPU-b", "NVIDIA A100-SXM4-80GB", 80))
    monkeypatch.setenv("LD_LIBRARY_PATH", str(nvml.directory))
    with LocalCluster(masters=1, agents=1) as cluster, cluster.client() as client, chromium() as browser:
        script = f"{nvml.shell_use(30, 85)}; exec sleep 600"
        client.command(["sh", "-c", script], gpu_memory="40G", user="ann", name="<b>train")
        page = browser.new_page()
        sign_in(page, cluster.masters[0], Path(cluster.token_file).read_text().strip(), "/gpus")
        rows = page.get_by_role("table", name="GPUs").locator("tbody tr")
        expect(rows).to_contain_text(["Free", "ann 1.0 <b>train has 40 GiB · 85% busy, 30 GiB"], timeout=60_000)
        visit(page, "/gpus?state=free")
        expect(rows).to_have_count(1)
        visit(page, "/jobs/1")
        expect(page.locator(".vitals")).to_contain_text("85%", timeout=60_000)


def test_a_job_runs_again_with_its_gpus_or_with_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    nvml = Nvml(tmp_path, Device("GPU-a", "NVIDIA GeForce RTX 4090", 24), Device("GPU-b", "NVIDIA A100-SXM4-80GB", 80))
    monkeypatch.setenv("LD_LIBRARY_PATH", str(nvml.directory))
    with LocalCluster(masters=1, agents=1) as cluster, cluster.client() as client, chromium() as browser:
        client.command(["printenv", "CUDA_VISIBLE_DEVICES"], gpu_memory="40G")
        page = browser.new_page()
        sign_in(page, cluster.masters[0], Path(cluster.token_file).read_text().strip(), "/jobs/1")
        copies = {(2, "1"): {}, (3, "0"): {"GPU memory": "10 GB", "GPU model": "4090"}}
        for (job, card), fields in copies.items():
            page.get_by_role("button", name="Run again").click()
            expect(page.get_by_label("GPU memory")).to_have_value("40G")
            if fields:
                page.get_by_text("More options").click()
            for label, text in fields.items():
                page.get_by_label(label).fill(text)
            expect(page.locator("dialog [aria-busy]")).to_have_count(0, timeout=60_000)
            page.locator("dialog .primary").click()
            expect(page.locator("h1")).to_contain_text(f"Job {job}", timeout=60_000)
            expect(page.locator("[data-output]")).to_have_text(card, timeout=60_000)
