"""Jobs and data sets are private under default settings: Bob tries each way to Ann's, as she opens and closes them."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import pytest
from click.testing import CliRunner

from depalma import AsyncClient, Client, LocalCluster, Rejected
from depalma.client.core import core_of
from depalma.client.http.transport import Request
from depalma.client.routes import data_sets as data_routes
from depalma.client.routes.plain import send
from depalma.ctl.main import cli
from tests.support.directories import write_files
from tests.system.calm import START_S, STEADY

Wait = Callable[..., Any]
SECRET, VARIABLE = "patient-17", "password-of-ann"
#: Large enough for a blob.
RECORDS = f"{SECRET}\n" * 2_000


class Lab:
    """The users Ann, Bob and Cy, each with a client."""

    def __init__(self, cluster: LocalCluster, folder: Path, clients: ExitStack) -> None:
        self.cluster, self.folder, self._clients = cluster, folder, clients
        self.admin = clients.enter_context(cluster.client())
        self.tokens: dict[str, str] = {}
        self.ann, self.bob, self.cy = map(self.add, ("ann", "bob", "cy"))

    def add(self, name: str) -> Client:
        self.tokens[name] = self.admin.add_user(name).token
        return self._clients.enter_context(Client(self.cluster.masters, token=self.tokens[name]))

    def ctl(self, who: str, *words: object, code: int | None = 0) -> str:
        variables = {"DEPALMA_MASTERS": ",".join(self.cluster.masters), "DEPALMA_TOKEN": self.tokens[who]}
        done = CliRunner().invoke(cli, ["--timeout", "60", *map(str, words)], env=variables)
        assert code in (None, done.exit_code), (words, done.output)
        return done.output

    def new_folder(self) -> Path:
        return Path(mkdtemp(dir=self.folder))

    def records(self, name: str) -> Path:
        """Returns a directory with contents of its own, so that no other test's blob is the same."""
        return write_files(self.new_folder(), {"records": (RECORDS + name).encode()})


