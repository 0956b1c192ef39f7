"""The web UI in a real Chromium, on a real cluster. One file, since its tests share both."""

from __future__ import annotations

import base64
import csv
import io
import itertools
import os
import random
import re
import shlex
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from importlib.resources import files
from pathlib import Path
from typing import Any

import click
import msgspec
import pytest
from playwright.sync_api import Browser, Locator, Page, Route, expect

from depalma import items
from depalma.client.transfers import blobs
from depalma.ctl.main import cli
from depalma.ctl.render.eta import Estimate
from tests.browser.driver import COMPLETE, call, chromium, sign_in, visit
from tests.browser.lab import VIEWS, Lab
from tests.command_line import root_context
from tests.support.user_projects import make_wheel
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)
PATIENCE_MS = 60_000
DESK, PHONE = {"width": 1280, "height": 720}, {"width": 320, "height": 640}
MARKUP = "<img src=x onerror=alert(1)><u>'\"$(id)`id`"
HOSTILE = f"{MARKUP}\x07\u202egpj.exe"
SPELLED = f"{MARKUP}‹U+0007›‹U+202E›gpj.exe"
expect.set_options(timeout=PATIENCE_MS)


@pytest.fixture(scope="module")
def troubles(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A host is unhealthy while a file here has its name."""
    return tmp_path_factory.mktemp("troubles")


@pytest.fixture(scope="module")
def lab(start_cluster, troubles: Path) -> Iterator[Lab]:
    settings = {**STEADY, "health": f"! cat {troubles}/$DEPALMA_HOST", "health_interval_s": 3}
    settings["master_data_bytes"] = 1_500_000
    with start_cluster(masters=3, agents=2, slots=2, settings=settings, start_s=START_S) as cluster:
        lab = Lab(cluster)
        lab.fill(frames=36)
        lab.call("GET", "/v1/jobs/1?until=final&wait=80s")
        lab.call("GET", "/v1/jobs/2?until=started&wait=80s")
        lab.call("GET", "/v1/jobs/6?until=final&wait=80s")
        yield lab


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    # No page lives long enough here for optimised code to pay.
    with chromium("--js-flags=--no-maglev --no-turbofan", "--disable-software-rasterizer") as running:
        yield running


@pytest.fixture(scope="module")
def defects() -> list[str]:
    """Exceptions in any page, and what the content policy refused."""
    return []


def _new_page(browser: Browser, defects: list[str]) -> Page:
    context = browser.new_context(viewport=DESK, timezone_id="Asia/Tokyo")
    context.set_default_timeout(PATIENCE_MS)
    context.on("weberror", lambda failure: defects.append(str(failure.error.stack)))
    context.add_init_script("addEventListener('securitypolicyviolation', (e) => reportError(Error(e.blockedURI)))")
    page = context.new_page()
    page.on("dialog", lambda question: question.accept())  # What a test has typed may be discarded.
    return page


@pytest.fixture(scope="module")
def shared_page(browser: Browser, lab: Lab, defects: list[str]) -> Page:
    page = _new_page(browser, defects)
    sign_in(page, lab.url("m1"), lab.tokens["ada"])
    return page


@pytest.fixture
def page(shared_page: Page) -> Page:
    """Signed in as an administrator."""
    shared_page.keyboard.press("Escape")
    shared_page.set_viewport_size(DESK)
    return shared_page


@pytest.fixture
def own_page(browser: Browser, defects: list[str]) -> Iterator[Page]:
    """A blank page, as in a browser of its own."""
    page = _new_page(browser, defects)
    yield page
    page.context.close()


@pytest.fixture(autouse=True)
def _no_defects(defects: list[str]) -> Iterator[None]:
    defects.clear()
    yield
    assert defects == []


def button(within: Page | Locator, name: str) -> Locator:
    return within.get_by_role("button", name=name, exact=True)


def row(page: Page, text: str) -> Locator:
    return page.locator("tbody tr", has_text=text)


def check_commands(within: Page | Locator) -> list[str]:
    """Has `depalmactl` parse each command that is shown, and returns them."""
    lines = within.locator(".command code").all_text_contents()
    for line in lines:
        command: Any = cli
        context, words = root_context(), shlex.split(line)[1:]
        while isinstance(command, click.Group):
            command = command.get_command(context, words.pop(0))
        assert command is not None, line
        command.make_context(line, words, parent=context)
    return lines


def act(page: Page, opener: Locator, **fields: str) -> str:
    """Fills and confirms a dialog; returns the secret that it showed then, or else its command."""
    opener.press("Enter")
    dialog = page.locator("dialog")
    for name, text in fields.items():
        field = dialog.locator(f"[name={name}]")
        if dialog.locator(f"details:not([open]) [name={name}]").count():
            dialog.get_by_text("More options").click()
        field.select_option(text) if name == "role" else field.fill(text)
    expect(dialog.locator("[aria-busy]")).to_have_count(0)
    [shown] = check_commands(dialog)
    dialog.locator(".primary").press("Enter")
    expect(dialog.locator("form:not(:has([role=alert]))")).to_have_count(0)
    assert dialog.locator("form [role=alert]").all_text_contents() == []
    if dialog.count():
        shown = dialog.locator(".secret code").inner_text()
        button(dialog, "Done").press("Enter")
        expect(dialog).to_have_count(0)
    return shown


def axe_findings(page: Page) -> list[str]:
    """Runs all of axe's rules in the light theme, and in the dark one those that look at colours."""
    if not page.evaluate("'axe' in window"):
        page.evaluate(files("axe_playwright_python").joinpath("axe.min.js").read_text() + ";0")
    return page.evaluate("""async () => {
      const found = [];
      const themes = {
        dark: {runOnly: ["color-contrast", "link-in-text-block"]},
        light: {rules: {"target-size": {enabled: true}}},
      };
      for (const [theme, options] of Object.entries(themes)) {
        document.documentElement.dataset.theme = theme;
        const {violations} = await axe.run({...options, preload: false, resultTypes: ["violations"]});
        for (const {id, nodes: [node]} of violations) found.push(`${theme} ${id} ${node.html} ${node.failureSummary}`);
      }
      return found;
    }""")


def sticks_out(page: Page) -> list[str]:
    """Returns the parts that are wider than their room."""
    return page.evaluate("""() => [...document.querySelectorAll("html, .card:not(:has(.cursor))")]
      .filter((one) => one.scrollWidth > one.clientWidth + 1).map((one) => one.innerText.slice(0, 60))""")


def each(page: Page, module: str, function: str, calls: list[list[Any]]) -> list[Any]:
    """Returns what a function of the web UI gives for each list of arguments."""
    script = (
        "async ([file, name, calls]) => { const all = await import(file); return calls.map((c) => all[name](...c)) }"
    )
    return page.evaluate(script, [f"/ui/static/{module}.js", function, calls])


# ---------------------------------------------------------------- for everybody


@pytest.mark.parametrize("view", VIEWS)
def test_a_view_passes_axe_fits_a_phone_and_shows_valid_commands(page: Page, view: str) -> None:
    visit(page, view)

    assert page.get_by_role("alert").all_text_contents() == []
    assert check_commands(page)
    assert axe_findings(page) == []
    page.set_viewport_size(PHONE)  # also the desk's window at a zoom of 400 %
    assert sticks_out(page) == []


def test_the_keyboard_alone_finds_a_job_and_opens_a_task_of_its_map(page: Page) -> None:
    def tab_to(selector: str) -> None:
        page.locator(selector).wait_for()
        for _ in range(60):
            page.keyboard.press("Tab")
            if page.evaluate("(selector) => document.activeElement.matches(selector)", selector):
                return
        pytest.fail(f"Tab does not reach {selector}")

    visit(page, "/jobs")
    tab_to("[aria-label='Search jobs']")
    page.keyboard.type("atrium")
    expect(page.locator("[data-job]")).to_have_count(1)
    tab_to("[data-job] a")
    page.keyboard.press("Enter")
    tab_to(".map")
    page.keyboard.press("End")
    expect(page.locator(".map")).to_have_attribute("aria-valuetext", "Task 1.35: succeeded")
    page.keyboard.press("Enter")
    expect(page.locator("h1")).to_have_text("Task 1.35")

    page.go_back()
    page.go_back()
    expect(page.get_by_label("Search jobs")).to_have_value("atrium")


def test_commands_follow_what_is_chosen(page: Page) -> None:
    for view, command in {
        "/hosts?q=-x&state=up&sort=-cpu": "host search --state up --sort -cpu -- -x",
        "/jobs/1?first=4&count=4&state=failed,lost": "show 1 --report map --first 4 --count 4",
        "/time?at=1700000000&span=300": "events --counts --since @1699999850 --until @1700000150",
    }.items():
        visit(page, view)
        assert f"depalmactl {command}" in check_commands(page)


def test_times_are_in_the_stated_zone(page: Page) -> None:
    visit(page, "/schedules")
    expect(page.get_by_label("Times in")).to_have_value("Asia/Tokyo")
    expect(row(page, "leap-day")).to_contain_text("12:00:00")

    page.get_by_label("Times in").select_option("UTC")

    expect(row(page, "leap-day")).to_contain_text("03:00:00")


def test_an_address_that_leads_nowhere_says_so(page: Page) -> None:
    for view, words in {
        "/nothing/%ff": "No such page",
        "/jobs/99999": "no job 99999",
        "/hosts/ws99": "no host 'ws99'",
        "/jobs?sort=colour&offset=x": "colour",
        "/jobs/3/why?memory=much&at=x": "'much'",
        "/time?at=1e99&span=x": "Cluster history",
        "/jobs/1/why": "No task of this job waits",
        "/time?at=5": "1970",
    }.items():
        visit(page, view)
        expect(page.locator("main")).to_contain_text(words)


# ---------------------------------------------------------------- the views


def test_a_job_names_what_failed_with_its_argument_and_gives_its_files(page: Page) -> None:
    visit(page, "/jobs/1")
    expect(page.locator(".list > li", has_text="frame-0007.exr")).to_contain_text("1 failed")
    expect(page.locator(".list > li")).to_have_count(2)

    button(page, "1.3").click()
    with page.expect_download() as download:
        button(page, "Download frame-0003.exr").click()

    assert download.value.path().read_text() == "rendered frame-0003.exr\n"


def test_the_list_of_tasks_is_filtered_by_several_states(page: Page, lab: Lab) -> None:
    visit(page, "/jobs/1")

    button(page, "Failed").click()

    expect(page.get_by_role("table", name="Task list").locator("[data-title=Task]")).to_have_text(["1.7", "1.11"])
    listed = lab.call("GET", "/v1/jobs/1/tasks?state=succeeded,failed&after=5&limit=3")
    assert ([task["index"] for task in listed["tasks"]], listed["more"]) == ([6, 7, 8], True)


def test_a_map_of_a_million_tasks_zooms_to_one(page: Page, lab: Lab) -> None:
    job = lab.submit("million", count=1_000_000, hold=True)
    visit(page, f"/jobs/{job}")
    assert page.locator("*").count() < 1000

    page.locator(".map").press("End")
    page.keyboard.press("Enter")
    expect(page.locator(".map")).to_have_attribute("aria-valuetext", f"Task {job}.999999: held")
    page.locator(".map svg").click(position={"x": 4, "y": 4})

    expect(page.locator("h1")).to_have_text(f"Task {job}.999000")


def test_output_is_followed_searched_paged_and_downloaded(page: Page, lab: Lab) -> None:
    script = r"trap 'printf \\033[31mbye\\033[0m; exit' TERM; seq 200000; sleep 600 & wait"
    job = lab.submit("counting", "sh", "-c", script)
    visit(page, f"/tasks/{job}.0")
    lines = page.locator("[data-output] > div")
    expect(lines.last).to_have_text("200000")
    expect(lines.last).to_have_attribute("data-line", "200000")
    # The plots of CPUs and memory appear after a few seconds, and must not push the output out of the window.
    expect(page.locator("figcaption")).to_contain_text(["CPUs", "Memory"])

    lab.call("POST", "/v1/jobs/cancel", {"jobs": [job]})
    expect(page.locator("[data-output] .red")).to_have_text("bye")
    expect(lines.last).to_be_in_viewport()

    page.locator("[data-output-search]").fill("123456")
    page.locator("[data-hit]").click()
    expect(page.locator(".found mark")).to_have_text("123456")
    expect(page.locator(".found")).to_have_attribute("data-line", "123456")
    last = int(lines.last.inner_text())
    button(page, "Later").click()
    expect(lines.first).to_have_text(str(last + 1))
    button(page, "Earlier").click()
    expect(lines.last).to_have_text(str(last))

    with page.expect_download() as download:
        button(page, "Download").click()
    assert download.value.path().read_text().split("\n") == [*map(str, range(1, 200_001)), "\033[31mbye\033[0m"]


def test_a_bulk_action_takes_all_that_were_found_and_none_that_came_later(page: Page, lab: Lab) -> None:
    spec = {"kind": "command", "argv": ["true"], "hold": True, "tags": ["bulk"]}
    lab.call("POST", "/v1/graphs", {"jobs": [spec] * 60})
    visit(page, "/jobs?tag=bulk&state=held")
    page.get_by_label("Select this page").check()
    button(page, "Select all 60").click()
    late = lab.call("POST", "/v1/jobs", spec)["id"]
    expect(page.get_by_label(f"Select job {late}")).not_to_be_checked()

    assert act(page, button(page, "Cancel")) == "depalmactl jobs --all --state held --tag bulk --do cancel"

    expect(page.locator(".messages")).to_contain_text("60 of 60 jobs were cancelled")
    expect(page.locator("[data-job]")).to_have_count(1)
    page.get_by_label(f"Select job {late}").check()
    assert axe_findings(page) == []
    assert act(page, button(page, "Release")) == f"depalmactl release {late}"
    expect(page.locator("main")).to_contain_text("No job matches")


def test_a_job_that_is_held_while_it_runs_can_be_released(page: Page, lab: Lab) -> None:
    visit(page, f"/jobs/{lab.submit('two', 'sleep', '600', count=2, max_running=1)}")
    expect(page.locator(".heading .state")).to_have_text("Running")
    expect(button(page, "Release")).to_have_count(0)

    for verb in ("Hold", "Release", "Suspend", "Resume", "Cancel"):
        act(page, button(page, verb))

    expect(page.locator(".heading .state")).to_have_text("Cancelled")


def test_what_if_tries_other_memory_and_changes_nothing(page: Page, lab: Lab) -> None:
    visit(page, "/jobs/3/why")
    expect(page.locator(".list > li", has_text="memory")).to_contain_text("2 hosts")

    page.get_by_label("Memory", exact=True).fill("10M")

    expect(page.locator("main")).to_contain_text("would start at once")
    expect(page).to_have_url(re.compile(r"/why\?memory=10M$"))
    assert lab.call("GET", "/v1/jobs/3")["state"] == "queued"


def test_what_an_administrator_changes_is_done_and_recorded(page: Page, lab: Lab) -> None:
    main = page.locator("main")
    visit(page, "/jobs/3")
    assert (
        act(page, button(page, "Edit"), priority="-2", tag="a, b") == "depalmactl set 3 --priority -2 --tag a --tag b"
    )
    visit(page, "/schedules")
    act(page, button(page, "Add a schedule"), name="yearly", cron="@yearly", text="echo 'a b'")
    act(page, button(row(page, "yearly"), "Remove"))
    visit(page, "/data")
    expect(button(row(page, "drafts"), "Remove")).to_have_attribute("title", re.compile(r"data set drafts of \w"))
    assert act(page, button(row(page, "drafts"), "Remove")) == "depalmactl data rm drafts"
    expect(row(page, "drafts")).to_have_count(0)
    expect(row(page, "depalmactl data rm textures")).to_have_count(1)
    with lab.cluster.client() as client:
        litter = client.command(["cat"], stdin=os.urandom(500_000), hold=True)
        litter.cancel()
    command = f"depalmactl rm {litter.id}"
    assert act(page, button(row(page, command), "Free")) == command
    expect(row(page, command)).to_have_count(0)
    visit(page, "/webhooks")
    act(page, button(page, "Add a webhook"), name="second", url=lab.url("m1") + "/second")
    lab.call("POST", "/v1/webhooks/second/test")
    act(page, button(page.locator(".card", has_text="second"), "Replay"), **{"from": "1"})
    act(page, button(page.locator(".card", has_text="second"), "Remove"))
    visit(page, "/queue")
    act(page, button(page, "Set a limit"), name="*", limit="70")
    act(page, page.get_by_title("Set the share of ann"), weight="2.5")
    expect(row(page, "each user")).to_contain_text("of 70 tasks")
    visit(page, "/code/1?from=2")
    expect(page.locator(".output .good")).to_have_text("+SAMPLES = 64")
    act(page, button(page, "Roll back to this"))
    visit(page, "/users")
    token = act(page, button(page, "Add a user"), name="cleo")
    act(page, button(row(page, "cleo"), "Change role"), role="viewer")
    assert call(lab.url("m1"), token, "GET", "/v1/whoami")["role"] == "viewer"
    for verb in ("New token", "Revoke", "Remove"):
        act(page, button(row(page, "cleo"), verb))
    expect(main).not_to_contain_text("cleo")

    visit(page, "/audit?person=ada")
    check_commands(page)
    for target, changes in {"yearly": 2, "second": 3, "cleo": 5}.items():
        expect(row(page, target)).to_have_count(changes)
    assert lab.call("GET", "/v1/code/3")["rollback_of"] == 1
    assert lab.call("GET", "/v1/jobs/3")["tags"] == ["a", "b"]


def test_an_unhealthy_host_says_what_is_wrong(page: Page, troubles: Path) -> None:
    (troubles / "h2").write_text(f"the fan stands still {MARKUP}")
    try:
        visit(page, "/")
        expect(row(page, "the fan stands still")).to_contain_text("Unhealthy")
        visit(page, "/hosts/h2")
        expect(page.locator("main .notice")).to_contain_text(MARKUP)
        expect(page.locator(".alerts")).to_contain_text("Host h2 cannot take work")
        expect(page.locator(".events")).to_contain_text("h2 gets no work: unhealthy")
    finally:
        (troubles / "h2").unlink()

    expect(page.locator(".heading .state")).to_have_text("Up")


def test_the_past_names_the_entries_of_code(page: Page, lab: Lab) -> None:
    visit(page, f"/time?at={lab.call('GET', '/v1/jobs/1')['submitted_at']}")

    expect(page.locator(".events")).to_contain_text("code entry 2 was added")


def test_each_master_tells_of_its_backups(page: Page) -> None:
    visit(page, "/masters")

    rows = page.get_by_role("table", name="Backups").locator("tbody tr")
    expect(rows).to_have_text([re.compile(f"m{number}1h(None yet|.* ago)Nowhere") for number in (1, 2, 3)])


def test_the_strip_is_dragged_and_its_moment_has_an_address(page: Page, lab: Lab) -> None:
    visit(page, "/time")
    expect(row(page, "train-denoiser")).to_be_visible()
    strip = page.locator("[data-strip]")
    at = int(strip.get_attribute("aria-valuemin") or "")
    strip.hover()
    page.mouse.down()
    page.mouse.move(0, 300, steps=3)
    page.mouse.up()

    expect(strip).to_have_attribute("aria-valuenow", str(at))
    assert at <= lab.call("GET", "/v1/jobs/2")["started_at"] + 1
    strip.press("ArrowRight")
    expect(page).to_have_url(re.compile(f"at={at + 1}"))
    page.reload()
    expect(strip).to_have_attribute("aria-valuenow", str(at + 1))
    button(page, "Earlier").click()
    expect(page.locator("main")).to_contain_text("Nothing ran")


# ---------------------------------------------------------------- submit, look, change, run again


def state(page: Page) -> Locator:
    return page.locator(".heading .state")


def shown_job(page: Page, lab: Lab) -> Any:
    return lab.call("GET", f"/v1/jobs/{page.url.rpartition('/')[2]}")


def test_a_command_that_fits_no_host_is_told_so_and_runs_when_a_what_if_is_applied(page: Page, lab: Lab) -> None:
    act(page, button(page, "Submit a job"), text="echo {a,b}c", memory="900T", name="too-large")
    expect(page.locator(".messages")).to_contain_text("No host can ever run")
    expect(state(page)).to_have_text("Cannot start")
    job = shown_job(page, lab)["id"]
    visit(page, "/jobs?q=too-large")
    row(page, "Cannot start").get_by_role("link", name="900 TiB").click()

    page.get_by_label("Memory", exact=True).fill("200M")

    assert act(page, button(page, "Apply to the job")) == f"depalmactl set {job} --memory 200M"
    expect(page.locator("[data-output]")).to_have_text("ac bc")
    expect(page.locator(".card", has=page.get_by_role("heading", name="Asked for"))).to_contain_text("200 MiB")


def test_a_message_stays_for_its_whole_time_although_that_of_the_last_one_ends(own_page: Page, lab: Lab) -> None:
    report = "async (text) => (await import('/ui/static/parts/actions.js')).perform(() => {}, text)"
    own_page.clock.install()
    sign_in(own_page, lab.url("m1"), lab.tokens["ada"])
    messages = own_page.locator(".messages")
    own_page.clock.pause_at(own_page.evaluate("Date.now()") / 1000 + 60)
    own_page.evaluate(report, "The first.")
    own_page.clock.run_for(1000)

    own_page.evaluate(report, "The second.")
    own_page.clock.fast_forward(5500)  # As on a busy machine, no frame is drawn meanwhile.

    assert "The second." in messages.inner_text()
    own_page.clock.run_for(1000)
    assert "The second." not in messages.inner_text()


def test_options_without_a_row_of_their_own_are_shown_by_their_kind(page: Page, lab: Lab) -> None:
    options = {"survive_s": 7200, "scratch_bytes": 3 << 30, "restartable": False, "limits": {"db": 2}, "start_at": 1e9}
    job = lab.call("POST", "/v1/jobs", {"kind": "command", "argv": ["true"], "prefer": ["disk=ssd"], **options})["id"]
    visit(page, f"/jobs/{job}")
    card = page.locator(".card", has=page.get_by_role("heading", name="Asked for"))
    for text in (r"Outage limit\s*2 ?h", r"Disk limit\s*3(\.0)? GiB", r"Restartable\s*No", "db=2", "disk=ssd"):
        expect(card).to_contain_text(re.compile(text))


def test_a_script_is_submitted_from_a_file_and_run_again_with_changes(page: Page, lab: Lab) -> None:
    script = f"#!{sys.executable}\r\n#SBATCH -c 8\r\nimport os\r\nprint('größe', os.environ['DEPALMA_CPUS'])\r\n"
    button(page, "Submit a job").click()
    page.locator("[type=file]").set_input_files({"name": "my job.py", "mimeType": "", "buffer": script.encode()})
    expect(page.locator("dialog")).to_contain_text("ignores the script's #SBATCH")
    page.get_by_label("Time limit").fill("soon")
    page.keyboard.press("Control+Enter")
    expect(page.get_by_role("alert")).to_contain_text("Time limit: 'soon' is not a duration")
    assert axe_findings(page) == []
    page.get_by_label("Time limit").fill("90m")
    page.keyboard.press("Control+Enter")
    expect(page.locator("[data-output]")).to_have_text("größe 1")
    first = shown_job(page, lab)["id"]
    with page.expect_download() as download:
        button(page, f"Download code-{first}.tar.gz").click()
    with tarfile.open(download.value.path()) as code:
        assert code.getnames() == ["my_job.py"]

    assert act(page, button(page, "Run again"), cpus="0.5") == f"depalmactl submit --like {first} --cpus 0.5"

    expect(page.locator("[data-output]")).to_have_text("größe 0.5")
    again = shown_job(page, lab)
    assert (again["id"], again["user"], again["asked"]["timeout_s"]) == (first + 1, "ada", 5400)


def test_a_job_that_ran_out_of_memory_is_retried_with_more_and_its_time_is_extended(page: Page, lab: Lab) -> None:
    program = "import time; block = b'x' * (70 << 20); time.sleep(600)"
    job = lab.submit("hungry", sys.executable, "-c", program, memory_bytes=64 << 20, timeout_s=3600)
    visit(page, "/")
    expect(page.get_by_role("table", name="Failed jobs").locator("tr", has_text="hungry")).to_contain_text("memory")
    visit(page, f"/jobs/{job}")

    assert act(page, button(page, "Retry with more memory")) == f"depalmactl retry {job} --memory 128M"
    expect(page.locator(".vitals")).to_contain_text("left of 1h")
    assert act(page, button(page, "Edit"), timeout="2d") == f"depalmactl set {job} --timeout 2d"

    expect(page.locator(".vitals")).to_contain_text("1d 23h left of 2d")
    expect(page.locator(".attempts i")).to_have_class(["bad", "busy"])
    visit(page, "/jobs?q=hungry")
    expect(row(page, "0/1")).to_be_visible()
    assert page.locator(".bar i").count() == 0
    lab.call("POST", "/v1/jobs/cancel", {"jobs": [job]})


def test_a_cancelled_array_has_a_row_for_each_task_and_can_be_retried(page: Page) -> None:
    mail = {"mail-type": "end,fail"}
    typed = act(page, button(page, "Submit a job"), text="cd /\ntrue", array="3-5", label="disk=none", **mail)
    assert "--mail-type end,fail " in typed
    expect(state(page)).to_have_text("Cannot start")
    act(page, button(page, "Cancel"))

    act(page, button(page, "Retry"), label="")

    rows = page.get_by_role("table", name="Tasks").locator("tbody tr")
    expect(rows).to_have_text([re.compile(rf"\.{index}Succeeded") for index in (3, 4, 5)])


def test_the_output_has_both_streams_and_marks_stderr(page: Page) -> None:
    visit(page, "/tasks/2.0")

    expect(page.locator("[data-output] > div").last).to_have_attribute("data-line", "28")
    expect(page.locator("[data-stderr]")).to_have_text(["UserWarning: the learning rate is very small"])
    button(page, "stderr").click()
    expect(page.locator("[data-output] > div")).to_have_count(1)


def test_a_running_task_has_a_bar_and_curves_of_what_it_reports_and_uses(page: Page) -> None:
    visit(page, "/")
    expect(row(page, "train-denoiser")).to_contain_text("24%")
    visit(page, "/jobs/2")

    expect(page.locator("figcaption")).to_contain_text(["loss0.037", "CPUs", "of 64 MiB"])
    expect(page.locator(".vitals")).to_contain_text("Memory in use")
    page.locator(".curve .plot").first.hover()
    expect(page.locator(".readout td")).to_have_text(["2.0", "0.075", "at 12"])


def test_the_tasks_of_a_sweep_stand_side_by_side_and_are_sorted_by_a_number(page: Page) -> None:
    visit(page, "/jobs/5")
    table = page.get_by_role("table", name="Tasks")
    expect(page.locator(".curve", has_text="loss").locator("g")).to_have_count(4)

    button(table, "loss").click()

    expect(table.locator("[data-title=loss]")).to_have_text(["0.042", "0.081", "0.128", "0.3"])
    expect(table.locator("code")).to_have_text(["10", "5", "3", "1"])
    assert "depalmactl show 5 --sort loss" in check_commands(page)


def test_a_chart_is_enlarged_scaled_and_read_and_a_row_lights_its_line(page: Page) -> None:
    visit(page, "/jobs/5")
    chart = page.locator(".curve", has_text="loss")
    expect(chart.locator(".ticks > *")).to_have_text(["0", "500", "1K", "1.5K", "2K", "Step"])
    row(page, "5.2").hover()
    expect(chart.locator(".lit")).to_have_attribute("data-line", "5.2")
    width = chart.evaluate("(chart) => chart.clientWidth")

    button(page.get_by_role("group", name="Axis"), "Progress").click()
    button(page, "Log scale for loss").click()
    expect(chart.locator(".scale span")).to_have_text(["0.05", "0.1", "0.2", "0.5"])
    button(page, "Enlarge loss").click()

    expect(page).to_have_url(re.compile("axis=progress&log=loss&large=loss"))
    assert chart.evaluate("(chart) => chart.clientWidth") > 2 * width
    chart.locator(".plot").hover()
    expect(chart.locator(".readout tr")).to_contain_text(["0.45at 50%", "0.225", "0.15", "0.081"])


def test_any_range_gets_a_few_ticks_with_different_labels_in_one_notation(page: Page) -> None:
    rng = random.Random(5)
    ends = [rng.choice([-1, 1, 1]) * 10 ** rng.uniform(-span, span) for span in (1, 9, 308) for _ in range(100)]
    ranges = [sorted(rng.sample(ends, 2)) for _ in ends] + [[0, 0], [5e-324, 1e-323], [-1.7e308, 1.7e308]]
    ranges += [sorted([end, end * (1 - 10 ** -rng.uniform(0, 17))]) for end in ends]
    unreadable = """async (ranges) => {
      const {linearScale, logScale, tickText} = await import("/ui/static/core/scale.js");
      const isGood = ({ticks, share}, ends) => ticks.length > 0 && ticks.length < 9
        && new Set(ticks.map((tick) => tickText(tick, ticks))).size === ticks.length
        && new Set(ticks.filter(Boolean).map((tick) => tickText(tick, ticks).includes("e"))).size < 2
        && [...ticks, ...ends].every((value) => Math.abs(share(value) - 0.5) < 0.501);
      return ranges.filter((ends) => !isGood(linearScale(...ends, 5, {rounded: true}), ends)
        || (ends[0] > 0 && !isGood(logScale(...ends, 5), ends)));
    }"""

    assert page.evaluate(unreadable, ranges) == []


def test_progress_is_rounded_as_by_depalmactl(page: Page, lab: Lab) -> None:
    fractions = [0.004, 0.148, 0.29, 0.999]
    with lab.cluster.client() as client:
        job = client.command(["sh", "-c", "echo progress=$0 >&3; false", "{}"], arguments=map(str, fractions)).wait(60)

    visit(page, f"/jobs/{job.id}")

    expect(page.locator(".sweep .gauge")).to_have_text([Estimate(one, None).text().strip() for one in fractions])


def test_a_retried_sweep_lists_each_task_once_and_continues_the_curve_of_what_resumed(page: Page, lab: Lab) -> None:
    script = """case $DEPALMA_TASK_INDEX.$DEPALMA_ATTEMPT in
      [01].1) steps="1 2 3" code=1;;  0.2) steps="4 5";;  2.*) echo why > notes.txt; exit 1;;  *) steps="1 2 3 4";;
    esac
    for step in $steps; do echo step=$step accuracy=0.5 val/cross_entropy=$((60 / step)) >&3; done; exit ${code:-0}"""
    with lab.cluster.client() as client:
        job = client.command(["sh", "-c", script], array=4).wait(60)
        job.retry()
        [resumed] = job.wait(60).curves(0).tasks[0].lines
    assert [reading.step for reading in resumed.curves["accuracy"]] == [1, 2, 3, 4, 5]

    visit(page, f"/jobs/{job.id}?sort=val/cross_entropy")

    expect(page.locator(".notice.warn")).to_contain_text("3 of 4 tasks succeeded")
    expect(page.locator(".curve").first.locator("g")).to_have_count(4)
    expect(page.locator("g:has([data-dashed=true])").first).to_have_attribute("data-line", f"{job.id}.1, attempt 1")
    expect(page.locator(".sweep tbody a[href*=tasks]")).to_have_text([f"{job.id}.{index}" for index in (0, 1, 3, 2)])
    expect(page.locator("[data-title=Task]", has_text=f"{job.id}.3")).to_have_count(1)
    expect(page.locator(".preview")).to_have_text("why")
    page.set_viewport_size(PHONE)
    expect(page.locator("[data-title='val/cross_entropy']").first).to_be_visible()
    assert page.locator(".sweep .table").evaluate("(table) => table.scrollWidth <= table.clientWidth")
    page.get_by_label("Sort by").select_option("accuracy")
    expect(page.locator("[data-title=accuracy]").first).to_be_visible()


def test_a_task_without_steps_continues_its_curve_from_a_checkpoint(lab: Lab) -> None:
    script = "if [ -e saved/model ]; then echo loss=1 >&3; else echo loss=2 >&3; touch saved/model; exit 85; fi"
    with lab.cluster.client() as client:
        job = client.command(["sh", "-c", script], checkpoint="saved", checkpoint_exit_code=85)
        [line] = job.wait(60).curves().tasks[0].lines

    assert (line.attempts, [reading.value for reading in line.curves["loss"]]) == ([1, 2], [2, 1])


def test_a_resumed_task_shows_how_its_version_came_about(page: Page, lab: Lab) -> None:
    script = "[ -e saved/model ] || { touch saved/model best; exit 85; }"
    with lab.cluster.client() as client:
        job = client.command(["sh", "-c", script], checkpoint="saved", checkpoint_exit_code=85).wait(60)
    visit(page, f"/jobs/{job.id}")

    expect(page.locator("main")).to_contain_text("left at an exit")


def test_a_failed_job_offers_the_files_that_it_left(page: Page, lab: Lab) -> None:
    script = "echo first > a.txt; seq 400000 > 'größe 1.log'; echo last > z.txt; ln -s /nowhere link; exit 1"
    job = lab.submit("leaves", "sh", "-c", script)
    visit(page, f"/jobs/{job}")

    for name, text in {"a.txt": "first", "z.txt": "last"}.items():
        button(page, name).click()
        expect(page.locator(".preview")).to_have_text(text)
    with page.expect_download() as download:
        button(page, "Download größe 1.log").click()

    assert download.value.path().read_text().split() == list(map(str, range(1, 400_001)))
    expect(page.locator("main")).to_contain_text("Not shown: link")
    assert f"depalmactl result {job}.0 --all --output results" in check_commands(page)


def test_a_running_task_offers_its_files_as_they_are(page: Page, lab: Lab) -> None:
    job = lab.submit("writes", "sh", "-c", "echo half > '50% größe.txt'; echo written; exec sleep 600")
    visit(page, f"/jobs/{job}")
    expect(page.locator("[data-output]")).to_have_text("written")

    button(page, "List the files").click()

    expect(page.locator(".preview")).to_have_text("half")
    lab.call("POST", "/v1/jobs/cancel", {"jobs": [job]})


def test_a_failed_job_opens_with_its_exception_and_runs_again_with_an_edited_command(page: Page, lab: Lab) -> None:
    visit(page, f"/jobs/{lab.submit('divides', sys.executable, '-c', 'print(6 // 0)')}")
    expect(page.locator(".failure")).to_contain_text("ZeroDivisionError")
    assert check_commands(page.locator(".failure"))
    expect(page.locator("main h2").first).to_have_text("Output")
    button(page, "Run again").click()

    line = page.get_by_label("Command", exact=True)
    line.fill(line.input_value().replace("// 0", "// 2"))
    expect(page.get_by_label("The line that will run")).to_contain_text("// 2")
    line.press("Control+Enter")

    expect(page.locator("[data-output]")).to_have_text("3")


def test_run_again_shows_what_an_edited_sweep_runs_and_runs_that(page: Page, lab: Lab) -> None:
    rows = {"inline": base64.b64encode(items.pack([b"_1='a b' _2=d", b"_1=c _2=d"])).decode()}
    sweep = lab.submit("grid", "echo", "{1}", "{2}", count=2, arguments=rows, columns={"count": 2, "in_rows": True})
    visit(page, f"/jobs/{sweep}")
    button(page, "Run again").click()
    line, runs = page.get_by_label("Command", exact=True), page.get_by_label("The line that will run")
    expect(line).to_have_value("echo {1} {2}")
    expect(runs).to_have_text("echo 'a b' d")

    line.fill("""echo {2} '{"x": {}}'""")
    expect(page.locator("dialog").get_by_role("alert")).to_contain_text("within quotes")
    line.fill("""echo 5 '{"x": {}}'""")
    expect(page.locator("dialog").get_by_role("alert")).to_contain_text("would run the same")
    expect(page.locator("dialog .command")).to_have_count(0)  # The command line would replace these braces.
    page.get_by_role("checkbox", name="within quotes").check()
    expect(runs).to_contain_text("a b")
    expect(page.locator("dialog .command code")).to_have_text(
        f"""depalmactl submit --like {sweep} -- echo 5 '{{"x": {{}}}}'"""
    )
    assert axe_findings(page) == []
    line.press("Control+Enter")

    expect(page.locator("dialog")).to_have_count(0)
    visit(page, f"/tasks/{shown_job(page, lab)['id']}.1")
    expect(page.locator("[data-output]")).to_have_text('5 {"x": c d}')


def test_the_form_gives_a_job_packages_and_a_data_set(page: Page, lab: Lab, tmp_path: Path) -> None:
    button(page, "Submit a job").click()
    expect(page.get_by_label("Priority")).to_be_hidden()
    page.get_by_label("Python packages").fill("a[b,c] >= 1, <2, d e==3")
    expect(page.locator("dialog .command")).to_contain_text("--with 'a[b,c]>=1,<2' --with d --with e==3 -- COMMAND")
    page.keyboard.press("Escape")
    wheel, script = make_wheel(tmp_path, "shiny", "1.5"), tmp_path / "train.py"
    script.write_text("import os, shiny; print(shiny.VERSION, *os.listdir('textures'))")

    act(page, button(page, "Submit a job"), text=f"python3 {script}", packages=str(wheel), data="textures")

    expect(page.locator("[data-output]")).to_contain_text("1.5 wood.png")
    assert shown_job(page, lab)["name"] == "train.py"


def test_a_job_and_a_data_set_are_opened_to_readers_and_closed(page: Page, own_page: Page, lab: Lab) -> None:
    job = lab.submit("confidential", "echo", "patient 17")
    sign_in(own_page, lab.url("m1"), lab.tokens["bob"])
    for each in (page, own_page):
        visit(each, f"/jobs/{job}")
    closed = own_page.get_by_text(f"depalmactl set {job} --readers bob")
    expect(closed).to_be_visible()
    expect(own_page.locator("main")).not_to_contain_text("patient 17")

    assert act(page, button(page, "Readers"), readers="bob, vera") == f"depalmactl set {job} --readers bob,vera"
    expect(own_page.locator("[data-output]")).to_contain_text("patient 17")
    expect(button(own_page, "Readers")).to_have_count(0)
    button(page, "Run again").click()
    expect(page.locator("dialog [name=readers]")).to_have_value("")
    page.keyboard.press("Escape")

    assert act(page, button(page, "Readers"), readers="") == f"depalmactl set {job} --readers ''"
    expect(closed).to_be_visible()
    expect(own_page.locator("main")).not_to_contain_text("patient 17")

    visit(page, "/data")
    command = act(page, button(row(page, "textures").first, "Readers"), readers="bob")
    assert command == "depalmactl data set textures --readers bob"
    expect(row(page, "textures").first).to_contain_text("bob")
    assert call(lab.url("m1"), lab.tokens["bob"], "GET", "/v1/data/textures")["readers"] == ["bob"]


def test_the_menu_fits_a_low_window_and_a_phone_folds_the_filters(page: Page) -> None:
    visit(page, "/audit")
    expect(page.get_by_role("link", name="Audit log")).to_be_visible()
    expect(button(page, "Sign out")).to_be_in_viewport(ratio=1)
    page.set_viewport_size(PHONE)
    visit(page, "/jobs")
    expect(page.get_by_label("Tag", exact=True)).to_be_hidden()

    button(page, "Filters").click()

    expect(page.get_by_label("Tag", exact=True)).to_be_visible()


def test_a_graph_shows_the_states_of_its_jobs_and_leads_to_them(page: Page) -> None:
    visit(page, "/jobs/4")
    expect(page.locator(".node")).to_contain_text(["4 · Succeeded", "4/4", "6 · Timed out", "7 · Held"])
    expect(page.locator(".facts > div", has_text="Needed by").get_by_role("link")).to_have_text(["Job 5", "Job 7"])

    page.locator(".node", has_text="evaluate").press("Enter")

    button(page, "Retry with more time").click()
    expect(page.get_by_label("Time limit")).to_have_value("1m")


def test_in_any_graph_jobs_stand_apart_and_to_the_right_of_what_they_wait_for(page: Page) -> None:
    rng = random.Random(3)
    graphs: list[list[Any]] = []
    for size in range(1, 30):
        pairs = itertools.combinations(rng.sample(range(size), size), 2)
        edges = [{"source": source, "target": target} for source, target in pairs if rng.random() < 0.15]
        graphs.append([list(range(size)), edges])

    for (_, edges), layout in zip(graphs, each(page, "core/graph-layout", "layOut", graphs), strict=True):
        places = layout["places"]
        assert all(places[str(edge["source"])]["x"] < places[str(edge["target"])]["x"] for edge in edges)
        assert all(a["x"] != b["x"] or abs(a["y"] - b["y"]) > 54 for a, b in itertools.combinations(places.values(), 2))


def test_keys_search_and_lead_everywhere_but_not_while_typing(page: Page) -> None:
    visit(page, "/queue")
    page.keyboard.type("gj")
    page.get_by_label("Search jobs").wait_for()
    page.keyboard.type("/c?")
    expect(page.get_by_label("Search jobs")).to_have_value("c?")
    for text, title in {"atrium": "Job 1", "2.0": "Task 2.0", "h2": "h2", "audit": "Audit log"}.items():
        page.keyboard.press("Control+k")
        page.keyboard.type(f"{text}\n")
        expect(page.locator("h1")).to_contain_text(title)

    visit(page, "/jobs/7")
    for key, name in {"?": "Keyboard shortcuts", "/": "Search"}.items():
        page.keyboard.press("Escape")
        page.keyboard.press(key)
        expect(page.get_by_role("dialog", name=name)).to_be_visible()
        assert axe_findings(page) == []
    page.keyboard.type("release\n")
    expect(page.get_by_role("dialog", name="Release job 7")).to_be_visible()


def test_jobs_are_filtered_by_owner_and_day(page: Page, lab: Lab) -> None:
    for user in ("ada", "bob"):
        lab.submit("dated", user=user)
    visit(page, "/jobs?q=dated")
    page.get_by_label("From").fill("2001-02-03")
    expect(page.locator("[data-job]")).to_have_count(2)

    button(page, "Mine").click()
    expect(row(page, "dated")).to_have_text([re.compile("ada")])
    page.get_by_label("To", exact=True).fill("2001-02-04")

    expect(page.locator("main")).to_contain_text("No job matches")
    assert "--until 2001-02-04T" in check_commands(page)[0]


def test_the_list_of_events_can_leave_out_a_kind(lab: Lab) -> None:
    kinds = {mark["kind"] for mark in lab.call("GET", "/v1/history/marks")["marks"]}
    assert len(kinds) > 1

    for kind in kinds:
        rest = {mark["kind"] for mark in lab.call("GET", f"/v1/history/marks?without={kind}")["marks"]}
        assert kinds - rest == {kind}


def test_the_overview_names_its_hosts(page: Page) -> None:
    visit(page, "/")

    page.get_by_role("group", name="Hosts", exact=True).get_by_text("h2").click()

    expect(page.locator("h1")).to_contain_text("h2")


# ---------------------------------------------------------------- safe


def test_result_files_are_previewed_and_stay_inert(page: Page, lab: Lab) -> None:
    picture = "<svg xmlns='http://www.w3.org/2000/svg' width='33' height='9' onload='top.ran = 1'/>"
    script = (
        'echo "$0" > a.svg; echo "$1" | tee b.html > c.png; printf "x,y\\n1,%s\\n" "$1" > d.csv; seq 99999 > e.txt; '
        "head -c 9 /dev/zero > f.bin"
    )
    visit(page, f"/jobs/{lab.submit('files', 'sh', '-c', script, picture, HOSTILE, outputs=['*'])}")
    preview = page.locator(".preview")
    expect(preview.locator("img")).to_have_js_property("naturalWidth", 33)

    for name, words in {
        "b.html": SPELLED,
        "c.png": "not an image",
        "e.txt": "only the beginning",
        "f.bin": "no preview",
        "d.csv": SPELLED,
    }.items():
        button(page, name).click()
        expect(preview).to_contain_text(words)
        assert preview.locator("img, u").count() == 0
    expect(preview.locator("th, td")).to_have_text(["x", "y", "1", SPELLED])
    assert page.evaluate("window.ran") is None


def test_any_table_that_python_writes_is_read_back_and_any_part_of_it_is_accepted(page: Page) -> None:
    rng = random.Random(4)
    tables, texts = [], []
    for _ in range(100):
        rows = [["".join(rng.choices('a1 ,;\t"\n\ré', k=rng.randrange(4))) for _ in range(3)] for _ in range(4)]
        tables.append([["x", "y", "z"], *rows])
        text = io.StringIO()
        csv.writer(text, delimiter=(separator := rng.choice(",\t"))).writerows(tables[-1])
        texts.append((text.getvalue(), separator))

    assert each(page, "core/csv", "parseCsv", [[text, separator, 99] for text, separator in texts]) == tables
    parts = [[text[rng.randrange(len(text)) :], separator, 99] for text, separator in texts]
    assert all(each(page, "core/csv", "parseCsv", parts))


def test_what_users_wrote_stays_text(page: Page, lab: Lab) -> None:
    script = 'echo "$0"; echo "$0" >&2; : > "$0"; head -c 1000000 /dev/zero | tr "\\0" W >&2; exit 1'
    job = lab.submit(HOSTILE, "sh", "-c", script, HOSTILE, "W" * 100_000, user=HOSTILE, tags=[HOSTILE], outputs=["*"])
    lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")
    spec = {"kind": "command", "argv": [HOSTILE, "W" * 100_000], "user": HOSTILE}
    lab.call("POST", "/v1/schedules", {"name": "odd", "cron": "@yearly", "job": spec})
    lab.call("POST", "/v1/webhooks", {"name": "odd", "url": lab.url("m1") + "/<u>", "tags": [HOSTILE]})
    lab.call("POST", "/v1/hosts", {"name": "odd", "labels": {"note": HOSTILE}})
    lab.call("POST", "/v1/hosts/odd/drain", {"reason": HOSTILE, "by": HOSTILE})
    page.set_viewport_size(PHONE)

    task = f"/tasks/{job}.0"
    for view in ("/", "/jobs?q=img", f"/jobs/{job}", task, "/queue", "/schedules", "/webhooks",
                 "/hosts/odd", "/audit?action=host.drain", f"{task}?stream=stdout"):  # fmt: skip
        visit(page, view)
        expect(page.locator("main")).to_contain_text(MARKUP)
        assert page.locator("main img, main u").count() == 0, view
        assert not re.search("[\x07\u202e]|W{40000}", page.content()), view
        assert sticks_out(page) == [], view
    expect(page.locator("[data-output]")).to_have_text(SPELLED)
    lab.call("DELETE", "/v1/hosts/odd")


def test_a_million_characters_in_a_field_get_one_refusal_and_stay_there(page: Page) -> None:
    visit(page, "/jobs/3")
    button(page, "Edit").click()
    assert axe_findings(page) == []
    page.get_by_label("Name").fill("x" * 1_000_000)
    page.keyboard.press("Enter")

    expect(page.locator("dialog").get_by_role("alert")).to_contain_text("allowed")
    assert len(page.locator("dialog").inner_text()) < 25_000
    assert len(page.get_by_label("Name").input_value()) == 1_000_000


def test_a_million_characters_in_any_field_of_a_form_get_a_short_refusal(page: Page, lab: Lab) -> None:
    spec, url = {"kind": "command", "argv": ["true"]}, lab.url("m1")
    forms: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
        "POST /v1/jobs": (spec, {"name": "?", "user": "?", "tags": ["?"], "group": "?"}),
        "POST /v1/jobs/set": ({"jobs": [3]}, {"name": "?", "tags": ["?"]}),
        "POST /v1/schedules": ({"name": "s", "cron": "@yearly", "job": spec}, {"name": "?", "cron": "?", "zone": "?"}),
        "POST /v1/webhooks": ({"name": "w", "url": url}, {"name": "?", "url": f"{url}/?", "kinds": ["?"]}),
        "POST /v1/users": ({}, {"name": "?"}),
        "POST /v1/hosts/h2/drain": ({}, {"reason": "?"}),
        "PATCH /v1/hosts/h2": ({}, {"person": "?", "groups": ["?"], "labels": {"note": "?"}}),
        "PATCH /v1/hosts/h2/owner": ({}, {"hours": "?"}),
    }
    send = """async ([method, path, body]) => (await import("/ui/static/core/api.js"))
      .call(method, path, JSON.parse(JSON.stringify(body).replace("?", "W".repeat(1e6))))
      .then(() => "taken", ({status, message}) => (status < 500 && message.length < 1000) || message.slice(0, 200))"""

    answers = {
        (route, name): page.evaluate(send, [*route.split(), {**valid, name: value}])
        for route, (valid, fields) in forms.items()
        for name, value in fields.items()
    }

    assert {field: answer for field, answer in answers.items() if answer is not True} == {}


