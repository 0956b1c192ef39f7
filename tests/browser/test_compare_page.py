"""Sweeps and comparisons of jobs in a real Chromium, on a cluster that has archived its first job."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

import pytest
from click.testing import CliRunner
from playwright.sync_api import Page, expect

from chaos.waiting import wait_until
from depalma.ctl.main import cli
from tests.browser.driver import chromium, sign_in, visit
from tests.browser.lab import Lab
from tests.browser.test_page import DESK, MARKUP, PHONE, act, axe_findings, button, check_commands, row, sticks_out
from tests.system.calm import START_S, STEADY

pytestmark = pytest.mark.timeout(400)
#: The loss is lowest for the rate 56 and highest for 57, which are in the middle of their sweep's last page.
_TRAIN = """#!/bin/sh
[ "$2 $4" != "10 0" ] || printf 'step=1 val/acc=0.2\\nstep=2 val/acc=-1e30\\n' >&3
case $2 in 10) echo diverged >&2; exit 1;; 56) pace=900;; 57) pace=0;; *) pace=$(($2 + $4));; esac
for step in 1 2 3 4 5 6 7 8; do
  loss=$((9000 / (10 + step * pace)))
  echo "step=$step loss=${loss}e-3 val/acc=$((990 - loss))e-3" >&3
