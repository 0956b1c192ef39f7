"""The code log, webhooks, the audit log, the cluster's history and versions of data sets in a real Chromium."""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from playwright.sync_api import Page, expect

from chaos.waiting import wait_until
from depalma.ctl.main import cli
from tests.browser.driver import COMPLETE, chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.browser.test_page import DESK, PATIENCE_MS, PHONE, button, row, sticks_out
from tests.browser.test_upkeep_page import Receiver, confirm, losses, message, opened, receiver  # noqa: F401
from tests.support.directories import write_files
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    settings = {**STEADY, "history_jobs": 2}
    with start_cluster(masters=3, agents=1, slots=2, settings=settings, start_s=START_S) as cluster:
        yield Lab(cluster)


@pytest.fixture(scope="module")
def page(lab: Lab) -> Iterator[Page]:
    defects: list[Exception] = []
    with chromium() as browser:
        page = browser.new_page(viewport=DESK, permissions=["clipboard-read", "clipboard-write"])
        page.set_default_timeout(PATIENCE_MS)
        page.on("pageerror", lambda error: defects.append(error))
        sign_in(page, lab.url("m1"), lab.tokens["shared"])
        yield page
    assert defects == []


def ctl(lab: Lab, line: str) -> str:
    environment = {"DEPALMA_MASTERS": ",".join(lab.cluster.masters), "DEPALMA_TOKEN_FILE": str(lab.cluster.token_file)}
    result = CliRunner().invoke(cli, shlex.split(line), env=environment)
    assert result.exit_code == 0, result.output
    return result.stdout


def final_state(lab: Lab, job: int) -> str:
    return lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")["state"]


def test_jobs_over_two_versions_of_a_data_set_differ_by_that_version(page: Page, lab: Lab, tmp_path: Path) -> None:
    with lab.cluster.client() as client:
        for job in (1, 2):
            client.add_data("corpus", write_files(tmp_path, {"a.txt": b"%d" % job}))
            ctl(lab, "submit --each-file 'data:corpus/*.txt' 'echo loss=$(cat {}) >&3'")
            assert final_state(lab, job) == "succeeded"

        def check() -> None:
            visit(page, "/jobs/compare?jobs=1,2")
            expect(page.locator(".differences")).to_contain_text(re.compile(r"corpus \(version 1\).*\(version 2\)"))
            expect(page.locator(".sweep [data-title='data:corpus']")).to_have_text(["1", "2"])
            assert [task["data:corpus"] for task in client.compare(1, 2)] == [1, 2]
            assert "DATA:CORPUS" in ctl(lab, "show 1 2")
            assert "data:corpus" not in client.compare(1)[0]

        check()
        visit(page, "/jobs")
        final_state(lab, lab.submit("later"))
        wait_until(lambda: lab.call("GET", "/v1/jobs/1")["archived"], what="job 1 is archived", within_s=90)
        check()


def test_jobs_start_again_after_a_rollback_past_a_failed_command(page: Page, lab: Lab, tmp_path: Path) -> None:
    with lab.cluster.client() as client:
        for name in ("first", "second"):
            before = client.add_code(write_files(tmp_path / name, {"__init__.py": b"NUMBER = 1\n"})).index
        failed = client.run_on_hosts(["sh", "-c", "echo no such driver; exit 7"]).index
    visit(page, f"/code/{before}?from=0")
    expect(page.locator("main summary b")).to_have_text(["first/__init__.py", "second/__init__.py"])

    confirm(opened(button(page, "Roll back to this")))

    expect(message(page)).to_have_text(f"Entry {failed + 1} restores the code of entry {before}.")
    assert final_state(lab, lab.submit("afterwards")) == "succeeded"
    visit(page, f"/code/{failed}")
    expect(page.locator("main")).to_contain_text(f"Withdrawn byEntry {failed + 1}")
    expect(page.locator(".card", has_text="Where it failed")).to_contain_text("no such driver")
    visit(page, "/audit")
    expect(row(page, "code.rollback")).to_contain_text(f"entry {before}")


def test_the_audit_log_shows_the_end_of_a_pause_as_a_time(page: Page, lab: Lab) -> None:
    lab.call("POST", "/v1/hosts/h1/pause", {"for_s": 3600})
    lab.call("POST", "/v1/hosts/h1/unpause")
    visit(page, "/audit")

    expect(row(page, "host.pause")).to_contain_text(re.compile(r"until: .*\d:\d\d"))
    assert re.search(r'"until":"\d{4}-\d\d-\d\d \d\d:', ctl(lab, "events --audit --kind host.pause"))


def test_a_blocked_webhook_skips_an_event_and_gets_another_address(page: Page, lab: Lab, receiver: Receiver) -> None:  # noqa: F811
    url = f"http://127.0.0.1:{receiver.server_port}"
    receiver.awake.set()
    lab.call("POST", "/v1/webhooks", {"name": "chat", "url": f"{url}/old", "kinds": ["data.changed"]})
    visit(page, "/webhooks")
    dialog = opened(button(page, "Replay"))
    dialog.get_by_label("From id").fill("1")
    expect(dialog).to_contain_text("Nothing is sent, since there is no event from id 1 on.")
    confirm(dialog)
    expect(message(page)).to_have_class(re.compile("warn"))

    for _ in range(2):
        lab.call("POST", "/v1/webhooks/chat/test")
    dialog = opened(button(page, "Skip"))
    expect(losses(dialog)).to_have_text("It skips 1 event before id 2, which the receiver has not had.")
    confirm(dialog)
    expect(page.locator("main")).to_contain_text("1 event, from id 2")
    page.set_viewport_size(PHONE)
    assert sticks_out(page) == []
    page.set_viewport_size(DESK)

    dialog = opened(button(page, "Change"))
    dialog.get_by_label("URL").fill(f"{url}/new")
    expect(dialog).to_contain_text(f"Events go to {url}/new instead of {url}/old")
    receiver.status = 204
    confirm(dialog)
    expect(page.locator("main")).to_contain_text(re.compile("Nothing waits.*/new"))
    expect(button(page, "Skip")).to_have_count(0)
    lab.call("DELETE", "/v1/webhooks/chat")


def test_the_link_to_a_second_names_a_master_that_is_alive(page: Page, lab: Lab) -> None:
    at = int(time.time())
    visit(page, f"/time?at={at}")
    page.locator(COMPLETE).wait_for()
    lab.cluster.kill("m1")

    def copied() -> str:
        page.locator(".page-head").get_by_role("button", name=re.compile("Link to this second|Copied")).click()
        return page.evaluate("navigator.clipboard.readText()")

    alive = [f"{lab.url(master)}/ui/time?at={at}" for master in ("m2", "m3")]
    wait_until(lambda: copied() in alive, what="the link names another master", within_s=90)