@pytest.fixture(scope="module")
def lab(start_cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    folder = tmp_path_factory.mktemp("lab")
    with (
        pytest.MonkeyPatch.context() as patch,
        start_cluster(masters=3, agents=1, slots=2, settings=STEADY, start_s=START_S) as cluster,
        ExitStack() as clients,
    ):
        patch.setenv("XDG_CACHE_HOME", str(folder / "cache"))
        yield Lab(cluster, folder, clients)


def open_ways(ways: dict[str, Callable[[], object]]) -> set[str]:
    """Returns the ways that are not refused, and do not hide the secret either."""
    found = set()
    for name, way in ways.items():
        try:
            if SECRET in str(way()):
                found.add(name)
        except Rejected as error:
            assert error.code in ("not_authorised", "unknown_blob"), (name, error)  # noqa: PT017
    return found


def get(client: Client, path: str) -> bytes:
    return client.request(Request("GET", path)).body


def blob(client: Client, digest: str) -> str:
    """Stands for a blob's contents, which may be compressed."""
    return SECRET if get(client, f"/v1/blobs/{digest}") else ""


def printed(client: Client, line: str, **options: Any) -> str:
    job = client.command(["sh", "-c", line], **options)
    job.wait(60)
    return job.logs()


def fetched(lab: Lab, who: str, *words: object) -> str:
    """Returns the contents of the files that a command writes into the directory after its last word."""
    folder = lab.new_folder() / "new"
    lab.ctl(who, *words, folder, code=None)
    return "".join(file.read_text(errors="replace") for file in folder.rglob("*") if file.is_file())


def test_a_job_is_closed_until_it_is_opened_and_after(lab: Lab, wait_until: Wait) -> None:
    ann, bob = lab.ann, lab.bob
    line = f"mkdir -p ckpt; cp records ckpt; cp records table; head -1 records; echo loss=1 >&3 # {SECRET}"
    inputs = [lab.records("job") / "records"]
    job = ann.command(["sh", "-c", line], inputs=inputs, outputs="table", checkpoint="ckpt", env={"KEY": VARIABLE})
    job.wait(60)
    call = ann.executor().submit(str.__mul__, f"{SECRET}\n", 2_000)
    assert call.result(60) == RECORDS
    call_id = max(each.id for each in ann.jobs())
    held = ann.command(["true"], project=lab.records("project"), python=sys.executable, hold=True)
    [task], jobs = job.tasks(), (job.id, call_id, held.id)
    ways: dict[str, Callable[[], object]] = {
        "command": lambda: lab.ctl("bob", "show", job.id),
        "list": bob.jobs,
        "log": bob.job(job.id).logs,
        "output": lambda: fetched(lab, "bob", "result", job.id, "--output"),
        "file": lambda: get(bob, f"/v1/tasks/{job.id}.0/file?name=table"),
        "digest of the output": lambda: blob(bob, task.outputs.digest),
        "digest of the checkpoint": lambda: blob(bob, task.checkpoint.digest),
        "input": lambda: printed(bob, "head -1 table", inputs=[f"job:{job.id}"]),
        "checkpoint": lambda: printed(bob, "head -1 ckpt/records; rm ckpt/*", checkpoint=f"ckpt=job:{job.id}"),
        "value": lambda: list(bob.job(call_id).results()),
        "argument": lambda: bob.submit(str.strip, call).result(60),
        "project": lambda: fetched(lab, "bob", "result", held.id, "--code", "--output"),
        "ranking": lambda: get(bob, f"/v1/ranking?jobs={job.id}&all=1") and SECRET,
    }
    assert open_ways(ways) == set()
    remedy = f"depalmactl set {job.id} --readers bob"
    for words in (["logs"], ["result"], ["result", "--output", lab.folder / "none"], ["result", "--checkpoint"]):
        assert remedy in lab.ctl("bob", *words, job.id, code=5)
    for fetch in (bob.job(job.id).outputs, bob.job(job.id).checkpoint):
        with pytest.raises(Rejected, match=remedy):
            fetch()

    lab.ctl("ann", "set", *jobs, "--readers", "cy")
    assert open_ways(ways) == set()
    assert f"depalmactl set {job.id} --readers cy,bob" in lab.ctl("bob", "logs", job.id, code=5)

    lab.ctl("ann", "set", *jobs, "--readers", "cy,bob")
    assert open_ways(ways) == set(ways)
    with pytest.raises(Rejected, match="not yours"):  # The pickles have the script's globals too.
        next(bob.job(call_id).as_completed()).run_here()
    assert call.run_here() == RECORDS
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("depalma.client.submission.specs._own_hash_seed", dict)  # That of the tests would be a variable.
        plain, with_variable = ann.map(abs, [-1]), ann.map(abs, [-1], env={"KEY": VARIABLE})
    assert lab.admin.job(plain.id)[0].run_here() == with_variable[0].run_here() == 1
    with pytest.raises(Rejected, match="may be secret"):
        lab.admin.job(with_variable.id)[0].run_here()
    shown = lab.ctl("bob", "show", job.id)
    assert "cy, bob" in shown
    assert VARIABLE not in shown + lab.ctl("bob", "show", job.id, "-o", "json")
    for words in (["set", "--readers", "all"], ["retry"], ["set", "--keep"], ["rm"], ["submit", "--like"]):
        lab.ctl("bob", *words, job.id, code=5)

    ann.set_jobs(*jobs, readers=[])
    # The job that started from the checkpoint has a copy of it, which is Bob's.
    assert open_ways(ways) - {"digest of the checkpoint"} == set()
    wait_until(lambda: '{"changes":{"readers":[]}}' in [entry.detail for entry in lab.admin.audit(person="ann")])


def test_a_data_set_is_closed_until_it_is_opened_and_after(lab: Lab, wait_until: Wait) -> None:
    ann, bob = lab.ann, lab.bob
    ann.add_data("cohort", lab.records("cohort"))
    digest = next(one.tree.digest for one in ann.data_sets() if one.name == "cohort")
    ways: dict[str, Callable[[], object]] = {
        "download": lambda: fetched(lab, "bob", "data", "get", "cohort"),
        "job": lambda: printed(bob, "head -1 cohort/records", data="cohort"),
        "digest": lambda: blob(bob, digest),
        "list": lambda: digest in str(bob.data_sets()) and SECRET,
    }
    adopt = partial(data_routes.add_stored, {"name": "mine", "tree": {"digest": digest}})
    assert open_ways(ways) == set()
    assert "depalmactl data set cohort --readers bob" in lab.ctl("bob", "submit", "--data", "cohort", "true", code=5)
    assert "no user 'bbo'" in lab.ctl("ann", "data", "set", "cohort", "--readers", "bbo", code=None)

    lab.ctl("ann", "data", "set", "cohort", "--readers", "bob")
    assert open_ways(ways) == set(ways)
    assert "bob" in lab.ctl("cy", "data", "ls")
    lab.ctl("bob", "data", "set", "cohort", "--readers", "all", code=5)
    lab.ctl("bob", "data", "rm", "cohort", code=5)
    # The readers of a job that uses it get nothing of it.
    used = bob.command(["true"], data="cohort", readers="all").wait(60)
    assert open_ways({"digest": lambda: blob(lab.cy, digest)}) == set()

    ann.set_data("cohort", readers=[])
    assert open_ways(ways | {"adoption": lambda: bob._run(adopt()) and SECRET}) == set()
    lab.ctl("bob", "submit", "--like", used.id, code=5)
    noted = ['{"readers":["bob"]}', '{"readers":[]}']
    wait_until(lambda: [one.detail for one in lab.admin.audit(action="data.set") if one.target == "cohort"] == noted)


def test_readers_of_a_running_job_get_what_it_writes_but_not_its_inputs(lab: Lab, wait_until: Wait) -> None:
    inputs = [lab.records("running") / "records"]
    line = "head -1 records > first; echo ready; sleep 600"
    job = lab.ann.command(["sh", "-c", line], inputs=inputs, readers=["bob"])
    wait_until(lambda: job.tasks()[0].state == "running" and "ready" in lab.bob.job(job.id).logs())
    names = ("first", "records", "./records")
    ways = {name: partial(get, lab.bob, f"/v1/tasks/{job.id}.0/live-files?path={name}") for name in names}
    assert open_ways(ways) == {"first"}
    job.cancel()


def test_the_shared_tokens_data_set_is_for_its_own_tasks_only(lab: Lab) -> None:
    lab.admin.add_data("common", lab.records("common"))
    ways: dict[str, Callable[[], object]] = {"job": lambda: printed(lab.bob, "head -1 common/records", data="common")}
    assert open_ways(ways) == set()

    def nested() -> str:
        with Client() as inner:
            return inner.command(["head", "-1", "common/records"], data="common").wait(60).logs()

    assert SECRET in lab.admin.submit(nested).result(90)
    lab.admin.set_data("common", readers="all")
    assert open_ways(ways) == {"job"}


async def test_readers_outlive_the_leader_but_not_their_user(lab: Lab) -> None:
    dan = lab.add("dan")
    async with AsyncClient(lab.cluster.masters, token=lab.tokens["ann"]) as ann:
        job = await ann.command(["echo", SECRET])
        await job.wait(60)
        await ann.set_jobs(job, readers=["dan"])
        await ann.add_data("lent", lab.records("lent"))
        await ann.set_data("lent", readers=["dan"])
        await ann.add_data("lent", lab.records("lent again"))
    ways: dict[str, Callable[[], object]] = {
        "log": lambda: dan.job(job.id).logs(),
        "data": lambda: fetched(lab, "dan", "data", "get", "lent"),
    }
    lab.cluster.kill(lab.cluster.leader())
    assert open_ways(ways) == set(ways)

    lab.admin.remove_user("dan")
    dan = lab.add("dan")
    assert open_ways(ways) == set()


def test_the_readers_of_a_graph_get_the_versions_of_its_users_own_data(lab: Lab) -> None:
    ann = lab.ann
    ann.add_data("used", lab.records("used"))
    lab.cy.add_data("borrowed", lab.records("borrowed"))
    lab.cy.set_data("borrowed", readers=["ann"])
    ann.command(["true"], data="used", readers="bob").wait(60)
    lab.ctl("bob", "data", "get", "used", lab.folder / "outside of a graph", code=5)
    graph = ann.graph("handed")
    graph.command("step", ["true"], data=["used", "borrowed"])
    job = graph.submit()["step"].wait(60)
    ann.add_data("used", lab.records("used later"))
    lab.ctl("ann", "set", "handed", "--readers", "bob")

    assert list(lab.bob.steps(f"graph:{job.id}")) == ["step"]
    assert SECRET in fetched(lab, "bob", "data", "get", "used@1")
    for name in ("used", "borrowed"):
        lab.ctl("bob", "data", "get", name, lab.folder / "refused", code=5)
    lab.ctl("ann", "set", "handed", "--readers", "")
    lab.ctl("bob", "data", "get", "used@1", lab.folder / "taken back", code=3)


def test_an_upload_of_the_same_bytes_tells_nothing_about_a_data_set(lab: Lab) -> None:
    def ask(name: str) -> str:
        try:
            return f"version {json.loads(get(lab.bob, f'/v1/data/{name}'))['version']}"
        except Rejected as error:
            return str(error)

    def answers() -> list[str]:
        return [ask(f"guessed{version}") for version in ("", "@1", "@2", "@3")]

    old, new = lab.records("guessed"), lab.records("guessed later")
    lab.ann.add_data("guessed", old)
    lab.ann.command(["true"], data="guessed").wait(60)
    lab.ann.add_data("guessed", new)
    before = answers()
    assert not any(answer.startswith("version") for answer in before)
    lab.bob.add_data("old-guess", old)
    lab.bob.add_data("new-guess", new)
    assert answers() == before

    lab.ann.set_data("guessed", readers=["bob"])
    assert answers()[:3] == ["version 2", f"{before[1]}; there are the versions 2", "version 2"]
    lab.ann.set_data("guessed", readers=[])
    tree = json.loads(get(lab.bob, "/v1/data/new-guess"))["tree"]
    claim = {"name": "guessed", "version": 2, "user": "bob", "tree": tree}
    core_of(lab.bob).run(send("POST", "/v1/jobs", {"kind": "command", "argv": ["true"], "data": [claim]}))
    assert ask("guessed") == before[0], "nor does a job that gives its own files that name and version"
    assert json.loads(get(lab.bob, "/v1/data/guessed@2"))["user"] == "bob"
