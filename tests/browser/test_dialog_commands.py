"""The command that a dialog shows has the effect of its button.

Each case prepares the same situation twice. Once the real `depalmactl` runs the shown command, and once the button is
pressed. A dialog without a case fails the test.
"""

from __future__ import annotations

import os
import pty
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any, NamedTuple

import pytest
from playwright.sync_api import Locator, Page, expect

from depalma.master.web.files import STATIC
from tests.browser.driver import chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.support.directories import write_files
from tests.system.calm import START_S, STEADY
from tests.system.conftest import wait_until  # noqa: F401

pytestmark = pytest.mark.timeout(1500)
PATIENCE_MS = 60_000
expect.set_options(timeout=PATIENCE_MS)


class Bench(Lab):
    """A lab with a receiver of webhooks, and a terminal in which Ada has `depalmactl`."""

    def __init__(self, cluster: Any, receiver: Any, wait: Callable[..., Any], home: Path) -> None:
        super().__init__(cluster)
        self.receiver, self.received, self.wait_until = f"http://127.0.0.1:{receiver.server_port}", receiver.paths, wait
        for name, role in {"ada": "admin", "ann": "user", "bob": "user"}.items():
            self.tokens[name] = self.call("POST", "/v1/users", {"name": name, "role": role})["token"]
        (home / "token").write_text(self.tokens["ada"])
        self._home = home
        self._variables = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(home),
            "DEPALMA_MASTERS": ",".join(cluster.masters),
            "DEPALMA_TOKEN_FILE": str(home / "token"),
        }

    def type(self, command: str) -> None:
        """Runs a command in Bash, and answers yes to its question."""
        keyboard, terminal = pty.openpty()
        with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:
            keys.write(b"y\n")
            words = ["bash", "-c", command]
            done = subprocess.run(
                words, stdin=stdin, env=self._variables, cwd=self._home, capture_output=True, text=True, timeout=90
            )
        assert done.returncode == 0, f"{command}\n{done.stderr}"


class Case(NamedTuple):
    """A dialog, and how its effect is seen."""

    view: str
    button: str  #: its visible name
    look: Callable[[], object]  #: what it changes; the same for both subjects
    fields: Mapping[str, str] = {}  #: by their labels
    beside: str = ""  #: a text in the button's row or card
    first: Callable[[Page], None] = lambda _: None


#: Each gets the lab and a word that differs between its two uses.
CASES: dict[str, Callable[[Bench, str], Case]] = {}


def case[F: Callable[..., Case]](prepare: F) -> F:
    CASES[prepare.__name__] = prepare
    return prepare


def listed(lab: Bench, path: str, name: str, *keys: str) -> Callable[[], object]:
    """Returns a look at some fields of the entry with this name in a list of the API."""

    def look() -> object:
        entries = next(each for each in lab.call("GET", path).values() if isinstance(each, list))
        return [[entry[key] for key in keys] for entry in entries if entry["name"] == name]

    return look


# ---------------------------------------------------------------- jobs


def job_facts(lab: Bench, job: int, *keys: str) -> Callable[[], object]:
    return lambda: [view[key] for view in [lab.call("GET", f"/v1/jobs/{job}")] for key in keys]


def waiting(lab: Bench, name: str, **fields: Any) -> int:
    """Submits a job that fits no host."""
    return lab.submit(name, user="ada", memory_bytes=1 << 44, **fields)


def ended(lab: Bench, name: str, *argv: str, **fields: Any) -> int:
    job = lab.submit(name, *argv, user="ada", **fields)
    lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")
    return job


def running(lab: Bench, name: str) -> int:
    job = lab.submit(name, "sleep", "900", user="ada")
    lab.call("GET", f"/v1/jobs/{job}?until=started&wait=80s")
    return job


