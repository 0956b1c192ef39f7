#!/usr/bin/env python3
"""Takes screenshots of the web UI on a real local cluster. Needs Chromium and the extra `browser`.

bin/make_screenshots.py           the manual's, into docs/images
bin/make_screenshots.py FOLDER    every view empty, filled, with 1,000 hosts and broken; light, dark and on a phone
"""

from __future__ import annotations

import re
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import environment

if TYPE_CHECKING:
    from playwright.sync_api import Page

    from tests.browser.lab import Lab

DESK, PHONE = {"width": 1360, "height": 900}, {"width": 390, "height": 800}


def show(page: Page, view: str) -> None:
    from tests.browser.driver import visit

    visit(page, view)
    page.wait_for_timeout(500)  # for parts that appear only if they have something to show


def shoot(page: Page, file: Path, look: str, *, whole: bool = True) -> None:
    page.set_viewport_size(PHONE if look == "phone" else DESK)
    page.emulate_media(color_scheme="dark" if look == "dark" else "light")
    page.evaluate("new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))")
    page.screenshot(path=file, full_page=whole)


def shoot_all(page: Page, directory: Path) -> None:
    from tests.browser.lab import VIEWS

    for view in VIEWS:
        show(page, view)
        name = "-".join(re.findall(r"\w+", view.partition("?")[0])) or "overview"
        for look in ("phone", "dark", "light"):
            shoot(page, directory / look / f"{name}.png", look)


def shoot_for_manual(page: Page, directory: Path) -> None:
    pictures = (("/jobs/5?sort=loss", "job", "dark"), ("/jobs/2", "task", "light"), ("/", "overview", "light"))
    for view, name, look in pictures:
        show(page, view)
        shoot(page, directory / f"{name}.png", look, whole=False)
    page.get_by_role("button", name="Submit a job").click()
    for label, text in {"Command or script": "python train.py", "Memory": "8G", "Time limit": "2d"}.items():
        page.get_by_label(re.compile(f"^{label}")).fill(text)
    page.locator("dialog .forecast:not([aria-busy])").wait_for()
    page.locator("dialog").screenshot(path=directory / "submit.png")


def shoot_many_hosts(page: Page, lab: Lab, directory: Path) -> None:
    """Adds simulated hosts up to 1,000; some never come, some are drained. They install no code, so they lag."""
    for number in range(992):
        lab.call("POST", "/v1/hosts", {"name": f"s{number}", "groups": ["pool"]})
    token = lab.cluster.directory / "secrets" / "agent.token"
    agents = [environment.ROOT / "benchmarks" / "agents.py", lab.url(lab.cluster.leader()), token, "980"]
    with subprocess.Popen([sys.executable, *agents], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL):
        for number in range(30, 980, 83):
            lab.call("POST", f"/v1/hosts/s{number}/drain", {"reason": "new kernel"})
        lab.submit("dock-ligands", count=1_000_000, group="pool")
        time.sleep(10)
        shoot_all(page, directory)


def ruin(lab: Lab) -> None:
    """Leaves m1 without a majority, after a host that computes was lost."""
    lab.cluster.kill("h1")
    while lab.call("GET", "/v1/hosts/h1")["state"] == "up":
        time.sleep(1)
    for master in ("m2", "m3"):
        lab.cluster.kill(master)


def work(lab: Lab) -> None:
    """Lets half a minute happen that is worth looking at."""
    lab.fill(frames=600, frame_s=2.0)
    lab.submit("encode-preview", after=[{"job": 1, "when": "any"}], tags=["film"])
    lab.submit("unit-tests", "sh", "-c", "sleep 1; [ $(($$ % 5)) != 0 ]", user="ada", count=24, priority=2)
    for name in ("fetch-textures", "bake-lighting"):
        lab.submit(name, count=6, priority=2)
    time.sleep(10)
    lab.submit("simulate-cloth", "sleep", "6", user="bob", count=48, max_running=6, priority=1)
    lab.call("POST", "/v1/hosts/h7/drain", {"reason": "new kernel"})
    time.sleep(6)
    leader = lab.cluster.leader()
    lab.cluster.kill(leader)
    lab.cluster.restart(leader)
    lab.call("POST", "/v1/hosts/h4/pause", {})
    time.sleep(8)


def main() -> None:
    environment.settle()
    from depalma import LocalCluster
    from tests.browser.driver import chromium, sign_in
    from tests.browser.lab import Lab
    from tests.system.calm import START_S, STEADY

    directory = Path(sys.argv[1]) if sys.argv[1:] else None
    with LocalCluster(agents=8, slots=3, settings=STEADY, start_s=START_S) as cluster, chromium() as browser:
        lab = Lab(cluster)
        page = browser.new_page(device_scale_factor=1 if directory else 1.5)
        page.set_default_timeout(90_000)
        if directory:
            sign_in(page, lab.url("m1"), lab.tokens["shared"])
            shoot_all(page, directory / "empty")
        work(lab)
        sign_in(page, lab.url("m1"), lab.tokens["ada"])
        if directory:
            shoot_all(page, directory / "filled")
            shoot_many_hosts(page, lab, directory / "many-hosts")
            ruin(lab)
            shoot_all(page, directory / "broken")
        else:
            shoot_for_manual(page, environment.ROOT / "docs" / "images")


if __name__ == "__main__":
    main()