def test_a_shell_takes_the_words_of_a_copied_command_literally(page: Page) -> None:
    rng = random.Random(1)
    words = ["".join(rng.choices("a1 '\"\\$`!*~=#;\n\t\r\x1b\u202eé😀", k=rng.randrange(7))) for _ in range(300)]

    [line] = each(page, "core/text", "ctl", [words])

    printed = subprocess.check_output(["bash", "-c", 'depalmactl() { printf "%s\\0" "$@"; }; ' + line])
    assert printed.decode().split("\0")[:-1] == words
    assert line.isprintable()


def test_colour_codes_vanish_from_any_text_and_colour_it(page: Page) -> None:
    rng = random.Random(2)
    codes = ["\033[1;31m", "\033[m", "\033[38;5;208m", "\033[48;2;1m", "\033[38m", "\033[2K", "\033]0;title\007"]
    lines = [rng.choices([*codes, *"am[;1<é"], k=12) for _ in range(200)]

    parsed = each(page, "core/ansi", "parseLine", [["".join(line)] for line in lines])
    [bar] = each(page, "core/ansi", "parseLine", [["10%\r\033[1;38;2;0;200;0m99%\033[22m!\r"]])

    texts = ["".join(piece["text"] for piece in one["pieces"]) for one in parsed]
    assert texts == ["".join(part for part in line if part not in codes) for line in lines]
    assert bar["pieces"] == [{"text": "99%", "classes": "bold green"}, {"text": "!", "classes": "green"}]