def next_job(lab: Bench) -> Callable[[], object]:
    """Returns a look at what the job that is submitted next asks for and prints."""
    job = ended(lab, "marker") + 1

    def look() -> object:
        if lab.call("GET", "/v1/jobs/last")["id"] < job:
            return None
        view = lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")
        with lab.cluster.client() as client:
            output = client.job(job).logs()
        return [output, *(view[key] for key in ("state", "name", "user", "tags", "priority", "asked", "tasks"))]

    return look


@case
def submit_a_command(lab: Bench, _: str) -> Case:
    fields = {"Command or script": 'cd /\necho "it\'s" {a,b} $PWD', "Memory": "1 GB..2 GB "}
    fields |= {"Time limit": "2 h", "CPUs": "0.5", "Priority": "-2", "Array": "3-4"}
    return Case("/", "Submit a job", next_job(lab), fields)


@case
def submit_a_script(lab: Bench, _: str) -> Case:
    script = f"#!{sys.executable}\nimport os\nprint('größe\\\\', os.getcwd() == os.environ['DEPALMA_SCRATCH'])"
    return Case("/", "Submit a job", next_job(lab), {"Command or script": script})


@case
def run_again(lab: Bench, _: str) -> Case:
    job = ended(lab, "first", "echo", "1", memory_bytes=1 << 28, memory_max_bytes=1 << 31, timeout_s=900, tags=["a"])
    fields = {"Command": "echo 2 | tr 2 3", "Memory": "512M", "Time limit": "", "Tags": ""}
    return Case(f"/jobs/{job}", "Run again", next_job(lab), fields)


@case
def run_a_task_again(lab: Bench, _: str) -> Case:
    return Case(f"/tasks/{ended(lab, 'array', 'printenv', 'DEPALMA_TASK', count=2)}.1", "Run again", next_job(lab))


@case
def edit(lab: Bench, word: str) -> Case:
    job = waiting(lab, word, tags=["old"], memory_max_bytes=1 << 46, timeout_s=60)
    fields = {"Memory": "20T", "Time limit": "", "Name": "new name", "Tags": "", "Priority": "3"}
    return Case(f"/jobs/{job}", "Edit", job_facts(lab, job, "asked", "name", "tags", "priority"), fields)


@case
def apply_what_if(lab: Bench, word: str) -> Case:
    job = waiting(lab, word, memory_max_bytes=1 << 46)
    return Case(f"/jobs/{job}/why?memory=20+TB&timeout=2+h", "Apply to the job", job_facts(lab, job, "asked"))


@case
def retry(lab: Bench, word: str) -> Case:
    job = ended(lab, word, "false")
    return Case(f"/jobs/{job}", "Retry", job_facts(lab, job, "state", "asked"), {"Memory": "900T"})


@case
def retry_a_cancelled_job(lab: Bench, word: str) -> Case:
    job = waiting(lab, word)
    lab.call("POST", "/v1/jobs/cancel", {"jobs": [job]})
    return Case(f"/jobs/{job}", "Retry", job_facts(lab, job, "state"))


def control(verb: str, prepare: Callable[[Bench, str], int], lab: Bench, word: str) -> Case:
    job = prepare(lab, word)
    return Case(f"/jobs/{job}", verb, job_facts(lab, job, "state"))


def suspended(lab: Bench, name: str) -> int:
    job = running(lab, name)
    lab.call("POST", "/v1/jobs/suspend", {"jobs": [job]})
    return job


_CONTROLS = {"Cancel": waiting, "Hold": waiting, "Release": partial(waiting, hold=True), "Suspend": running}
for _verb, _prepare in (_CONTROLS | {"Resume": suspended}).items():
    CASES[_verb.lower()] = partial(control, _verb, _prepare)


@case
def prune(lab: Bench, word: str) -> Case:
    script = "[ $DEPALMA_TASK_INDEX = 1 ] || exec sleep 900"
    task = f"{lab.submit(word, 'sh', '-c', script, user='ada', count=2)}.0"
    return Case(f"/tasks/{task}", "Prune", lambda: lab.call("GET", f"/v1/tasks/{task}")["state"] == "pruned")


