"""What the page offers, foretells and reports for hosts, users, code, data sets, webhooks and what-ifs."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from depalma import Client
from tests.browser.driver import chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.browser.test_page import PATIENCE_MS, button, check_commands, row
from tests.support.directories import write_files
from tests.system.calm import CALM, START_S

pytestmark = pytest.mark.timeout(400)
PageOf = Callable[[str, str], Page]


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    """The viewer Vera has the workstation h1, Ann and Bob are users, and Ada is an administrator."""
    with start_cluster(masters=1, agents=3, slots=2, settings=CALM, start_s=START_S) as cluster:
        lab = Lab(cluster)
        for name, role in {"ann": "user", "bob": "user", "vera": "viewer", "vic": "viewer", "ada": "admin"}.items():
            lab.tokens[name] = lab.call("POST", "/v1/users", {"name": name, "role": role})["token"]
        lab.call("PATCH", "/v1/hosts/h1", {"person": "vera"})
        yield lab


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as running:
        yield running


@pytest.fixture
def page_of(browser: Browser, lab: Lab) -> Iterator[PageOf]:
    """`page_of("ada", "/hosts")`: a view in a browser of that user's own."""
    defects: list[str] = []

    def make(user: str, view: str) -> Page:
        context = browser.new_context()
        context.set_default_timeout(PATIENCE_MS)
        context.on("weberror", lambda failure: defects.append(str(failure.error.stack)))
        page = context.new_page()
        sign_in(page, lab.url("m1"), lab.tokens[user], view)
        return page

    yield make
    for context in browser.contexts:
        context.close()
    assert defects == []


def client_of(lab: Lab, user: str) -> Client:
    return Client(lab.cluster.masters, token=lab.tokens[user])


def running(lab: Lab, name: str, **fields: object) -> int:
    job = lab.submit(name, "sleep", "600", grace_s=0, **fields)
    lab.call("GET", f"/v1/jobs/{job}?until=started&wait=80s")
    return job


def opened(opener: Locator) -> Locator:
    opener.click()
    return opener.page.locator("dialog")


def confirm(dialog: Locator) -> None:
    check_commands(dialog)
    dialog.locator(".primary").click()


def losses(dialog: Locator) -> Locator:
    return dialog.get_by_label("What will happen").locator(".notice.bad")


def offers(page: Page) -> Locator:
    return page.locator(".page-head [data-action]")


def message(page: Page) -> Locator:
    return page.locator(".messages .notice")


def test_a_drain_gets_a_deadline_later_and_names_what_that_loses(page_of: PageOf, lab: Lab) -> None:
    moves = running(lab, "render", on_host="h2")
    fragile = running(lab, "payroll", on_host="h2", user="bob", restartable=False)
    waiter = lab.submit("payslips", after=[{"job": fragile}])
    page = page_of("ada", "/hosts/h2")

    dialog = opened(button(page, "Drain"))
    expect(dialog).to_contain_text(f"1 task of job {fragile} (payroll, bob) may finish there.")
    confirm(dialog)
    expect(message(page)).to_contain_text("It is draining, with 2 tasks left.")
    expect(page.locator(".heading .state")).to_have_text("Draining")
    expect(page.locator(".heading")).not_to_contain_text(re.compile("drained", re.IGNORECASE))

    dialog = opened(button(page, "Change drain"))
    dialog.get_by_label("Deadline").fill("1s")
    expect(losses(dialog)).to_contain_text(f"job {fragile} (payroll, bob) will be stopped at the deadline and end as")
    expect(losses(dialog)).to_contain_text(f"Waiting for it: job {waiter} (payslips, ann).")
    expect(dialog).to_contain_text("run again from the beginning. No other host can take this work now")
    confirm(dialog)

    expect(page.locator(".heading .state")).to_have_text("Drained")
    assert [lab.call("GET", f"/v1/jobs/{job}")["state"] for job in (fragile, moves)] == ["lost", "queued"]
    lab.call("POST", "/v1/jobs/cancel", {"jobs": [moves]})
    confirm(opened(button(page, "Undrain")))
    expect(page.locator(".heading .state")).to_have_text("Up")


def test_a_drain_is_refused_if_it_would_lose_more_than_was_shown(page_of: PageOf, lab: Lab) -> None:
    dialog = opened(button(page_of("ada", "/hosts/h2"), "Drain"))
    dialog.get_by_label("Deadline").fill("0")
    expect(dialog.get_by_label("What will happen")).not_to_have_attribute("aria-busy", "true")
    late = running(lab, "late", on_host="h2", restartable=False)

    confirm(dialog)

    expect(dialog.get_by_role("alert")).to_contain_text("nothing was done")
    expect(losses(dialog)).to_contain_text(f"job {late} (late, ann)")
    assert lab.call("GET", "/v1/hosts/h2")["state"] == "up"
    lab.call("POST", "/v1/jobs/cancel", {"jobs": [late]})


