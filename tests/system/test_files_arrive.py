"""Files arrive as they left: as inputs, outputs, checkpoints, data sets and snapshots, on a real cluster."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from depalma import Client, LocalCluster
from depalma.client.http.transport import Request
from depalma.errors import JobFailed
from tests.support import random_directories
from tests.support.directories import contents_of, write_files
from tests.support.random_directories import MIB, describe
from tests.system.calm import START_S, STEADY

Call = Callable[..., Any]
PROGRAM = Path(random_directories.__file__).read_text()
DESCRIBE = f'{sys.executable} -I -S -c "$PROGRAM"'


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster]) -> Iterator[LocalCluster]:
    made = start_cluster(masters=1, agents=1, slots=3, settings=STEADY, start_s=START_S)
    with made:
        yield made


@pytest.fixture(scope="module", params=["without a sandbox", "in a sandbox"])
def user(request: pytest.FixtureRequest, cluster: LocalCluster) -> Iterator[Client]:
    with cluster.client() as shared:
        if request.param == "without a sandbox":
            yield shared
            return
        with Client(cluster.masters, token=shared.add_user("ann").token) as ann:
            assert printed(shell(ann, f"cat {cluster.token_file} || echo hidden")) == "hidden"
            yield ann


@pytest.fixture(autouse=True)
def _own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


def shell(client: Client, line: str, **options: Any) -> Any:
    return client.command(["sh", "-c", line], env={"PROGRAM": PROGRAM}, **options)


def printed(job: Any) -> str:
    list(job.wait(120).results())
    return job.logs().strip()


def project(directory: Path) -> dict[str, Any]:
    return {"project": directory, "python": sys.executable}


def read_only(description: dict[str, dict]) -> dict[str, dict]:
    return {
        name: facts if "link" in facts else facts | {"mode": facts["mode"].replace("w", "-")}
        for name, facts in description.items()
    }


def without_times_of_directories(description: dict[str, dict]) -> dict[str, dict]:
    return {name: facts | {"time": None} if facts["mode"][0] == "d" else facts for name, facts in description.items()}


@pytest.mark.parametrize("seed", range(3))
def test_a_random_directory_arrives_as_it_left(
    user: Client, tmp_path: Path, seed: int, capsys: pytest.CaptureFixture[str]
) -> None:
    source = write_files(tmp_path / "project", {}) / "d"
    random_directories.make(str(source), seed)
    original = describe(str(source))

    def seen_by_task(directory: str, **options: Any) -> dict[str, dict]:
        return json.loads(printed(shell(user, f"{DESCRIBE} {directory}", **options)))

    assert seen_by_task("d", inputs=[source]) == original

    name = f"random-{os.urandom(4).hex()}"
    user.add_data(name, source)
    assert capsys.readouterr().err == ""
    assert seen_by_task(name, data=name) == read_only(original)
    assert describe(str(user.get_data(name, tmp_path / "data"))) == original

    in_worker = f"exec({PROGRAM!r}, names := dict()) or names['describe']('d')"
    (seen_by_function,) = user.map(eval, [in_worker], **project(source.parent)).wait(120).results()
    for seen in (seen_by_task("d", **project(source.parent)), seen_by_function):
        assert without_times_of_directories(seen) == without_times_of_directories(original)

    job = shell(user, f"{DESCRIBE} d {seed}", outputs=["d"])
    assert json.loads(printed(job)) == original
    assert describe(str(next(iter(job.as_completed())).outputs(tmp_path / "outputs") / "d")) == original
    assert seen_by_task("d", inputs=[f"job:{job.id}"]) == original
    assert job.tasks()[0].warnings == ()

    line = f"test -e ckpt/d || {{ {DESCRIBE} ckpt/d {seed} >/dev/null; exit 85; }}; {DESCRIBE} ckpt/d"
    job = shell(user, line, checkpoint="ckpt", checkpoint_exit_code=85)
    assert json.loads(printed(job)) == original
    assert describe(str(job.checkpoint(tmp_path / "checkpoint") / "d")) == original


def test_the_files_of_a_failed_task_arrive_as_they_left(client: Client, ctl: Call, tmp_path: Path) -> None:
    job = shell(client, f"{DESCRIBE} d 3; exit 1", outputs=["d"]).wait(120)

    ctl("result", f"{job.id}.0", "--output", "got")

    files = {name: facts for name, facts in json.loads(job.logs()).items() if "contents" in facts}
    assert {name: facts for name, facts in describe(f"{tmp_path}/got/d").items() if "contents" in facts} == files


def test_holes_and_hard_links_take_no_room_in_the_store(client: Client, tmp_path: Path) -> None:
    line = "cd ckpt; head -c 2M /dev/urandom >a; ln a b; echo header >db; truncate -s 2G db; mkfifo pipe"
    job = shell(client, line, checkpoint="ckpt")
    printed(job)

    client.add_data("store", job.checkpoint(tmp_path / "store"))

    assert job.view().checkpoint.size_bytes < 3 * MIB
    assert [each.tree.size_bytes < 3 * MIB for each in client.data_sets() if each.name == "store"] == [True]
    assert printed(shell(client, "du -sm store/ | cut -f1; stat -c %s store/db", data="store")) == f"3\n{2**31}"


def test_odd_names_reach_the_page_and_the_terminal(client: Client, ctl: Call, tmp_path: Path) -> None:
    source = write_files(tmp_path / "in", {"\udcff": b"1", "\\xff": b"2", "\x1b[2J": b"3"})
    job = shell(client, "cp -r in out; cp -r in left; ln out/*J out/same", inputs=[source], outputs=["out"])
    printed(job)
    task = f"/v1/tasks/{job.id}.0"

    names = [file["name"] for file in client.get(f"{task}/files")["files"]]
    contents = {name: client.request(Request("GET", f"{task}/file?name={quote(name)}")).body for name in names}
    shown = ctl("show", str(job.id)).stdout
    ctl("result", str(job.id), "--all", "--output", "got")

    assert contents == {r"out/\xff": b"1", r"out/\x5cxff": b"2", r"out/\x1b[2J": b"3", "out/same": b"3"}
    assert r"in/\xff" in shown
    assert "\x1b" not in shown
    assert contents_of(tmp_path / "got/left") == contents_of(source)


def test_a_file_that_the_task_did_not_write_is_not_its_output(client: Client, tmp_path: Path) -> None:
    source = write_files(tmp_path / "project", {"score": b"old", "out/old": b"old", "out/again": b"1", "src/a": b""})

    stale = shell(client, "true", outputs=["score"], **project(source))
    job = shell(client, "printf 1 >out/again; printf 2 >out/new", outputs=["*", "out"], **project(source))

    with pytest.raises(JobFailed, match="the task did not write 'score'"):
        printed(stale)
    outputs = next(iter(job.as_completed())).outputs(tmp_path / "got")
    assert sorted(contents_of(outputs)) == ["out", "out/again", "out/new"]


@pytest.mark.parametrize("restarts_agent", [False, True])
def test_a_data_set_stays_under_its_reader_while_it_is_repaired_for_others(
    cluster: LocalCluster, client: Client, tmp_path: Path, wait_until: Call, restarts_agent: bool
) -> None:
    source = write_files(tmp_path / "source", {"a": b"1", "b": b"2"})
    client.add_data("corpus", source)
    line = f"touch new; cd corpus; pwd -P >&2; until test -e {tmp_path}/go; do sleep 0.1; done; cat a $PWD/b; ls lock"
    reader = shell(client, line, data="corpus", **project(source))
    wait_until(lambda: reader.tasks()[0].state == "running" and reader.logs(stream="stderr"))
    changed = Path(reader.logs(stream="stderr").strip())

    printed(shell(client, "chmod u+w corpus/; touch corpus/lock", data="corpus"))
    assert printed(shell(client, "ls corpus/", data="corpus")) == "a\nb"
    if restarts_agent:
        cluster.kill("h1", signal.SIGUSR1)
        cluster.restart("h1")
    assert printed(shell(client, "ls corpus/", data="corpus")) == "a\nb"
    (tmp_path / "go").touch()

    assert printed(reader) == "12lock"
    assert reader.tasks()[0].left_files.names == ("new",)
    wait_until(lambda: printed(shell(client, "ls corpus/", data="corpus")) and not changed.exists())
