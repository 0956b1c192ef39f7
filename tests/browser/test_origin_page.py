"""The page shows the steps behind a job, and finds the job of a file."""

from playwright.sync_api import expect

from tests.browser.driver import visit
from tests.browser.test_job_actions import browser, lab, page  # noqa: F401
from tests.browser.test_page import axe_findings


def test_a_file_and_its_job_show_the_same_steps(page, lab, tmp_path):  # noqa: F811
    with lab.cluster.client() as client:
        measure = ["sh", "-c", 'echo "$0" > size.txt', "{}"]
        runs = [client.command(measure, arguments=["liver", "<b>"], name="measure", reuse=True).wait(60) for _ in "12"]
        client.add_data("sizes", f"job:{runs[1].id}")
        plot = ["sh", "-c", "cat sizes/*/size.txt > figure.png"]
        figure = client.command(plot, data=["sizes"], name="figure", outputs=["figure.png"])
        figure.wait(60)
        copy = next(figure.outputs(tmp_path / "fetched").rglob("figure.png")).rename(tmp_path / "final.png")

    def expect_steps():
        expect(page.get_by_role("group", name="Graph of jobs").get_by_role("link")).to_have_count(2)
        first, second = page.locator("main .list > li").all()
        expect(first).to_contain_text(f"Reused from job {runs[0].id}, which ran at")
        expect(second).to_contain_text("sizes, version 1")
        assert axe_findings(page) == []

    visit(page, f"/jobs/{figure.id}")
    expect_steps()

    visit(page, "/jobs")
    page.get_by_role("link", name="Find by file").click()
    page.get_by_label("File", exact=True).set_input_files(copy)
    expect(page.locator("main")).to_contain_text(f"The file is figure.png of task {figure.id}.0.")
    expect_steps()