def test_a_fail_over_never_gives_up_tls(page: Page) -> None:
    masters = ["https://m1:7070", "http://m2:7070"]

    found = each(page, "socket/connection", "originsOf", [["http://localhost", masters[:1]], [masters[0], masters]])

    assert found == [["http://localhost"], ["https://m1:7070", "https://m2:7070"]]


def test_signing_in_keeps_neither_a_cookie_nor_the_pasted_token_and_ends_with_it(own_page: Page, lab: Lab) -> None:
    page, token = own_page, lab.call("POST", "/v1/users", {"name": "guest"})["token"]
    page.add_init_script("delete window.SharedWorker")  # as on some phones
    page.goto(lab.url("m2") + "/ui/jobs/2#code=used-up")
    expect(page.get_by_role("alert")).to_be_visible()
    assert axe_findings(page) == []
    page.get_by_label("paste your token").fill("zwei Wörter")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("not a token")

    page.get_by_label("paste your token").fill(token)
    page.keyboard.press("Enter")

    expect(page.locator("h1")).to_contain_text("train-denoiser")
    assert (page.context.cookies(), page.evaluate("location.hash")) == ([], "")
    assert token not in page.evaluate("JSON.stringify(sessionStorage)")
    assert "dp" not in page.evaluate("Object.values(localStorage).join()")
    lab.call("DELETE", "/v1/users/guest/tokens")
    expect(page.locator("h1")).to_have_text("Sign in to Depalma")


