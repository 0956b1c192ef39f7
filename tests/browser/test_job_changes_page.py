"""Changing jobs and schedules in the page: it says what is lost, and acts on what it has shown."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.browser.driver import chromium, visit
from tests.browser.lab import Lab
from tests.browser.test_forms import filled, opened, press, submitted
from tests.browser.test_page import DESK, PATIENCE_MS, PHONE, button, row
from tests.system.calm import START_S, STEADY
from tests.system.conftest import wait_until  # noqa: F401

pytestmark = pytest.mark.timeout(300)
NEVER = "0 3 29 2 *"


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=1, agents=1, slots=2, settings=STEADY, start_s=START_S) as cluster:
        yield Lab(cluster)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as running:
        yield running


@pytest.fixture
def page(browser: Browser, lab: Lab) -> Iterator[Page]:
    """Signed in with the shared token, as Dora."""
    context, defects = browser.new_context(viewport=DESK), []
    context.set_default_timeout(PATIENCE_MS)
    context.on("weberror", lambda failure: defects.append(str(failure.error.stack)))
    page = context.new_page()
    page.goto(f"{lab.url('m1')}/ui/#code={lab.call('POST', '/v1/sign-ins', {'login': 'dora'})['code']}")
    page.locator(".shell").wait_for()
    yield page
    context.close()
    assert defects == []


def schedule(lab: Lab, name: str, user: str) -> None:
    job = {"kind": "command", "line": "true", "user": user}
    lab.call("POST", "/v1/schedules", {"name": name, "cron": NEVER, "job": job})


def test_what_if_names_the_tasks_that_a_limit_kills(page: Page, lab: Lab, wait_until) -> None:  # noqa: F811
    job = lab.submit("four", "sleep", "200", count=4, timeout_s=7200)
    for index in (0, 1):
        started_at = wait_until(lambda index=index: lab.call("GET", f"/v1/tasks/{job}.{index}")["started_at"])
    wait_until(lambda: time.time() > started_at + 2)
    visit(page, f"/jobs/{job}/why")
    page.get_by_label("Time limit").fill("1")
    expect(page.get_by_role("alert")).to_contain_text("Time limit: Add a unit")
    page.get_by_label("Time limit").fill("1s")
    expect(page.locator(".card [role=status]")).to_contain_text(re.compile(r"start in about \ds"))

    dialog = opened(page, "Apply to the job")

    expect(dialog).to_contain_text(f"The running tasks {job}.0, {job}.1 will be killed")
    press(dialog)
    assert lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")["state"] == "timed_out"


def test_edit_refuses_a_bare_number_and_shows_what_a_limit_kills(page: Page, lab: Lab) -> None:
    job = lab.submit("long", "sleep", "200", timeout_s=900)
    lab.call("GET", f"/v1/jobs/{job}?until=started&wait=60s")
    visit(page, f"/jobs/{job}")
    dialog = opened(page, "Edit")
    expect(dialog.get_by_label("Time limit")).to_have_value("15m")
    expect(dialog.get_by_role("alert")).to_have_count(0)

    press(filled(dialog, {"Time limit": "2"}))

    expect(dialog.get_by_role("alert")).to_have_text("Time limit: Add a unit: 2s, 2m, 2h or 2d.")
    assert lab.call("GET", f"/v1/jobs/{job}")["asked"]["timeout_s"] == 900
    expect(filled(dialog, {"Time limit": "10ms"})).to_contain_text(f"The running task {job}.0 will be killed")
    press(filled(dialog, {"Time limit": "2h"}))
    expect(page.locator(".messages")).to_have_text(f"Job {job} was changed.")
    assert lab.call("POST", "/v1/jobs/cancel", {"jobs": [job]})["cancelled"] == [job]


def test_a_schedule_runs_the_script_that_was_pasted(page: Page, lab: Lab) -> None:
    visit(page, "/schedules")
    fields = {"Name": "pasted", "When": "* * * * *", "Command or script": "#!/bin/bash\nword=kept\necho $word"}
    press(opened(page, "Add a schedule", fields))

    expect(row(page, "pasted")).to_contain_text("Succeeded", timeout=150_000)

    expect(row(page, "pasted")).to_contain_text("dora")
    page.locator("td", has_text="Succeeded").get_by_role("link").click()
    expect(page.locator("[data-output]")).to_have_text("kept")
    lab.call("DELETE", "/v1/schedules/pasted")


def test_a_script_can_replace_the_command_of_a_copy(page: Page, lab: Lab) -> None:
    visit(page, f"/jobs/{lab.submit('plain', 'echo', '1')}")
    submitted(opened(page, "Run again", {"Command": "#!/usr/bin/env python3\nprint(6 * 7)"}))
    expect(page.locator("[data-output]")).to_have_text("42")


def test_a_schedule_that_was_replaced_is_not_removed(page: Page, lab: Lab) -> None:
    schedule(lab, "replaced", "dora")
    visit(page, "/schedules")
    button(row(page, "replaced"), "Remove").click()
    dialog = page.locator("dialog")
    expect(dialog).to_contain_text("The schedule replaced of dora will be removed")
    lab.call("DELETE", "/v1/schedules/replaced")
    schedule(lab, "replaced", "bob")

    press(dialog)

    expect(dialog.get_by_role("alert")).to_contain_text("nothing was done")
    expect(dialog).to_contain_text("The schedule replaced of bob will be removed")
    assert lab.call("GET", "/v1/schedules/replaced")["spec"]["user"] == "bob"


def test_a_schedule_links_to_no_job_of_a_longer_name(page: Page, lab: Lab) -> None:
    schedule(lab, "night", "ann")
    for name in ("night", "nightly"):
        lab.submit(name)
    visit(page, "/schedules")
    page.get_by_role("link", name="night", exact=True).click()
    expect(page.get_by_role("table", name="Jobs").locator("tbody tr")).to_have_count(1)


def test_the_removal_of_a_source_names_the_kept_job(page: Page, lab: Lab) -> None:
    source = lab.submit("source", "touch", "out", outputs=["out"])
    kept = lab.submit("kept", user="bob", keep=True, after=[{"job": source, "files": "."}])
    lab.call("GET", f"/v1/jobs/{kept}?until=final&wait=80s")
    visit(page, f"/jobs/{source}")
    dialog = opened(page, "Remove files")
    expect(dialog).to_contain_text(f"The kept job {kept} of bob was made from job {source}")
    expect(dialog).not_to_contain_text("--keep")


def test_a_job_of_the_page_belongs_to_the_name_of_the_sign_in(page: Page, lab: Lab) -> None:
    lab.submit("owned")
    job = submitted(opened(page, "Submit a job", {"Command or script": "true", "Name": "owned"}))
    assert lab.call("GET", f"/v1/jobs/{job}")["user"] == "dora"
    visit(page, "/jobs?q=owned")
    button(page, "Mine").click()
    expect(row(page, "owned")).to_have_text([re.compile("dora")])


def test_unticking_one_of_all_found_jobs_leaves_the_others(page: Page, lab: Lab) -> None:
    spec = {"kind": "command", "argv": ["true"], "hold": True, "tags": ["many"]}
    *_, spared = lab.call("POST", "/v1/graphs", {"jobs": [spec] * 130})["ids"]
    page.set_viewport_size(PHONE)
    visit(page, "/jobs?tag=many")
    page.get_by_label("Select this page").check()
    button(page, "Select all 130").click()

    page.get_by_label(f"Select job {spared}", exact=True).uncheck()

    expect(page.locator(".selection")).to_contain_text("129 jobs selected")
    press(opened(page, "Cancel"))
    expect(page.locator(".messages")).to_contain_text("129 of 129 jobs were cancelled.")
    assert lab.call("GET", f"/v1/jobs/{spared}")["state"] == "held"
    page.get_by_label(f"Select job {spared}", exact=True).check()
    message, bar = (page.locator(part).bounding_box() for part in (".messages", ".selection"))
    assert message["y"] + message["height"] < bar["y"]


def test_pruning_a_task_that_has_ended_is_no_success(page: Page, lab: Lab) -> None:
    job = lab.submit("trials", "sleep", "200", count=2)
    visit(page, f"/tasks/{job}.0")
    dialog = opened(page, "Prune")
    lab.call("POST", "/v1/jobs/cancel", {"jobs": [job]})
    press(dialog)
    expect(dialog).to_contain_text(f"Nothing happens to task {job}.0")
    press(dialog)
    expect(page.locator(".messages .bad")).to_contain_text("was not pruned")


def test_what_if_has_the_start_and_the_labels_of_the_job(page: Page, lab: Lab) -> None:
    job = lab.submit("later", labels=["disk=none"], start_at=time.time() + 86400)
    visit(page, f"/jobs/{job}/why")
    expect(page.get_by_label("Start no earlier than")).not_to_have_value("")
    expect(page.get_by_label("Host labels")).to_have_value("disk=none")

    page.get_by_label("Host labels").fill("")
    page.get_by_label("Start no earlier than").fill("")

    expect(page.locator(".card [role=status]")).to_contain_text("1 task would start at once")
    press(opened(page, "Apply to the job"))
    assert lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")["state"] == "succeeded"