def selected(lab: Bench, word: str, button: str, first: Callable[[int, Page], None]) -> Case:
    """Three jobs wait, of which the list shows two."""
    jobs = [waiting(lab, f"{word}-{number}") for number in range(2)] + [waiting(lab, "bystander")]

    def look() -> object:
        return [lab.call("GET", f"/v1/jobs/{job}")["state"] for job in jobs]

    return Case(f"/jobs?q={word}", button, look, first=partial(first, jobs[0]))


@case
def cancel_ticked(lab: Bench, word: str) -> Case:
    return selected(lab, word, "Cancel", lambda job, page: page.get_by_label(f"Select job {job}", exact=True).check())


@case
def hold_all_found(lab: Bench, word: str) -> Case:
    def select_all(job: int, page: Page) -> None:
        page.get_by_label(f"Select job {job}", exact=True).check()
        page.get_by_role("button", name="Select all").click()

    return selected(lab, word, "Hold", select_all)


@case
def keep(lab: Bench, word: str) -> Case:
    job = waiting(lab, word)
    return Case(f"/jobs/{job}", "Keep", job_facts(lab, job, "asked"))


@case
def stop_keeping(lab: Bench, word: str) -> Case:
    job = waiting(lab, word, keep=True)
    return Case(f"/jobs/{job}", "Stop keeping", job_facts(lab, job, "asked"))


@case
def readers_of_a_job(lab: Bench, word: str) -> Case:
    job = waiting(lab, word)
    return Case(f"/jobs/{job}", "Readers", job_facts(lab, job, "readers"), {"Readers": "ann, bob"})


@case
def remove_files(lab: Bench, word: str) -> Case:
    job = ended(lab, word, "sh", "-c", "echo 1 > out", outputs=["out"])
    return Case(f"/jobs/{job}", "Remove files", job_facts(lab, job, "removed"))


# ---------------------------------------------------------------- schedules, data, code, the queue


@case
def add_a_schedule(lab: Bench, word: str) -> Case:
    line = "echo {a,b} > 'a b'"
    fields = {"Name": word, "When": "0 3 29 2 *", "Time zone": "Asia/Tokyo", "Command or script": line}
    facts = listed(lab, "/v1/schedules", word, "cron", "zone", "command", "next_at", "catch_up", "overlap", "spec")

    def look() -> object:
        return [[*others, spec | {"name": ""}] for *others, spec in facts()]

    return Case("/schedules", "Add a schedule", look, fields)


@case
def schedule_a_script(lab: Bench, word: str) -> Case:
    fields = {"Name": word, "When": "0 3 29 2 *", "Command or script": "#!/bin/sh\necho 1\n"}
    specs = listed(lab, "/v1/schedules", word, "spec")
    return Case("/schedules", "Add a schedule", lambda: [spec["script"]["text"] for [spec] in specs()], fields)


@case
def remove_a_schedule(lab: Bench, word: str) -> Case:
    lab.call("POST", "/v1/schedules", {"name": word, "cron": "0 3 29 2 *", "job": {"kind": "command", "line": "true"}})
    return Case("/schedules", "Remove", listed(lab, "/v1/schedules", word), beside=word)


def data_set(lab: Bench, name: str) -> Callable[[], object]:
    with lab.cluster.client() as client:
        client.add_data(name, write_files(lab.cluster.directory / name, {"a": b"1"}))
    return listed(lab, "/v1/data", name, "readers")


@case
def readers_of_a_data_set(lab: Bench, word: str) -> Case:
    return Case("/data", "Readers", data_set(lab, word), {"Readers": "bob"}, beside=word)


@case
def remove_a_data_set(lab: Bench, word: str) -> Case:
    return Case("/data", "Remove", data_set(lab, word), beside=word)


@case
def roll_back(lab: Bench, _: str) -> Case:
    module = lab.cluster.directory / "module.py"
    with lab.cluster.client() as client:
        for number in range(2):
            module.write_text(f"NUMBER = {number}\n")
            client.add_code(module)

    def newest() -> Any:
        return max(lab.call("GET", "/v1/code")["entries"], key=lambda entry: entry["index"])

    target = newest()["index"] - 1
    return Case(f"/code/{target}", "Roll back to this", lambda: newest()["rollback_of"] == target)


