"""How a sign-in begins and ends, and what the audit log says of those who signed in."""

from __future__ import annotations

import json
import shlex
import urllib.error
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from playwright.sync_api import Browser, Page, expect

from chaos.waiting import wait_until
from depalma import LocalCluster
from depalma.ctl.main import cli
from tests.browser.driver import COMPLETE, call, chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.support.shifted_clock import shifted_clock
from tests.system.calm import CALM, START_S, STEADY

pytestmark = pytest.mark.timeout(400)
expect.set_options(timeout=60_000)
FORM = "Sign in to Depalma"


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=3, agents=0, settings=STEADY, start_s=START_S) as cluster:
        lab = Lab(cluster)
        for name, role in {"ann": "user", "bob": "user", "ada": "admin"}.items():
            lab.tokens[name] = lab.call("POST", "/v1/users", {"name": name, "role": role})["token"]
        yield lab


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as running:
        yield running


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    defects: list[str] = []
    with browser.new_context() as context:
        context.set_default_timeout(60_000)
        context.on("weberror", lambda failure: defects.append(str(failure.error.stack)))
        yield context.new_page()
    assert defects == []


def token_of(page: Page) -> str:
    return page.evaluate("sessionStorage['depalma.token']")


def statuses(lab: Lab, token: str) -> set[int]:
    """Returns what the masters answer to a read that each serves from its own state."""
    found = set()
    for master in lab.cluster.masters:
        try:
            call(master, token, "GET", "/v1/jobs?consistency=stale")
            found.add(200)
        except urllib.error.HTTPError as error:
            found.add(error.code)
            error.close()
    return found


def wait_refused(lab: Lab, token: str) -> None:
    wait_until(lambda: statuses(lab, token), {401}.__eq__, within_s=60, what="a refusal by every master")


def sign_out(page: Page) -> None:
    page.get_by_role("button", name="Sign out").click()
    expect(page.locator("h1")).to_have_text(FORM)


def ctl(lab: Lab, *words: str) -> str:
    access = ["--masters", ",".join(lab.cluster.masters), "--token-file", lab.cluster.token_file, "--timeout", "60"]
    done = CliRunner().invoke(cli, [*access, *words])
    assert done.exit_code == 0, done.output
    return done.stdout


def latest_changes(lab: Lab, count: int) -> list[tuple[str, str]]:
    entries = lab.call("GET", f"/v1/audit?order=newest&limit={count}")["entries"]
    return [(entry["person"], entry["action"]) for entry in entries]


@pytest.mark.parametrize("anew", [False, True], ids=["same sign-in", "later sign-in"])
def test_back_in_another_tab_does_not_undo_signing_out(page: Page, lab: Lab, anew: bool) -> None:
    sign_in(page, lab.url("m1"), lab.tokens["ada"])
    token, second = token_of(page), page.context.new_page()
    second.goto(lab.url("m1") + "/ui/users")
    expect(second.locator("h1")).to_have_text("Users")
    second.goto("about:blank")
    if anew:
        sign_in(page, lab.url("m1"), lab.tokens["ada"], "/jobs")
    sign_out(page)

    second.go_back()

    expect(second.get_by_role("alert")).to_contain_text("his sign-in has ended")
    expect(page.locator("h1")).to_have_text(FORM)
    wait_refused(lab, token)


def test_a_pasted_token_outlasts_signing_out_and_so_do_other_browsers(page: Page, browser: Browser, lab: Lab) -> None:
    with browser.new_context() as elsewhere:
        sign_in(other := elsewhere.new_page(), lab.url("m1"), lab.tokens["ann"])
        page.goto(lab.url("m1") + "/ui/jobs")
        page.get_by_label("paste your token").fill(lab.tokens["ann"])
        page.keyboard.press("Enter")
        expect(page.locator("h1")).to_have_text("Jobs")
        token = token_of(page)

        sign_out(page)

        wait_refused(lab, token)
        assert statuses(lab, lab.tokens["ann"]) == statuses(lab, token_of(other)) == {200}
        assert latest_changes(lab, 2) == [("ann", "user.sign_out"), ("ann", "user.sign_in")]


def test_a_paused_page_does_not_show_the_former_users_view(page: Page, lab: Lab) -> None:
    job = lab.submit("private", "echo", "words-of-ann", hold=True)
    sign_in(page, lab.url("m1"), lab.tokens["ann"], f"/jobs/{job}")
    expect(page.locator("main")).to_contain_text("words-of-ann")
    page.get_by_role("button", name="Pause updates").click()

    sign_in(page, lab.url("m1"), lab.tokens["bob"], f"/jobs/{job}")  # a link that is pasted into the open tab

    expect(page.locator(".settings b")).to_have_text("bob")
    expect(page.locator("h1")).to_contain_text("private")
    assert "words-of-ann" not in page.content()


def test_a_user_finds_their_tokens_in_the_menu_and_the_page_ends_with_them(page: Page, lab: Lab) -> None:
    sign_in(page, lab.url("m2"), lab.call("POST", "/v1/users", {"name": "cleo"})["token"])
    page.get_by_text("More", exact=True).click()
    page.get_by_role("link", name="My tokens").click()
    expect(page.locator("tbody tr")).to_contain_text(["cleo"])

    lab.call("DELETE", "/v1/users/cleo/tokens")

    expect(page.locator("h1")).to_have_text(FORM)