def test_users_are_shown_and_offered_what_they_may(own_page: Page, lab: Lab) -> None:
    page = own_page
    offers = page.locator("main button[title]:not([aria-label]), main tbody input, main button.large")
    sign_in(page, lab.url("m3"), lab.tokens["vera"])
    expect(page.get_by_role("link", name="Users", include_hidden=True)).to_have_count(0)
    for view in ("/jobs", "/jobs/1", "/tasks/2.0", "/queue", "/schedules", "/code/2", "/hosts/h1", "/masters"):
        visit(page, view)
        assert offers.all_text_contents() + page.get_by_role("alert").all_text_contents() == [], view
        assert not re.search("epoch|payroll|frame-00|SAMPLES", page.content()), view

    visit(page, "/jobs/1")
    sign_in(page, lab.url("m3"), lab.tokens["ann"], "/jobs/1")  # a link pasted into the open tab
    expect(offers).to_have_text(["Run again", "Retry", "Readers", "Keep", "Remove files"])
    assert act(page, button(page, "Keep")) == "depalmactl set 1 --keep"
    expect(page.locator("main")).to_contain_text("until you remove the job")
    assert act(page, button(page, "Stop keeping")) == "depalmactl set 1 --no-keep"
    for view in ("/jobs/2", "/hosts/h2", "/workstation?host=h2"):
        visit(page, view)
        assert offers.all_text_contents() == [], view
    visit(page, "/workstation")
    expect(page.locator(".lead")).to_have_text("bob computes on h1.")
    act(page, button(page, "Change"), hours="mon-sun")
    button(page, "Not now").click()
    expect(page.locator("dialog .notice.bad")).to_contain_text("bob) will be stopped after 5m")
    button(page.locator("dialog"), "Pause").click()
    expect(page.locator(".heading .state")).to_have_text("Owner present")
    check_commands(page)
    button(page, "Let it compute").click()
    expect(page.locator(".heading .state")).to_have_text("Up")


