"""Dialogs show what the master will do, report what it has done, and lose nothing that was typed."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, Route, expect

from tests.browser.driver import call, chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.browser.test_page import DESK, PATIENCE_MS, act, axe_findings, button
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=1, agents=1, slots=4, settings=STEADY, start_s=START_S) as cluster:
        lab = Lab(cluster)
        for name, role in {"ann": "user", "bob": "user", "ada": "admin"}.items():
            lab.tokens[name] = lab.call("POST", "/v1/users", {"name": name, "role": role})["token"]
        yield lab


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as running:
        yield running


@pytest.fixture
def page(browser: Browser, lab: Lab) -> Iterator[Page]:
    """Signed in as an administrator."""
    context, defects = browser.new_context(viewport=DESK), []
    context.set_default_timeout(PATIENCE_MS)
    context.on("weberror", lambda failure: defects.append(str(failure.error.stack)))
    page = context.new_page()
    sign_in(page, lab.url("m1"), lab.tokens["ada"])
    yield page
    context.close()
    assert defects == []


def start(lab: Lab, job: int) -> None:
    lab.call("POST", "/v1/jobs/release", {"jobs": [job]})
    lab.call("GET", f"/v1/jobs/{job}?until=started&wait=60s")


def view(lab: Lab, job: int) -> Any:
    return lab.call("GET", f"/v1/jobs/{job}")


def offered(page: Page) -> Any:
    return page.locator("main [data-action]")


def test_a_ticked_job_that_has_left_the_list_is_not_cancelled(page: Page, lab: Lab) -> None:
    stays, leaves = (lab.submit("ticked", "sleep", "600", hold=True, tags=["ticked"]) for _ in range(2))
    visit(page, "/jobs?tag=ticked&state=held")
    page.get_by_label("Select this page").check()
    expect(offered(page)).to_have_text(["Release", "Suspend", "Cancel"])
    start(lab, leaves)
    expect(page.locator(".selection")).to_contain_text("leave out 1")

    assert act(page, button(page, "Cancel")) == f"depalmactl cancel {stays}"

    assert (view(lab, stays)["state"], view(lab, leaves)["state"]) == ("cancelled", "running")


def test_the_rows_of_a_former_filter_cannot_be_ticked(page: Page, lab: Lab) -> None:
    lab.submit("of-bob", hold=True, user="bob")
    visit(page, "/jobs")
    lab.cluster.pause("m1")
    try:
        button(page, "Mine").click()
        expect(page.get_by_label("Select this page")).to_be_disabled()
    finally:
        lab.cluster.resume("m1")
    expect(page.locator("main")).to_contain_text("No job matches")


def test_a_cancellation_names_who_waits_and_is_refused_if_its_job_has_begun_since(page: Page, lab: Lab) -> None:
    job = lab.submit("prepare", "sleep", "600", hold=True)
    waiter = lab.submit("report", user="bob", after=[{"job": job}])
    visit(page, f"/jobs/{job}")
    button(page, "Cancel").click()
    dialog = page.locator("dialog")
    expect(dialog).to_contain_text(f"Job {job} (prepare) of ann will be cancelled, with 1 waiting task.")
    expect(dialog).to_contain_text(f"Job {waiter} (report) of bob depends on job {job}, and will be cancelled too.")
    start(lab, job)

    button(dialog, f"Cancel job {job}").click()

    expect(dialog.get_by_role("alert")).to_contain_text("has changed since it was shown")
    expect(dialog).to_contain_text(f"1 running task of job {job} will be killed.")
    assert not view(lab, job)["is_cancelled"]
    assert axe_findings(page) == []
    button(dialog, f"Cancel job {job}").click()
    expect(page.locator(".messages .good")).to_have_text(f"Job {job} was cancelled.")


def test_a_job_that_has_failed_and_was_cancelled_too_is_retried(page: Page, lab: Lab) -> None:
    job = lab.submit("both", "sh", "-c", '[ "$DEPALMA_TASK_INDEX" = 1 ] && exec sleep 600', count=2)
    visit(page, f"/jobs/{job}")
    lab.call("GET", f"/v1/tasks/{job}.0?until=final&wait=60s")
    lab.call("POST", "/v1/jobs/cancel", {"jobs": [job]})
    ended = lab.call("GET", f"/v1/jobs/{job}?until=final&wait=60s")
    assert (ended["state"], ended["is_cancelled"]) == ("failed", True)
    expect(page.locator(".heading .state")).to_have_text("Failed")

    act(page, button(page, "Retry"))

    expect(page.locator(".messages .good")).to_have_text(f"Job {job} was queued again.")


def test_a_search_offers_what_its_dry_runs_would_do_and_leaves_counting_to_them(page: Page, lab: Lab) -> None:
    spec = {"kind": "command", "argv": ["true"], "hold": True, "tags": ["many"]}
    lab.call("POST", "/v1/graphs", {"jobs": [spec] * 60})
    lab.call("POST", "/v1/jobs/bulk", {"action": "cancel", "search": {"tag": "many"}, "newest": 10**6})
    lab.call("POST", "/v1/graphs", {"jobs": [spec] * 15})
    visit(page, "/jobs?tag=many")
    page.get_by_label("Select this page").check()
    button(page, "Select all 75").click()
    expect(offered(page)).to_have_text(["Release", "Suspend", "Cancel"])
    button(page, "Cancel").click()
    expect(page.locator("dialog")).to_contain_text("15 jobs of the shared token")
    expect(page.locator("dialog .primary")).to_have_text("Cancel selected jobs")
    button(page, "Close").click()

    visit(page, "/jobs?tag=many&state=cancelled")
    page.get_by_label("Select this page").check()
    button(page, "Select all 60").click()
    act(page, button(page, "Retry"))
    expect(page.locator(".messages .good")).to_contain_text("60 of 60 jobs were queued again.")


def test_a_job_that_has_yet_to_find_its_tasks_does_not_count_them(page: Page, lab: Lab) -> None:
    source = lab.submit("split", hold=True, outputs=["shards"])
    after = [{"job": source, "gives_tasks": True}]
    visit(page, f"/jobs/{lab.submit('count', 'wc', '{}', after=after, each_file={'pattern': 'shards/*'})}")
    expect(page.get_by_role("heading", name="A task for each item")).to_be_visible()
    expect(page.locator("main")).not_to_contain_text("1 task")


def test_a_form_of_the_shared_token_does_not_pass_to_another_name(page: Page, lab: Lab) -> None:
    def enter(name: str) -> None:
        page.evaluate("async () => (await import('/ui/static/core/sign-in.js')).signOut()")
        page.locator("input[type=password]").fill(lab.tokens["shared"])
        page.keyboard.press("Enter")
        page.get_by_label("Your name").fill(name)
        page.keyboard.press("Enter")
        expect(page.locator(".settings b")).to_have_text(name)

    enter("carl")
    button(page, "Submit a job").click()
    page.locator("dialog [name=text]").fill("echo of carl")
    enter("dora")
    expect(page.locator("dialog")).to_have_count(0)
    enter("carl")
    expect(page.locator("dialog [name=text]")).to_have_value("echo of carl")


def test_the_files_of_ticked_jobs_are_removed_after_their_owners_are_named(page: Page, lab: Lab) -> None:
    jobs = [lab.submit("done", user=user, tags=["done"]) for user in ("ann", "bob")]
    for job in jobs:
        lab.call("GET", f"/v1/jobs/{job}?until=final&wait=60s")
    visit(page, "/jobs?tag=done")
    page.get_by_label("Select this page").check()
    expect(offered(page)).to_have_text(["Remove files"])
    offered(page).click()
    expect(page.locator("dialog")).to_contain_text(f"Job {jobs[1]} (done) of bob will lose")
    page.locator("dialog .primary").click()
    expect(page.locator(".messages .good")).to_contain_text("The files of 2 jobs were removed")
    assert all(view(lab, job)["removed"] for job in jobs)


def test_run_again_is_offered_to_the_user_of_a_job_and_not_to_an_administrator(page: Page, lab: Lab) -> None:
    spec = {"kind": "command", "argv": ["true"], "hold": True}
    job = call(lab.url("m1"), lab.tokens["ann"], "POST", "/v1/jobs", spec)["id"]
    visit(page, f"/jobs/{job}")
    expect(offered(page)).to_have_text(["Edit", "Release", "Suspend", "Cancel", "Readers", "Keep"])

    page.goto("about:blank")
    sign_in(page, lab.url("m1"), lab.tokens["ann"], f"/jobs/{job}")
    expect(button(page, "Run again")).to_be_visible()
    button(page, "Edit").click()
    expect(page.get_by_label("Priority")).to_have_accessible_description("Up to 0.")
    page.get_by_label("Priority").fill("5")
    page.locator("dialog .primary").click()
    expect(page.locator("dialog").get_by_role("alert")).to_contain_text("Priority: 5 given")


def test_a_refusal_uses_the_label_of_the_form(page: Page, lab: Lab) -> None:
    visit(page, f"/jobs/{lab.submit('labels', hold=True)}")
    button(page, "Edit").click()
    page.get_by_label("Time limit").fill("99999999999d")
    page.locator("dialog .primary").click()
    expect(page.locator("dialog").get_by_role("alert")).to_contain_text(re.compile("^Time limit: .* is longer than"))


def test_a_second_press_after_a_lost_answer_makes_no_second_job(page: Page, lab: Lab) -> None:
    def lose_answer(route: Route) -> None:
        route.fetch()
        route.fulfill(status=502, body="")

    def names() -> list[str]:
        return [job["name"] for job in lab.call("GET", "/v1/search/jobs?q=pressed")["jobs"]]

    page.route("**/v1/jobs?shown=*", lose_answer, times=1)
    button(page, "Submit a job").click()
    page.locator("dialog [name=text]").fill("true")
    page.locator("dialog [name=name]").fill("pressed")
    page.locator("dialog .primary").click()
    expect(page.locator("dialog").get_by_role("alert")).to_be_visible()
    page.locator("dialog .primary").click()
    expect(page.locator("dialog")).to_have_count(0)
    assert names() == ["pressed"]

    act(page, button(page, "Submit a job"), text="true", name="pressed")
    assert names() == ["pressed"] * 2, "a new form is a new job"


def test_escape_asks_before_it_loses_a_script_or_a_token(page: Page, lab: Lab) -> None:
    questions, held = [], []
    page.on("dialog", lambda question: (questions.append(question.message), question.dismiss()))
    button(page, "Submit a job").click()
    page.keyboard.press("Escape")
    expect(page.locator("dialog")).to_have_count(0)
    button(page, "Submit a job").click()
    script = page.locator("dialog [name=text]")
    script.fill("echo one\necho two")
    for _ in range(3):
        page.keyboard.press("Escape")
        expect(script).to_be_visible()
    button(page, "Close").click()
    assert questions == ["Discard what you have typed?"] * 4
    expect(script).to_have_value("echo one\necho two")
    script.fill("")
    button(page, "Close").click()

    visit(page, "/users")
    page.route("**/v1/users?shown=*", lambda route: held.append(route), times=1)
    button(page, "Add a user").click()
    page.locator("dialog [name=name]").fill("cyd")
    with page.expect_request("**/v1/users?shown=*"):
        page.locator("dialog .primary").click()
    page.keyboard.press("Escape")
    assert "not answered yet" in questions[-1]
    held[0].continue_()
    expect(page.locator(".secret code")).to_be_visible()
    page.keyboard.press("Escape")
    assert "not shown again" in questions[-1]
    expect(page.locator(".secret code")).to_be_visible()


def test_what_was_typed_outlasts_the_end_of_a_sign_in_for_the_same_user_only(page: Page, lab: Lab) -> None:
    def enter(token: str) -> None:
        page.locator("input[type=password]").fill(token)
        page.keyboard.press("Enter")
        expect(page.locator(".settings b")).to_be_attached()

    def new_token(name: str) -> str:
        return lab.call("POST", f"/v1/users/{name}/tokens", {})["token"]

    def revoke(name: str) -> None:
        lab.call("DELETE", f"/v1/users/{name}/tokens")
        expect(page.locator(".shell")).to_have_count(0)

    page.goto("about:blank")
    sign_in(page, lab.url("m1"), lab.call("POST", "/v1/users", {"name": "dee"})["token"])
    button(page, "Submit a job").click()
    page.locator("dialog [name=text]").fill("echo of dee")
    revoke("dee")

    enter(lab.call("POST", "/v1/users", {"name": "eve"})["token"])
    expect(page.locator(".settings b")).to_have_text("eve")
    expect(page.locator("dialog")).to_have_count(0)
    revoke("eve")

    enter(new_token("dee"))
    expect(page.locator("dialog [name=text]")).to_have_value("echo of dee")
