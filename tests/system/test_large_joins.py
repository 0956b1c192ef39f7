"""Joins of more tasks than a frame lists, whose files the host asks the leader for."""

from __future__ import annotations

from pathlib import Path

import pytest

from depalma import Client
from depalma.errors import DepalmaError
from tests.support.directories import write_files
from tests.system.conftest import Ctl
from tests.system.one_master import cluster_of_two_hosts  # noqa: F401

pytestmark = pytest.mark.long
GRAPH = """
jobs:
  each: {csv: samples.csv, command: 'echo {sample} > named; echo {sample} > left', output: named}
  whole: {input: 'job:each', command: 'cat */named */left'}
  any: {input: 'job:each', after: 'each:any', command: 'cat */named */left'}
  group: {input: 'job:each', after-each: each, by: kind, command: 'true {}; cat */named */left'}
  files: {each-file: 'job:each/s10*/', command: 'cat {}/named'}
"""


def test_a_whole_job_and_a_group_bring_all_their_files(
    client: Client, ctl: Ctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    samples = [f"s{number:03}" for number in range(102)]
    (tmp_path / "samples.csv").write_text("sample,kind\n" + "".join(f"{one},same\n" for one in reversed(samples)))
    (tmp_path / "graph.yaml").write_text(GRAPH)
    monkeypatch.chdir(tmp_path)

    ctl("submit", "--wait", "-f", "graph.yaml")

    for step in ("whole", "any", "group"):
        assert client.job(step).logs(0).split() == samples * 2
    assert [client.job("files").logs(task) for task in range(2)] == ["s100\n", "s101\n"]


def test_a_pattern_that_cannot_work_on_a_data_set_is_refused_at_submission(client: Client, tmp_path: Path) -> None:
    client.add_data("scans", write_files(tmp_path / "scans", {"s/s": b"1"}))
    for pattern, problem in (("*.txt", "no file matches"), ("**/s", "and so does 's/s' within it")):
        with pytest.raises(DepalmaError, match=problem):
            client.command(["cat"], each_file=f"data:scans/{pattern}")
