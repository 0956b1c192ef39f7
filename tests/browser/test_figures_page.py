"""The figures of the overview and of the GPUs agree with `top`, while a host drains, lags or is lost."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.browser.driver import chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.browser.test_counts_page import tile, until_running
from tests.browser.test_page import DESK
from tests.support.gpus import Device, Nvml
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)
expect.set_options(timeout=60_000)


def test_the_figures_agree_while_a_host_drains_lags_and_is_lost(
    start_cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nvml = Nvml(tmp_path, Device("GPU-a", "NVIDIA GeForce RTX 4090", 24))
    monkeypatch.setenv("LD_LIBRARY_PATH", str(nvml.directory))
    with (
        start_cluster(masters=1, agents=1, slots=4, settings=STEADY, start_s=START_S) as cluster,
        chromium() as browser,
    ):
        lab, page = Lab(cluster), browser.new_page(viewport=DESK)

        def shows(running: int, used: int, slots: int) -> None:
            text = re.compile(rf"tasks\s*{running}\s*{used} of {slots} slots in use")
            expect(tile(page, "Running tasks")).to_contain_text(text)
            of_top = lab.call("GET", "/v1/overview")
            assert (of_top["tasks"]["running"], of_top["used_slots"], of_top["slots"]) == (running, used, slots)

        until_running(lab, lab.submit("long", "sleep", "600", count=3, restartable=False), 3)
        sign_in(page, lab.url("m1"), lab.tokens["shared"])
        shows(3, 3, 4)
        lab.call("POST", "/v1/hosts/h1/drain", {})
        shows(3, 3, 3)
        lab.call("POST", "/v1/hosts/h1/undrain", {})
        shows(3, 3, 4)

        with cluster.client() as client:
            client.run_on_hosts(["false"])
        expect(page.get_by_role("table", name="Hosts in trouble")).to_contain_text("Lagging")
        lab.submit("train", gpus=1)
        shows(3, 3, 3)
        waiting = page.get_by_role("table", name="Waiting jobs")
        expect(waiting).to_contain_text("Waits for a host: h1: has code index 0, the job needs 1; it is stuck")
        visit(page, "/gpus")
        expect(page.get_by_role("table", name="GPUs")).to_contain_text(re.compile("Away.*behind the code log"))
        expect(page.get_by_role("button", name="Free")).to_have_count(0)

        visit(page, "/")
        cluster.kill("h1")
        shows(0, 0, 0)
        expect(waiting).to_contain_text("Waits for a host: h1 is lost")
        expect(page.locator(".lane", has_text="Finished tasks")).to_contain_text(re.compile(r"Finished tasks\s*3"))
