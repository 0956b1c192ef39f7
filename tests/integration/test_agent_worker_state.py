"""What a task finds in its worker, and which tasks share one."""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path
from typing import Any

import psutil
import pytest

from depalma.model import JobSpec
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until
from tests.support.source_tasks import Slot

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest.fixture(scope="module")
def agent_settings() -> dict[str, Any]:
    return {"slots": 1}


@pytest.fixture(scope="module")
def slot(pair: tuple[FakeLeader, AgentProcess]) -> Slot:
    return Slot(*pair)


async def test_what_a_call_changes_stays_for_the_next_one(slot: Slot) -> None:
    slot.module("model", "import functools\n@functools.cache\ndef load(): return []")
    changes = "import json, model; json.left = 1; os.environ['LEFT'] = '2'; model.load().append(3)"
    looks = "import json, model; it = json.left, os.environ['LEFT'], model.load()"

    assert await slot.run(changes, looks, user="al") == [None, (1, "2", [3])]


async def test_the_directory_variables_and_streams_of_a_task_are_its_own(slot: Slot) -> None:
    changes = "open('left', 'w').close(); os.chdir('/'); os.environ['DEPALMA_ATTEMPT'] = '7'; os.close(1)"
    looks = "print('hello'); it = os.listdir(), os.environ['DEPALMA_ATTEMPT'], os.environ['DEPALMA_TASK_INDEX']"

    assert await slot.run(changes, looks) == [None, ([], "1", "1")]
    assert await slot.output(1) == b"hello\n"


async def test_a_task_that_moves_to_another_worker_counts_as_started_there(slot: Slot, tmp_path: Path) -> None:
    """Otherwise, the next agent would look for its files in the first worker's directory."""

    def noted_slots() -> set[str]:
        return {note.name.split("@")[1] for note in slot.agent.root.glob(f"running/{slot.job}.*")}

    (pid,) = await slot.run("it = os.getpid()")
    os.kill(pid, signal.SIGSTOP)
    await wait_until(lambda: psutil.Process(pid).status() == psutil.STATUS_STOPPED, "stop")  # or it might still read
    await slot.start(f"import time\nwhile not os.path.exists('{tmp_path}/done'): time.sleep(0.02)")
    try:
        first = await wait_until(noted_slots, "note")
        os.kill(pid, signal.SIGKILL)
        await wait_until(lambda: noted_slots() - first, "note of the next worker")
    finally:
        (tmp_path / "done").touch()
    assert (await slot.report()).outcome == "succeeded"


async def test_users_and_environments_have_their_own_workers(slot: Slot) -> None:
    slot.module("mode", "import os\nMODE = os.environ['MODE']")
    looks = "import mode; it = mode.MODE, os.getpid()"
    jobs = [("ann", "a"), ("bob", "a"), ("ann", "b"), ("ann", "a")]  # by the last, the first worker has made room

    seen = [(await slot.run(looks, user=user, env={"MODE": mode}))[0] for user, mode in jobs]

    assert [mode for mode, _ in seen] == [mode for _, mode in jobs]
    assert len({pid for _, pid in seen[:3]}) == 3


@pytest.mark.parametrize(
    ("fields", "threads"),
    [
        ({"cpus": 0.5}, "1 1 1"),
        ({"cpus": 3}, "3 3 3"),
        ({"env": {"OMP_NUM_THREADS": "5", "MKL_NUM_THREADS": "2"}}, "5 5 2"),
    ],
)
async def test_threads_match_cores(slot: Slot, fields: dict[str, Any], threads: str) -> None:
    line = "echo -n $OMP_NUM_THREADS $OPENBLAS_NUM_THREADS $MKL_NUM_THREADS"
    assert await slot.run(f"it = os.popen({line!r}).read()", **fields) == [threads]
    job = slot.new_job()
    await slot.leader.run(JobSpec(kind="command", argv=("sh", "-c", line), **fields), job=job)
    assert (await slot.leader.ask_output((job, 0, 1))).data.decode() == threads


async def test_standard_modules_are_not_patched(slot: Slot) -> None:
    looks = (
        "import resource, signal; functions = os.putenv, os.umask, os.urandom, signal.alarm, resource.setrlimit; "
        "it = {type(each).__name__ for each in functions}, type(os.environ).__module__"
    )
    assert await slot.run(looks) == [({"builtin_function_or_method"}, "os")]


async def test_the_traceback_of_an_import_shows_only_the_users_frames(slot: Slot) -> None:
    slot.module("divides", "1 / 0")
    await slot.start("import divides")

    files = re.findall(r'([^/"]+)", line', (await slot.report()).error)

    assert files == ["<string>", "<string>", "divides.py"]


async def test_a_module_that_draws_at_import_draws_for_each_isolated_task(slot: Slot) -> None:
    slot.module("run_id", "import uuid\nID = uuid.uuid4().hex")
    assert len(set(await slot.run(*["from run_id import ID as it"] * 3, isolate=True, user="cy"))) == 3