def test_each_watcher_of_a_host_is_offered_their_own_actions(page_of: PageOf) -> None:
    pages = {user: page_of(user, "/hosts/h1") for user in ("vic", "vera", "ada")}
    for user, expected in {"vera": ["Drain"], "vic": [], "ada": ["Drain", "Remove"]}.items():
        expect(offers(pages[user])).to_have_text(expected)


def test_a_double_click_pauses_a_workstation_and_another_lets_it_compute(page_of: PageOf) -> None:
    page = page_of("vera", "/workstation")
    page.evaluate("""() => {
      const send = fetch;
      window.sent = [];
      window.fetch = (url, options) => {
        if (options.method === "POST") sent.push(url.split("?")[0].split("/").pop());
        return send(url, options);
      };
    }""")
    for name, state in {"Not now": "Owner present", "Let it compute": "Up"}.items():
        # The slowest double click: its second half comes when the page has changed.
        button(page, name).click()
        expect(page.locator(".heading .state")).to_have_text(state)
        page.mouse.down(click_count=2)
        page.mouse.up(click_count=2)
    *pauses, last = page.evaluate("sent")
    assert (set(pauses), last) == ({"pause"}, "unpause")


def test_a_rollback_names_whose_code_goes_and_takes_no_more(page_of: PageOf, lab: Lab, tmp_path: Path) -> None:
    def add(user: str, name: str) -> int:
        (tmp_path / f"{name}.py").write_text("")
        with client_of(lab, user) as client:
            return client.add_code(tmp_path / f"{name}.py").index

    first, second = add("ann", "shading"), add("bob", "wages")
    page = page_of("ada", f"/code/{first}")
    dialog = opened(button(page, "Roll back to this"))
    expect(losses(dialog)).to_have_text(f"wages.py (entry {second} of bob) goes, so new jobs cannot import it.")
    newest = add("bob", "taxes")

    confirm(dialog)
    expect(losses(dialog)).to_contain_text("taxes")
    assert lab.call("GET", "/v1/code/status")["index"] == newest
    confirm(dialog)
    expect(message(page)).to_have_text(f"Entry {newest + 1} restores the code of entry {first}.")


def test_a_failed_command_shows_its_output_and_is_withdrawn(page_of: PageOf, lab: Lab) -> None:
    with client_of(lab, "ada") as client:
        failed = client.run_on_hosts(["sh", "-c", "echo no such $0; exit 7", "driver"]).index
    page = page_of("ada", f"/code/{failed}")
    expect(page.locator(".card", has_text="Where it failed")).to_contain_text("no such driver")
    expect(page.locator(".card", has_text="Details")).to_contain_text("sh -c 'echo no such $0; exit 7' driver")
    dialog = opened(button(page, "Withdraw"))
    expect(losses(dialog)).to_contain_text(f"The command (entry {failed} of")
    confirm(dialog)
    expect(page.locator("main")).to_contain_text(f"Rollback to entry {failed - 1}")
    expect(page.locator(".card", has_text="Who has it")).to_contain_text("Has it")


def test_the_removal_of_a_user_or_a_data_set_says_what_goes_and_stays(page_of: PageOf, lab: Lab, tmp_path) -> None:
    lab.tokens["cleo"] = lab.call("POST", "/v1/users", {"name": "cleo"})["token"]
    with client_of(lab, "cleo") as client:
        client.add_data("scans", write_files(tmp_path, {"a.png": bytes(100)}))
        client.set_data("scans", readers="bob")
        job = client.command(["true"], data=["scans"], hold=True).id
    nightly = {"kind": "command", "argv": ["true"], "user": "cleo"}
    lab.call("POST", "/v1/schedules", {"name": "leap-day", "cron": "0 3 29 2 *", "job": nightly})
    page = page_of("ada", "/data")

    dialog = opened(button(row(page, "scans"), "Remove"))
    expect(losses(dialog)).to_contain_text("Version 1 of cleo's scans goes, with 1 file (100 bytes).Its readers lose")
    expect(dialog).to_contain_text(f"takes room until they are removed (ids: {job}).")
    confirm(dialog)
    expect(message(page)).to_have_text("The data set scans is removed.")

    visit(page, "/users")
    lab.call("DELETE", "/v1/users/cleo/tokens")
    expect(row(page, "cleo").get_by_role("button")).to_have_text(["Change role", "New token", "Remove"])
    dialog = opened(button(row(page, "cleo"), "Remove"))
    expect(losses(dialog)).to_have_text("The schedule leap-day of cleo is removed.")
    expect(dialog).to_contain_text(f"go on until somebody cancels them (ids: {job}).")
    confirm(dialog)
    expect(row(page, "cleo")).to_have_count(0)