@case
def set_a_share(lab: Bench, word: str) -> Case:
    lab.call("PUT", f"/v1/shares/{word}", {"weight": 7})

    def look() -> object:
        return [one["weight"] for one in lab.call("GET", "/v1/order")["users"] if one["user"] == word]

    return Case("/queue", "7", look, {"Weight": "2.5"}, beside=word)


def limit(lab: Bench, word: str, most: str) -> Case:
    def look() -> object:
        return [(one["kind"], one["limit"]) for one in lab.call("GET", "/v1/order")["limits"] if one["name"] == word]

    lab.call("PUT", f"/v1/limits/tag/{word}", {"limit": 9})
    return Case("/queue", "Set a limit", look, {"Of a": "tag", "Name": word, "At most": most})


CASES |= {"set_a_limit": partial(limit, most="3"), "lift_a_limit": partial(limit, most="")}


# ---------------------------------------------------------------- users and webhooks


def user(lab: Bench, name: str, *, exists: bool = True) -> Callable[[], object]:
    """Returns a look at a user's role, and at the days that each token has left."""
    if exists:
        lab.call("POST", "/v1/users", {"name": name})
    facts = listed(lab, "/v1/users", name, "role", "tokens")

    def days(token: Any) -> int:
        return round((token["expires_at"] - time.time()) / 86400)

    return lambda: [(role, sorted(map(days, tokens))) for role, tokens in facts()]


@case
def add_a_user(lab: Bench, word: str) -> Case:
    fields = {"Name": word, "Role": "viewer", "Token valid for": "2 weeks"}
    return Case("/users", "Add a user", user(lab, word, exists=False), fields)


@case
def change_a_role(lab: Bench, word: str) -> Case:
    return Case("/users", "Change role", user(lab, word), {"Role": "admin"}, beside=word)


@case
def new_token(lab: Bench, word: str) -> Case:
    return Case("/users", "New token", user(lab, word), {"Token valid for": "3d"}, beside=word)


@case
def revoke_one_token(lab: Bench, word: str) -> Case:
    look = user(lab, word)
    [[[first]]] = listed(lab, "/v1/users", word, "tokens")()
    lab.call("POST", f"/v1/users/{word}/tokens", {"valid_s": 86400})
    return Case("/users", "Revoke", look, {"Token": first["id"]}, beside=word)


@case
def revoke_all_tokens(lab: Bench, word: str) -> Case:
    return Case("/users", "Revoke", user(lab, word), beside=word)


@case
def remove_a_user(lab: Bench, word: str) -> Case:
    return Case("/users", "Remove", user(lab, word), beside=word)


def webhook(lab: Bench, name: str) -> None:
    lab.call("POST", "/v1/webhooks", {"name": name, "url": f"{lab.receiver}/{name}", "kinds": ["host.lost"]})


@case
def add_a_webhook(lab: Bench, word: str) -> Case:
    fields = {"Name": word, "URL": f"{lab.receiver}/a?b&c", "Events": "host.*, schedule.added"}
    return Case("/webhooks", "Add a webhook", listed(lab, "/v1/webhooks", word, "url", "kinds"), fields)


@case
def try_a_webhook(lab: Bench, word: str) -> Case:
    webhook(lab, word)
    return Case("/webhooks", "Test", lambda: lab.received[f"/{word}"], beside=word)


@case
def replay_a_webhook(lab: Bench, word: str) -> Case:
    webhook(lab, word)
    lab.call("POST", f"/v1/webhooks/{word}/test")
    lab.wait_until(lambda: listed(lab, "/v1/webhooks", word, "delivered")() == [[1]])
    return Case("/webhooks", "Replay", lambda: lab.received[f"/{word}"], {"From id": "1"}, beside=word)


