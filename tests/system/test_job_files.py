"""One job's files become the inputs of the next one, or a data set, without passing through the client."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import sqlite3
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import quote

import pytest

from depalma import Client, LocalCluster
from depalma.client.api_call import ApiCall
from depalma.client.http.transport import Request
from depalma.client.routes import plain
from depalma.errors import JobFailed, Rejected
from tests.support.directories import write_files
from tests.support.rejections import rejected
from tests.support.seeds import SEED
from tests.support.user_projects import write
from tests.system.calm import START_S, STEADY

Call = Callable[..., Any]


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., LocalCluster], wait_until: Call) -> Iterator[LocalCluster]:
    settings = {**STEADY, "max_blob_bytes": 10 * 2**20, "others": "list"}
    made = start_cluster(masters=3, agents=2, slots=2, settings=settings, start_s=START_S)
    with made:
        yield made


@pytest.fixture(autouse=True)
def _own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


def finished(client: Client, line: str, **options: Any) -> int:
    job = client.command(["sh", "-c", line], **options).wait(60)
    list(job.results())
    return job.id


def run(client: Client, line: str, **options: Any) -> str:
    return client.job(finished(client, line, **options)).logs().strip()


def left_by(cluster: LocalCluster, job: int) -> Path:
    (directory,) = Path(cluster.directory).glob(f"*/output/{job}/*.files")
    return directory


def test_unnamed_files_arrive_as_they_were_left(client: Client) -> None:
    look = "stat -c '%N %a %h %y' d/a d/hard; cat latest"
    make = "mkdir d; echo 1 >d/a; chmod 750 d/a; ln d/a d/hard; ln -s d/a latest"
    first = client.command(["sh", "-c", f"{make}; {look}"], on_host="h1", hold=True)
    takers = [client.command(["sh", "-c", look], inputs=f"job:{first.id}", on_host=host) for host in ("h1", "h2")]

    first.release()

    assert [job.wait(60).logs() for job in takers] == [first.logs()] * 2


def test_the_files_of_several_hosts_are_joined(client: Client) -> None:
    job = finished(client, "echo $DEPALMA_TASK_INDEX >n", hosts=2)

    added, again = (client.add_data("parts", f"job:{job}") for _ in range(2))

    assert (added.files, added.size_bytes, added.changed, again.changed) == (2, 4, True, False)
    assert run(client, "cat in/?/n parts/?/n", inputs=f"job:{job}=in", data="parts").split() == ["0", "1"] * 2


def tree_of(top: Path) -> dict[str, str]:
    """Returns the contents of each file and the text of each link. Directories have a slash."""
    return {
        str(path.relative_to(top)): f"-> {path.readlink()}"
        if path.is_symlink()
        else "/"
        if path.is_dir()
        else path.read_text()
        for path in top.rglob("*")
    }


def generated_script(random: Random) -> str:
    """Returns commands that make files, links and empty directories, commit, and then replace some of them."""

    def make(path: str, text: str) -> str:
        command = random.choice([f"echo {text} >", f"echo {text} >", "mkdir", f"ln -s {text}"])
        return f"rm -rf '{path}'; mkdir -p '{os.path.dirname(path)}'; {command} '{path}'"

    paths = [
        f"{top}/{name}" for top in (".", "out", "ckpt", "ckpt/best") for name in ("a", "b ä", "d/e", "__pycache__/f")
    ]
    early, late = ([make(path, text) for path in random.sample(paths, 10)] for text in ("early", "late"))
    both = "mkdir -p ckpt/best out classes/empty; echo {} | tee ckpt/state ckpt/best/w >out/model"
    return "\n".join(["set -e", *early, both.format("mid"), "depalmactl checkpoint", *late, both.format("final")])


@pytest.mark.parametrize("outputs", [[], ["out", "ckpt/best"]], ids=["unnamed", "named"])
@pytest.mark.parametrize("gang", [None, "all"])  # A gang does not commit at its end.
def test_all_ways_give_the_files_that_a_task_had_at_its_end(
    client: Client, ctl: Call, tmp_path: Path, outputs: list[str], gang: str | None
) -> None:
    (tmp_path / "truth").mkdir()
    script = generated_script(Random(f"{SEED} {outputs} {gang}")) + f"\ncp -a . {tmp_path}/truth/$DEPALMA_TASK_INDEX"
    job = finished(client, script, array="1,4", gang=gang, checkpoint="ckpt", outputs=outputs)

    taker = client.command(["cp", "-a", ".", str(tmp_path / "input")], inputs=[f"job:{job}=job", f"job:{job}.1=task"])
    ctl("result", str(job), "--all", "--output", "result")
    for name, source in {"of-job": f"job:{job}", "of-task": f"job:{job}.1"}.items():
        client.add_data(name, source)
        client.get_data(name, tmp_path / name)
    stored = client._run(plain.get(f"/v1/tasks/{job}.1/files"))["files"]
    assert not taker.wait(60).view().warnings

    whole = tree_of(tmp_path / "truth/4")
    named = {name: text for name, text in whole.items() if name == "ckpt" or name.startswith(tuple(outputs))}
    assert tree_of(tmp_path / "result") == tree_of(tmp_path / "input/job") == tree_of(tmp_path / "truth")
    assert tree_of(client.job(job).outputs(tmp_path / "all", 1, everything=True)) == whole
    assert tree_of(tmp_path / "input/task") == whole
    for way in (tmp_path / "of-job/4", tmp_path / "of-task", client.job(job).outputs(tmp_path / "default", 1)):
        assert tree_of(way) == (named if outputs else whole)
    assert stored or gang
    for name in (file["name"] for file in stored):
        assert client._run(body_of(f"/v1/tasks/{job}.1/file?name={quote(name)}")) == whole[name]


def body_of(path: str) -> ApiCall[str]:
    return (yield Request("GET", path)).body.decode()


def test_a_named_output_replaces_the_stale_file_in_a_subdirectory(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(tmp_path / "project", {"exp/clean.csv": "stale"})
    monkeypatch.chdir(tmp_path / "project/exp")
    step: dict[str, Any] = {"project": "..", "python": sys.executable}
    good = finished(client, "echo fresh >clean.csv", outputs=["clean.csv"], **step)
    bad = client.command(["sh", "-c", "echo half >clean.csv; false"], outputs=["clean.csv"], **step).id

    assert run(client, "cat clean.csv", inputs=f"job:{good}", **step) == "fresh"
    assert run(client, "cat clean.csv", inputs=f"job:{bad}", after=f"{bad}:fail", **step) == "half"


def test_one_task_feeds_the_next_step_while_others_fail_or_run(client: Client, ctl: Call) -> None:
    line = (
        "echo $DEPALMA_TASK_INDEX | tee model log >ckpt/w; case $DEPALMA_TASK_INDEX in 0) false;; 3) sleep 600;; esac"
    )
    sweep = client.command(["sh", "-c", line], array=4, name="lr0.1", outputs=["model"], checkpoint="ckpt")
    try:
        assert ctl("run", "--input=job:lr0.1.2", f"--input=job:{sweep.id}.1=b", "cat model b/log").stdout == "2\n1\n"
        assert run(client, "cat c/w", checkpoint="c=job:lr0.1.2") == "2"
        assert f"from task {sweep.id}.2" in ctl("data", "add", "best", "job:lr0.1.2").stderr
        with pytest.raises(Rejected, match=rf"task {sweep.id}\.0 has not succeeded"):
            client.add_data("best", "job:lr0.1.0")
        with pytest.raises(Rejected, match="has no task 9"):
            client.command(["true"], inputs="job:lr0.1.9")
    finally:
        sweep.cancel()

    way_on = f"job:{sweep.id}.1 takes the files of one"
    assert way_on in ctl("data", "add", "best", "job:lr0.1", code=5).stderr
    assert way_on in ctl("submit", "--input=job:lr0.1", "true").stderr


def test_an_ended_job_with_holes_is_saved_and_fails_the_fetch(client: Client, ctl: Call, tmp_path: Path) -> None:
    line = "touch part-$DEPALMA_TASK_INDEX; [ $DEPALMA_TASK_INDEX = 1 ]"
    job = client.command(["sh", "-c", line], array=2, outputs=["part-*"]).wait(60)

    for words, saved in ((["--merge"], "part-1"), ([], "1/part-1")):
        assert "1 of the 2 tasks" in ctl("result", str(job.id), *words, "--output", "got", code=1).stderr
        assert (tmp_path / "got" / saved).exists()
    with rejected("output_incomplete"):
        job.outputs(tmp_path / "merged", merge=True)
    with rejected("output_incomplete"), pytest.warns(UserWarning, match="has not succeeded"):
        job.outputs(tmp_path / "first")
    assert [path.name for name in ("merged", "first") for path in (tmp_path / name).iterdir()] == ["part-1", "part-0"]
    assert "has not succeeded" in ctl("result", f"{job.id}.0", "--output", "named").stderr


def test_a_job_without_any_of_its_outputs_fails_and_says_so(client: Client, ctl: Call) -> None:
    cause = "that matches --output *.cvs"
    assert cause in ctl("run", "-q", "--output", "*.cvs", "touch a.csv", code=1).stderr
    job = client.command(["touch", "a.csv"], array=2, outputs=["*.cvs"])
    calls = client.map(abs, [1, 2], outputs=["*.cvs"])

    assert cause in ctl("wait", str(job.id), code=1).stderr
    assert cause in ctl("show", str(job.id)).stdout
    assert cause in job.why()
    for failed in (job, calls):
        with pytest.raises(JobFailed, match="that matches --output") as raised:
            list(failed.results(60))
        assert raised.value.code == "no_outputs"


def test_a_stated_condition_holds_beside_an_input(client: Client) -> None:
    line = "echo $DEPALMA_ATTEMPT | tee log >part; [ $DEPALMA_TASK_INDEX$DEPALMA_ATTEMPT != 21 ]"
    first = client.command(["sh", "-c", line], array="1,2,4", outputs=["part"], on_host="h1")
    each = client.command(["sh", "-c", "echo */*"], array="1,2,4", after_each=first, inputs=f"job:{first.id}")
    whatever: dict[str, Any] = {"after": f"{first.id}:any", "inputs": f"job:{first.id}", "on_host": "h2"}

    assert [task.state for task in each.wait(60).tasks()] == ["succeeded", "cancelled", "succeeded"]
    assert each.logs(index=2) == "4/log 4/part\n"
    assert run(client, "cat */part", **whatever).split() == ["1", "1", "1"]
    first.retry()
    assert run(client, "cat 2/*", **whatever).split() == ["2", "2"]


def test_a_graph_takes_single_tasks_and_stated_conditions(client: Client, ctl: Call, tmp_path: Path) -> None:
    jobs = {
        "fit.v1": {"command": "echo $DEPALMA_TASK_INDEX >n; exit $DEPALMA_TASK_INDEX", "array": "0-1"},
        "one": {"command": "cat n", "inputs": ["job:fit.v1.0"]},
        "both": {"command": "cat ?/n", "inputs": ["job:fit.v1"], "after": "fit.v1:any"},
    }
    write(tmp_path, {"graph.yaml": json.dumps({"jobs": jobs})})

    ctl("submit", "-f", "graph.yaml")

    assert [client.job(name).wait(60).logs() for name in ("one", "both")] == ["0\n", "0\n1\n"]


def test_each_rank_of_an_index_has_a_directory(client: Client, ctl: Call, tmp_path: Path) -> None:
    job = finished(client, "touch n", array="3-4", hosts=2)

    ctl("result", str(job), "--output", "got")

    expected = ["3/0/n", "3/1/n", "4/0/n", "4/1/n"]
    assert run(client, "echo */*/n", inputs=f"job:{job}").split() == expected
    assert tree_of(tmp_path / "got").keys() >= set(expected)


@pytest.mark.parametrize(
    ("options", "expected"),
    [("--array=1,2,4", ["1/n1", "2/n2", "4/n4"]), ("--array=3-4 --nodes=2", ["3/0/n3", "4/0/n4"])],
)
def test_the_directories_of_a_slurm_array_carry_its_indices(
    client: Client, ctl: Call, tmp_path: Path, options: str, expected: list[str]
) -> None:
    write(tmp_path, {"job.sh": f'#!/bin/sh\n#SBATCH {options}\ntouch "$DEPALMA_SCRATCH/n$SLURM_ARRAY_TASK_ID"\n'})
    job = ctl("submit", "--output", "n*", "job.sh").stdout.strip()

    taken = run(client, "find * -name 'n?' | sort", inputs=f"job:{job}")
    ctl("result", job, "--output", "got")

    assert taken.split() == expected
    assert tree_of(tmp_path / "got").keys() >= set(expected)
    rows = client.compare(int(job))
    assert {str(row["array_index"]) for row in rows} == {path.partition("/")[0] for path in expected}


def test_a_task_without_outputs_adds_nothing_to_a_data_set_of_outputs(client: Client, ctl: Call) -> None:
    line = "touch download ckpt/w; [ $DEPALMA_TASK_INDEX = 1 ] || touch a.tokens"
    job = finished(client, line, array=2, outputs=["*.tokens"], checkpoint="ckpt")

    ctl("data", "add", "some", f"job:{job}")

    assert run(client, "find some/ -type f", data="some") == "some/0/a.tokens"


def test_the_output_of_one_rank_does_not_need_the_files_of_the_others(
    cluster: LocalCluster, client: Client, ctl: Call, tmp_path: Path
) -> None:
    job = finished(client, "if [ $RANK = 1 ]; then touch model; else touch download; fi", hosts=2, outputs=["model"])

    ctl("result", str(job), "--output", "all")
    shutil.rmtree(left_by(cluster, job))
    warning = ctl("result", str(job), "--output", "got").stderr

    assert tree_of(tmp_path / "all").keys() >= {"0/download", "1/model"}
    assert os.listdir(tmp_path / "got") == ["1"]
    assert f"{job}.0" in warning


@pytest.mark.parametrize("outputs", [[], ["out"]])
def test_files_that_the_host_has_removed_are_missed(
    cluster: LocalCluster, client: Client, ctl: Call, tmp_path: Path, outputs: list[str]
) -> None:
    job = finished(client, "head -c 2000000 /dev/urandom >ckpt/w; touch log out", checkpoint="ckpt", outputs=outputs)
    shutil.rmtree(left_by(cluster, job))

    assert "its host has removed" in ctl("result", str(job), "--all", "--output", "got", code=1).stderr
    assert sorted(os.listdir(tmp_path / "got")) == ["ckpt", *outputs]
    with pytest.raises(JobFailed, match=f"have been removed.*data add NAME job:{job}"):
        run(client, "true", inputs=f"job:{job}")
    ctl("data", "add", "old", f"job:{job}", code=0 if outputs else 1)
    assert not outputs or run(client, "ls old/", data="old") == "out"


def test_caches_are_kept_but_not_announced(client: Client, ctl: Call) -> None:
    caches = "mkdir -p a/__pycache__ target empty; touch a/__pycache__/m target/CACHEDIR.TAG; echo >target/A"
    quiet, sweep = finished(client, caches), finished(client, f"{caches}; echo >targets", array=5)

    assert "left" not in ctl("wait", str(quiet)).stderr
    assert run(client, "ls target/A", inputs=f"job:{quiet}") == "target/A"
    (line,) = (line for line in ctl("wait", str(sweep)).stderr.splitlines() if "left" in line)
    assert "directory: targets (1 B); 4 other tasks left files too; get" in line


@pytest.mark.parametrize("name", ["log", "ckpt/w"])
def test_different_files_of_two_jobs_need_names_of_their_own(client: Client, name: str) -> None:
    a, b = (finished(client, f"echo {one} | tee {one} >{name}", outputs=[one], checkpoint="ckpt") for one in "ab")

    with pytest.raises(JobFailed, match=f"both have '{name}'.*job:{b}=NAME"):
        run(client, "true", inputs=[f"job:{a}", f"job:{b}"])
    assert run(client, "cat a second/b", inputs=[f"job:{a}", f"job:{b}=second"]) == "a\nb"


def test_caches_beside_outputs_are_not_missed(cluster: LocalCluster, client: Client) -> None:
    job = finished(client, "mkdir __pycache__; echo 1 | tee a >__pycache__/m", outputs=["a"])
    shutil.rmtree(left_by(cluster, job))

    assert run(client, "ls", inputs=f"job:{job}") == "a"


def test_a_link_that_was_not_kept_is_missed(client: Client) -> None:
    job = finished(client, "echo 1 >a; ln -s /nowhere away")

    with pytest.raises(JobFailed, match="lack 'away'"):
        run(client, "true", inputs=f"job:{job}")
    with pytest.raises(Rejected, match="lack 'away'"):
        client.add_data("linked", f"job:{job}")


@pytest.mark.parametrize(
    ("options", "index", "name"), [({"array": 1}, 0, "0"), ({"array": "2-2"}, 2, "2"), ({"arguments": ["a"]}, 0, "a")]
)
def test_an_array_or_a_map_of_one_task_has_a_directory_for_it(
    client: Client, ctl: Call, tmp_path: Path, options: dict[str, Any], index: int, name: str
) -> None:
    job = finished(client, "touch part", outputs=["part"], **options)

    assert run(client, "ls */part", inputs=f"job:{job}") == f"{name}/part"
    assert run(client, "ls", inputs=f"job:{job}.{index}") == "part"
    ctl("result", str(job), "--output", "got")
    assert os.listdir(tmp_path / "got") == [name]


def test_retry_and_copies_tell_of_edited_inputs(ctl: Call, tmp_path: Path) -> None:
    write(tmp_path, {"data/item": "old", "bin/check.sh": "grep -q new data/item"})
    job = ctl("submit", "-q", "--input", "data/item", "bin/check.sh", "a b").stdout.strip()
    ctl("wait", job, code=1)
    assert "changed" not in ctl("retry", job).stderr
    ctl("wait", job, code=1)

    write(tmp_path, {"data/item": "newer", "bin/check.sh": "grep -q newer data/item"})
    said = " ".join(ctl("retry", job).stderr.split())
    assert "changed (data/item, bin/check.sh)" in said
    assert "changed (data/item" in " ".join(ctl("submit", "--like", job).stderr.split())
    copy = ctl(*shlex.split(said.partition("for your edits: depalmactl ")[2].partition("'a b'")[0]), "a b")
    assert "changed" not in copy.stderr
    ctl("wait", "last")


@pytest.mark.parametrize(
    ("harm", "cause"), [(shutil.rmtree, "have been removed"), (lambda left: os.truncate(left / "0", 1), "are damaged")]
)
def test_files_that_the_host_has_lost_are_an_error(
    cluster: LocalCluster, client: Client, harm: Call, cause: str
) -> None:
    job = finished(client, "echo tokens >train.bin")
    harm(left_by(cluster, job))

    with pytest.raises(JobFailed, match=f"{cause}.*--output"):
        run(client, "true", inputs=f"job:{job}")
    with pytest.raises(Rejected, match=cause):
        client.add_data("lost", f"job:{job}")


def test_jobs_without_usable_files_are_refused(client: Client) -> None:
    empty = client.command(["true"], hold=True)
    taker = client.command(["true"], inputs=f"job:{empty.id}")
    failed = client.command(["sh", "-c", "touch half; false"])
    empty.release()

    for job, cause in {empty.id: "has left none", failed.id: "has not succeeded", 9999: "there is no job"}.items():
        with pytest.raises(Rejected, match=cause):
            client.add_data("nothing", f"job:{job}")
    with pytest.raises(JobFailed, match="has left none"):
        list(taker.wait(60).results())


def test_a_data_set_outlives_its_job(client: Client, ctl: Call) -> None:
    job = finished(client, "echo 1 >a")

    told = ctl("data", "add", "feats", "job:last").stderr
    client.remove_jobs(job)

    assert "version 1, 1 file" in told
    assert run(client, "cat feats/a", data="feats") == "1"
    with pytest.raises(Rejected, match="were removed"):
        client.add_data("feats", f"job:{job}")


def test_rights_and_quotas_are_those_of_an_upload(cluster: LocalCluster, client: Client, ctl: Call) -> None:
    with (
        Client(cluster.masters, token=client.add_user("ann").token) as ann,
        Client(cluster.masters, token=client.add_user("bob").token) as bob,
    ):
        small, large = finished(ann, "echo secret >a"), finished(ann, "head -c 3000000 /dev/urandom >a")
        ctl("order", "quota", "user", "ann", "storage=1M")
        ann.add_data("anns", f"job:{small}")

        assert run(ann, "cat a anns/a", inputs=f"job:{small}", data="anns") == "secret\nsecret"
        with pytest.raises(Rejected, match="the quota is"):
            ann.add_data("anns", f"job:{large}")
        with rejected("not_authorised"):
            bob.add_data("bobs", f"job:{small}")
        with rejected("not_authorised"):
            bob.command(["true"], inputs=f"job:{small}")


def test_a_data_set_stands_at_any_path_that_is_free(client: Client, tmp_path: Path) -> None:
    client.add_data("raw", write_files(tmp_path / "data", {"raw": b"1"}))

    assert run(client, "cat a/b/raw c/raw", data=["raw=./a/b/", "raw=c"]) == "11"
    for data in (["raw=/data"], ["raw=../up"], ["raw="], ["raw", "raw=raw/inner"]):
        with pytest.raises(Rejected, match=r"data\.path"):
            client.command(["true"], data=data)


def test_a_data_set_in_the_place_of_an_input_is_refused_at_submission(
    client: Client, ctl: Call, tmp_path: Path
) -> None:
    client.add_data("taken", write_files(tmp_path / "d", {"f": b"1"}))
    (tmp_path / "job.sh").write_text("true")
    earlier = client.command(["true"])

    for words in (["--", "true"], ["job.sh"], ["--like", str(earlier.id)]):
        assert "both have 'd'" in ctl("submit", "--data", "taken=d", "--input", "d", *words, code=2).stderr
    with pytest.raises(Rejected, match="both have 'd'"):
        client.submit_like(earlier.id, data="taken=d", inputs=[tmp_path / "d"])
    copy = client.submit_like(client.command(["true"], inputs=[tmp_path / "d"]).id, data="taken=d")
    assert "both have 'd'" in copy.wait(60).tasks()[0].error, "only the host sees an inherited input"


def test_a_data_set_in_the_checkpoint_directory_is_in_every_attempt(client: Client, ctl: Call, tmp_path: Path) -> None:
    client.add_data("base", write_files(tmp_path / "base", {"weights": b"1"}))
    line = "cat models/base/weights >>models/seen; [ $DEPALMA_ATTEMPT = 2 ] || exit 85; cat models/seen"

    done = ctl("run", "--checkpoint=models", "--data=base=models/base", "--checkpoint-exit-code=85", line)

    assert done.stdout == "11"
    assert "models/base" not in done.stderr
    assert "left out" not in done.stderr


def test_a_step_resumes_from_the_previous_one_only_if_it_asks_to(client: Client, ctl: Call) -> None:
    job = finished(client, "echo 100 >ckpt/epoch", checkpoint="ckpt")

    afresh = ctl("run", f"--input=job:{job}", "--checkpoint=ckpt", "true", code=1)
    resumed = ctl("run", f"--input=job:{job}", f"--checkpoint=ckpt=job:{job}", "cat ckpt/epoch")

    assert f"--checkpoint ckpt=job:{job}" in afresh.stderr
    assert resumed.stdout == "100\n"
    assert "warning" not in resumed.stderr
    assert run(client, "cat ckpt/ckpt/epoch", inputs=f"job:{job}=ckpt", checkpoint="ckpt") == "100"


def test_the_steps_of_a_project_find_their_data_and_each_other(client: Client, ctl: Call, tmp_path: Path) -> None:
    write(
        tmp_path, {".gitignore": "*.csv\ncache", "data/raw/a.csv": "new", "data/raw/.gitkeep": "", "train.bin": "old"}
    )
    client.add_data("table", tmp_path / "data/raw")
    step = ("run", "--project", ".", "--python", sys.executable)

    ctl("-q", *step, "true")
    prepare = ctl(*step, "--data", "table=data/raw", "cat data/raw/a.csv >train.bin")
    train = ctl(*step, "--input", "job:last", "cat train.bin")

    assert train.stdout == "new"
    assert "left out: cache/, data/raw/a.csv. To send" in prepare.stderr
    assert "left out" not in train.stderr


def test_an_output_directory_replaces_that_of_the_project(client: Client, ctl: Call, tmp_path: Path) -> None:
    old = ("shards/old", "shards/deep/old", "unwritten/old", "logs/kept", "parts/1/shards/old", "parts/2/shards/old")
    write(tmp_path, {".gitignore": "cache", **dict.fromkeys(old, "old")})
    step, listing = ("run", "-q", "--project", ".", "--python", sys.executable), "find shards unwritten logs -type f"
    outputs = ("--output", "shards", "--output", "unwritten", "--output", "logs/*.txt")

    writer = ctl(*step, *outputs, f"touch shards/new; {listing}")
    reader = ctl(*step, "--input", "job:last", listing)
    array = finished(client, "mkdir shards; touch shards/new", array=2, outputs=["shards"])
    of_array = ctl(*step, "--input", f"job:{array}=parts", "echo parts/*/shards/* shards/old*")

    assert writer.stdout.split() == reader.stdout.split() == ["shards/new", "logs/kept"]
    assert of_array.stdout.split() == ["parts/0/shards/new", "parts/1/shards/new", "shards/old"]
    assert "shards/ starts empty" in ctl("run", *step[2:], *outputs, "cat shards/old", code=1).stderr


@pytest.mark.parametrize(("module", "cause"), [("lab.two", "member of the workspace"), ("lab.local", "leaves out")])
def test_a_missing_module_is_blamed_on_its_cause(ctl: Call, tmp_path: Path, module: str, cause: str) -> None:
    write(tmp_path, {".gitignore": "local.py\ncache", "lab/one.py": "", "lab/local.py": ""})

    told = ctl("run", "--project", ".", "--python", sys.executable, f"python -c 'import {module}'", code=1).stderr

    assert cause in told
    assert (".gitignore" in told) == (module == "lab.local")


def test_run_says_how_to_get_files_and_force_replaces_them(ctl: Call, tmp_path: Path) -> None:
    write(tmp_path, {"model": "old", "ckpt/w": "old", "ckpt/mine": "mine", "other/model/precious": ""})

    told = ctl("run", "--output", "model", "--checkpoint", "ckpt", "printf new | tee model >ckpt/w").stderr
    assert "--force" in ctl("result", "last", "--output", ".", code=1).stderr
    ctl("result", "last", "--output", ".", "--force")
    ctl("result", "last", "--checkpoint", "--output", "ckpt", "--force")

    assert "get the output files with: depalmactl result" in told
    assert "get the checkpoint with" not in told, "one line of advice is enough"
    assert [(tmp_path / name).read_text() for name in ("model", "ckpt/w", "ckpt/mine")] == ["new", "new", "mine"]
    assert "is a directory" in ctl("result", "last", "--output", "other", "--force", code=1).stderr


def test_sqlite_gets_advice_that_works(cluster: LocalCluster, client: Client, ctl: Call, tmp_path: Path) -> None:
    with closing(sqlite3.connect(write(tmp_path / "db", {"a": ""}) / "a")) as database:
        database.executescript("pragma journal_mode=wal; create table t as select 7")
    client.add_data("db", tmp_path / "db")

    def read(path: str) -> object:
        return sqlite3.connect(path, uri=True).execute("select * from t").fetchone()

    client.set_data("db", readers="all")
    # In a sandbox even root cannot write to a data set.
    with Client(cluster.masters, token=client.add_user("cy").token) as user:
        assert list(user.map(read, ["file:db/a?immutable=1"], data="db").results()) == [(7,)]
        job = user.map(read, ["db/a"], data="db")
        with pytest.raises(JobFailed) as caught:
            list(job.results())

    assert "immutable=1" in str(caught.value.__cause__.__notes__)
    assert "immutable=1" in ctl("wait", str(job.id), code=1).stderr


def test_empty_directories_alone_are_no_files(client: Client) -> None:
    job = finished(client, "mkdir out")

    with pytest.raises(Rejected, match="keeps no output files"):
        client.add_data("nothing", f"job:{job}")
    with pytest.raises(Rejected, match="keeps no output files"):
        client.command(["true"], inputs=f"job:{job}")


def test_an_empty_directory_gives_way_to_anything_else(client: Client) -> None:
    other = finished(client, "echo 2 >file")
    client.add_data("data", f"job:{other}")
    job = finished(client, "mkdir -p data/raw file; echo 1 >model")

    for order in ([job, other], [other, job]):
        assert run(client, "cat model file data/file", inputs=[f"job:{one}" for one in order], data="data") == "1\n2\n2"


def test_an_empty_directory_does_not_tie_results_to_their_host(
    cluster: LocalCluster, client: Client, ctl: Call, tmp_path: Path
) -> None:
    job = finished(client, "mkdir logs; echo 1 >ckpt/w", checkpoint="ckpt", on_host="h1")
    cluster.kill("h1", signal.SIGTERM)
    try:
        ways = [ctl("data", "add", "weights", f"job:{job}"), ctl("result", str(job), "--output", "got")]
    finally:
        cluster.restart("h1")

    assert not any("warning" in way.stderr for way in ways)
    assert (tmp_path / "got/ckpt/w").read_text().strip() == run(client, "cat weights/ckpt/w", data="weights") == "1"


def test_files_that_only_a_host_has_are_not_passed_over_in_silence(client: Client, ctl: Call) -> None:
    job = finished(client, "echo 1 >model")

    assert "model (2 B)" in ctl("show", f"{job}.0", "--report", "files").stderr


def test_a_task_gets_its_files_when_their_host_is_back(cluster: LocalCluster, client: Client, wait_until: Call) -> None:
    job = finished(client, "echo 1 >a; touch named", on_host="h1", outputs=["named"])
    unnamed = finished(client, "echo 1 >a", on_host="h1")
    cluster.kill("h1", signal.SIGTERM)
    try:
        taker = client.command(["cat", "a"], inputs=f"job:{job}", on_host="h2")
        with pytest.raises(Rejected, match="host h1, which has them, does not answer"):
            client.add_data("away", f"job:{unnamed}")
        wait_until(lambda: taker.tasks()[0].attempt > 1)
    finally:
        cluster.restart("h1")

    assert taker.wait(60).logs() == "1\n"


def test_both_ways_survive_the_leader(cluster: LocalCluster, client: Client, wait_until: Call) -> None:
    job = finished(client, "head -c 30000000 /dev/urandom >large; cksum <large", on_host="h1")
    blob_directory = left_by(cluster, job).parents[2] / "blobs"
    shutil.rmtree(blob_directory / "packing", ignore_errors=True)

    with ThreadPoolExecutor() as pool:
        adding = pool.submit(client.add_data, "large", f"job:{job}")
        taking = pool.submit(run, client, "cksum <large", inputs=f"job:{job}", on_host="h2")
        wait_until((blob_directory / "packing").exists)
        cluster.kill(cluster.leader())

    assert adding.result().version == 1
    assert taking.result() == run(client, "cksum <large/large", data="large") == client.job(job).logs().strip()
