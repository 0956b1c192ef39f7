"""Data sets, large files of tasks, and outputs as inputs, on a real cluster."""

from __future__ import annotations

import hashlib
import json
import os
import random
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from depalma import AsyncClient, Client, LocalCluster
from depalma.client import api_call
from depalma.client.api_call import ApiCall
from depalma.client.http.transport import Request, Response
from depalma.client.output import progress_bar
from depalma.client.transfers import blobs, data_sets, task_archives
from depalma.errors import JobCancelled, JobFailed, Rejected
from depalma.model.data.manifests import parse_numbers
from tests.support.directories import contents_of, write_files
from tests.support.rejections import rejected
from tests.system.calm import START_S, STEADY

MIB = 2**20
Call = Callable[..., Any]
noise = random.Random(1).randbytes


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster], wait_until: Call) -> Iterator[LocalCluster]:
    settings = {**STEADY, "max_blob_bytes": 10 * MIB}
    made = start_cluster(masters=3, agents=2, slots=2, settings=settings, start_s=START_S)
    with made:
        yield made


@pytest.fixture(autouse=True)
def _own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


def output_of(client: Client, job: int) -> str:
    list(client.job(job).wait(60).results())
    return client.job(job).logs().strip()


def run(client: Client, line: str, **options: Any) -> str:
    return output_of(client, client.command(["sh", "-c", line], **options).id)


def sha256(data: bytes) -> str:
    return f"{hashlib.sha256(data).hexdigest()}  -"


def unpacked_on(client: Client, host: str, name: str) -> Path:
    return Path(run(client, f"readlink {name}", data=name, on_host=host))


def test_a_data_set_is_added_used_fetched_and_removed(ctl: Call, value: Call, tmp_path: Path) -> None:
    source = write_files(tmp_path / "source", {"labels.csv": b"cat\n", "train/1.jpg": noise(MIB)})
    (source / "latest").symlink_to("train")
    (tmp_path / "count.sh").write_text("#!/bin/sh\ncat pets/labels.csv; wc -c <pets/latest/1.jpg\n")

    assert "version 1, 2 files" in ctl("data", "add", "pets", "source").stderr
    assert "nothing has changed" in ctl("data", "add", "pets", "source").stderr
    done = ctl("run", "--data", "pets", "count.sh")
    ctl("data", "get", "pets")

    assert done.stdout == f"cat\n{MIB}\n"
    assert "left in its scratch" not in done.stderr
    assert contents_of(tmp_path / "pets") == contents_of(source)
    assert "exists already" in ctl("data", "get", "pets", code=1).stderr
    assert [(row["version"], len(row["hosts"])) for row in value("data", "ls") if row["name"] == "pets"] == [(1, 2)]
    ctl("data", "rm", "pets")
    assert "there is no data set pets" in ctl("submit", "--data", "pets", "true", code=None).stderr


def test_bad_names_and_links_are_refused(client: Client, tmp_path: Path) -> None:
    source = write_files(tmp_path / "source", {})
    (source / "away").symlink_to(tmp_path)

    for name in ("my data", "a/b", "..", ""):
        with pytest.raises(Rejected, match="letters, digits"):
            client.add_data(name, source)
    with pytest.raises(data_sets.ArchiveError, match="away: the link leads to"):
        client.add_data("linked", source)


async def test_the_async_client_has_data_sets(cluster: LocalCluster, tmp_path: Path) -> None:
    async with AsyncClient(cluster.masters, token_file=cluster.token_file) as client:
        await client.add_data("words", write_files(tmp_path / "source", {"a": b"1"}))
        job = await client.map(os.listdir, ["words"], data=["words"])

        assert [value async for value in job.results()] == [["a"]]
        assert os.listdir(await client.get_data("words", write_files(tmp_path / "empty", {}))) == ["a"]


def test_a_version_can_be_had_while_a_job_has_it(cluster: LocalCluster, client: Client, ctl: Call, tmp_path: Path):
    client.add_data("raw", write_files(tmp_path / "source", {"a": b"first"}))
    first = client.command(["cat", "{}"], each_file="data:raw/*", hold=True)
    client.add_data("raw", write_files(tmp_path / "source", {"a": b"second"}))

    assert "the data set raw (version 1)" in ctl("show", str(first.id)).stdout
    ctl("data", "get", "raw@1")
    assert (tmp_path / "raw@1/a").read_text() == "first"
    assert (client.get_data("raw@2", tmp_path / "newest") / "a").read_text() == "second"
    with pytest.raises(Rejected, match=r"no version 3 .* the versions 1"):
        client.get_data("raw@3", tmp_path / "none")
    with Client(cluster.masters, token=client.add_user("later-reader").token) as reader:
        client.set_data("raw", readers="later-reader")
        with pytest.raises(Rejected, match=r"no version 1 .* the versions 2$"):
            reader.get_data("raw@1", tmp_path / "none")

    client.remove_data("raw")
    assert (client.get_data("raw@1", tmp_path / "removed") / "a").read_text() == "first"
    client.add_data("raw", write_files(tmp_path / "source", {"a": b"third"}))
    with pytest.raises(Rejected, match="both have a version 1"):
        client.get_data("raw@1", tmp_path / "none")
    first.cancel()


