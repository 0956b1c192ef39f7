"""The versions of a checkpoint are listed, previewed and downloaded, whatever has become of their task."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest
from playwright.sync_api import Locator, Page, expect

from chaos.waiting import wait_until
from tests.browser.driver import chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.browser.test_page import DESK, axe_findings
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)
expect.set_options(timeout=60_000)
TWO_VERSIONS = "for n in 1 2; do echo weights $n >ckpt/w; echo row $n >>rows; depalmactl checkpoint; done"


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=1, agents=1, slots=2, settings=STEADY, start_s=START_S) as cluster:
        yield Lab(cluster)


@pytest.fixture(scope="module")
def page(lab: Lab) -> Iterator[Page]:
    defects: list[Exception] = []
    with chromium() as browser:
        page = browser.new_page(viewport=DESK)
        page.set_default_timeout(60_000)
        page.on("pageerror", lambda error: defects.append(error))
        sign_in(page, lab.url("m1"), lab.tokens["shared"])
        yield page
    assert defects == []


def saving(lab: Lab, line: str, **fields: object) -> int:
    return lab.submit("train", "sh", "-c", line, checkpoint="ckpt", env={"PATH": os.defpath}, **fields)


def card(page: Page) -> Locator:
    return page.locator(".card", has=page.get_by_role("heading", name="Checkpoint", exact=True))


@pytest.mark.parametrize("state", ["running", "pruned", "failed", "succeeded"])
def test_each_version_is_previewed_and_downloaded(page: Page, lab: Lab, state: str) -> None:
    end = {"failed": "exit 1", "succeeded": "echo weights 3 >ckpt/w"}.get(state, "exec sleep 600")
    job = saving(lab, f"{TWO_VERSIONS}; {end}", outputs=["rows"])
    numbers = [3, 2] if state == "succeeded" else [2, 1]
    visit(page, f"/tasks/{job}.0")
    versions = card(page).get_by_role("group", name="Version").get_by_role("button")
    expect(versions).to_have_text([f"Version {number}" for number in numbers])
    if state == "pruned":
        lab.call("POST", "/v1/tasks/prune", {"tasks": [f"{job}.0"]})
    expect(page.locator(".page-head .state")).to_have_text(state.capitalize())

    for place, number in enumerate(numbers):
        versions.nth(place).click()
        files = card(page).get_by_role("list", name=f"Files of version {number} of task {job}.0")
        expect(files.locator("bdi")).to_have_text([".depalma-outputs/rows", "w"])
        files.get_by_role("button", name="w", exact=True).click()
        expect(card(page).locator(".preview")).to_have_text(f"weights {number}")
        with page.expect_download() as download:
            files.get_by_role("button", name="Download w").click()
        assert download.value.path().read_text() == f"weights {number}\n"
        expect(card(page)).to_contain_text(f"depalmactl result {job}.0 --checkpoint-version {number}")
    assert axe_findings(page) == []


def test_a_version_that_is_no_longer_kept_is_not_replaced_by_another(page: Page, lab: Lab) -> None:
    job = saving(lab, f"{TWO_VERSIONS}; echo weights 3 >ckpt/w")
    lab.call("GET", f"/v1/jobs/{job}?until=final&wait=60s")
    visit(page, f"/jobs/{job}")
    expect(card(page).locator(".preview")).to_have_text("weights 3")
    visit(page, f"/jobs/{job}?version=1")
    expect(card(page)).to_contain_text("Version 1 is not kept.")
    expect(card(page).locator(".preview")).to_have_count(0)


def test_the_files_of_a_large_version_come_in_pages(page: Page, lab: Lab) -> None:
    job = saving(lab, "cd ckpt; for n in $(seq -w 1002); do echo is $n >$n; done")
    wait_until(lambda: lab.call("GET", f"/v1/jobs/{job}")["state"] == "succeeded", what="its end", within_s=120)
    visit(page, f"/tasks/{job}.0")
    expect(card(page).locator("bdi")).to_have_count(1000)
    card(page).get_by_role("button", name="Next").click()
    expect(card(page).locator("bdi")).to_have_text(["1001", "1002"])
    expect(card(page).locator(".preview")).to_have_text("is 1001")