# ---------------------------------------------------------------- staying live


def test_tabs_share_the_sign_in_and_one_socket_and_one_can_be_paused(own_page: Page, lab: Lab) -> None:
    job = lab.submit("before", hold=True)
    sockets: list[object] = []
    sign_in(own_page, lab.url("m2"), lab.tokens["ann"], f"/jobs/{job}")
    tabs = [own_page.context.new_page() for _ in range(2)]
    for tab in tabs:
        tab.on("websocket", lambda socket: sockets.append(socket))
        tab.goto(own_page.url)
        expect(tab.locator("h1")).to_contain_text("before")
    own_page.close()
    button(tabs[1], "Pause updates").click()

    lab.call("POST", "/v1/jobs/set", {"jobs": [job], "name": "after"})

    expect(tabs[0].locator("h1")).to_contain_text("after")
    expect(tabs[1].locator("h1")).to_contain_text("before")
    button(tabs[1], "Pause updates").click()
    expect(tabs[1].locator("h1")).to_contain_text("after")
    assert sockets == []  # none but the shared worker's
    button(tabs[0], "Sign out").click()
    expect(tabs[1].locator("h1")).to_have_text("Sign in to Depalma")


def test_nothing_piles_up_for_a_tab_that_takes_nothing(page: Page, lab: Lab) -> None:
    job = lab.submit("0", hold=True)
    frozen = page.evaluate_handle(
        """async ([token, path]) => {
          const {attach} = await import("/ui/static/socket/hub.js");
          const tab = (takes) => {
            const {port1, port2: port} = new MessageChannel(), names = [];
            attach(port1);
            port.onmessage = ({data}) => {
              names.push(...data.filter((message) => message.path).map((message) => message.data?.name));
              if (takes) port.postMessage({taken: true});
            };
            port.postMessage({stored: token, paths: [path]});
            return {port, names};
          };
          return {...tab(false), other: tab(true)};
        }""",
        [lab.tokens["ada"], f"/v1/jobs/{job}"],
    )
    until = "async (tab) => { while (!(%s)) await new Promise((go) => setTimeout(go, 20)); return tab.names }"
    for name in "123":
        lab.call("POST", "/v1/jobs/set", {"jobs": [job], "name": name})
        assert frozen.evaluate(until % f"tab.other.names.includes('{name}')") == []

    frozen.evaluate("(tab) => tab.port.postMessage({taken: true})")

    assert frozen.evaluate(until % "tab.names.length") == ["3"]
    frozen.evaluate("(tab) => tab.port.postMessage({token: ''})")