def test_a_job_keeps_its_version_and_a_schedule_gets_the_newest(client: Client, ctl: Call, tmp_path: Path) -> None:
    client.add_data("versions", write_files(tmp_path / "source", {"a": b"first"}))
    early = client.command(["cat", "versions/a"], data="versions", hold=True)
    ctl("cron", "add", "leap", "0 3 29 2 *", "--data", "versions", "--", "true")
    client.add_data("versions", write_files(tmp_path / "source", {"a": b"second"}))

    assert run(client, "cat versions/a", data="versions") == "second"
    assert client.schedules()[0].spec.data[0].version == 2
    client.remove_data("versions")
    early.release()
    assert output_of(client, early.id) == "first"


@pytest.mark.parametrize("size_bytes", [6 * MIB, 12 * MIB], ids=["on masters", "on hosts"])
def test_a_new_version_sends_and_unpacks_only_what_changed(client: Client, tmp_path: Path, size_bytes: int) -> None:
    source = write_files(tmp_path / "source", {"large": noise(size_bytes)} | {str(n): noise(999) for n in range(200)})
    client.add_data("growing", source)
    first = unpacked_on(client, "h1", "growing")
    shutil.rmtree(tmp_path / "cache")

    added = client.add_data("growing", write_files(source, {"7": b"changed", "new": b"new"}))
    second = unpacked_on(client, "h1", "growing")

    assert added.sent_bytes < 5000
    assert contents_of(second) == contents_of(source)
    assert [(first / name).samefile(second / name) for name in ("large", "6", "7")] == [True, True, False]


