"""Two users load a real model by its name, on hosts that can reach no hub."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from depalma import AsyncClient, Client, Rejected
from depalma.client.hub import sending
from depalma.client.jobs import calls
from depalma.client.routes import plain
from depalma.client.transfers import blobs
from depalma.common.files.package_files import run_tool, uv_program
from depalma.model.data.hub import repository_of
from tests.support.directories import paths_below
from tests.support.hub_server import TOKEN, Hub, running_hub
from tests.support.separate_hosts import SeparateHosts, separate_hosts

TORCH_PYTHON = os.environ.get("DEPALMA_TEST_TORCH_PYTHON", "")
pytestmark = [
    pytest.mark.skipif(not TORCH_PYTHON, reason="DEPALMA_TEST_TORCH_PYTHON is not set"),
    pytest.mark.timeout(400),
]

WITHIN_S = 200
#: Tests run with an empty file of certificates, which the hub's library refuses even when it is offline.
CERTIFICATES = {"SSL_CERT_FILE": os.environ.get("PIP_CERT", "")}
MODEL = "google/bert_uncased_L-2_H-128_A-2"
FILL_MASK = f"""
from transformers import AutoModelForMaskedLM, AutoTokenizer
tokenizer, model = AutoTokenizer.from_pretrained("{MODEL}"), AutoModelForMaskedLM.from_pretrained("{MODEL}")
logits = model(**tokenizer("the united [MASK] of america", return_tensors="pt")).logits
print(tokenizer.decode(logits[0, 3].argmax()))
"""
#: This prints the file `weights` of the job's one repository.
PRINT_WEIGHTS = ("sh", "-c", 'cd "$HF_HUB_CACHE"/*--* && cat "snapshots/$(cat refs/main)/weights"')
#: This prints the names and the contents of all files of that repository.
PRINT_FILES = ("sh", "-c", 'cd "$HF_HUB_CACHE"/*--*/snapshots/*/ && grep -R "" . | LC_ALL=C sort')
#: With `configs`, the library's key for its cache has nothing of the rows.
README = b"---\nconfigs:\n- config_name: default\n  data_files:\n  - split: train\n    path: data/*\n---\n"
PRINT_ROWS = """
import datasets, os
print(*datasets.load_dataset("lab/rows", split="train")["text"])
assert "~" not in os.listdir()
"""
FORMATS = {"config.json": b"c", "model.bin": b"b", "model.safetensors": b"s", "onnx/a.json": b"a", "onnx/[q]": b"q"}


@pytest.fixture(scope="module")
def top(tmp_path_factory) -> Path:
    return tmp_path_factory.mktemp("hub")


@pytest.fixture(scope="module")
def real_files(top) -> dict[str, bytes]:
    """Downloads the model from the real hub. That also fills uv's cache, while this process still has a network."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", CERTIFICATES["SSL_CERT_FILE"])
        patch.setenv("UV_CACHE_DIR", str(top / "uv"))
        patch.setenv("UV_COMPILE_BYTECODE", "1")
        patch.setenv("HF_HOME", str(top / "real"))
        repository = repository_of(f"hf://{MODEL}")
        revision = sending.describe(repository)
        snapshot = sending.download(repository, revision.commit, shows_progress=False)
    assert all(file.matches(snapshot / file.name) for file in revision.files)
    return {file.name: (snapshot / file.name).read_bytes() for file in revision.files}


@pytest.fixture(scope="module")
def lab(top, real_files) -> Iterator[SeparateHosts]:
    # The library is no test extra, because it brings pyarrow, with which pandas behaves differently.
    options = ["--python", sys.executable, "--cache-dir", top / "uv", "--target", top / "packages"]
    run_tool(uv_program(), "pip", "install", *options, "datasets", variables=CERTIFICATES)
    (top / "lab").mkdir()
    with separate_hosts(top / "lab", shared_folders=[str(top / "lab/shared")]) as made:
        (top / "packages").rename(made.shared / "packages")
        yield made


@pytest.fixture(scope="module")
def hub(lab) -> Iterator[Hub]:
    with running_hub() as made:
        yield made


