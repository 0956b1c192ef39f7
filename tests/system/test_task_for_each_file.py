"""A task for each file: of this machine, of a data set, or among the results of a job."""

from __future__ import annotations

import hashlib
import os
import random
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from depalma import Client, LocalCluster
from depalma.client.transfers import blobs
from depalma.errors import Rejected
from tests.system.conftest import Ctl
from tests.system.one_master import cluster_of_two_hosts  # noqa: F401

Call = Callable[..., Any]
LIST = "find . -path ./.depalma -prune -o -type f -print | sort"
SPLIT = "mkdir shards; for name in $NAMES; do echo $name > shards/$name.txt; done; echo > other"
GRAPH = """
jobs:
  split: {command: '%s', output: [shards, other], env: {NAMES: $NAMES}}
  upper: {each-file: 'job:split/shards/*.txt', command: 'ls -d * */*; tr a-z A-Z < {} > up', output: up}
  twice: {after-each: upper, input: 'job:upper', command: 'cat {}/up shards/*/up > {/.}.two', output: '*.two'}
  join: {input: 'job:twice', command: 'grep -r . shards | sort'}
"""


def write(top: Path, files: dict[str, str | bytes]) -> None:
    for name, content in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_bytes(content if isinstance(content, bytes) else content.encode())


def files_in(top: Path) -> dict[str, str]:
    return {path.relative_to(top).as_posix(): path.read_text() for path in top.rglob("*") if path.is_file()}


def shell(line: str) -> list[str]:
    return ["sh", "-c", line, "sh"]


def test_a_graph_has_a_task_for_each_file_of_a_step_and_names_their_results(ctl: Ctl, tmp_path: Path) -> None:
    (tmp_path / "graph.yaml").write_text(GRAPH % SPLIT)

    ctl("submit", "-f", "graph.yaml", "--wait", env={"NAMES": "b c"})

    assert ctl("logs", "upper.1").stdout == "shards\nshards/c.txt\n"
    assert ctl("logs", "join").stdout == "shards/b.txt/b.two:B\n" * 2 + "shards/c.txt/c.two:C\n" * 2
    ctl("result", "upper", "--output", "results")
    assert files_in(tmp_path / "results") == {"shards/b.txt/up": "B\n", "shards/c.txt/up": "C\n"}


@pytest.mark.long
def test_each_task_of_a_map_gets_only_its_own_local_file(ctl: Ctl, tmp_path: Path) -> None:
    write(tmp_path, {"in/a b.txt": "a", "in/d/x": "x", "in/d/e/y": "y", "common": "c", "in/unused": "u"})

    printed = ctl("map", "-k", "--input", "{}", "--input", "common", f": {{}}; {LIST}", ":::", "in/a b.txt", "in/d")

    assert printed.stdout.splitlines() == ["./common", "./in/a b.txt", "./common", "./in/d/e/y", "./in/d/x"]


@pytest.mark.long
def test_a_step_with_arguments_sends_each_its_file_and_the_next_follows(ctl: Ctl, tmp_path: Path) -> None:
    graph = """
    jobs:
      fit: {command: '(echo {1}; cat {2}) > out', arguments: [[1, in/a], [2, in/b]], input: '{2}', output: out}
      print: {command: 'cat {}/out', after-each: fit, input: 'job:fit'}
    """
    write(tmp_path, {"in/a": "a", "in/b": "b", "graph.yaml": graph})

    ctl("submit", "-f", "graph.yaml", "--wait")

    assert ctl("logs", "print.1").stdout == "2\nb"


@pytest.mark.long
def test_a_column_names_the_file_and_the_values_name_the_results(ctl: Ctl, tmp_path: Path) -> None:
    write(tmp_path, {"in/a": "a", "in/b": "b"})
    files = [str(tmp_path / "in" / name) for name in "ab"]

    ctl("map", "--wait", "--header", ":", "--input", "{file}={file/}", "--output", "out",
        "(echo {n}; cat {file/}) > out", ":::", "n", "1", "2", ":::", "file", *files)  # fmt: skip
    ctl("data", "add", "by-name", "job:last")
    ctl("data", "get", "by-name", "got")

    expected = {f"{n}_{file.replace('/', '_')}/out": f"{n}\n{file[-1]}" for n in "12" for file in files}
    assert files_in(tmp_path / "got") == expected


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--input", "{}", "cat", ":::", "a", "missing"], "missing: no such file"),
        (["--input", "../{}", "cat", ":::", "x"], "below the directory where it starts"),
        (["--input", "{}", "cat", ":::", "a", "./a"], "two items have the name 'a'"),
        (["--input", "{}", "cat", ":::", "d", "d/a"], "'d/a' would lie among those of 'd'"),
        (["--input", "{}={/}", "cat", ":::", "a", "d/a"], "would both be called a"),
        (["--input", "{2}", "cat", ":::", "a"], "stand for no value"),
        (["--input", "{}", "--cwd", ".", "cat", ":::", "a"], "leave out --cwd"),
        (["--each-file", "data:none/*", "cat"], "there is no data set none"),
        (["--each-file", "shards/*", "cat"], "shards/*: nothing matches"),
        (["--each-file", "job:1/*", "cat", ":::", "a"], "the files are the arguments"),
    ],
)
def test_what_cannot_work_is_refused(ctl: Ctl, tmp_path: Path, words: list[str], message: str) -> None:
    write(tmp_path, {"a": "1", "d/a": "2"})

    done = ctl("map", *words, code=None)

    assert done.returncode
    assert message in " ".join(done.stderr.split())


