"""examples/terrain with GDAL from conda-forge: from a sample sheet to a figure, and from the figure back."""

import json
import shutil
from pathlib import Path

import pytest

from tests.system.one_master import small_cluster  # noqa: F401

EXAMPLE = Path(__file__).parents[2] / "examples/terrain"


@pytest.mark.timeout(900)
def test_the_figure_follows_each_edit_and_says_how_it_was_made(ctl, client, tmp_path):
    project = shutil.copytree(EXAMPLE, tmp_path / "project")

    def run(*words, cwd=project):
        """Returns how many tasks of each step have run, and the figure."""
        submitted = ctl("-o", "json", "submit", *words, cwd=cwd)
        jobs = [client.job(job["id"]).wait(600).view() for job in json.loads(submitted.stdout)["jobs"]]
        assert [job.state for job in jobs] == ["succeeded"] * 3
        ctl("result", "figure", "--force", "--output", "results")
        return [job.tasks.total - job.tasks.reused for job in jobs], (tmp_path / "results/figure.png").read_bytes()

    ran, first = run("-f", "pipeline.yaml")
    assert (ran, first[:4]) == ([6, 3, 1], b"\x89PNG")

    sheet = project / "samples.csv"
    sheet.write_text(sheet.read_text().replace("surveyed twice", "surveyed thrice"))
    assert run("-f", "pipeline.yaml") == ([0, 0, 0], first)

    shutil.copy(project / "raw/S1.asc", project / "raw/S3.asc")
    ran, corrected = run("-f", "pipeline.yaml")
    assert ran == [1, 1, 1]

    ran, steeper = run("-f", "pipeline.yaml", "--param", "steep=30")
    assert ran == [0, 3, 1]
    assert len({first, corrected, steeper}) == 3

    (tmp_path / "of the paper.png").write_bytes(first)
    assert "gdaldem slope" in ctl("origin", "of the paper.png").stdout
    ctl("origin", "of the paper.png", "--output", "again")
    (written,) = (tmp_path / "again").glob("*.yaml")
    assert run("-f", written.name, "--no-reuse", cwd=written.parent) == ([6, 3, 1], first)