class User:
    """A user with a token and caches of their own."""

    def __init__(self, name: str, lab: SeparateHosts, hub: Hub, top: Path) -> None:
        self._lab = lab
        self.home = top / name
        self.home.mkdir()
        self.token_file = self.home / "token"
        self.token_file.touch(mode=0o600)
        with lab.client() as administrator:
            self.token_file.write_text(administrator.add_user(name).token)
        self.client = Client(lab.urls, token_file=self.token_file)
        self.variables = {
            "DEPALMA_TOKEN_FILE": str(self.token_file),
            "XDG_CACHE_HOME": str(self.home / "cache"),
            "HF_HOME": str(self.home / "huggingface"),
            "HF_ENDPOINT": hub.url,
            "HF_TOKEN": TOKEN if name == "ann" else "",
            **CERTIFICATES,
            "UV_CACHE_DIR": str(top / "uv"),
            "UV_OFFLINE": "1",
        }

    def ctl(self, *arguments: str, code: int | None = 0) -> subprocess.CompletedProcess[str]:
        return self._lab.ctl(*arguments, env=self.variables, code=code)

    def refused(self, *arguments: str) -> str:
        done = self.ctl(*arguments, code=None)
        assert done.returncode != 0
        assert not done.stdout
        return " ".join(done.stderr.split())

    def python(self, code: str, *addresses: str) -> str:
        """Returns what a program with the hub's libraries prints on the host h1."""
        variables = CERTIFICATES | {"PYTHONPATH": str(self._lab.shared / "packages")}
        options = [*(f"--env={name}={value}" for name, value in variables.items()), "--on-host=h1"]
        options += [f"--data={address}" for address in addresses]
        return self.ctl("run", *options, "--", sys.executable, "-c", code).stdout.strip()

    def output_of(self, job: int | str) -> str:
        return self.client.job(int(job)).wait(WITHIN_S).logs()


@pytest.fixture(scope="module")
def ann(lab, hub, top) -> Iterator[User]:
    user = User("ann", lab, hub, top)
    with user.client:
        yield user


@pytest.fixture(scope="module")
def bob(lab, hub, top) -> Iterator[User]:
    user = User("bob", lab, hub, top)
    with user.client:
        yield user


@pytest.fixture
def client(ann, monkeypatch) -> Client:
    """Ann's client, with her variables in this process."""
    for name, value in ann.variables.items():
        monkeypatch.setenv(name, value)
    return ann.client


def test_two_users_on_two_hosts_cause_one_download_though_the_leader_dies(lab, hub, ann, bob, real_files, monkeypatch):
    commit = hub.push(MODEL, real_files)
    leader, killed = lab.leader(), []

    def kill_leader(file: str) -> None:
        if file == "model.safetensors":
            lab.kill(leader)
            killed.append(leader)

    monkeypatch.setattr(hub, "halfway", kill_leader)
    job = ("--data", f"hf://{MODEL}", "--", TORCH_PYTHON, "-c", FILL_MASK)
    of_ann = ann.ctl("submit", "--on-host", "h1", *job).stdout
    assert killed == [leader]
    lab.start(leader)
    lab.wait_ready()
    of_bob = bob.ctl("submit", "--on-host", "h2", *job).stdout
    lab.kill_leader()

    assert ann.output_of(of_ann) == bob.output_of(of_bob) == "states\n"
    assert {name: hub.downloads[MODEL, name] for name in real_files} == dict.fromkeys(real_files, 1)
    assert f"hf://{MODEL} (commit {commit[:12]})" in bob.ctl("show", of_bob.strip()).stdout


def test_a_gated_model_and_its_token_stay_with_their_user(lab, hub, ann, bob, client):
    hub.push("lab/gated", {"weights": b"licensed"})
    hub.gated.add("lab/gated")
    script = "cat model/weights; echo; readlink model; env > variables"
    job = client.command(["sh", "-c", script], data=["hf://lab/gated=model"], outputs=["**"])
    weights, path = ann.output_of(job.id).splitlines()
    assert weights == "licensed"
    client.add_schedule("gated", "@yearly", ["true"], data=["hf://lab/gated"])
    assert hub.downloads["lab/gated", "weights"] == 1

    assert "hf://lab/gated: it is gated" in bob.refused("run", "--data", "hf://lab/gated", "--", *PRINT_WEIGHTS)
    ann.ctl("set", str(job.id), "--readers", "bob")
    bob.ctl("result", str(job.id), "--output", str(bob.home / "outputs"))
    assert [file.name for file in (bob.home / "outputs").rglob("*")] == ["variables"]
    assert not [each for each in bob.client.data_sets() if "gated" in each.name]
    data = bob.client._run(calls.job(job.id)).asked.data
    with pytest.raises(Rejected, match="that you may read"):
        bob.client._run(blobs.manifest(data[0].tree.digest))
    with pytest.raises(Rejected, match="that you may read"):
        bob.client._run(plain.send("POST", "/v1/jobs", {"kind": "command", "argv": ["true"], "data": data}))
    assert "No such file" in bob.refused("run", "--on-host", job.tasks()[0].host, "--", "cat", f"{path}/weights")

    contents = [file.read_bytes() for file in paths_below(lab.directory) if file.is_file()]
    assert any(b"hf://lab/gated" in each for each in contents)
    assert not any(TOKEN.encode() in each for each in contents)


