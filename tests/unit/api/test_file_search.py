"""Finding a file by its bytes, and the steps behind it, on a master whose tasks are only reported."""

from __future__ import annotations

import asyncio
import hashlib
import io
import random
import time
from pathlib import Path
from typing import Any

import pytest

from depalma.common.files import task_files
from depalma.master.api.file_search import FileSearch
from depalma.master.state.commands import ForgetJobs
from depalma.model import Dependency, Payload
from tests.support.seeds import SEED
from tests.unit.api.conftest import Bench


def packed(directory: Path, files: dict[str, bytes]) -> bytes:
    for name, data in files.items():
        (directory / name).write_bytes(data)
    target = io.BytesIO()
    task_files.write_archive([(name, directory / name) for name in files], target)
    return target.getvalue()


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


class Lab:
    def __init__(self, bench: Bench, directory: Path) -> None:
        self.bench, self._directory = bench, directory
        bench.host_up()

    async def store(self, files: dict[str, bytes]) -> Payload:
        data = packed(self._directory, files)
        return Payload(digest=await self.bench.master.blobs.put_bytes(data), size_bytes=len(data))

    async def run(self, *tasks: dict[str, bytes] | Payload, outcome: str = "succeeded", **spec: Any) -> int:
        """Returns an ended job with a task for each lot of files."""
        job = self.bench.submit(count=len(tasks), outputs=("*",), **spec)
        for index, files in enumerate(tasks):
            self.bench.assign(job, index)
            outputs = files if isinstance(files, Payload) else await self.store(files)
            self.bench.finish(job, index, outputs=outputs, outcome=outcome)
        return job

    async def origin(self, data: bytes, status: int = 200, **options: Any) -> Any:
        return await self.bench.get(f"/v1/origin?sha256={sha256(data)}", status, **options)

    async def as_user(self, name: str) -> dict[str, str]:
        token = (await self.bench.post("/v1/users", {"name": name, "role": "user"}, 201))["token"]
        return {"Authorization": f"Bearer {token}"}


@pytest.fixture
def lab(bench: Bench, tmp_path: Path) -> Lab:
    return Lab(bench, tmp_path)


def steps_of(answer: Any) -> list[tuple[int, str, list[int] | None]]:
    return [(step["id"], step["standing"], step["indices"]) for step in answer["steps"]]


async def test_the_first_success_is_shown_with_only_its_partners(lab: Lab) -> None:
    failed = await lab.run({"early": b"result"}, outcome="failed")
    first = await lab.run({"in": b"0"}, {"in": b"1"})
    second = await lab.run({"out": b"other"}, {"ä": b"result"}, after=(Dependency(first, each=True, files="."),))
    copier = await lab.run({"copy": b"result"}, after=(Dependency(second, files="."),))
    answer = await lab.origin(b"result")
    matches = [(one["job"], one["task"], one["path"]) for one in answer["matches"]]
    assert matches == [(second, 1, "ä"), (copier, 0, "copy"), (failed, 0, "early")]
    assert steps_of(answer) == [(first, "stored", [1]), (second, "stored", [1])]
    assert "empty" in (await lab.origin(b"", 409))["detail"]
    for query in (
        "",
        "sha256=xyz",
        "jobs=1&sha256=" + sha256(b"result"),
        "jobs=1,",
        "jobs=1.x",
        "jobs=3-2",
        "jobs=1-99",
        "jobs=1&limit=0",
    ):
        await lab.bench.get(f"/v1/origin?{query}", 400)


async def test_nothing_is_told_of_a_job_that_the_caller_may_not_read(lab: Lab) -> None:
    bob, _ = await lab.as_user("bob"), await lab.as_user("ann")
    oldest = await lab.run({"raw": b"raw"}, user="ann", readers=("bob",))
    private = await lab.run({"a": b"secret", "b": b"both"}, user="ann", after=(Dependency(oldest, files="."),))
    await lab.run(Payload(digest="e" * 64, size_bytes=9), user="ann")  # lost
    shared = await lab.run({"c": b"both"}, user="ann", readers=("bob",), after=(Dependency(private, files="."),))
    assert (await lab.origin(b"both"))["match_count"] == 2
    assert await lab.origin(b"secret", 404, headers=bob) == await lab.origin(b"nowhere", 404, headers=bob)
    answer = await lab.origin(b"both", headers=bob)
    assert (answer["match_count"], answer["unsearched"]) == (1, 0)
    assert steps_of(answer) == [(private, "unreadable", None), (shared, "stored", None)]
    await lab.bench.get(f"/v1/origin?jobs={private}", 403, headers=bob)


async def test_steps_are_followed_through_the_archive_and_up_to_a_limit(lab: Lab) -> None:
    gone = await lab.run({"a": b"a"})
    archived = await lab.run({"b": b"b"}, name="old", after=(Dependency(gone, files="."),))
    other = await lab.run({"c": b"c"})
    last = await lab.run({"d": b"d"}, after=(Dependency(archived, files="."), Dependency(other)))
    await lab.bench.master.archive.keep([archived])
    lab.bench.master.apply(ForgetJobs((archived,), time.time()))
    del lab.bench.master.state.jobs[gone]  # as if the archive had dropped it
    answer = await lab.origin(b"d")
    assert steps_of(answer) == [(gone, "gone", None), (archived, "archived", None), (last, "stored", None)]
    assert (answer["steps"][1]["name"], answer["steps"][2]["waited_for"]) == ("old", [other])
    assert steps_of(await lab.bench.get(f"/v1/origin?jobs={archived}.0&limit=1"))[0] == (gone, "distant", None)
    await lab.bench.get(f"/v1/origin?jobs={gone}", 404)
    assert len((await lab.bench.get(f"/v1/origin?jobs={gone}-{last}"))["steps"]) == 4


async def test_no_job_is_not_the_answer_while_files_cannot_be_read(lab: Lab, tmp_path: Path) -> None:
    data = packed(tmp_path, {"late": b"late"})
    job = await lab.run(Payload(digest=sha256(data), size_bytes=len(data)), {"here": b"here"})
    assert f"job {job} cannot be read" in (await lab.origin(b"late", 409))["detail"]
    assert (await lab.origin(b"here"))["unsearched"] == 1
    await lab.bench.master.blobs.put_bytes(data)
    assert (await lab.origin(b"late"))["matches"][0]["path"] == "late"


@pytest.mark.parametrize("most_bytes", [0, 500, 10**6])
async def test_an_impatient_search_goes_on_however_little_room_it_has(lab: Lab, most_bytes: int) -> None:
    large = random.Random(SEED).randbytes(300_000)
    stored = [await lab.store({f"n{number}": b"%d" % number, "large": large * (number % 2)}) for number in range(4)]
    sizes, search = {one.digest: one.size_bytes for one in stored}, FileSearch(most_bytes)
    for number, archive in enumerate(stored):
        async with asyncio.timeout(30):
            while (found := await search.find(lab.bench.master.blobs, sizes, sha256(b"%d" % number), 0)).unread:
                assert not found.unreadable
        assert found.paths == {archive.digest: b"n%d" % number}