@case
def change_a_webhook(lab: Bench, word: str) -> Case:
    webhook(lab, word)
    fields = {"URL": f"{lab.receiver}/b?c&d", "Events": "host.*, schedule.added"}
    return Case("/webhooks", "Change", listed(lab, "/v1/webhooks", word, "url", "kinds"), fields, beside=word)


@case
def skip_an_event(lab: Bench, word: str) -> Case:
    lab.call("POST", "/v1/webhooks", {"name": word, "url": f"{lab.url('m1')}/refused", "kinds": ["host.lost"]})
    lab.call("POST", f"/v1/webhooks/{word}/test")
    return Case("/webhooks", "Skip", listed(lab, "/v1/webhooks", word, "delivered"), beside=word)


@case
def remove_a_webhook(lab: Bench, word: str) -> Case:
    webhook(lab, word)
    return Case("/webhooks", "Remove", listed(lab, "/v1/webhooks", word), beside=word)


# ---------------------------------------------------------------- hosts and masters; these come last, as they disturb


def host(lab: Bench, word: str, *keys: str) -> tuple[str, Callable[[], object]]:
    """Returns the host for this use of a case, and a look at it."""
    name = "h1" if word.endswith("command") else "h2"
    return name, listed(lab, "/v1/hosts", name, *keys)


@case
def rules_of_a_workstation(lab: Bench, word: str) -> Case:
    name, look = host(lab, word, "owner_policy")
    fields = {"After being idle for": "0", "During these hours": "mon-fri 00:00-24:00, sat-sun"}
    return Case(f"/workstation?host={name}", "Change", look, fields)


@case
def drain(lab: Bench, word: str) -> Case:
    live = [job["id"] for job in lab.call("GET", "/v1/jobs?limit=1000")["jobs"] if not job["finished_at"]]
    if live:
        lab.call("POST", "/v1/jobs/cancel", {"jobs": live})
    name, look = host(lab, word, "state", "reason")
    lab.wait_until(lambda: host(lab, word, "running")[1]() == [[0]])
    return Case(f"/hosts/{name}", "Drain", look, {"Reason": "a new disk", "Deadline": "2 h"})


@case
def change_a_drain(lab: Bench, word: str) -> Case:
    name, look = host(lab, word, "state", "reason")
    lab.call("POST", f"/v1/hosts/{name}/drain", {"reason": "a new disk"})
    return Case(f"/hosts/{name}", "Change drain", look, {"Reason": ""})


def deadline_of_a_drain(lab: Bench, word: str, fields: Mapping[str, str]) -> Case:
    name, facts = host(lab, word, "reason", "deadline_at")
    lab.call("POST", f"/v1/hosts/{name}/drain", {"reason": "a new disk", "deadline_s": 7200})
    return Case(f"/hosts/{name}", "Change drain", lambda: [(why, bool(at)) for why, at in facts()], fields)


CASES["keep_a_deadline"] = partial(deadline_of_a_drain, fields={"Reason": "a new fan"})
CASES["lift_a_deadline"] = partial(deadline_of_a_drain, fields={"Deadline": "never"})


@case
def undrain(lab: Bench, word: str) -> Case:
    name, look = host(lab, word, "state")
    lab.call("POST", f"/v1/hosts/{name}/drain", {})
    return Case(f"/hosts/{name}", "Undrain", look)


@case
def declare_lost(lab: Bench, word: str) -> Case:
    name, look = host(lab, word, "state")
    lab.cluster.pause(name)
    lab.wait_until(lambda: look() == [["suspect"]])
    return Case(f"/hosts/{name}", "Declare lost", look)


@case
def remove_a_host(lab: Bench, word: str) -> Case:
    name, look = host(lab, word)
    return Case(f"/hosts/{name}", "Remove", look, {"Force it, despite tasks or data there": "yes"})


@case
def make_leader(lab: Bench, _: str) -> Case:
    follower = next(name for name in ("m1", "m2") if name != lab.cluster.leader(60))
    return Case("/masters", "Make leader", lambda: lab.cluster.leader(60) == follower, beside=follower)


