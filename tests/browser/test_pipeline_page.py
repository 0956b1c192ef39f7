"""The page of a step in a pipeline: its place in the graph, and the file that each of its tasks has."""

from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from depalma.ctl.render.job_details import asked_lines
from tests.browser.driver import visit
from tests.browser.lab import Lab
from tests.browser.test_job_actions import browser, lab, page  # noqa: F401
from tests.browser.test_page import DESK, PHONE, axe_findings
from tests.support.directories import write_files

pytestmark = pytest.mark.timeout(300)
LONG_NAME = "a-shard-with-a-name-that-is-far-too-long-for-one-line-of-a-phone.txt"


@pytest.fixture(scope="module")
def steps(lab: Lab) -> tuple[int, int]:  # noqa: F811
    """A job that writes two files, and one that has a task for each."""
    with lab.cluster.client() as client:
        split = client.command(["sh", "-c", f"mkdir shards; touch shards/{LONG_NAME} shards/b.txt"], outputs=["shards"])
        each = client.command(["cp", "{}", "copy"], each_file=f"job:{split.id}/shards/*.txt", outputs=["copy"])
        return split.id, each.wait(60).id


def fact(page: Page, label: str):  # noqa: F811
    return page.locator(f".facts dt:text-is('{label}') + dd")


def test_the_graph_keeps_the_current_job_in_sight_when_it_gets_narrow(page, steps):  # noqa: F811
    visit(page, f"/jobs/{steps[1]}")
    current = page.locator(".graph [aria-current]")
    expect(current).to_be_in_viewport(ratio=1)

    page.set_viewport_size(PHONE)

    expect(current).to_be_in_viewport(ratio=1)


@pytest.mark.parametrize("screen", [DESK, PHONE], ids=["desk", "phone"])
def test_rows_and_tabs_name_the_file_of_each_task(page, steps, screen):  # noqa: F811
    split, each = steps
    page.set_viewport_size(screen)
    visit(page, f"/jobs/{each}")

    names = [f"shards/{LONG_NAME}", "shards/b.txt"]
    tabs = [f"{each}.{index} {name}" for index, name in enumerate(names)]
    expect(page.get_by_role("table", name="Tasks").locator("td[data-title=Name]")).to_have_text(names)
    expect(page.get_by_role("group", name="Task", exact=True).get_by_role("button")).to_have_text(tabs)
    expect(fact(page, "For each of")).to_have_text(f"the files shards/*.txt of job {split}")
    too_wide = "(parts) => parts.filter((part) => part.scrollWidth > part.clientWidth).length"
    assert page.locator(".card, .table").evaluate_all(too_wide) == 0
    assert axe_findings(page) == []


def test_own_inputs_and_all_outputs_are_said_in_words(page, lab, tmp_path: Path, monkeypatch):  # noqa: F811
    monkeypatch.chdir(write_files(tmp_path, {"a.log": b"a", "b.log": b"b"}))
    with lab.cluster.client() as client:
        job = client.command(["cp", "{}", "copy"], arguments=["a.log", "b.log"], inputs=["{}"], reuse=True).wait(60)

    visit(page, f"/jobs/{job.id}")

    expect(fact(page, "For each of")).to_have_text("the arguments; a task gets only its own local files, at {}")
    expect(fact(page, "Result files")).to_have_text("All files that it writes")
    assert ("Outputs", "all files that it writes") in asked_lines(lab.call("GET", f"/v1/jobs/{job.id}"))