@pytest.mark.long
def test_unchanged_files_are_sent_once_and_no_host_unpacks_them_all(
    cluster: LocalCluster, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    contents = {name: random.Random(name).randbytes(3_000_000) for name in "abc"}
    write(tmp_path, dict(contents))
    monkeypatch.chdir(tmp_path)
    sent: list[int] = []
    upload_chunks = blobs.upload_chunks

    def counted(*arguments: Any, **options: Any) -> Any:
        sent.append((yield from upload_chunks(*arguments, **options)))
        return sent[-1]

    monkeypatch.setattr(blobs, "upload_chunks", counted)

    for names in ("ab", "abc"):
        job = client.command(["cp", "{}", "copy"], arguments=list(names), inputs=["{}"], outputs=["copy"]).wait(60)

    assert sent[0] > 6_000_000
    assert 3_000_000 < sent[1] < 3_100_000
    assert (job.outputs(index=2) / "copy").read_bytes() == contents["c"]
    assert not list(cluster.directory.glob("**/trees/*/*"))


@pytest.mark.long
@pytest.mark.parametrize("settings", [{}, {"master_data_bytes": 1_000_000}], ids=["on masters", "only on hosts"])
def test_a_host_takes_only_its_part_from_whoever_has_the_files(
    fresh_cluster: Call, tmp_path: Path, settings: dict[str, int]
) -> None:
    contents = {name: random.Random(name).randbytes(6_000_000) for name in "ab"}
    write(tmp_path, dict(contents))
    cluster = fresh_cluster(masters=3, agents=3, slots=1, settings=settings)
    with cluster.client() as client:
        client.add_data("large", tmp_path)
        digest = client.data_sets()[0].tree.digest

        for host in ("h1", "h2", "h3"):
            job = client.command(["sha256sum"], each_file="data:large/b", on_host=host).wait(60)
            assert job.logs() == f"{hashlib.sha256(contents['b']).hexdigest()}  b\n"

    assert len(list(cluster.directory.glob(f"**/blobs/cache/{digest}"))) < 3


@pytest.mark.long
def test_a_data_set_gives_its_files_with_their_modes_also_behind_links(client: Client, tmp_path: Path) -> None:
    write(tmp_path, {"a.txt": "a", "x/y/b.txt": "b" * 5000, "x/c.csv": "c", ".old/e.txt": "e"})
    (tmp_path / "a.txt").chmod(0o751)
    (tmp_path / "x/link.txt").symlink_to("../a.txt")
    os.link(tmp_path / "x/y/b.txt", tmp_path / "z.txt")
    (tmp_path / "x/y/b.txt").chmod(0o640)
    client.add_data("corpus", tmp_path)

    job = client.command(["stat", "-c", "%n %s %a", "{}"], each_file="data:corpus/**/*.txt")

    assert len(list(job.as_completed(60))) == 4
    assert [job.logs(index) for index in range(4)] == [
        "a.txt 1 751\n", "x/link.txt 1 751\n", "x/y/b.txt 5000 640\n", "z.txt 5000 640\n",
    ]  # fmt: skip


@pytest.mark.long
def test_no_match_fails_the_step_and_cancels_the_next(client: Client) -> None:
    graph = client.graph()
    graph.command("split", shell(SPLIT), env={"NAMES": "a"}, outputs=["shards"])
    graph.command("each", ["cat"], each_file="job:split/*.txt")
    graph.command("next", ["true"], after="each")

    jobs = graph.submit()

    assert (jobs["next"].wait(60).state, jobs["each"].state) == ("cancelled", "failed")
    assert "*.txt: no file matches; there are files such as 'shards/a.txt'" in jobs["each"].why()


@pytest.mark.long
def test_the_files_are_found_after_a_retry_of_their_job(client: Client, tmp_path: Path) -> None:
    graph = client.graph()
    graph.command("split", shell(f"test -e {tmp_path}/mended || exit; {SPLIT}"), env={"NAMES": "a b"})
    graph.command("each", ["cp", "{}", "copy"], each_file="job:split/shards/*", outputs=["copy"])
    graph.command("join", shell("cat shards/*/copy"), inputs=["job:each"])
    jobs = graph.submit()
    assert jobs["join"].wait(60).state == "cancelled"
    (tmp_path / "mended").touch()

    jobs["split"].retry()

    assert client.job(jobs["join"].id).wait(60).logs() == "a\nb\n"


@pytest.mark.long
def test_a_copy_has_the_same_files_and_a_retry_tells_of_edits(ctl: Ctl, tmp_path: Path) -> None:
    write(tmp_path, {"a": "old a", "b": "old b"})
    job = ctl("map", "--wait", "--input", "{}", "cat {}; false", ":::", "a", "b", code=1).stdout.strip()
    write(tmp_path, {"b": "edited"})

    assert "they have changed (b)" in ctl("retry", job).stderr
    ctl("submit", "--wait", "--like", f"{job}.1", code=1)

    assert ctl("logs", "last").stdout == "old b"


@pytest.mark.long
def test_equal_outputs_are_gathered_once_and_without_a_slot(fresh_cluster: Call, wait_until: Call) -> None:
    cluster = fresh_cluster(masters=1, agents=1, slots=1)
    with cluster.client() as client:
        split = client.command(shell(SPLIT), env={"NAMES": "a b c"}, outputs=["shards"]).wait(60)
        busy = client.command(["sleep", "600"])
        wait_until(lambda: busy.state == "running")

        first = client.command(["cat"], each_file=f"job:{split.id}/shards/*")
        wait_until(lambda: first.view().tasks.total == 3)
        cluster.kill("h1")
        second = client.command(["cat"], each_file=f"job:{split.id}/shards/[ab]*")

        wait_until(lambda: second.view().tasks.total == 2)


@pytest.mark.long
def test_a_new_leader_finds_the_files(fresh_cluster: Call) -> None:
    """The leader dies after the end of the first step, while a host is needed to gather its files."""
    cluster = fresh_cluster(masters=3, agents=1)
    with cluster.client() as client:
        graph = client.graph()
        graph.command("split", shell(SPLIT), env={"NAMES": "a b c"}, outputs=["shards"])
        graph.command("each", ["cp", "{}", "copy"], each_file="job:split/shards/*", outputs=["copy"], hold=True)
        graph.command("next", ["cp", "{}/copy", "again"], after_each="each", inputs=["job:each"], outputs=["again"])
        graph.command("join", shell("cat shards/*/again"), inputs=["job:next"])
        jobs = graph.submit()
        jobs["split"].wait(60)
        cluster.pause("h1")
        jobs["each"].release()
        assert jobs["each"].state == "blocked"
        assert "waits until its files are found" in jobs["each"].why()

        cluster.kill(cluster.leader())
        cluster.resume("h1")

        assert jobs["join"].wait(60).logs() == "a\nb\nc\n"
        assert [job.view().tasks.total for job in jobs.values()] == [1, 3, 3, 1]


@pytest.mark.long
def test_merging_takes_the_succeeded_tasks_and_refuses_a_collision(client: Client, ctl: Ctl, tmp_path: Path) -> None:
    line = "mkdir out; echo same > out/log; echo $1 > out/$1; test $1 != c"
    job = client.command([*shell(line), "{}"], arguments=["a", "b", "c"], outputs=["out"]).wait(60)
    clash = client.command([*shell("echo $1 | tee $1 > out"), "{}"], arguments=["a", "b"], outputs=["*"]).wait(60)

    done = ctl("result", str(job.id), "--merge", "--output", "merged", code=1)
    with pytest.raises(FileExistsError, match=re.escape(f"tasks {clash.id}.0 and {clash.id}.1 both have 'out'")):
        clash.outputs(tmp_path / "merged", merge=True, force=True)

    assert "1 of the 3 tasks" in done.stderr
    assert files_in(tmp_path / "merged") == {"out/a": "a\n", "out/b": "b\n", "out/log": "same\n"}


@pytest.mark.long
def test_users_get_tasks_for_their_own_files_and_not_for_those_of_others(fresh_cluster: Call, tmp_path: Path) -> None:
    cluster = fresh_cluster(masters=1, agents=1)
    write(tmp_path, {"a": "a"})
    with cluster.client() as admin:
        tokens = [admin.add_user(name).token for name in ("ann", "bob")]
    with Client(cluster.masters, token=tokens[0]) as ann, Client(cluster.masters, token=tokens[1]) as bob:
        ann.add_data("mine", tmp_path)
        each = ann.command(["cp", "{}", "copy"], each_file="data:mine/*", outputs=["copy"])
        again = ann.command(["cat"], each_file=f"job:{each.id}/*/copy")

        assert ann.submit_like(again.wait(60).id).wait(60).logs() == "a"
        for options in ({"each_file": "data:mine/*"}, {"each_file": f"job:{each.id}/**"}, {"after_each": each.id}):
            with pytest.raises(Rejected) as refusal:
                bob.command(["cat"], **options)
            assert refusal.value.code == "not_authorised"
