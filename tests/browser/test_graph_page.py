"""A graph as one page, and what the page says about reuse, in a real Chromium."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.browser.driver import visit
from tests.browser.lab import Lab
from tests.browser.test_job_actions import browser, lab, page  # noqa: F401
from tests.browser.test_page import PHONE, act, axe_findings, button, check_commands, sticks_out
from tests.support.directories import write_files

pytestmark = pytest.mark.timeout(300)
GRAPH = """
reuse: true
jobs:
  align:
    csv: samples.csv
    by: sample
    input: "{reads}"
    command: "if grep -q bad {reads}; then echo '<b>cut</b>' >&2; exit 3; fi; echo size=1 >&3; cp {reads} bam"
  call: {after-each: align, input: "job:align", command: "cat {}/bam > calls"}
  total: {input: "job:call", command: "cat */calls > all"}
"""


@pytest.fixture
def here(tmp_path: Path, monkeypatch) -> Path:
    files = {"samples.csv": b"sample,reads\na,a.fq\nb,b.fq\nc,c.fq\n"}
    files |= {f"{name}.fq": f"{name} {tmp_path}".encode() for name in "abc"}
    monkeypatch.chdir(write_files(tmp_path, files))
    return tmp_path


def run(lab: Lab, name: str, text: str = GRAPH, *, waits: bool = True) -> list[int]:  # noqa: F811
    """Submits a graph as the user of the page, and returns the ids of its steps."""
    Path(f"{name}.yaml").write_text(text)
    with lab.cluster.client(token=lab.tokens["ada"]) as client:
        graph = client.graph()
        graph.load(f"{name}.yaml")
        graph.submit()
        ids = [job.id for job in client.steps(f"graph:{name}").values()]
    for job in ids if waits else ():
        lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")
    return ids


def cells(page: Page, sample: str) -> Locator:  # noqa: F811
    return page.locator(f".samples tr:has(code:text-is('{sample}')) td.named")


def test_each_cell_says_whether_it_ran_was_reused_or_failed_and_why(page, lab, here):  # noqa: F811
    earlier, *_ = run(lab, "cells")
    (here / "b.fq").write_text("edited")
    (here / "c.fq").write_text("bad")
    align, call, total = run(lab, "cells")

    visit(page, f"/jobs/{total}")
    expect(page.locator(".node", has_text="align")).to_contain_text("1 reused")
    page.get_by_role("link", name="Graph cells").click()

    expect(page.get_by_role("heading", level=1)).to_have_text("Graph cells")
    expect(page.get_by_role("table", name="Steps").locator("[data-title=State]")).to_have_text(
        ["Failed", "Cancelled", "Cancelled"]
    )
    expect(cells(page, "a")).to_contain_text([f"Reused the result of task {earlier}.0", "Reused"])
    expect(cells(page, "b").first).to_contain_text(re.compile(rf"Ran\s*Since job {earlier}, .*changes.*b\.fq"))
    expect(cells(page, "c")).to_contain_text(["Exit code 3: <b>cut</b>", f"task {align}.2"])
    assert f"depalmactl show graph:{align} --report samples" in check_commands(page)
    assert axe_findings(page) == []
    page.set_viewport_size(PHONE)
    assert page.locator(".table").evaluate_all("(all) => all.every((one) => one.scrollWidth <= one.clientWidth)")
    assert (sticks_out(page), axe_findings(page)) == ([], [])

    for choice, sample in {"Failed": "c", "Reused": "a", "Ran": "b"}.items():
        button(page, choice).click()
        expect(page.locator(".samples code")).to_have_text([sample])
    cells(page, "b").last.get_by_role("link").click()
    expect(page.get_by_role("heading", level=1)).to_have_text(f"Task {call}.1")
    expect(page.locator("main")).to_contain_text(f"It is not reused: since job {earlier + 1}, there are changes in")

    visit(page, f"/jobs/{align}")
    expect(page.locator(".sweep tbody .state")).to_have_text(["Reused", "Succeeded", "Failed"])


def test_why_a_step_ran_is_said_to_be_unknown_once_the_earlier_files_are_removed(page, lab, here):  # noqa: F811
    text = GRAPH.replace("align", "trim").replace("call:", "count:").replace("job:call", "job:count")
    run(lab, "removed", text)
    (here / "a.fq").write_text("an older edit")
    old_trim, old_count, _ = run(lab, "removed", text)
    (here / "b.fq").write_text("another edit")
    trim, count, _ = run(lab, "removed", text)
    visit(page, f"/jobs/{trim}")
    expect(page.locator("main")).to_contain_text(f"since job {old_trim}, there are changes in")

    visit(page, f"/jobs/{old_trim}")
    act(page, button(page, "Remove files"))

    gone = f"files of job {old_trim} are gone, so what differs from"
    visit(page, f"/jobs/{trim}")
    expect(page.locator("main")).to_contain_text(f"1 task is not reused ('b'): the {gone} it is no longer known.")
    visit(page, f"/jobs/{count}/graph")
    expect(cells(page, "b")).to_contain_text([f"{gone} it", f"{gone} job {old_count} is no longer known"])
    expect(page.get_by_role("table", name="Steps").locator("tr").last).to_contain_text("It is not reused: since job")


def test_retry_of_a_step_that_a_failure_has_cancelled_begins_at_that_failure(page, lab, here):  # noqa: F811
    text = f"jobs:\n  fetch: {{command: 'test -e {here}/go'}}\n  plot: {{after: fetch, command: 'true'}}"
    fetch, plot = run(lab, "resumed", text)
    (here / "go").touch()
    visit(page, f"/jobs/{plot}")

    button(page, "Retry").click()
    expect(page.locator("dialog")).to_contain_text(re.compile(f"Job {fetch} .*will be retried"))
    page.locator("dialog .primary").click()

    expect(page.locator(".heading .state")).to_have_text("Succeeded")
    page.get_by_role("link", name="Graph resumed").click()
    expect(page.locator("main")).to_contain_text("No step has a task for each sample.")


def test_a_step_that_follows_a_cancelled_one_comes_back_only_with_it(page, lab, here):  # noqa: F811
    text = f"""
