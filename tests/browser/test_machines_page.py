"""The page tells the truth about drains, administrators, links and lost answers, and works by keyboard alone."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.browser.driver import COMPLETE, sign_in
from tests.browser.lab import Lab
from tests.browser.test_page import button, row, sticks_out
from tests.browser.test_sign_in_page import FORM, browser, page  # noqa: F401
from tests.browser.test_upkeep_page import confirm, losses, message, opened, running
from tests.system.calm import START_S, STEADY

# ruff: noqa: F811
pytestmark = pytest.mark.timeout(400)


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=3, agents=2, settings={**STEADY, "lease_s": 120.0}, start_s=START_S) as cluster:
        yield Lab(cluster)


def enter(page: Page, lab: Lab, view: str) -> None:
    sign_in(page, lab.url(lab.cluster.leader(60)), lab.tokens["shared"], view)


def add_user(lab: Lab, name: str, role: str = "user") -> str:
    return lab.call("POST", "/v1/users", {"name": name, "role": role})["token"]


def confirm_when_shown(dialog: Locator) -> None:
    expect(dialog.locator(".primary")).to_have_attribute("aria-disabled", "false")
    confirm(dialog)


def tab_to(target: Locator) -> None:
    """Presses Tab until the target has the focus, which must then be visible."""
    target.wait_for()
    for _ in range(80):
        if target.evaluate("(one) => one === document.activeElement"):
            assert target.evaluate("(one) => getComputedStyle(one).outlineStyle") != "none"
            return
        target.page.keyboard.press("Tab")
    pytest.fail(f"Tab does not reach {target}")


def test_the_main_jobs_are_done_by_keyboard_alone(page: Page, lab: Lab) -> None:
    keys, dialog = page.keyboard, page.locator("dialog")

    def press(name: str, within: Locator) -> None:
        target = within.get_by_role("button", name=re.compile(f"^{name}"))
        tab_to(target)
        expect(target).not_to_have_attribute("aria-disabled", "true")
        keys.press("Enter")

    def expect_focus_in_main() -> None:
        expect(dialog).to_have_count(0)
        expect(page.locator("main:focus-within")).to_have_count(1)

    lab.submit("bystander", hold=True)
    enter(page, lab, "/")
    press("Submit a job", page.locator("nav"))
    tab_to(dialog.locator("[name=text]"))
    keys.type("sleep 600")
    tab_to(dialog.get_by_label("Name", exact=True))
    keys.type("typed")
    press("Submit", dialog)
    expect(page.locator("h1")).to_contain_text("typed")
    expect_focus_in_main()

    keys.type("gj")
    expect(page.locator("[data-job]")).to_have_count(2)
    keys.type("/typed")
    expect(page.locator("[data-job]")).to_have_count(1)
    tab_to(page.locator("[data-job] a").first)
    keys.press("Enter")
    expect(page.locator("h1")).to_contain_text("typed")
    press("Cancel", page.locator("main"))
    press("Cancel", dialog)
    expect(page.locator(".heading .state")).to_have_text("Cancelled")
    expect_focus_in_main()

    keys.type("gh")
    tab_to(row(page, "h1").get_by_role("link", name="h1"))
    keys.press("Enter")
    press("Drain", page.locator("main"))
    keys.type("a new disk\n")
    expect(page.locator(".heading .state")).to_have_text("Drained")
    expect_focus_in_main()
    press("Undrain", page.locator("main"))
    press("Undrain", dialog)
    expect(page.locator(".heading .state")).to_have_text("Up")
    expect_focus_in_main()


def test_another_reason_keeps_the_deadline_and_a_dead_agent_finishes_nothing(page: Page, lab: Lab) -> None:
    job = running(lab, "render", on_host="h2")
    deadline_at = lab.call("POST", "/v1/hosts/h2/drain", {"deadline_s": 7200})["deadline_at"]
    enter(page, lab, "/hosts/h2")
    dialog = opened(button(page, "Change drain"))
    dialog.get_by_label("Reason").fill("a new fan")
    expect(dialog).to_contain_text("Its present deadline stays.")
    confirm_when_shown(dialog)
    expect(page.locator("main")).to_contain_text("a new fan")
    assert lab.call("GET", "/v1/hosts/h2")["deadline_at"] == deadline_at

    lab.call("POST", "/v1/hosts/h2/undrain")
    lab.cluster.kill("h2")
    dialog = opened(button(page, "Drain"))

    expect(dialog).to_contain_text(f"1 task of job {job} (render, ann) cannot finish without that agent.")
    expect(dialog.get_by_label("What will happen")).not_to_contain_text("may finish")


def test_the_last_administrator_is_told_what_she_gives_up(page: Page, lab: Lab) -> None:
    sign_in(page, lab.url("m1"), add_user(lab, "ada", "admin"), "/users")
    dialog = opened(button(row(page, "ada"), "Change role"))
    dialog.get_by_label("Role").select_option("viewer")
    expect(losses(dialog)).to_contain_text(re.compile("That is you.*ada is the last administrator"))
    page.once("dialog", lambda question: question.accept())
    button(dialog, "Close").click()

    dialog = opened(button(row(page, "ada"), "Revoke"))
    expect(losses(dialog)).to_contain_text(re.compile("your own access ends.*ada is the last administrator"))
    confirm(dialog)
    expect(page.locator("h1")).to_have_text(FORM)


def test_times_have_units_and_a_message_says_what_has_happened(page: Page, lab: Lab) -> None:
    lab.call("PATCH", "/v1/hosts/h1/owner", {"idle_s": 900})
    enter(page, lab, "/workstation?host=h1")
    dialog = opened(button(page, "Change"))
    expect(dialog.get_by_label("After being idle for")).to_have_value("15m")
    dialog.get_by_label("After being idle for").fill("30")
    expect(dialog.get_by_role("alert")).to_contain_text("Add a unit")
    dialog.get_by_label("After being idle for").fill("0")
    expect(dialog).to_contain_text("changes from 15m to 0s")
    confirm_when_shown(dialog)
    expect(message(page)).to_have_text("h1 follows these rules now.")

    enter(page, lab, "/users")
    dialog = opened(button(page, "Add a user"))
    dialog.get_by_label("Name").fill("cleo")
    dialog.get_by_label("Token valid for").fill("30")
    expect(dialog.get_by_role("alert")).to_contain_text("Token valid for: Add a unit")


@pytest.mark.parametrize("width", [390, 1024, 1280])
def test_a_long_name_leaves_room_for_the_buttons(page: Page, lab: Lab, width: int) -> None:
    add_user(lab, name := str(width).rjust(32, "w"))
    page.set_viewport_size({"width": width, "height": 1400})
    enter(page, lab, "/users")
    expect(button(row(page, name), "Remove")).to_be_in_viewport(ratio=1)
    assert sticks_out(page) == []


@pytest.mark.parametrize("view", ["/jobs", "/queue"], ids=["in the open tab", "loaded anew"])
def test_a_used_link_is_not_taken_for_a_sign_in(page: Page, lab: Lab, view: str) -> None:
    name = f"first-{view[1:]}"
    code = lab.call("POST", "/v1/sign-ins")["code"]
    lab.call("POST", "/v1/sign-ins/redeem", {"code": code})
    sign_in(page, lab.url("m1"), add_user(lab, name), "/jobs")

    page.goto(f"{lab.url('m1')}/ui{view}#code={code}")

    expect(page.get_by_role("alert")).to_contain_text("link is not valid")
    button(page, f"Go on as {name}").click()
    expect(page.locator(".settings b")).to_have_text(name)


def test_a_refusal_after_a_lost_answer_does_not_say_that_nothing_was_done(page: Page, lab: Lab) -> None:
    sign_in(page, lab.url(lab.cluster.leader(60)), add_user(lab, "edna", "admin"), "/users")
    page.route("**/v1/users/edna?shown=*", lambda route: (route.fetch(), route.abort()), times=1)
    dialog = opened(button(row(page, "edna"), "Change role"))
    dialog.get_by_label("Role").select_option("viewer")
    expect(losses(dialog)).to_be_visible()

    confirm_when_shown(dialog)

    expect(dialog.get_by_role("alert")).to_contain_text(re.compile("may or may not have been made.*role viewer"))


def test_a_job_that_was_sent_as_the_majority_went_may_or_may_not_have_been_made(page: Page, lab: Lab) -> None:
    followers = {"m1", "m2", "m3"} - {lab.cluster.leader(60)}
    enter(page, lab, "/")
    page.locator(COMPLETE).wait_for()
    dialog = opened(button(page.locator("nav"), "Submit a job"))
    dialog.locator("[name=text]").fill("true")
    dialog.get_by_label("Name", exact=True).fill("doubtful")

    def lose_the_majority(route) -> None:
        """The write arrives, and its answer is lost with the majority."""
        route.fetch()
        for follower in followers:
            lab.cluster.kill(follower)
        route.abort()

    page.route(re.compile(r"/v1/jobs(\?shown=.*)?$"), lose_the_majority, times=1)
    confirm_when_shown(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("may or may not have been made")

    for follower in followers:
        lab.cluster.restart(follower)
    lab.cluster.leader(60)
    confirm_when_shown(dialog)
    expect(dialog).to_have_count(0)
    assert [job["name"] for job in lab.call("GET", "/v1/jobs")["jobs"]].count("doubtful") == 1
