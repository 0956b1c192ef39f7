"""How the page ranks, shows and compares values, in a real Chromium."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

import pytest
from click.testing import CliRunner
from playwright.sync_api import Page, expect

from depalma.ctl.main import cli
from tests.browser.driver import chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.browser.test_page import DESK, PHONE, axe_findings, check_commands, sticks_out
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)
#: Reports a loss for each of its arguments, and a score for each of 40 classes.
_TRAIN = """#!/bin/sh
for loss in $1; do
  step=$((step + 1))
  echo "step=$step loss=$loss $(seq -f "\\"iou class %g\\"=$loss" 40 | tr '\\n' ' ')" >&3
done
"""


@pytest.fixture(scope="module")
def lab(start_cluster) -> Iterator[Lab]:
    with start_cluster(masters=1, agents=1, slots=4, settings=STEADY, start_s=START_S) as cluster:
        yield Lab(cluster)


@pytest.fixture(scope="module")
def page(lab: Lab) -> Iterator[Page]:
    defects: list[Exception] = []
    with chromium() as browser:
        page = browser.new_page(viewport=DESK)
        page.on("pageerror", lambda error: defects.append(error))
        sign_in(page, lab.url("m1"), lab.tokens["shared"])
        yield page
    assert defects == []


def ctl(lab: Lab, line: str) -> str:
    environment = {"DEPALMA_MASTERS": lab.url("m1"), "DEPALMA_TOKEN_FILE": str(lab.cluster.token_file)}
    result = CliRunner().invoke(cli, shlex.split(line), env=environment)
    assert result.exit_code == 0, result.output
    return result.stdout


def run(lab: Lab, line: str) -> int:
    """Submits a job, and returns its id when it has ended."""
    command, _, rest = line.partition(" ")
    job = int(ctl(lab, f"{command} -q {rest}"))
    lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")
    return job


def test_a_sweep_is_ranked_by_the_best_value_of_any_name(page: Page, lab: Lab, tmp_path) -> None:
    (train := tmp_path / "train").write_text(_TRAIN)
    job = run(lab, f"map sh {train} {{}} ::: '0.9 0.5 0.4' '0.8 0.1 0.6' '0.95 0.3 0.5'")
    visit(page, f"/jobs/{job}")
    tasks = page.locator(".sweep [data-title=Task]")
    expect(page.get_by_text("This shows 16 of 41 names.")).to_be_visible()

    page.get_by_label("Sort by").select_option("loss")
    expect(tasks).to_have_text([f"{job}.0", f"{job}.2", f"{job}.1"])
    page.get_by_label("Which value").select_option("lowest value")
    expect(tasks).to_have_text([f"{job}.1", f"{job}.2", f"{job}.0"])
    expect(page.locator(".sweep [data-title='min:loss']")).to_have_text(["0.1", "0.3", "0.4"])

    page.get_by_label("Sort by").select_option("iou class 40")
    expect(page).to_have_url(re.compile("sort=min%3Aiou"))
    page.get_by_label("Which value").select_option("highest value")
    expect(page.locator(".sweep [data-title='max:iou class 40']")).to_have_text(["0.95", "0.9", "0.8"])
    expect(page.locator(".curve")).to_have_count(1)
    expect(page.locator(".curve", has_text="iou class 40").locator("g")).to_have_count(3)
    assert f"depalmactl show {job} --sort '-max:iou class 40'" in check_commands(page)
    assert axe_findings(page) == []
    page.set_viewport_size(PHONE)
    assert sticks_out(page) == []
    page.set_viewport_size(DESK)


def test_values_and_parameters_are_shown_with_what_tells_them_apart(page: Page, lab: Lab) -> None:
    losses = ["0.0001226", "0.00012341", "0.000123412", "0.99995", "1234.5", "1234.54"]
    paths = [f"/data/experiments/segmentation/cityscapes/preprocessed/fold-{fold}" for fold in range(len(losses))]
    job = run(lab, f"map ': --data {{2}}; echo loss={{1}} >&3' ::: {' '.join(losses)} :::+ {' '.join(paths)}")
    visit(page, f"/jobs/{job}?sort=loss")

    shown = ["1.226e-4", "1.2341e-4", "1.23412e-4", "0.99995", "1,234.5", "1,234.54"]
    expect(page.locator(".sweep td.figure[data-title=loss]")).to_have_text(shown)
    cells = page.locator(".sweep [data-title=data]")
    expect(cells).to_have_text(paths)
    assert cells.evaluate_all("(cells) => cells.every((cell) => cell.scrollWidth <= cell.clientWidth)")
    assert [line.split()[-1] for line in ctl(lab, f"show {job} --sort loss").splitlines()[1:]] == losses
    page.set_viewport_size(PHONE)
    assert sticks_out(page) == []
    page.set_viewport_size(DESK)


def differences(page: Page, *jobs: int) -> list[list[str]]:
    visit(page, "/jobs")
    visit(page, f"/jobs/compare?jobs={','.join(map(str, jobs))}")
    page.locator(".differences").wait_for()
    rows = page.locator(".differences tbody tr").all()
    return [[" ".join(cell.split()) for cell in row.locator("td").all_inner_texts()] for row in rows]


def test_jobs_are_compared_by_their_exact_settings(page: Page, lab: Lab) -> None:
    one, other, same = (
        run(lab, f"submit --memory {memory} --timeout {limit} true")
        for memory, limit in (("1030M", "1h"), ("1070M", "2h"), ("1030M", "1h"))
    )
    assert differences(page, one, other) == [["Memory", "1030M", "1070M"], ["Time limit", "1h", "2h"]]
    assert differences(page, one, same) == []


def test_sweeps_differ_if_they_pair_or_fill_their_ranges_differently(page: Page, lab: Lab) -> None:
    one, other = (run(lab, f"map true --lr {{1}} --wd {{2}} ::: 1 2 :::+ {decays}") for decays in ("3 4", "4 3"))
    assert differences(page, one, other) == [["Combinations", "lr=1 wd=3 lr=2 wd=4", "lr=1 wd=4 lr=2 wd=3"]]

    one, other = (run(lab, f"map true --lr {{}} ::: 1 2 3 4 {rate} 7 8 9 10") for rate in (5, 6))
    assert differences(page, one, other) == [["lr", *(f"1 … 10 (9 values), among them {rate}" for rate in (5, 6))]]