def test_a_view_whose_file_did_not_arrive_stops_no_other_and_offers_a_way_on(own_page: Page, lab: Lab) -> None:
    own_page.route("**/views/queue.js", lambda route: route.abort())
    sign_in(own_page, lab.url("m1"), lab.tokens["ada"], "/schedules")
    visit(own_page, "/queue")
    own_page.locator(COMPLETE).wait_for()  # some browsers try a failed import again: that must fail too
    own_page.unroute_all()

    own_page.get_by_role("link", name="Load the page again").click()

    expect(own_page.locator("h1")).to_have_text("Queue")


def test_the_page_leaves_a_frozen_master(own_page: Page, lab: Lab) -> None:
    follower = min({"m1", "m2", "m3"} - {lab.cluster.leader()})
    sign_in(own_page, lab.url(follower), lab.tokens["ada"], "/jobs/3")
    lab.cluster.pause(follower)
    try:
        act(own_page, button(own_page, "Hold"))
        expect(own_page.locator(".heading .state")).to_have_text("Held")
    finally:
        lab.cluster.resume(follower)


def test_without_a_majority_the_past_can_still_be_looked_at(page: Page, lab: Lab) -> None:
    visit(page, "/schedules")
    for master in ("m2", "m3"):
        lab.cluster.kill(master)
    try:
        expect(page.locator(".messages")).to_contain_text("Waiting for a leader")
        for view, words in {"/time": "train-denoiser", "/code/2": "+SAMPLES = 256", "/hosts/h1": "Load"}.items():
            visit(page, view)
            assert words in page.inner_text("main")
            assert page.get_by_role("alert").all_text_contents() == []
    finally:
        for master in ("m2", "m3"):
            lab.cluster.restart(master)

    expect(page.locator("main")).to_contain_text("CPU of tasks")


