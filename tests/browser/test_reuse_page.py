"""The page says which tasks were reused, and why the others have run."""

from playwright.sync_api import expect

from tests.browser.driver import visit
from tests.browser.test_job_actions import browser, lab, page  # noqa: F401
from tests.browser.test_page import axe_findings


def test_a_reused_task_names_its_origin_and_shows_its_output(page, lab):  # noqa: F811
    with lab.cluster.client() as client:
        first, second = (
            client.command(["echo", "hello", "{}"], arguments=names, reuse=True).wait(60).id
            for names in (["ann"], ["bob", "ann"])
        )

    visit(page, f"/jobs/{second}")
    expect(page.locator("main")).to_contain_text(f"1 task is reused from job {first}.")
    expect(page.locator("main")).to_contain_text("1 task is not reused ('bob')")
    expect(page.get_by_role("cell", name=f"reused {first}.0")).to_be_visible()
    assert axe_findings(page) == []

    visit(page, f"/tasks/{second}.1")
    expect(page.locator("main")).to_contain_text("hello ann")
    expect(page.locator("main .notice")).to_have_text(f"This task has reused the result of task {first}.0.")
    assert axe_findings(page) == []
    page.get_by_role("link", name=f"{first}.0").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text(f"Task {first}.0")


def test_run_again_says_what_is_reused(page, lab):  # noqa: F811
    with lab.cluster.client(token=lab.tokens["ada"]) as client:
        job = client.command(["echo", "again", "{}"], arguments=["a", "b"], reuse=True).wait(60).id

    visit(page, f"/jobs/{job}")
    page.get_by_role("button", name="Run again").click()
    forecast = page.get_by_label("What will happen")
    expect(forecast).to_contain_text(f"2 tasks are reused from job {job}.Nothing runs.")
    expect(forecast).not_to_contain_text("echo")

    page.get_by_label("Compute anew").check()
    expect(forecast).to_contain_text(f"2 tasks are computed anew, instead of being reused from job {job}.")
    expect(page.locator("dialog")).to_contain_text(f"--like {job} --no-reuse")
    page.get_by_label("Compute anew").uncheck()

    page.locator("dialog").get_by_label("Command", exact=True).fill("echo other {}")
    expect(forecast).to_contain_text("The first task runs, unless it is reused:echo other a")