def test_with_the_shared_token_the_audit_log_has_the_login_or_the_typed_name(page: Page, lab: Lab) -> None:
    def submit() -> None:
        page.get_by_role("button", name="Submit a job").first.click()
        page.locator("dialog textarea").fill("true")
        page.locator("dialog .primary:not([aria-disabled=true])").click()
        expect(page.locator("dialog")).to_have_count(0)

    ctl(lab, "submit", "--hold", "true")
    [(login, _)] = latest_changes(lab, 1)
    page.goto(ctl(lab, "ui", "--print").strip())
    submit()
    assert login
    assert latest_changes(lab, 2) == [(login, "job.submit"), (login, "user.sign_in")]

    sign_out(page)
    page.get_by_label("paste your token").fill(lab.tokens["shared"])
    page.keyboard.press("Enter")
    expect(page.get_by_label("Your name")).to_be_focused()
    page.keyboard.type("Zoë\n")
    submit()
    expect(page.locator(".settings")).to_contain_text("Zoë")
    assert latest_changes(lab, 3) == [("Zoë", "job.submit"), ("Zoë", "user.sign_in"), (login, "user.sign_out")]


def test_the_audit_log_begins_with_the_newest_and_finds_any_part_of_an_action(page: Page, lab: Lab) -> None:
    jobs = [lab.submit("many", hold=True) for _ in range(103)]
    for job in jobs[:2]:
        lab.call("POST", "/v1/jobs/cancel", {"jobs": [job]})
    sign_in(page, lab.url("m3"), lab.tokens["ada"], "/audit?action=submit")
    targets = page.locator("td[data-title=Target]")
    expect(targets).to_have_text([str(job) for job in jobs[:2:-1]])
    page.get_by_role("button", name="Next").click()
    expect(targets.first).to_have_text(str(jobs[2]))

    page.get_by_label("Action").fill("cancel")

    expect(targets).to_have_text([str(jobs[1]), str(jobs[0])])
    printed = ctl(lab, *shlex.split(page.locator(".command code").first.text_content() or "")[1:], "-o", "json")
    assert [entry["target"] for entry in json.loads(printed)] == [str(jobs[0]), str(jobs[1])]


def test_signing_out_needs_no_majority_and_holds_after_a_fail_over_and_a_restart(page: Page, lab: Lab) -> None:
    leader = lab.cluster.leader(60)
    follower, third = sorted({"m1", "m2", "m3"} - {leader})
    code = lab.call("POST", "/v1/sign-ins")["code"]
    lasting = call(lab.url(leader), "", "POST", "/v1/sign-ins/redeem", {"code": code})["token"]
    sign_in(page, lab.url(follower), lab.tokens["ann"])
    page.locator(COMPLETE).wait_for()
    token = token_of(page)
    copy = page.context.new_page()  # with a socket of its own, at another master
    copy.add_init_script(f"sessionStorage['depalma.token'] ??= '{token}'")
    copy.goto(lab.url(third) + "/ui/jobs")
    expect(copy.locator("h1")).to_have_text("Jobs")

    away = page.context.new_page()
    away.goto(lab.url(follower) + "/ui/jobs")
    expect(away.locator("h1")).to_have_text("Jobs")
    away.goto("about:blank")

    lab.cluster.kill(leader)
    lab.cluster.kill(third)
    sign_out(page)
    expect(page.get_by_role("alert")).to_contain_text("the masters have not confirmed")
    away.go_back()
    expect(away.locator("h1")).to_have_text(FORM)
    assert token_of(page) == token_of(away) == ""
    page.reload()  # It gives up the request, so only the next sign-in can end this one.
    lab.cluster.restart(third)
    lab.cluster.leader(60)
    sign_in(page, lab.url(follower), lab.tokens["bob"], "/jobs")

    expect(copy.locator("h1")).to_have_text(FORM)
    lab.cluster.restart(leader)
    wait_refused(lab, token)
    for master in (follower, third, leader):
        lab.cluster.kill(master)
    for master in (follower, third, leader):
        lab.cluster.restart(master, wait_s=0)
    lab.cluster.wait_ready(START_S)
    wait_refused(lab, token)
    assert statuses(lab, lasting) == {200}


def test_a_sign_in_ends_after_twelve_hours(page: Page, tmp_path: Path) -> None:
    def start() -> LocalCluster:
        return LocalCluster(masters=1, agents=0, directory=tmp_path / "cluster", settings=CALM, start_s=START_S)

    with start() as cluster:
        sign_in(page, cluster.masters[0], Path(cluster.token_file).read_text().strip())
        page.locator(COMPLETE).wait_for()
    expect(page.locator("html")).to_have_attribute("data-live", "false")
    with shifted_clock(tmp_path, 11 * 3600), start():
        expect(page.locator("html")).to_have_attribute("data-live", "true")
        visit(page, "/jobs")

    with shifted_clock(tmp_path, 12 * 3600), start() as cluster:
        expect(page.get_by_role("alert")).to_contain_text("sign-in expired at")
        sign_in(page, cluster.masters[0], Path(cluster.token_file).read_text().strip(), "/jobs")
        expect(page.locator("h1")).to_have_text("Jobs")