def test_the_page_outlives_the_leader_that_served_it_and_keeps_what_is_typed(own_page: Page, lab: Lab) -> None:
    page, leader = own_page, lab.cluster.leader(60)
    follower = min({"m1", "m2", "m3"} - {leader})
    sign_in(page, lab.url(leader), lab.tokens["ada"], "/hosts/h2")
    button(page, "Drain").click()
    page.keyboard.type("new ")
    page.locator(COMPLETE).wait_for()

    lab.cluster.pause(follower)  # no majority: the web UI stays marked until we have seen it
    try:
        lab.cluster.kill(leader)
        expect(page.locator(".messages")).to_contain_text("What you see is as of")
        expect(page.locator("html")).to_have_attribute("data-live", "false")
        page.keyboard.type("kernel\n")
    finally:
        lab.cluster.resume(follower)

    expect(page.locator(".heading")).to_contain_text("New kernel (by ada)")
    expect(page.locator("html")).to_have_attribute("data-live", "true")
    expect(page.locator("dialog")).to_have_count(0)
    act(page, button(page, "Undrain"))
    expect(page.locator(".alerts")).to_contain_text(f"Master {leader} cannot be reached. If one more fails")
    page.get_by_role("link", name="Show the masters").click()
    expect(row(page, "Unreachable")).to_contain_text(leader)
    lab.cluster.restart(leader)
    act(page, page.get_by_title(f"Make {leader} the leader"))
    expect(page.locator(".link-state")).to_contain_text(f"{leader} leads")
    expect(page.locator(".alerts")).not_to_contain_text("Master")


