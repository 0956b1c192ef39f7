"""The form submits a job in a container image, and the job's page shows what the image was pinned to."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.browser.driver import chromium, sign_in
from tests.support.images import Layout, member, missing_programs, running_registry
from tests.system.calm import CALM, START_S

PATIENCE_MS = 60_000


@pytest.mark.skipif(bool(missing_programs()), reason=f"not installed: {missing_programs()}")
def test_the_form_takes_an_image(start_cluster, tmp_path):
    layout = Layout(tmp_path / "layout")
    layout.add_bare("bare")
    with (
        running_registry(tmp_path / "registry") as registry,
        start_cluster(masters=1, agents=1, settings=CALM, start_s=START_S) as cluster,
        chromium() as browser,
    ):
        image, page = registry.push(layout, "bare"), browser.new_page()
        sign_in(page, cluster.masters[0], Path(cluster.token_file).read_text().strip())
        page.get_by_role("button", name="Submit a job").first.click()
        page.locator("dialog [name=text]").fill("true")
        page.locator("dialog summary").first.click()
        page.locator("dialog [name=image]").fill(f"{image}x")
        page.keyboard.press("Control+Enter")
        expect(page.get_by_role("alert")).to_contain_text("the registry has no image", timeout=PATIENCE_MS)
        page.locator("dialog [name=image]").fill(image)
        page.locator("dialog [name=entrypoint]").fill("''")
        page.keyboard.press("Control+Enter")
        expect(page.locator("main")).to_contain_text(registry.inspect(image)["Digest"], timeout=PATIENCE_MS)
        expect(page.locator("main")).to_contain_text(re.compile(r"Entry point\s*none"))

        page.get_by_role("button", name="Run again").click(timeout=PATIENCE_MS)
        for edited, typed in {"true 2": "'true 2'", "SEED=2 true": "'SEED=2 true'"}.items():
            page.get_by_label("Command", exact=True).fill(edited)
            expect(page.locator("dialog .command")).to_contain_text(f"-- {typed}")


@pytest.mark.long
@pytest.mark.skipif(bool(missing_programs()), reason=f"not installed: {missing_programs()}")
def test_a_job_runs_again_in_its_image_although_the_tag_has_moved(start_cluster, tmp_path):
    layout = Layout(tmp_path / "layout")
    for version in ("old", "new"):
        layout.add_busybox(version, member("version", version.encode()))
    with (
        running_registry(tmp_path / "registry") as registry,
        start_cluster(masters=1, agents=1, settings=CALM, start_s=START_S) as cluster,
        cluster.client() as client,
        chromium() as browser,
    ):
        client.command(["cat", "/version"], image=registry.push(layout, "old", name="tool"))
        registry.push(layout, "new", name="tool")
        page = browser.new_page()
        sign_in(page, cluster.masters[0], Path(cluster.token_file).read_text().strip(), "/jobs/1")

        page.get_by_role("button", name="Run again").click(timeout=PATIENCE_MS)
        page.get_by_label("Command", exact=True).fill("cat /version /version")
        expect(page.get_by_label("The line that will run")).to_have_text("cat /version /version", timeout=PATIENCE_MS)
        page.keyboard.press("Control+Enter")

        expect(page.locator("[data-output]")).to_have_text("oldold", timeout=PATIENCE_MS)
