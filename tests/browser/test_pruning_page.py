"""Pruned tasks in a real Chromium."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from tests.browser.driver import chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.browser.test_page import DESK, act, axe_findings, button
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)
#: Task 0 runs to its end. Task 1 falls behind it with a lower last loss than that, and task 2 leads and goes on.
_TRIAL = """
case $DEPALMA_TASK_INDEX in
0) printf 'step=1 loss=0.5\\nstep=2 loss=0.6\\nstep=3 loss=0.8\\n' >&3;;
1) printf 'step=1 loss=0.7\\nstep=2 loss=0.65\\n' >&3; sleep 300;;
2) printf 'step=1 loss=0.4\\nstep=2 loss=0.3\\n' >&3; sleep 300;;
esac
"""


def test_a_trial_is_pruned_from_its_page_and_ranks_behind_the_finished_one(start_cluster) -> None:
    with (
        start_cluster(masters=1, agents=1, slots=1, settings=STEADY, start_s=START_S) as cluster,
        chromium() as browser,
    ):
        lab, page = Lab(cluster), browser.new_page(viewport=DESK)
        job = lab.submit("search", "sh", "-c", _TRIAL, count=3, prune="loss")
        sign_in(page, lab.url("m1"), lab.tokens["shared"], f"/tasks/{job}.2")
        expect(page.locator(".curve", has_text="loss")).to_be_visible(timeout=60_000)
        assert act(page, button(page, "Prune")) == f"depalmactl prune {job}.2"
        expect(page.locator(".page-head .state")).to_have_text("Pruned")
        visit(page, f"/jobs/{job}?sort=loss")
        expect(page.locator(".page-head .state")).to_have_text("Succeeded")
        expect(page.locator(".sweep tbody .state")).to_have_text(["Succeeded", "Pruned", "Pruned"])
        expect(page.locator(".card:has(.sweep) .legend").first).to_contain_text("2 pruned")
        assert not axe_findings(page)