def test_data_with_too_few_copies_is_named(page: Page, lab: Lab) -> None:
    """This comes last, because afterwards neither host can be drained."""
    opened = lab.submit("large", "sh", "-c", "head -c 3000000 /dev/urandom > b.bin; echo small > a.txt", outputs=["*"])
    visit(page, f"/jobs/{opened}")
    expect(page.locator(".preview")).to_have_text("small")
    # The masters keep what they have opened for a preview, so this job has an input instead.
    with lab.cluster.client() as client:
        stdin = msgspec.to_builtins(client._run(blobs.upload(os.urandom(3_000_000))))
    job = lab.submit("reader", stdin=stdin)
    visit(page, f"/jobs/{job}")
    expect(page.locator("main")).to_contain_text("is kept on h1, h2 instead of the masters")

    def with_held_checkpoint(route: Route) -> None:  # tests/system has the restore that leads to this answer.
        held = {"check": "held", "text": "it has checkpoints that cannot move"}
        route.fulfill(json=route.fetch().json() | {"problems": [held]})

    page.route(re.compile(r"/v1/hosts/h2/drain\?shown="), with_held_checkpoint, times=1)
    visit(page, "/hosts/h2")
    act(page, button(page, "Drain"))
    expect(page.locator(".messages")).to_contain_text("It has checkpoints that cannot move.")

    page.locator(".alerts p", has_text="too few copies").get_by_role("link").click()
    expect(row(page, "1 of 2").get_by_role("link", name=str(job), exact=True)).to_be_visible()
