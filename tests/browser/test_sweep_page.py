"""The table and the charts of a sweep: filters, pages, switches, and a change of the leader."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.browser.driver import COMPLETE, sign_in, visit
from tests.browser.lab import Lab
from tests.browser.test_job_actions import browser  # noqa: F401
from tests.browser.test_page import DESK, PATIENCE_MS, PHONE, axe_findings, button, check_commands, sticks_out
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=3, agents=1, slots=4, settings=STEADY, start_s=START_S) as cluster:
        yield Lab(cluster)


@pytest.fixture
def page(browser: Browser, lab: Lab) -> Iterator[Page]:  # noqa: F811
    """Served by the leader."""
    context, defects = browser.new_context(viewport=DESK), []
    context.set_default_timeout(PATIENCE_MS)
    context.on("weberror", lambda failure: defects.append(str(failure.error.stack)))
    page = context.new_page()
    sign_in(page, lab.url(lab.cluster.leader(60)), lab.tokens["shared"])
    yield page
    context.close()
    assert defects == []


@pytest.fixture(scope="module")
def sweep(lab: Lab) -> int:
    """Sixty tasks whose loss rises with their index. The last two fail."""
    line = """for s in 1 2; do echo "step=$s loss=$(($1 + s)) \\"val loss\\"=$s" >&3; done; test $1 -lt 58"""
    with lab.cluster.client() as client:
        job = client.command(["sh", "-c", line, "sh", "{}"], arguments=list(map(str, range(60)))).id
    lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")
    return job


def test_a_sweep_has_fifty_rows_a_page_and_is_filtered_by_state(page: Page, sweep: int) -> None:
    visit(page, f"/jobs/{sweep}?sort=loss")
    tasks = page.locator(".sweep [data-title=Task]")
    expect(tasks).to_have_count(50)
    note = f"highest (task {sweep}.57). Pruned, failed and cancelled tasks count for that only if no other"
    expect(page.locator(".curve").first).to_contain_text(note)
    button(page, "Next").click()
    expect(tasks).to_have_count(10)

    button(page, "Failed").click()

    expect(tasks).to_have_text([f"{sweep}.58", f"{sweep}.59"])
    expect(page.locator(".curve").first.locator("g")).to_have_count(2)
    assert f"depalmactl show {sweep} --sort loss --tasks failed" in check_commands(page)
    assert axe_findings(page) == []
    page.set_viewport_size(PHONE)
    assert sticks_out(page) == []
    button(page, "Running").click()
    expect(page.locator(".sweep")).to_have_text("No such tasks.")


def test_a_chart_whose_name_has_a_space_is_switched_alone(page: Page, sweep: int) -> None:
    visit(page, f"/tasks/{sweep}.1")
    for switch in ("Log scale for", "Enlarge"):
        page.get_by_label(f"{switch} val loss").click()
        expect(page.get_by_label(f"{switch} val loss")).to_have_attribute("aria-pressed", "true")
        expect(page.get_by_label(f"{switch} loss")).to_have_attribute("aria-pressed", "false")


def test_a_live_sweep_goes_on_when_the_leader_is_killed(page: Page, lab: Lab, tmp_path) -> None:
    line = """for s in 1 2 3; do
      echo "step=$s loss=$(($1 * s))" >&3; until test -e "$0/$s"; do sleep 0.1; done
    done"""
    with lab.cluster.client() as client:
        job = client.command(["sh", "-c", line, str(tmp_path), "{}"], arguments=["2", "1"]).id
    visit(page, f"/jobs/{job}?sort=loss")
    losses, lines = page.locator(".sweep td[data-title=loss]"), page.locator(".curve g path:first-child")
    expect(losses).to_have_text(["1", "2"])
    page.locator(COMPLETE).wait_for()

    lab.cluster.kill(lab.cluster.leader(60))
    (tmp_path / "1").touch()

    expect(losses).to_have_text(["2", "4"])
    expect(page.locator(".sweep tbody .state")).to_have_text(["Running", "Running"])
    expect(lines.first).to_have_attribute("d", re.compile("^M[^LM]+L[^LM]+$"))
    for step in "23":
        (tmp_path / step).touch()
    expect(page.locator(".sweep tbody .state")).to_have_text(["Succeeded", "Succeeded"])
    expect(losses).to_have_text(["3", "6"])
    for line in (lines.first, lines.last):
        expect(line).to_have_attribute("d", re.compile("^M[^LM]+(L[^LM]+){2}$"))
    assert page.get_by_role("alert").all_text_contents() == []
    assert page.locator(".card:has(.sweep) .note").all_text_contents() == []