class Receiver(ThreadingHTTPServer):
    """Answers with its `status` once `awake` is set."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Delivery)
        self.status, self.awake = 500, threading.Event()
        self.daemon_threads = False


class _Delivery(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.awake.wait()
        self.send_response(self.server.status)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Says nothing."""


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as server:
        serving = threading.Thread(target=server.serve_forever)
        serving.start()
        yield server
        server.awake.set()
        server.shutdown()
        serving.join()


def test_a_webhook_is_reported_as_delivered_only_if_it_was(page_of: PageOf, lab: Lab, receiver: Receiver) -> None:
    url = f"http://127.0.0.1:{receiver.server_port}/"
    lab.call("POST", "/v1/webhooks", {"name": "chat", "url": url, "kinds": ["data.changed"]})
    page = page_of("ada", "/webhooks")
    dialog = opened(button(page, "Test"))
    confirm(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text(re.compile("Event 1 is not delivered: .*answer"))
    receiver.awake.set()
    confirm(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("is not delivered: answered 500")
    button(dialog, "Close").click()
    expect(message(page)).to_have_count(0)

    lab.call("POST", "/v1/webhooks/chat/replay", {"from": 2, "skip": True})
    expect(page.locator("main")).to_contain_text("Nothing waits")
    expect(page.locator("main")).not_to_contain_text("Delivered")
    receiver.status = 204
    confirm(opened(button(page, "Test")))
    expect(message(page)).to_have_text("Event 2 was delivered to chat.")

    dialog = opened(button(page, "Replay"))
    expect(dialog.get_by_label("From id")).to_have_value("")
    dialog.get_by_label("From id").fill("2")
    expect(dialog).to_contain_text("The receiver has had 1 of them.")
    confirm(dialog)
    expect(message(page)).to_contain_text("starting with id 2")
    lab.call("DELETE", "/v1/webhooks/chat")


def test_what_if_lifts_a_group_and_offers_no_change_that_would_be_refused(page_of: PageOf, lab: Lab) -> None:
    job = lab.submit("stuck", group="night")
    admins, page = page_of("ada", f"/jobs/{job}/why?priority=5"), page_of("ann", f"/jobs/{job}/why?priority=5")
    expect(button(admins, "Apply to the job")).to_be_visible()
    expect(page.locator("main")).to_contain_text("This cannot be applied: priority: 5 given; allowed: up to 0")
    expect(button(page, "Apply to the job")).to_have_count(0)

    page.get_by_label("Priority").fill("")
    expect(page.get_by_label("Group", exact=True)).to_have_value("night")
    page.get_by_label("Group", exact=True).fill("")
    expect(page.locator("main")).to_contain_text("1 task would start at once.")
    page.reload()
    dialog = opened(button(page, "Apply to the job"))
    assert check_commands(dialog) == [f"depalmactl set {job} --group ''"]
    confirm(dialog)
    assert lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")["state"] == "succeeded"


def test_what_if_tries_another_number_of_hosts(page_of: PageOf, lab: Lab) -> None:
    job = lab.submit("train", hosts=4, gang=4, count=4)
    page = page_of("ann", f"/jobs/{job}/why")
    page.get_by_label("Hosts", exact=True).fill("2")
    expect(page.locator("main")).to_contain_text("2 tasks would start at once.")
    expect(page.locator("main")).to_contain_text(f"depalmactl submit --like {job} --hosts 2")
    expect(button(page, "Apply to the job")).to_have_count(0)
    assert check_commands(page) == [f"depalmactl why {job} --hosts 2"]
    page.get_by_label("Hosts", exact=True).fill("5")
    expect(page.locator("main")).to_contain_text("It would still wait.")


def test_a_lost_host_is_listed_as_lacking_code_and_is_undrained_and_removed(
    page_of: PageOf, lab: Lab, tmp_path
) -> None:
    lab.call("POST", "/v1/hosts/h3/drain")
    lab.cluster.kill("h3")
    page = page_of("ada", "/hosts/h3")
    expect(page.locator(".heading .state")).to_have_text("Lost")
    (tmp_path / "late.py").write_text("")
    with lab.cluster.client() as client:
        index = client.add_code(tmp_path / "late.py").index

    visit(page, "/code")
    expect(row(page, "late")).to_contain_text("2/3")
    visit(page, f"/code/{index}")
    expect(page.locator("main")).to_contain_text("2 of 3 hosts")
    expect(row(page, "h3")).to_contain_text("Lost")

    visit(page, "/hosts/h3")
    confirm(opened(button(page, "Undrain")))
    expect(offers(page)).to_have_text(["Drain", "Remove"])
    dialog = opened(button(page, "Remove"))
    expect(dialog).to_contain_text("h3 leaves the cluster")
    confirm(dialog)
    expect(message(page)).to_contain_text("h3 is removed.")
    expect(row(page, "h2")).to_be_visible()
    expect(row(page, "h3")).to_have_count(0)
