"""Maps and followers that 0.7 has left waiting run as they would have run there."""

from __future__ import annotations

import pytest

from depalma.errors import Rejected
from tests.compat.mixed_cluster import MixedCluster
from tests.compat.releases import released, today
from tests.support.user_projects import write

SUBMISSIONS = (
    ("run", "--name", "done", "--output", "plot", "echo drawn by 0.7 > plot"),
    ("submit", "--name", "make", "--hold", "--output", "sh", "mkdir -p sh/d; echo 1 >sh/a; echo 2 >sh/.b; : >sh/d/c"),
    ("map", "--name", "each", "--each-file", "job:make/sh/*", "cat {}"),
    ("map", "--name", "sheet", "--hold", "--csv", "s.csv", "--input", "{f}", "--env", "C={sample} {}", "--output", "o",
     "echo $C | cat - {f} > o"),
    ("submit", "--name", "follows", "--after-each", "sheet", "--input", "job:sheet", "echo {}; cat {1}/{2}/o"),
)  # fmt: skip


@pytest.mark.long
@pytest.mark.timeout(240)
def test_patterns_variables_and_directories_keep_their_meaning(tmp_path, tmp_path_factory):
    old = released("0.7", tmp_path_factory)
    work = write(tmp_path / "work", {"s.csv": "sample,f\ns1,a\ns2,b\n", "a": "A\n", "b": "B\n"})
    with MixedCluster(tmp_path, old, masters=1, agents=1) as cluster, cluster.client() as client:
        cluster.start(old)
        for words in SUBMISSIONS:
            old.run("-m", "depalma.ctl", *words, folder=work, **cluster.variables)
        cluster.end("h1")
        cluster.exchange("m1", today())
        cluster.start(today(), "h1")
        done, make, each, sheet, follows = map(client.job, ("done", "make", "each", "sheet", "follows"))

        with pytest.raises(Rejected, match="the pattern of --each-file had another meaning"):
            client.submit_like(each)
        with pytest.raises(Rejected, match=r"\{sample} in --env or --output had another meaning"):
            client.submit_like(sheet)
        make.release()
        sheet.release()

        assert [each.wait(60).logs(task.index) for task in each.wait(60).tasks()] == ["2\n", "1\n"]
        assert follows.wait(60).logs(1) == "s2 b\n{sample} {}\nB\n"
        write(work, {"copy": "drawn by 0.7\n"})
        told = today().run("-m", "depalma.ctl", "origin", "copy", folder=work, **cluster.variables).stdout
        assert f"The file is plot of task {done.id}.0." in told
