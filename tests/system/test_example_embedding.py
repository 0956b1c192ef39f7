"""examples/embedding with the real model: a new text is embedded alone, and a new question embeds none."""

import json
import shutil

import pytest

from tests.system.one_master import small_cluster  # noqa: F401
from tests.system.test_example_training import PYTHON, ROOT
from tests.system.test_hub_models import CERTIFICATES


@pytest.mark.skipif(not PYTHON, reason="needs PyTorch and transformers: set DEPALMA_TEST_TORCH_PYTHON")
@pytest.mark.timeout(900)
def test_the_embedding_pipeline_computes_nothing_twice(ctl, client, tmp_path):
    project, texts = shutil.copytree(ROOT / "examples/embedding", tmp_path / "project"), tmp_path / "texts"
    texts.mkdir()

    def run():
        """Returns how many tasks of each step have run, and the answers."""
        ctl("data", "add", "corpus", str(texts))
        words = ("submit", "--project", ".", "--python", PYTHON, "-f", "pipeline.yaml")
        submitted = ctl("-o", "json", *words, cwd=project, env=CERTIFICATES)
        jobs = [client.job(job["id"]).wait(300).view() for job in json.loads(submitted.stdout)["jobs"]]
        assert [job.state for job in jobs] == ["succeeded"] * 3
        ctl("result", "last", "--force", "--output", "answers")
        return [job.tasks.total - job.tasks.reused for job in jobs], (tmp_path / "answers/answers.txt").read_text()

    (texts / "trains.txt").write_text("The night train leaves at ten.\n\nA ticket costs forty euros.\n")
    assert run()[0] == [1, 1, 1]

    (texts / "insects.txt").write_text("A hive gathers nectar and pollen.\n")
    assert run() == ([1, 1, 1], "What do bees collect?\n  insects.txt: A hive gathers nectar and pollen.\n")

    (project / "questions.txt").write_text("How much is the fare?\n")
    assert run() == ([0, 0, 1], "How much is the fare?\n  trains.txt: A ticket costs forty euros.\n")
