"""The forms that submit, copy and change jobs do what they show."""

from __future__ import annotations

import base64
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, expect

from depalma import items
from tests.browser.driver import chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.system.calm import CALM, START_S

pytestmark = pytest.mark.timeout(400)
PATIENCE_MS = 60_000
expect.set_options(timeout=PATIENCE_MS)


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=1, agents=1, slots=4, settings=CALM, start_s=START_S) as cluster:
        yield Lab(cluster)


@pytest.fixture(scope="module")
def shared_page(lab: Lab) -> Iterator[Page]:
    with chromium() as browser:
        page = browser.new_page()
        page.set_default_timeout(PATIENCE_MS)
        page.on("dialog", lambda question: question.accept())
        sign_in(page, lab.url("m1"), lab.tokens["shared"])
        yield page


@pytest.fixture
def page(shared_page: Page) -> Page:
    shared_page.keyboard.press("Escape")
    return shared_page


def opened(page: Page, button: str, fields: dict[str, str] | None = None) -> Locator:
    page.get_by_role("button", name=button, exact=True).first.click()
    return filled(page.locator("dialog"), fields or {})


def filled(dialog: Locator, fields: dict[str, str]) -> Locator:
    for label, text in fields.items():
        dialog.get_by_label(label, exact=True).fill(text)
    expect(dialog.locator("[aria-busy]")).to_have_count(0)
    return dialog


def press(dialog: Locator) -> None:
    dialog.locator("form .primary").last.click()


def submitted(dialog: Locator) -> int:
    """Confirms a form that submits, and returns the job that the page then shows."""
    press(dialog)
    expect(dialog).to_have_count(0)
    return int(dialog.page.url.rpartition("/")[2])


def sweep(lab: Lab, *argv: str) -> int:
    rows = {"inline": base64.b64encode(items.pack([b"_1='a b' _2=d", b"_1=c _2=e"])).decode()}
    return lab.submit("grid", *argv, count=2, arguments=rows, columns={"count": 2, "in_rows": True})


def test_the_copy_of_a_task_runs_the_typed_values_and_no_former_ones(page: Page, lab: Lab) -> None:
    visit(page, f"/tasks/{sweep(lab, 'echo', '{1}', '{2}')}.1")
    dialog = opened(page, "Run again")
    expect(dialog.get_by_label("The line that will run")).to_have_text("echo c e")
    submitted(dialog)
    expect(page.locator("[data-output]")).to_have_text("c e")

    dialog = opened(page, "Run again", {"Command": """echo 5 '{"x": {}}'"""})
    expect(dialog.get_by_label("The line that will run")).to_have_text("""echo 5 '{"x": {}}'""")
    submitted(dialog)

    expect(page.locator("[data-output]")).to_have_text('5 {"x": {}}')


def test_a_sweep_whose_braces_were_replaced_is_refused_in_the_words_of_the_form(page: Page, lab: Lab) -> None:
    job = sweep(lab, "echo", "{}")
    visit(page, f"/jobs/{job}")
    dialog = opened(page, "Run again", {"Command": "echo 5"})
    expect(dialog.get_by_role("alert")).to_contain_text("Command: it takes no values")
    filled(dialog, {"Command": "echo 5 {2}"})
    expect(dialog).to_contain_text("2 tasks")
    expect(dialog.get_by_label("The line that will run")).to_have_text("echo 5 d")

    assert submitted(dialog) == job + 1

    visit(page, f"/tasks/{job + 1}.1")
    expect(page.locator("[data-output]")).to_have_text("5 e")


def test_a_command_of_two_lines_comes_back_as_it_was_typed(page: Page) -> None:
    submitted(opened(page, "Submit a job", {"Command or script": "word=one\necho $word"}))
    expect(page.locator("[data-output]")).to_have_text("one")
    dialog = opened(page, "Run again")
    expect(dialog.get_by_label("Command", exact=True)).to_have_value("word=one\necho $word")

    submitted(filled(dialog, {"Command": "word=two\necho $word"}))

    expect(page.locator("[data-output]")).to_have_text("two")


def test_a_pasted_script_is_shown_and_edited(page: Page) -> None:
    script = f"#!{sys.executable}\nprint('größe', 1)\n"
    submitted(opened(page, "Submit a job", {"Command or script": script}))
    for number in (2, 3):  # The copy of a copy can be edited too.
        dialog = opened(page, "Run again")
        expect(dialog.get_by_label("Script", exact=True)).to_have_value(script)
        assert "pasted-script" not in dialog.inner_text()
        filled(dialog, {"Script": "#!/bin/sh\n#SBATCH -c 2\ntrue"})
        expect(dialog.get_by_role("alert")).to_contain_text("Script: its #SBATCH and #DEPALMA lines")
        script = script.replace(f"{number - 1})", f"{number})")

        submitted(filled(dialog, {"Script": script}))

        expect(page.locator("[data-output]")).to_have_text(f"größe {number}")


