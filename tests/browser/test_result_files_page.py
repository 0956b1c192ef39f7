"""Tables, links and downloads among the results of a job, and what the data screen says of it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, Route, expect

from tests.browser.driver import chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.system.calm import CALM, START_S

pytestmark = pytest.mark.timeout(400)
expect.set_options(timeout=60_000)
SCRIPT = r"""
printf 'name, first, last\tloss\nann\t0,5\n' > a.tsv
printf 'x;y;z,loss\n1;2;3,0.5\n' > b.csv
printf 'rate;loss\n0,1;0,5\n' > c.csv
mkdir runs; head -c 3000000 /dev/urandom > runs/7.pt; ln -s 7.pt runs/best.pt
"""


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=1, agents=1, settings=CALM, start_s=START_S) as cluster:
        lab = Lab(cluster)
        for keep in (True, False):
            job = lab.submit("results", "sh", "-c", SCRIPT, outputs=["*"], keep=keep)
            lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")
        yield lab


@pytest.fixture(scope="module")
def page(lab: Lab) -> Iterator[Page]:
    with chromium() as browser:
        page = browser.new_page()
        page.set_default_timeout(60_000)
        sign_in(page, lab.url("m1"), lab.tokens["shared"])
        yield page


def test_the_suffix_of_a_table_names_its_separator(page: Page) -> None:
    visit(page, "/jobs/1?file=a.tsv")
    expect(page.locator(".preview :is(th, td)")).to_have_text(["name, first, last", "loss", "ann", "0,5"])
    visit(page, "/jobs/1?file=b.csv")
    expect(page.locator(".preview :is(th, td)")).to_have_text(["x;y;z", "loss", "1;2;3", "0.5"])
    visit(page, "/jobs/1?file=c.csv")
    expect(page.locator(".preview [data-line]")).to_have_text(["rate;loss", "0,1;0,5"])


def test_a_link_among_the_results_is_named_with_its_target(page: Page) -> None:
    visit(page, "/jobs/1")
    expect(page.locator("main")).to_contain_text("runs/best.pt is a link to runs/7.pt.")


def test_a_download_shows_what_has_arrived_and_is_fetched_once(page: Page) -> None:
    visit(page, "/jobs/1")
    held: list[Route] = []
    page.route("**/file?name=runs*", lambda route: held.append(route))
    button = page.get_by_role("button", name="Download runs/7.pt")
    button.dblclick(force=True)
    expect(button).to_have_text("0 B…")
    visit(page, "/jobs")
    visit(page, "/jobs/1")
    button.click(force=True)
    button.evaluate("""(button) => {
      window.shown = [];
      new MutationObserver(() => shown.push(button.innerText))
        .observe(button, {subtree: true, characterData: true, childList: true});
    }""")

    with page.expect_download() as download:
        held[0].continue_()

    expect(button).to_have_text("")
    assert (len(held), download.value.path().stat().st_size) == (1, 3_000_000)
    assert any("iB…" in text for text in page.evaluate("shown"))
    page.unroute_all()


def test_the_data_screen_marks_kept_jobs(page: Page) -> None:
    visit(page, "/data")
    expect(page.locator("td[data-title=What]", has_text="job 1")).to_have_text("job 1 kept")
    expect(page.locator("td[data-title=What]", has_text="job 2")).to_have_text("job 2")


def test_a_job_without_any_of_its_outputs_shows_the_cause(page: Page, lab: Lab) -> None:
    visit(page, f"/jobs/{lab.submit('misspelt', 'touch', 'a.csv', outputs=['*.cvs'], count=2)}")
    expect(page.get_by_text("no task of the job has written a file that matches --output *.cvs").first).to_be_visible()
