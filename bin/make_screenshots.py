#!/usr/bin/env python3
"""Takes screenshots of the web page on a real local cluster. Needs Chromium and the extra `browser`.

bin/make_screenshots.py           the README's, into docs/images
bin/make_screenshots.py FOLDER    every view, empty and filled, light, dark and on a phone, into that folder
"""

from __future__ import annotations

import re
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import environment

if TYPE_CHECKING:
    from playwright.sync_api import Page

    from tests.browser.lab import Lab

DESK, PHONE = {"width": 1360, "height": 900}, {"width": 390, "height": 800}


def shoot(page: Page, view: str, file: Path, *, dark: bool = False, phone: bool = False, whole: bool = True) -> None:
    from tests.browser.driver import visit

    page.set_viewport_size(PHONE if phone else DESK)
    page.emulate_media(color_scheme="dark" if dark else "light")
    visit(page, view)
    page.wait_for_timeout(500)  # for parts that appear only if they have something to show
    page.screenshot(path=file, full_page=whole)


def shoot_all(page: Page, folder: Path, **options: bool) -> None:
    from tests.browser.lab import VIEWS

    for view in VIEWS:
        name = "-".join(re.findall(r"\w+", view.partition("?")[0])) or "overview"
        shoot(page, view, folder / f"{name}.png", **options)


def work(lab: Lab) -> None:
    """Lets half a minute happen that is worth looking at."""
    lab.fill(frames=600, frame_s=1.2)
    lab.submit("encode-preview", after=[{"job": 1, "when": "any"}], tags=["film"])
    lab.submit("unit-tests", "sh", "-c", "sleep 1; [ $(($$ % 5)) != 0 ]", user="ada", count=24, priority=2)
    for name in ("fetch-textures", "bake-lighting"):
        lab.submit(name, count=6, priority=2)
    time.sleep(10)
    lab.submit("sweep-learning-rate", "sleep", "6", user="bob", count=48, max_running=6, priority=1)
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

    folder = Path(sys.argv[1]) if sys.argv[1:] else None
    with LocalCluster(agents=8, slots=3, settings=STEADY, start_s=START_S) as cluster, chromium() as browser:
        lab = Lab(cluster)
        page = browser.new_page(device_scale_factor=1 if folder else 1.5)
        if folder:
            sign_in(page, lab.url("m1"), lab.tokens["shared"])
            shoot_all(page, folder / "empty")
        work(lab)
        sign_in(page, lab.url("m1"), lab.tokens["ada"])
        if folder:
            shoot_all(page, folder / "light")
            shoot_all(page, folder / "dark", dark=True)
            shoot_all(page, folder / "phone", phone=True)
        else:
            images = environment.ROOT / "docs" / "images"
            shoot(page, "/", images / "overview.png", whole=False)
            shoot(page, "/jobs/1", images / "job.png", dark=True, whole=False)


if __name__ == "__main__":
    main()