jobs:
  first: {{arguments: [x, y], command: "test {{}} = x || until test -e {here}/go; do sleep 0.1; done"}}
  second: {{after-each: first, command: "echo {{}}"}}
"""
    first, second = run(lab, "again", text, waits=False)
    lab.call("GET", f"/v1/tasks/{second}.0?until=final&wait=80s")
    visit(page, f"/jobs/{first}")
    act(page, button(page, "Cancel"))
    lab.call("GET", f"/v1/jobs/{second}?until=final&wait=80s")

    visit(page, f"/jobs/{second}")
    expect(page.locator(".heading .state")).to_have_text("Cancelled")
    button(page, "Retry").click()
    expect(page.locator("dialog")).to_contain_text(
        f"tasks of job {first}, which have not succeeded; retry that job too"
    )
    page.keyboard.press("Escape")
    visit(page, f"/jobs/{first}")
    act(page, button(page, "Retry"))
    page.get_by_role("link", name="All steps and samples").click()

    expect(cells(page, "y").locator(".state")).to_have_text(["Running", "Blocked"])
    (here / "go").touch()
    expect(cells(page, "y").locator(".state")).to_have_text(["Ran", "Ran"])


def test_ten_thousand_samples_come_in_pages_and_are_found_by_name(page, lab, here):  # noqa: F811
    (here / "many.csv").write_text("sample\n" + "".join(f"s{number}\n" for number in range(10_000)))
    text = "hold: true\njobs:\n  one: {csv: many.csv, command: echo}\n  two: {csv: many.csv, command: echo}"
    one, _ = run(lab, "many", text, waits=False)

    visit(page, f"/jobs/{one}/graph")
    expect(page.locator(".pager")).to_contain_text("1–25 of 10,000")
    button(page, "Last").click()
    expect(cells(page, "s9999").locator(".state")).to_have_text(["Held", "Held"])
    page.get_by_role("searchbox", name="Sample").fill("s4321")
    expect(page.locator(".samples code")).to_have_text(["s4321"])


def test_the_step_that_takes_a_best_task_names_the_one_that_was_chosen(page, lab, here):  # noqa: F811
    text = """
jobs:
  trials: {arguments: ["3", "1", "2"], command: "echo loss={} >&3; echo {} > model", output: model, hold: true}
  publish: {input: "job:trials.best:loss", command: "cat model"}
"""
    trials, publish = run(lab, "best", text, waits=False)
    visit(page, f"/jobs/{publish}")
    needs = page.locator(".facts dt:text-is('Needs') + dd")
    expect(needs).to_contain_text("the best by loss")

    lab.call("POST", "/v1/jobs/release", {"jobs": [trials]})

    expect(page.locator(".heading .state")).to_have_text("Succeeded")
    needs.get_by_role("link", name=f"Task {trials}.1").click()
    expect(page.get_by_role("heading", level=1)).to_have_text(f"Task {trials}.1")
