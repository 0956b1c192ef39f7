"""A download during which the leader is killed arrives whole."""

from __future__ import annotations

import os
import random
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.browser.driver import chromium, sign_in
from tests.browser.lab import Lab
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)
expect.set_options(timeout=60_000)
#: More than the buffers of the sockets between a master and the browser hold.
CONTENT = random.Random(0).randbytes(40_000_000)
JOBS = {
    "result": ("cp {} big", {"outputs": ["big"]}),
    "checkpoint": ("cp {} ckpt/big", {"checkpoint": "ckpt"}),
    "left": ("cp {} big; exit 1", {}),
}


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=3, agents=1, settings=STEADY, start_s=START_S) as cluster:
        yield Lab(cluster)


@pytest.mark.parametrize(("kind", "asked"), [("result", "leader"), ("checkpoint", "follower"), ("left", "leader")])
def test_a_long_download_outlives_the_leader(lab: Lab, tmp_path: Path, kind: str, asked: str) -> None:
    (tmp_path / "big").write_bytes(CONTENT)
    line, fields = JOBS[kind]
    job = lab.submit(kind, "sh", "-c", line.format(tmp_path / "big"), env={"PATH": os.defpath}, **fields)
    lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")
    leader = lab.cluster.leader(60)
    with chromium() as browser:
        page = browser.new_page()
        master = leader if asked == "leader" else min({"m1", "m2", "m3"} - {leader})
        sign_in(page, lab.url(master), lab.tokens["shared"], f"/tasks/{job}.0")
        button = page.get_by_role("button", name="Download big")
        expect(page.locator(".preview")).to_contain_text("no preview")
        network = page.context.new_cdp_session(page)
        network.send("Network.enable")

        def throttle(bytes_per_s: int) -> None:
            conditions = {"offline": False, "latency": 0, "downloadThroughput": bytes_per_s, "uploadThroughput": -1}
            network.send("Network.emulateNetworkConditions", conditions)

        throttle(100_000)
        button.click()
        # At this rate, 2.5 MB take longer than the page waits for a master that does not answer.
        expect(button).to_have_text(re.compile(r"^(2\.[5-9]|[3-9])[.\d]* MiB"), timeout=120_000)
        lab.cluster.kill(leader)
        try:
            with page.expect_download(timeout=120_000) as download:
                throttle(-1)
            assert download.value.path().read_bytes() == CONTENT
        finally:
            lab.cluster.restart(leader)
