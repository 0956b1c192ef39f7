"""The overview, the history and the search of output say what is and what was, in a real Chromium."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, expect

from chaos.waiting import wait_until
from tests.browser.driver import chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.browser.test_page import DESK, axe_findings
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)
LATE_MS = 30_000


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=3, agents=2, slots=2, settings=STEADY, start_s=START_S) as cluster:
        yield Lab(cluster)


@pytest.fixture(scope="module")
def page(lab: Lab) -> Iterator[Page]:
    defects: list[Exception] = []
    with chromium() as browser:
        page = browser.new_page(viewport=DESK)
        page.on("pageerror", lambda error: defects.append(error))
        sign_in(page, lab.url(lab.cluster.leader(60)), lab.tokens["shared"])
        yield page
    assert defects == []


def tile(page: Page, label: str) -> Locator:
    return page.locator(".tiles > *", has_text=label)


def until_running(lab: Lab, job: int, tasks: int) -> None:
    def started() -> int:
        return sum(
            task["started_at"] is not None for task in lab.call("GET", f"/v1/jobs/{job}/progress?all=1")["tasks"]
        )

    wait_until(lambda: started() == tasks, what=f"{tasks} tasks of job {job} run", within_s=60)


def end(lab: Lab, job: int) -> None:
    lab.call("POST", "/v1/jobs/cancel", {"jobs": [job]})
    lab.call("GET", f"/v1/jobs/{job}?until=final&wait=60s")


def test_the_overview_counts_what_waits_and_only_the_slots_that_take_work(page: Page, lab: Lab) -> None:
    lab.call("POST", "/v1/hosts/h2/drain", {})
    job = lab.submit("partly", "sleep", "600", count=3, cpus=2)
    until_running(lab, job, 1)
    visit(page, "/")
    waiting = page.get_by_role("table", name="Waiting jobs")

    expect(tile(page, "Running tasks")).to_contain_text("2 of 2 slots in use")
    expect(tile(page, "Waiting tasks")).to_contain_text(re.compile(r"2\s*of 1 job"))
    expect(waiting).to_contain_text("2 of 3 tasks")
    of_top = lab.call("GET", "/v1/overview")
    assert (of_top["used_slots"], of_top["slots"], of_top["tasks"]["queued"]) == (2, 2, 2)
    assert axe_findings(page) == []

    lab.call("POST", "/v1/hosts/h1/drain", {"deadline_s": 0})
    expect(waiting).to_contain_text("Queued", timeout=LATE_MS)
    expect(waiting.locator("[data-title=Waited]")).to_have_text(re.compile(r"^([3-9]|\d\d)s$"), timeout=LATE_MS)
    end(lab, job)
    for host in ("h1", "h2"):
        lab.call("POST", f"/v1/hosts/{host}/undrain", {})


def test_the_search_follows_live_output_and_a_hit_does_not_hide_the_next_attempt(
    page: Page, lab: Lab, tmp_path: Path
) -> None:
    script = f"""
        [ $DEPALMA_ATTEMPT = 1 ] || exec echo second attempt
        after() {{ until [ -e {tmp_path}/$1 ]; do sleep 0.1; done; }}
        seq 500; printf 'the nee'; after rest; echo 'dle is here'; after more; echo another needle; after end; exit 1
    """
    job = lab.submit("talks", "sh", "-c", script)
    until_running(lab, job, 1)
    visit(page, f"/tasks/{job}.0?find=needle")
    output, hits = page.locator("[data-output]"), page.locator("[data-hit]")
    expect(output).to_contain_text("the nee", timeout=LATE_MS)
    expect(page.get_by_text("0 lines found")).to_be_visible()

    (tmp_path / "rest").touch()
    expect(hits).to_have_text(["the needle is here"], timeout=LATE_MS)
    hits.click()
    expect(output.locator(".found")).to_have_text("the needle is here")
    (tmp_path / "more").touch()
    expect(hits).to_have_text(["the needle is here", "another needle"], timeout=LATE_MS)

    (tmp_path / "end").touch()
    lab.call("GET", f"/v1/jobs/{job}?until=final&wait=60s")
    lab.call("POST", "/v1/jobs/retry", {"jobs": [job]})
    expect(output).to_have_text("second attempt", timeout=LATE_MS)
    expect(hits).to_have_count(0)


def test_the_history_names_the_true_peak_of_a_short_burst(page: Page, lab: Lab) -> None:
    job = lab.submit("burst", "sleep", "600", count=4)
    wait_until(lambda: lab.call("GET", "/v1/history")["peaks"]["running"] == 4, what="the burst", within_s=60)
    end(lab, job)
    visit(page, "/time?span=604800")

    expect(page.locator(".lane", has_text="Running tasks")).to_contain_text("peak 4")
    assert max(filter(None, lab.call("GET", "/v1/history?last_s=604800&bins=900")["running"]), default=0) < 4


def test_a_moment_to_come_does_not_show_the_present(page: Page) -> None:
    visit(page, f"/time?at={int(time.time()) + 3600}")

    expect(page.get_by_text("This moment is still to come")).to_be_visible()
    expect(page.locator(".tiles")).to_have_count(0)


def test_the_death_of_a_follower_and_its_return_leave_marks(page: Page, lab: Lab) -> None:
    follower = min({"m1", "m2", "m3"} - {lab.cluster.leader(60)})
    visit(page, "/time?span=300")

    lab.cluster.kill(follower)
    expect(page.locator(f".band [title='master {follower} went out of reach']")).to_have_count(1, timeout=LATE_MS)
    lab.cluster.restart(follower)
    visit(page, "/")
    expect(page.locator(".events")).to_contain_text(f"master {follower} is within reach again", timeout=LATE_MS)