@pytest.mark.parametrize("host", ["h1", "h2"])
def test_tasks_go_to_the_host_that_has_their_data_and_share_it(client: Client, tmp_path: Path, host: str) -> None:
    # Both hosts would have a larger one from its upload.
    client.add_data("near", write_files(tmp_path / "source", {"a": noise(MIB // 2)}))
    inode = run(client, "stat -c %i near/a", data="near", on_host=host)

    assert [run(client, "stat -c %i near/a", data="near") for _ in range(3)] == [inode] * 3


@pytest.mark.parametrize("deed", ["printf 2 >a", "rm a", "touch b", "mv a b"])
def test_what_a_task_without_a_sandbox_changes_reaches_no_later_task(client: Client, tmp_path: Path, deed: str) -> None:
    client.add_data("guarded", write_files(tmp_path / "source", {"a": b"1"}))
    assert run(client, "stat -c %a guarded/ guarded/a", data="guarded", on_host="h1") == "555\n444"

    run(client, f"cd guarded; chmod -R u+w .; {deed}; chmod -R u-w .", data="guarded", on_host="h1")

    assert run(client, "ls guarded/; cat guarded/a", data="guarded", on_host="h1") == "a\n1"


def test_users_keep_their_data_sets_to_themselves(cluster: LocalCluster, client: Client, tmp_path: Path) -> None:
    source = write_files(tmp_path / "source", {"a": b"for all"})
    client.add_data("public", source)
    client.set_data("public", readers="all")
    with (
        Client(cluster.masters, token=client.add_user("ann").token) as ann,
        Client(cluster.masters, token=client.add_user("bob").token) as bob,
    ):
        ann.add_data("private", write_files(source, {"a": b"secret"}))
        made = ann.command(["touch", "out"], outputs=["out"])
        (tree,) = (each.tree for each in ann.data_sets() if each.name == "private")
        by_digest = {"name": "mine", "tree": {"digest": tree.digest}}

        assert run(ann, "cat public/a private/a", data=["public", "private"]) == "for allsecret"
        for forbidden in (
            lambda: bob.get_data("private", tmp_path / "copy"),
            lambda: bob.add_data("private", source),
            lambda: bob.remove_data("private"),
            lambda: bob.remove_data("public"),
            lambda: bob.command(["true"], data="private"),
            lambda: bob.command(["true"], inputs=f"job:{made.id}"),
        ):
            with rejected("not_authorised"):
                forbidden()
        for path, body in {
            "data": by_digest,
            "jobs": {"kind": "command", "argv": ["true"], "data": [by_digest | {"user": "bob"}]},
        }.items():
            with pytest.raises(Rejected, match="blob"):
                bob.request(Request("POST", f"/v1/{path}", json.dumps(body).encode(), "application/json"))
        if "people: none" not in str(client.host("h1")).replace("'", ""):  # this kernel has sandboxes
            directory = unpacked_on(ann, "h1", "private")
            assert run(bob, f"cat {directory}/a || echo hidden", on_host="h1") == "hidden"
            assert run(ann, "chmod u+w private/a; echo 2 >private/a; cat private/a", data="private") == "secret"


# ---------------------------------------------------------------- faults


def transfer(client: Client, call: ApiCall[Any], after_5_mib: Callable[[], object] = bool) -> int:
    """Returns the bytes that a call has moved."""
    moved_bytes, faults = 0, [after_5_mib]

    def send(request: Request) -> Response:
        nonlocal moved_bytes
        if moved_bytes > 5 * MIB and faults:
            faults.pop()()
        answer = client.request(request)
        moved_bytes += len(request.body) + len(answer.body)
        if request.carry and request.method == "GET":  # These chunks are not in the response.
            manifest = client._run(blobs.manifest(request.path.split("/")[3]))
            moved_bytes += manifest.size_of(parse_numbers(request.path.partition("=")[2]))
        return answer

    api_call.run(call, send)
    return moved_bytes


def test_interrupted_transfers_resume_and_show_their_progress(
    client: Client, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(progress_bar, "_REDRAW_S", 1e-9)
    source = write_files(tmp_path / "source", {"large": noise(9 * MIB), "small": b"1"})
    job = client.command(["cp", "-r", str(source), "out"], outputs=["out"]).wait(60)

    for call in (
        lambda: data_sets.add("resumed", source, True),
        lambda: data_sets.get("resumed", tmp_path / "copy", True),
        lambda: task_archives.fetch_outputs(f"{job.id}.0", tmp_path / "result"),
    ):
        with pytest.raises(ZeroDivisionError):
            transfer(client, call(), lambda: 1 / 0)
        assert transfer(client, call()) < 4 * MIB

    assert contents_of(tmp_path / "copy") == contents_of(tmp_path / "result/out") == contents_of(source)
    assert not list(tmp_path.glob(".*"))
    assert "fetching resumed [####################] 9.0 MiB of 9.0 MiB" in capsys.readouterr().err


def test_an_upload_outlives_the_leader(cluster: LocalCluster, client: Client, tmp_path: Path) -> None:
    data, leader = noise(9 * MIB), cluster.leader()
    source = write_files(tmp_path / "source", {"a": data})

    transfer(client, data_sets.add("tough", source, False), lambda: cluster.kill(leader))
    cluster.restart(leader)

    assert run(client, "sha256sum <tough/a", data="tough") == sha256(data)


def test_files_that_a_power_failure_has_spoiled_are_fetched_again(
    cluster: LocalCluster, client: Client, tmp_path: Path
) -> None:
    data = noise(MIB)
    client.add_data("sound", write_files(tmp_path / "source", {"a": noise(MIB)}))
    client.add_data("spoiled", write_files(tmp_path / "source", {"a": data}))
    sound, spoiled = unpacked_on(client, "h2", "sound"), unpacked_on(client, "h2", "spoiled")
    before = sound.stat().st_ctime_ns
    cluster.kill("h2")
    for path in (spoiled / "a", spoiled.parents[2] / "blobs/cache" / spoiled.name):
        status = path.stat()
        path.chmod(0o600)
        path.write_bytes(bytes(status.st_size))
        path.chmod(status.st_mode)
        os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    for record in (sound.with_suffix(".json"), spoiled.with_suffix(".json")):
        record.write_text(json.dumps(json.loads(record.read_text()) | {"boot": "the last one"}))
    cluster.restart("h2")

    assert run(client, "sha256sum <spoiled/a", data=["sound", "spoiled"], on_host="h2") == sha256(data)
    assert sound.stat().st_ctime_ns == before


def test_an_agent_that_is_killed_while_it_unpacks_leaves_no_half_data_set(
    cluster: LocalCluster, client: Client, tmp_path: Path, wait_until: Call
) -> None:
    client.add_data("many", write_files(tmp_path / "source", {str(n): b"1" for n in range(4000)}))
    trees = cluster.directory / "h2/trees/-"
    before = set(trees.glob("*"))
    job = client.command(["sh", "-c", "cat many/* | wc -c"], data="many", on_host="h2")

    wait_until(lambda: set(trees.glob("*")) - before)
    cluster.kill("h2")
    cluster.restart("h2")

    assert output_of(client, job.id) == "4000"
    wait_until(lambda: not list(trees.glob(".*")))


# ---------------------------------------------------------------- the files of tasks


def test_inputs_outputs_and_checkpoints_may_exceed_the_largest_blob_of_masters(client: Client, tmp_path: Path) -> None:
    data = noise(12 * MIB)
    write_files(tmp_path, {"in": data})
    line = "test -e ckpt/a || { cp in ckpt/a; exit 85; }; cp ckpt/a out"

    job = client.command(
        ["sh", "-c", line], inputs=[tmp_path / "in"], outputs=["out"], checkpoint="ckpt", checkpoint_exit_code=85
    )

    assert run(client, "sha256sum <out", inputs=[f"job:{job.id}"]) == sha256(data)
    assert sha256((job.checkpoint(tmp_path / "ckpt") / "a").read_bytes()) == sha256(data)


def test_a_job_waits_for_another_and_gets_its_files(client: Client, ctl: Call) -> None:
    first = client.command(["sh", "-c", "echo $DEPALMA_TASK_INDEX >n"], array="3-4", outputs=["n"], hold=True)
    second = int(ctl("submit", "--input", "job:last=parts", "cat parts/3/n parts/4/n").stdout)

    first.release()

    assert output_of(client, second) == "3\n4"


def test_files_pass_through_a_graph_and_so_do_failures(client: Client) -> None:
    graph = client.graph()
    for name, line in {"one": "echo 1 >n", "two": "echo 2 >n", "broken": "false"}.items():
        graph.command(name, ["sh", "-c", line], outputs=["n"])
    graph.command("apart", ["cat", "n", "other/n"], inputs=["job:one", "job:two=other"])
    graph.command("clash", ["true"], inputs=["job:one", "job:two"])
    graph.command("doomed", ["true"], inputs=["job:broken"])

    jobs = graph.submit()

    assert output_of(client, jobs["apart"].id) == "1\n2"
    with pytest.raises(JobFailed, match="both have 'n'; keep them apart"):
        list(jobs["clash"].wait(60).results())
    with pytest.raises(JobCancelled):
        list(jobs["doomed"].wait(60).results())
    with pytest.raises(Rejected, match="keeps no output files"):
        client.command(["true"], inputs=[f"job:{jobs['apart'].id}"])


def test_results_can_be_fetched_again_and_overwrite_nothing(client: Client, ctl: Call, tmp_path: Path) -> None:
    job = client.command(["sh", "-c", "echo 1 >named; echo 2 >left"], outputs=["named"]).wait(60)
    fetch = ("result", str(job.id), "--output", "out")

    assert "--output DIR" in ctl("result", str(job.id), code=None).stderr
    ctl(*fetch)
    ctl(*fetch, "--all")
    ctl(*fetch, "--all")
    write_files(tmp_path / "out", {"left": b"edited"})

    assert "out/left exists and differs" in ctl(*fetch, "--all", code=1).stderr
    assert contents_of(tmp_path / "out") == {"named": (b"1\n", False), "left": (b"edited", False)}


def test_the_data_set_of_another_login_is_replaced_only_by_force(client: Client, ctl: Call, tmp_path: Path) -> None:
    def add_as(login: str, *words: str, code: int | None = 0) -> str:
        directory = write_files(tmp_path / login, {"owner": login.encode()})
        return ctl("data", "add", "faces", *(words or [str(directory)]), code=code, env={"LOGNAME": login}).stderr

    def newest() -> tuple[str, int]:
        (found,) = (one for one in client.data_sets() if one.name == "faces")
        return found.login, found.version

    job = client.command(["sh", "-c", "echo 1 >a"]).wait(60)
    add_as("ann")
    for words in ([], [f"job:{job.id}"]):
        assert "data set faces is ann's" in add_as("bob", *words, code=None)
    add_as("ann", f"job:{job.id}")
    assert newest() == ("ann", 2)

    add_as("bob", str(tmp_path / "bob"), "--force")
    assert newest() == ("bob", 3)
    with pytest.raises(Rejected, match="is bob's"):
        client.add_data("faces", tmp_path / "ann")
    assert client.add_data("faces", f"job:{job.id}", force=True).version == 4
    client.remove_data("faces")