def test_no_user_can_change_what_another_loads(hub, ann, bob):
    hub.push("lab/shared", {"weights": b"honest"})
    options = ("run", "--on-host", "h1", "--data", "hf://lab/shared=model", "--")
    overwrite = 'echo other > "$HF_HUB_CACHE"/models--lab--shared/refs/main && echo edited > model/weights'
    assert "Read-only file system" in ann.refused(*options, "sh", "-c", overwrite)
    assert bob.ctl(*options, *PRINT_WEIGHTS).stdout == "honest"

    (name,) = (each.name for each in ann.client.data_sets() if each.name.startswith("hf-shared-"))
    copy = ann.client.get_data(name, ann.home / "copy")
    (copy / "files/weights").write_text("edited")
    ann.client.add_data(name, copy)
    said = bob.refused(*options, *PRINT_WEIGHTS)
    assert "'weights' has other contents" in said
    assert f"depalmactl data rm {name}" in said


def test_graphs_schedules_and_copies_keep_their_commit(lab, hub, ann, client):
    hub.push("lab/moving", {"weights": b"first"}, "v1")
    job = {"command": PRINT_WEIGHTS, "data": ["hf://lab/moving"]}
    (lab.laptop / "graph.yaml").write_text(json.dumps({"jobs": {"one": job, "two": job}}))
    one, two = ann.ctl("submit", "-f", "graph.yaml").stdout.split()
    ann.ctl("cron", "add", "moving", "@yearly", "--data", "hf://lab/moving", "--", *PRINT_WEIGHTS)
    hub.push("lab/moving", {"weights": b"second"})

    async def copy_with_tag() -> int:
        async with AsyncClient(lab.urls, token_file=ann.token_file) as other:
            return (await other.submit_like(int(one), data=["hf://lab/moving@v1"])).id

    jobs = two, client.submit_like(int(one)).id, asyncio.run(copy_with_tag())
    assert [ann.output_of(each) for each in jobs] == ["first"] * 3
    (schedule,) = (each for each in client.schedules() if each.name == "moving")
    assert schedule.spec.data == client._run(calls.job(int(one))).asked.data
    assert ann.output_of(client.command(PRINT_WEIGHTS, data=["hf://lab/moving"]).id) == "second"
    assert hub.downloads["lab/moving", "weights"] == 2


def test_each_worker_reads_its_own_cache(hub, client):
    hub.push("datasets/lab/texts", {"data/train.csv": b"text\nhello\n", "empty": b""})

    def read(_: int) -> tuple[str, str, bool]:
        from huggingface_hub import hf_hub_download

        path = Path(hf_hub_download("lab/texts", "data/train.csv", repo_type="dataset"))
        is_own = path.is_relative_to(os.environ["DEPALMA_SCRATCH"])
        return path.read_text(), Path("lab/texts/data/train.csv").read_text(), is_own

    options = {"data": ["hf://datasets/lab/texts"], "python": TORCH_PYTHON, "on_host": "h1", "env": CERTIFICATES}
    # The second job also gets workers from a fork server that has learned what the first one has imported.
    for count in (1, 6):
        results = client.map(read, range(count), **options).results(WITHIN_S)
        assert set(results) == {("text\nhello\n", "text\nhello\n", True)}


def test_a_nested_job_needs_no_hub(hub, ann, client):
    hub.push("lab/nested", {"weights": b"inner"})
    inner = [sys.executable, "-m", "depalma.ctl", "run", "--data", "hf://lab/nested", "--", *PRINT_WEIGHTS]
    assert ann.output_of(client.command(inner, data=["hf://lab/nested"]).id) == "inner"


@pytest.mark.timeout(900)
def test_a_host_never_takes_the_rows_of_another_revision_or_part_from_its_cache(hub, ann):
    hub.push("datasets/lab/rows", {"README.md": README, "data/a.csv": b"text\nold\n"})
    assert ann.python(PRINT_ROWS, "hf://datasets/lab/rows") == "old"
    hub.push("datasets/lab/rows", {"README.md": README, "data/a.csv": b"text\nnew\n", "data/b.csv": b"text\nmore\n"})
    assert ann.python(PRINT_ROWS, "hf://datasets/lab/rows") == "new more"
    assert ann.python(PRINT_ROWS, "hf://datasets/lab/rows/README.md", "hf://datasets/lab/rows/data/b.csv") == "more"


