"""Every way to submit sends its blobs again if the cluster has freed them before the submission arrives."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import re
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

import depalma
from depalma import AsyncClient, Client
from depalma.client.submission import single_calls
from depalma.errors import Rejected
from depalma.master.api.context import Api
from depalma.master.api.problems import Problem
from tests.support.images import member, tar_of
from tests.unit.api.test_option_paths import Lab, lab

__all__ = ["lab"]

LARGE = bytes(2**21)
PROJECT = {"project": ".", "python": sys.executable}
FLAGS = ("--project", ".", "--python", sys.executable)


@dataclass
class Freeing:
    """Deletes all blobs just before the master handles each of the next `times` submissions."""

    times: int = 0
    freed_blobs: int = 0


@pytest.fixture
def freeing(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> Freeing:
    made, parsed, blobs = Freeing(), Api.parsed, lab.master.blobs

    async def free_and_parse(api: Api, request, decoder):
        if made.times and request.path.endswith(("jobs", "tasks", "like", "graphs", "schedules", "data", "code")):
            made.times -= 1
            for digest in await blobs.store.digests():
                blobs.drop(digest)
                made.freed_blobs += 1
        return await parsed(api, request, decoder)

    monkeypatch.setattr(Api, "parsed", free_and_parse)
    Path("module.py").write_text("")
    Path("job.sh").write_text("#!/bin/sh\ntrue\n")
    Path("graph.yaml").write_text("jobs:\n  one:\n    command: ['true']\n")
    layer = tar_of(member("file"))
    root = {"diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    config = {"os": "linux", "architecture": "amd64", "rootfs": root}
    documents = {"manifest.json": [{"Config": "config", "Layers": ["layer"]}], "config": config}
    files = [member(name, json.dumps(document).encode()) for name, document in documents.items()]
    Path("image.tar").write_bytes(tar_of(*files, member("layer", layer)))
    return made


def graph(lab: Lab) -> None:
    jobs = lab.client.graph()
    jobs.command("first", ["true"], **PROJECT)
    jobs.command("second", ["true"], image="./image.tar")
    jobs.submit()


async def asynchronously() -> None:
    async with AsyncClient(**PROJECT) as client:
        await client.command(["true"])


WAYS: dict[str, Callable[[Lab], object]] = {
    "project": lambda lab: lab.client.command(["true"], **PROJECT),
    "image": lambda lab: lab.client.command(["true"], image="./image.tar"),
    "inputs": lambda lab: lab.client.command(["true"], inputs=["abc"]),
    "map": lambda lab: lab.client.map(len, [LARGE]),
    "graph": graph,
    "schedule": lambda lab: lab.client.add_schedule("daily", "@daily", ["true"], **PROJECT),
    "like": lambda lab: lab.client.submit_like(1, inputs=["abc"]),
    "data": lambda lab: lab.client.add_data("set", "."),
    "code": lambda lab: lab.client.add_code("module.py"),
    "asyncio": lambda lab: asyncio.run(asynchronously()),
    "ctl script": lambda lab: lab.ctl("submit", *FLAGS, "--input", "abc", "--stdin", "image.tar", "job.sh"),
    "ctl image": lambda lab: lab.ctl("submit", "--image", "./image.tar", "--", "true"),
    "ctl graph": lambda lab: lab.ctl("submit", *FLAGS, "-f", "graph.yaml"),
    "ctl schedule": lambda lab: lab.ctl("cron", "add", *FLAGS, "daily", "@daily", "--", "true"),
    "ctl like": lambda lab: lab.ctl("submit", "--like", "1", "--input", "abc"),
    "ctl code": lambda lab: lab.ctl("code", "add", "module.py"),
}


@pytest.mark.parametrize("way", WAYS)
async def test_blobs_that_are_freed_after_their_upload_are_sent_again(lab: Lab, freeing: Freeing, way: str) -> None:
    freeing.times = 1
    await asyncio.to_thread(WAYS[way], lab)
    assert freeing.freed_blobs


@pytest.mark.parametrize("way", ["single", "burst", "executor"])
async def test_calls_in_a_loop_do_not_rely_on_earlier_uploads(
    lab: Lab, freeing: Freeing, way: str, monkeypatch
) -> None:
    monkeypatch.setattr(single_calls, "BURST_CALLS", 0 if way == "burst" else 10)

    def loop() -> None:
        with Client(**PROJECT) as client:
            submit = client.executor().submit if way == "executor" else client.submit
            for _ in range(2):
                freeing.times = 1
                future = submit(len, LARGE)
                client.flush()
                assert not future.done(), future.exception()

    await asyncio.to_thread(loop)
    assert sum(job.total for job in lab.master.state.jobs.values() if job.spec.project) == 2


@pytest.mark.parametrize("is_snapshot_freed", [False, True])
async def test_a_call_never_gets_an_edit_that_was_made_after_it(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, is_snapshot_freed: bool
) -> None:
    parsed, blobs, snapshots = Api.parsed, lab.master.blobs, []

    async def free_and_edit(api: Api, request, decoder):
        spec = await parsed(api, request, decoder)
        if request.path == "/v1/jobs" and not snapshots:
            snapshots.append(spec.project.source.digest)
            Path("edited.py").write_text("")
            for digest in await blobs.store.digests():
                if is_snapshot_freed or digest not in snapshots:
                    blobs.drop(digest)
        return spec

    monkeypatch.setattr(Api, "parsed", free_and_edit)
    with pytest.raises(Rejected, match=r"project\.source") if is_snapshot_freed else contextlib.nullcontext():
        await asyncio.to_thread(lab.client.map, len, [LARGE], **PROJECT)
    accepted = [job.spec.project.source.digest for job in lab.master.state.jobs.values() if job.spec.project]
    assert accepted == ([] if is_snapshot_freed else snapshots)


def test_the_command_line_uploads_only_through_the_method_that_can_repeat_it() -> None:
    uploads = re.compile(
        r"\b(blobs\.upload|upload_(inputs|tree|packed)|SentProject|ImageSender|ClientProjects|pinned)\("
    )
    sources = {path: path.read_text() for path in (Path(depalma.__file__).parent / "ctl").rglob("*.py")}
    assert {
        path.name for path, text in sources.items() if uploads.search(text) and "session.upload(" not in text
    } == set()


async def test_a_client_gives_up_if_the_blobs_never_stay(lab: Lab, freeing: Freeing) -> None:
    freeing.times = 100
    with pytest.raises(Rejected) as refusal:
        await asyncio.to_thread(WAYS["inputs"], lab)
    assert refusal.value.code == "unknown_blob"


async def test_a_job_whose_answer_was_lost_is_not_submitted_twice(lab: Lab, freeing: Freeing, monkeypatch) -> None:
    execute = Api.execute

    async def lose_the_answer(api: Api, command):
        await execute(api, command)
        monkeypatch.setattr(Api, "execute", execute)
        freeing.times = 1
        raise Problem("outcome_unknown", "the leader has changed")

    monkeypatch.setattr(Api, "execute", lose_the_answer)
    job = await asyncio.to_thread(WAYS["inputs"], lab)
    assert (job.id, lab.last(), freeing.freed_blobs) == (2, 2, 1)
