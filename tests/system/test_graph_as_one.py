"""The output and the files of a whole graph, and what a changed parameter runs again."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.system.one_master import cluster_of_two_hosts  # noqa: F401

GRAPH = """
parameters: {title: "it's {1}", code: 0}
reuse: true
jobs:
  parts: {command: "echo {} | tee part", arguments: [a, b]}
  quiet: {command: "true", reuse: false}
  plot: {command: "echo {title} | tee figure; exit {code}", input: "job:parts"}
"""


@pytest.mark.long
def test_a_graph_from_its_parameters_to_its_files(ctl: Callable[..., Any], tmp_path: Path) -> None:
    (tmp_path / "paper.yaml").write_text(GRAPH)
    ctl("submit", "-f", "paper.yaml", "--wait")
    assert ctl("logs", "paper").stdout == "a\nb\nit's {1}\n"
    assert [one["text"] for one in json.loads(ctl("logs", "paper", "-o", "json").stdout)] == [
        "a\n",
        "b\n",
        "",
        "it's {1}\n",
    ]
    ctl("result", "paper", "--output", "out")
    assert (tmp_path / "out/plot/figure").read_text() == "it's {1}\n"
    assert sorted(path.read_text() for path in tmp_path.glob("out/parts/*/part")) == ["a\n", "b\n"]
    assert "its steps are parts" in ctl("result", "paper", code=2).stderr

    said = ctl("submit", "-f", "paper.yaml", "--param", "code=3", "--wait", code=3).stderr
    assert said.splitlines()[-1].startswith("step plot (job ")
    assert [job["tasks"]["reused"] for job in json.loads(ctl("show", "paper", "-o", "json").stdout)] == [2, 0, 0]
    assert "error: plot: " in ctl("result", "paper", "--output", "partly", code=1).stderr
    assert len(list(tmp_path.glob("partly/parts/*/part"))) == 2
    ctl("rm", "-y", "paper")
    assert "were removed" in ctl("result", "paper", "--output", "none", code=1).stderr