def test_a_running_task_shows_the_limit_that_it_has_and_the_advice_builds_on_that(
    page: Page, lab: Lab, tmp_path: Path
) -> None:
    go = tmp_path / "go"
    grow = f"import os, time\nwhile not os.path.exists('{go}'): time.sleep(0.1)\nb = b'x' * (90 << 20)\ntime.sleep(600)"
    job = lab.submit("hungry", sys.executable, "-c", grow, memory_bytes=64 << 20)
    visit(page, f"/jobs/{job}")
    expect(page.locator(".vitals")).to_contain_text("The limit is 64 MiB")

    press(opened(page, "Edit", {"Memory": "1G", "CPUs": "2"}))

    expect(page.locator(".vitals")).to_contain_text("The limit is 64 MiB; 1 GiB from the next start")
    expect(page.locator(".vitals")).to_contain_text("It was given 1")
    go.touch()
    expect(page.locator(".failure .command code")).to_have_text(f"depalmactl retry {job}")
    dialog = opened(page, "Retry with more memory")
    expect(dialog.get_by_label("Memory", exact=True)).to_have_value("1G")
    press(dialog)
    expect(page.locator(".vitals")).to_contain_text("The limit is 1 GiB")


def test_the_button_of_an_advice_asks_for_what_its_command_does(page: Page, lab: Lab) -> None:
    job = lab.submit("slow", "sleep", "600", timeout_s=1)
    visit(page, f"/jobs/{job}")
    advised = f"depalmactl retry {job} --timeout 1m"
    expect(page.locator(".failure .command code")).to_have_text(advised)
    expect(opened(page, "Retry with more time").locator(".command code")).to_have_text(advised)


def test_sizes_and_times_are_read_as_on_the_command_line_and_refused_by_their_labels(page: Page, lab: Lab) -> None:
    dialog = opened(page, "Submit a job", {"Command or script": "true"})
    dialog.get_by_text("More options").click()
    for label, text, refusal in (
        ("Memory", "4", "Memory: '4' is ambiguous: write 4M or 4G"),
        ("Time limit", "1h30", "Time limit: '1h30' is ambiguous: write 1h30m or 1h30s"),
        ("Retries", "1.5", "Retries: 1.5 given; allowed: a whole number"),
    ):
        press(filled(dialog, {label: text}))
        expect(dialog.get_by_role("alert")).to_contain_text(refusal)
        expect(filled(dialog, {label: ""}).get_by_role("alert")).to_have_count(0)

    job = submitted(filled(dialog, {"Memory": "2 GB ", "Time limit": " 2 h", "Retries": "1 "}))

    asked = lab.call("GET", f"/v1/jobs/{job}")["asked"]
    assert (asked["memory_bytes"], asked["timeout_s"], asked["retries"]) == (2 << 30, 7200, 1)


def test_the_form_for_a_user_takes_blanks_and_names_its_own_field(page: Page, lab: Lab) -> None:
    visit(page, "/users")
    dialog = opened(page, "Add a user", {"Name": "ann ", "Token valid for": "0"})
    press(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("Token valid for: ")
    press(filled(dialog, {"Token valid for": "2 weeks "}))
    expect(dialog).to_contain_text("Give this token to ann.")


def test_a_schedule_runs_bash_and_its_row_shows_that_it_fails(page: Page) -> None:
    visit(page, "/schedules")
    fields = {"Name": "each-minute", "When": "* * * * *", "Command or script": "echo {a,b}c; [[ -z $BASH ]]"}
    press(opened(page, "Add a schedule", fields))
    row = page.locator("tbody tr", has_text="each-minute")

    expect(row).to_contain_text("Failed", timeout=150_000)

    row.locator("td", has_text="Failed").get_by_role("link").click()
    expect(page.locator("[data-output]")).to_have_text("ac bc")
    visit(page, "/schedules")
    row.get_by_role("link", name="each-minute").click()
    expect(row.first).to_contain_text("Failed")


@pytest.mark.parametrize("has_doubts", [False, True])
def test_a_press_before_the_dry_run_of_an_edit_waits_for_it(page: Page, lab: Lab, has_doubts: bool) -> None:
    source = lab.submit("source", hold=True, outputs=["o"])
    job = lab.submit("quick", "echo", "before", after=[{"job": source, "files": "."}])
    if has_doubts:
        lab.call("POST", "/v1/jobs/cancel", {"jobs": [source]})
    visit(page, f"/jobs/{job}")
    dialog, held = opened(page, "Run again"), []
    page.route("**/like?dry_run=1", lambda route: held.append(route), times=1)
    with page.expect_request("**/like?dry_run=1"):
        dialog.get_by_label("Command", exact=True).fill("echo after")
        page.keyboard.press("Control+Enter")
    expect(dialog.locator("form .primary").last).to_have_text("Working…")
    held[0].continue_()

    if has_doubts:
        expect(dialog.get_by_label("The line that will run")).to_have_text("echo after")
        expect(dialog.get_by_role("alert")).to_have_count(0)
        press(dialog)
    expect(dialog).to_have_count(0)
    assert page.url.endswith(f"/jobs/{job + 1}")
    assert lab.call("GET", f"/v1/jobs/{job + 1}")["command_line"] == "echo after"
