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