# ---------------------------------------------------------------- the test


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.paths[self.path] += 1
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def lab(start_cluster, wait_until, tmp_path: Path) -> Iterator[Bench]:  # noqa: F811
    # A silent host is suspect for 30 s, in which it can be declared lost.
    settings = {**STEADY, "lease_s": 45.0}
    with (
        start_cluster(masters=3, agents=2, slots=4, settings=settings, start_s=START_S) as cluster,
        HTTPServer(("127.0.0.1", 0), Receiver) as receiver,
    ):
        receiver.paths = Counter()
        serving = Thread(target=receiver.serve_forever)
        serving.start()
        try:
            yield Bench(cluster, receiver, wait_until, tmp_path)
        finally:
            receiver.shutdown()
            serving.join()
            for name in ("h1", "h2"):
                cluster.resume(name)


def filled_dialog(page: Page, case: Case) -> Locator:
    visit(page, case.view)
    case.first(page)
    places = page.locator("main tr, main .card:not(:has(tr))").filter(has_text=case.beside) if case.beside else page
    places.get_by_role("button", name=case.button, exact=True).first.click()
    dialog = page.locator("dialog")
    for label, text in case.fields.items():
        field = dialog.get_by_label(label, exact=True)
        if not field.evaluate("(field) => field.checkVisibility()"):
            dialog.get_by_text("More options").click()
        field.select_option(text) if field.evaluate("(field) => 'options' in field") else field.fill(text)
    expect(dialog.locator("[aria-busy]")).to_have_count(0)
    assert dialog.get_by_role("alert").all_text_contents() == []
    return dialog


def effect(page: Page, lab: Bench, case: Case, way: str) -> object:
    """Uses a dialog by its command or by its button, and returns what has come of it."""
    before, dialog = case.look(), filled_dialog(page, case)
    if way == "command":
        lab.type(dialog.locator(".command code").text_content())
    else:
        dialog.locator("form .primary").last.click()
        expect(dialog.locator("form:not(:has([role=alert]))")).to_have_count(0)
        assert dialog.locator("form [role=alert]").all_text_contents() == []
    return lab.wait_until(case.look, lambda now: now != before)


def commands_in_files() -> Counter[str]:
    """Counts the dialogs in each file of the page, by the function `command` that each has to have."""
    definition = re.compile(r"(?m)^(?! *(?://|/?\*))(?:.*[{,])? *command[:(]")
    files = (path for path in STATIC.rglob("*.js") if path.parent.name != "vendor")
    return Counter({str(path.relative_to(STATIC)): len(definition.findall(path.read_text())) for path in files})


def commands_that_ran(coverage: Any) -> Counter[str]:
    """Counts the same functions in Chromium's report of what has run."""
    return Counter(
        script["url"].partition("/static/")[2]
        for script in coverage["result"]
        for function in script["functions"]
        if function["functionName"] == "command" and function["ranges"][0]["count"]
    )


def test_the_command_of_each_dialog_has_the_effect_of_its_button(lab: Bench, subtests: pytest.Subtests) -> None:
    with chromium() as browser:
        page = browser.new_page()
        page.set_default_timeout(PATIENCE_MS)
        page.on("dialog", lambda question: question.accept())
        profiler = page.context.new_cdp_session(page)
        profiler.send("Profiler.enable")
        profiler.send("Profiler.startPreciseCoverage", {"callCount": True})
        sign_in(page, lab.url("m1"), lab.tokens["ada"])

        for name, prepare in CASES.items():
            with subtests.test(name):
                effects = {}
                for way in ("command", "button"):
                    page.keyboard.press("Escape")
                    effects[way] = effect(page, lab, prepare(lab, f"{name.replace('_', '-')}-{way}"), way)
                assert effects["command"] == effects["button"]

        uncovered = commands_in_files() - commands_that_ran(profiler.send("Profiler.takePreciseCoverage"))
        assert uncovered == {}, "These files have so many dialogs without a case."
