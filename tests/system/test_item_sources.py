"""Jobs over a sheet, lists and local files, whose results have the names of their items."""

from __future__ import annotations

from pathlib import Path

import pytest

from depalma import Client
from depalma.errors import Rejected
from tests.system.conftest import Ctl
from tests.system.one_master import cluster_of_two_hosts  # noqa: F401
from tests.system.test_task_for_each_file import files_in, write

GRAPH = """
jobs:
  pair:
    csv: samples.csv
    input: ["{first}", "{second}"]
    command: 'second={second}; cat {first} ${second:+"$second"} > out'
    output: out
  grid: {arguments: {rate: [0.10, 2], net: [a, b]}, command: 'echo {net} > out', output: out}
  files: {each-file: 'raw/*', by: '{/.}', command: 'cp {} out', output: out}
  none: {arguments: [[x, '']], input: '{2}', command: 'echo {1} > out', output: out}
  join: {input: ['job:pair=pair', 'job:grid=grid', 'job:files=files', 'job:none=none'], command: 'grep -r . * | sort'}
"""


def test_the_steps_of_a_graph_take_every_source(ctl: Ctl, tmp_path: Path) -> None:
    sheet = f"sample,first,second\nA,raw/a.fq,{tmp_path}/raw/b.fq\nB,raw/b.fq,\n"
    write(tmp_path, {"graph.yaml": GRAPH, "samples.csv": sheet, "raw/a.fq": "a", "raw/b.fq": "b"})

    ctl("submit", "-f", "graph.yaml", "--wait")

    assert set(ctl("logs", "join").stdout.split()) == {
        *("pair/A/out:ab", "pair/B/out:b", "files/a/out:a", "files/b/out:b", "none/x/out:x"),
        *(f"grid/{rate}_{net}/out:{net}" for rate in ("0.10", "2") for net in "ab"),
    }
    ctl("result", "pair", "--output", "results")
    assert files_in(tmp_path / "results") == {"A/out": "ab", "B/out": "b"}


@pytest.mark.long
def test_copies_keep_the_names_and_python_has_them(ctl: Ctl, client: Client, tmp_path: Path) -> None:
    write(tmp_path, {"s.csv": "site,lane\nnorth,1\nnorth,2\nsouth,1\n"})
    job = client.command(["touch", "{site}"], csv=tmp_path / "s.csv", by="site", outputs=["*"]).wait(60)

    ctl("submit", "--like", f"{job.id}.1", "--wait")

    ctl("result", "last", "--output", "copy")
    assert files_in(tmp_path / "copy") == {"south/south": ""}
    assert [task.files_name for task in job.tasks()] == ["north", "south"]


@pytest.mark.long
def test_the_leader_refuses_names_that_cannot_be_directories(client: Client) -> None:
    job = client.command(["true"], arguments=["a.1", "a.2"]).wait(60)

    with pytest.raises(Rejected, match="two items have the name 'a'"):
        client.submit_like(job.id, by="{.}")
    with pytest.raises(Rejected, match="only for a command with arguments"):
        client.command(["true"], array=2, by="{}")