def test_data_sets_that_the_library_may_confuse_fail_their_job(hub, ann):
    for name in ("one", "two"):
        hub.push(f"datasets/{name}/same", {"README.md": README, "data/a.csv": name.encode()})
    job = ann.ctl("submit", "--data=hf://datasets/one/same", "--data=hf://datasets/two/same", "--", "true").stdout
    ann.ctl("wait", job.strip(), code=1)
    assert "may take one for the other" in " ".join(ann.ctl("show", f"{job.strip()}.0").stdout.split())


def test_the_library_knows_the_files_of_a_commit_and_takes_no_part_for_the_whole(hub, ann):
    commit = hub.push("lab/listed", FORMATS)
    code = f"""
import huggingface_hub as hub
print(len(hub.get_cached_repo_tree("lab/listed")))
for options in ({{}}, {{"revision": "{commit}"}}, {{"allow_patterns": "onnx/*"}}):
    try:
        print(bool(hub.snapshot_download("lab/listed", **options)))
    except hub.errors.LocalEntryNotFoundError:
        print(False)
"""
    assert ann.python(code, "hf://lab/listed").split() == ["5", "True", "True", "True"]
    assert ann.python(code, "hf://lab/listed/onnx").split() == ["5", "False", "False", "True"]


def test_who_is_logged_out_is_not_told_to_delete_sound_weights(hub, ann):
    hub.push("lab/large", {"weights": bytes(1_000_000)})
    hub.gated.add("lab/large")
    ann.ctl("run", "--data", "hf://lab/large", "--", "true")
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(ann.variables, "HF_TOKEN", "")
        assert "it is gated" in ann.refused("run", "--data", "hf://lab/large", "--", "true")


def test_a_job_gets_exactly_the_parts_that_it_names(hub, ann, bob, client):
    commit = hub.push("lab/formats", FORMATS, "release/v1")

    def files_of(user: User, *endings: str) -> list[str]:
        options = [f"--data=hf://lab/formats{ending}" for ending in endings]
        return user.ctl("run", "--on-host", "h1", *options, "--", *PRINT_FILES).stdout.split()

    assert files_of(ann, "/*.json", "@main/*.safetensors") == ["./config.json:c", "./model.safetensors:s"]
    assert {name for name in FORMATS if hub.downloads["lab/formats", name]} == {"config.json", "model.safetensors"}
    assert files_of(bob, "/config.json") == ["./config.json:c"]
    assert hub.downloads["lab/formats", "config.json"] == 1
    assert files_of(bob, "@release/v1/onnx/") == ["./onnx/[q]:q", "./onnx/a.json:a"]
    assert len(files_of(ann, "@release/v1")) == len(files_of(bob, "/onnx", "")) == len(FORMATS)

    job = client.command(["sh", "-c", "find part/ -type f"], data=["hf://lab/formats/**/a.json=part"])
    assert ann.output_of(job.id) == ann.output_of(client.submit_like(job.id).id) == "part/onnx/a.json\n"
    assert f"hf://lab/formats/**/a.json (commit {commit[:12]})" in ann.ctl("show", str(job.id)).stdout
    data = client._run(plain.get(f"/v1/jobs/{job.id}"))["asked"]["data"]
    copy = client._run(plain.send("POST", "/v1/jobs", {"kind": "command", "argv": PRINT_FILES, "data": data}))
    assert ann.output_of(copy["id"]) == "./onnx/a.json:a\n"


def test_mistakes_are_named(hub, ann):
    hub.push("lab/plain", {"weights": b"plain"})
    assert "the hub has no such repository" in ann.refused("run", "--data", "hf://lab/plane", "--", "true")
    assert "no such branch, tag or commit" in ann.refused("run", "--data", "hf://lab/plain@v9", "--", "true")
    assert "allowed: hf://ORG/NAME" in ann.refused("run", "--data", "hf://lab/plain/../weights", "--", "true")
    said = ann.refused("run", "--data", "hf://lab/plain@main/*.bin", "--", "true")
    assert "no file of the revision main matches '*.bin'; its top directory has weights" in said
    assert "no such branch, tag or commit" in ann.refused("run", "--data", "hf://lab/plain@v9/weights", "--", "true")
    ann.ctl("submit", "--dry-run", "--data", "hf://lab/plain", "--", "true")
    assert not hub.downloads["lab/plain", "weights"]
    body = {"kind": "command", "argv": ["true"], "data": [{"name": "hf://lab/plain"}]}
    with pytest.raises(Rejected, match="submit the job with depalmactl or from Python"):
        ann.client._run(plain.send("POST", "/v1/jobs", body))