done
"""


@pytest.fixture(scope="module")
def lab(start_cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    train = tmp_path_factory.mktemp("project") / "train"
    train.write_text(_TRAIN)
    lines = (
        f"map --name first --header : {train} --rate {{lr}} --wd {{wd}} ::: lr 1 20 ::: wd 0 5",
        f"map --name grid {train} --lr {{1}} --wd {{2}} --epochs 8 ::: 1 2 3 4 5 6 7 8 9 10 ::: 0 2 4",
        f"submit --name plain --timeout 1h {train} --lr 40 --wd 0 --constructor {shlex.quote(MARKUP)}",
        f"map --name wide {train} --lr {{}} --wd 1 ::: {' '.join(map(str, range(60)))}",
    )
    settings = {**STEADY, "history_jobs": 3}
    with start_cluster(masters=1, agents=1, slots=4, settings=settings, start_s=START_S) as cluster:
        lab = Lab(cluster)
        environment = {"DEPALMA_MASTERS": lab.url("m1"), "DEPALMA_TOKEN_FILE": str(cluster.token_file)}
        for job, line in enumerate(lines, 1):
            result = CliRunner().invoke(cli, shlex.split(line), env=environment)
            assert result.exit_code == 0, result.output
            lab.call("GET", f"/v1/jobs/{job}?until=final&wait=80s")
        wait_until(lambda: lab.call("GET", "/v1/jobs/1")["archived"], what="job 1 is archived", within_s=90)
        yield lab


@pytest.fixture(scope="module")
def page(lab: Lab) -> Iterator[Page]:
    defects: list[Exception] = []
    with chromium() as browser:
        page = browser.new_page(viewport=DESK)
        page.on("pageerror", lambda error: defects.append(error))
        sign_in(page, lab.url("m1"), lab.tokens["shared"])
        yield page
    assert defects == []


def test_a_sweep_with_a_few_failures_leads_with_all_its_curves_and_names_their_parameters(page: Page) -> None:
    visit(page, "/jobs/2")
    chart = page.locator(".curve", has_text="loss")

    expect(page.locator(".page-head .state")).to_have_text("27 of 30 succeeded")
    expect(chart.locator("g")).to_have_count(27)
    expect(chart).to_contain_text("This shows 27 of 30 tasks")
    expect(chart).to_be_in_viewport(ratio=1)
    expect(page.locator(".card:has(.sweep) ~ .notice .failure")).to_be_visible()
    expect(page.locator(".sweep th")).to_contain_text(["lr", "wd", "loss"])
    expect(page.locator("[data-title=epochs]")).to_have_count(0)
    chart.locator(".plot").hover(position={"x": 100, "y": 1})
    expect(chart.locator(".nearest")).to_contain_text("2.0lr=1 wd=0")
    expect(page.get_by_role("table", name="Tasks with this failure")).to_contain_text("lr=10 wd=2")


def test_a_task_that_has_diverged_and_failed_does_not_flatten_the_others(page: Page) -> None:
    visit(page, "/jobs/2")
    chart = page.locator(".curve", has_text="val/acc")

    expect(chart.locator("g")).to_have_count(28)
    expect(chart).to_contain_text("Failed tasks go beyond this scale")
    expect(chart.locator(".scale span")).to_contain_text(["0.4", "0.8"])


@pytest.mark.parametrize("view", ["/jobs/4", "/jobs/4?sort=loss", "/jobs/4?sort=-loss", "/jobs/compare?jobs=2,4"])
def test_a_chart_of_too_many_tasks_says_so_and_has_both_extremes(page: Page, view: str) -> None:
    visit(page, "/jobs")
    visit(page, view)
    chart = page.locator(".curve", has_text="loss")

    expect(chart).to_contain_text(re.compile(r"shows 5\d of \d0 tasks.*lowest.*task 4.56.*highest.*task 4.57"))
    expect(chart.locator("[data-line='4.56'], [data-line='4.57']")).to_have_count(2)


def test_ticked_jobs_are_compared_also_from_the_archive(page: Page) -> None:
    visit(page, "/jobs?archive=1")
    actions = page.locator(".selection > .row:last-child > *")
    for job in (3, 1):
        page.get_by_label(f"Select job {job}").check()
    expect(actions).to_have_text(["Compare", "Remove files"])
    page.get_by_label("Select job 2").check()
    expect(actions).to_have_text(["Compare", "Retry", "Remove files"])
    button(page, "Retry").click()
    expect(page.locator("dialog .command code")).to_have_text("depalmactl retry 2")
    page.keyboard.press("Escape")

    page.get_by_role("link", name="Compare").click()
    button(page.locator(".sweep"), "loss").click()
    expect(page).to_have_url(re.compile(r"/ui/jobs/compare\?jobs=1,2,3&sort=loss$"))
    page.reload()

    expect(page.locator(".curve", has_text="loss").locator("g")).to_have_count(4 + 27 + 1)
    expect(page.locator(".sweep [data-title=Task]")).to_contain_text(["3.0", "1.3", "1.2", "2.26"])
    expect(page.locator(".sweep [data-title=lr]")).to_contain_text(["40", "20", "20", "9"])
    differences = page.locator(".differences")
    expect(differences.locator("tbody tr").first.locator("td")).to_have_text(
        ["lr", "1, 20", "1 … 10 (10 values)", "40"]
    )
    expect(row(page, "Time limit").locator("td")).to_have_text(["Time limit", "No limit", "No limit", "1h"])
    expect(differences).to_contain_text(f"constructor––{MARKUP}")
    expect(differences).not_to_contain_text(re.compile("CPUs|Inputs"))
    assert check_commands(page) == ["depalmactl show 1 2 3 --sort loss"]
    assert axe_findings(page) == []
    page.set_viewport_size(PHONE)
    assert sticks_out(page) == []
    assert page.locator(".sweep .table").evaluate("(table) => table.scrollWidth <= table.clientWidth")
    page.set_viewport_size(DESK)


def test_the_best_task_runs_again_alone(page: Page, lab: Lab) -> None:
    visit(page, "/tasks/4.56")

    assert act(page, button(page, "Run again")) == "depalmactl submit --like 4.56"

    [task] = lab.call("GET", "/v1/ranking?jobs=5&all=1")["tasks"]
    assert task["parameters"] == {"lr": "56", "wd": "1"}


def test_a_comparison_follows_a_running_job_and_names_an_unknown_one(page: Page, lab: Lab) -> None:
    job = lab.submit("late", "sh", "-c", "echo step=1 loss=0.5 >&3; exec sleep 600", hold=True)
    visit(page, "/jobs/compare?jobs=x")
    page.get_by_label("Numbers of the jobs").fill(f"1, {job} 999")
    button(page, "Compare").click()
    expect(page.get_by_role("alert")).to_contain_text("999")

    lab.call("POST", "/v1/jobs/release", {"jobs": [job]})

    expect(page.locator(f"[data-line='{job}.0']")).to_have_count(1)
