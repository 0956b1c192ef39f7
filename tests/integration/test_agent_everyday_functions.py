"""What functions do in any other process works in a worker: output, signals, coroutines, variables, logging."""

from __future__ import annotations

import resource
import signal
from pathlib import Path
from typing import Any

import pytest

from depalma.model import JobSpec
from depalma.model.attempts.faults import LOST_OUTPUT, Fault
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until
from tests.support.source_tasks import Slot

pytestmark = pytest.mark.asyncio(loop_scope="module")
in_both_kinds_of_worker = pytest.mark.parametrize("isolate", [False, True])


@pytest.fixture(scope="module")
def agent_settings() -> dict[str, Any]:
    return {"slots": 1}


@pytest.fixture(scope="module")
def slot(pair: tuple[FakeLeader, AgentProcess]) -> Slot:
    return Slot(*pair)


@in_both_kinds_of_worker
@pytest.mark.parametrize("stream", ["stdout", "stderr"])
async def test_opening_a_stream_again_erases_nothing(slot: Slot, stream: str, isolate: bool) -> None:
    writes = f"""
print("one", file=sys.{stream})
with open("/dev/{stream}", "w") as again:
    again.write("two\\n")
os.system("echo three > /dev/{stream}")
print("four", file=sys.{stream})
"""
    await slot.run(writes, writes, isolate=isolate)

    assert [await slot.output(task, stream) for task in (0, 1)] == [b"one\ntwo\nthree\nfour\n"] * 2


async def test_short_tasks_in_a_row_each_keep_their_own_output_in_order(slot: Slot) -> None:
    counts = [task * 7 % 50 for task in range(200)]
    await slot.start(*[f"for line in range({count}): print({task}, line)" for task, count in enumerate(counts)])

    for task, count in enumerate(counts):
        await slot.report(task)
        assert (await slot.output(task)).decode() == "".join(f"{task} {line}\n" for line in range(count))


async def test_a_write_that_is_larger_than_the_pipe_survives_signals(slot: Slot) -> None:
    await slot.run(
        "import signal; signal.signal(14, lambda *_: 0); signal.setitimer(0, 2e-4, 2e-4); print('x' * 900_000)"
    )
    assert (await slot.leader.ask_output((slot.job, 0, 1))).size_bytes == 900_001


@in_both_kinds_of_worker
async def test_nothing_that_was_printed_is_lost_at_a_kill(slot: Slot, isolate: bool) -> None:
    prints = "print('text', end=''); sys.stdout.buffer.write(b' bytes'); ctypes.CDLL(None).printf(b' C')"
    await slot.start(f"import ctypes; {prints}; os.kill(os.getpid(), 9)", isolate=isolate)

    assert (await slot.report()).signal == signal.SIGKILL
    assert await slot.output() == b"text bytes C"


async def test_output_that_cannot_be_kept_is_not_that_of_the_next_task(slot: Slot) -> None:
    (slot.agent.root / f"output/{slot.job + 1}").write_text("in the way, as a full disk would be")
    await slot.start("print('first')")
    assert (await slot.report()).error == "its output could not be written: File exists"
    await slot.run("print('second')")

    assert await slot.output() == b"second\n"


@in_both_kinds_of_worker
async def test_a_function_fails_if_a_part_of_its_output_finds_no_room(slot: Slot, isolate: bool) -> None:
    assert slot.agent.process is not None
    await slot.run("pass", isolate=isolate)
    limits = resource.prlimit(slot.agent.process.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(slot.agent.process.pid, resource.RLIMIT_FSIZE, (200_000, limits[1]))
    try:
        await slot.start("print('x' * 500_000)", "print('x' * 500_000); 1 / 0", "print('fits')", isolate=isolate)
        returned, raised, fitted = [await slot.report(task) for task in range(3)]
    finally:
        resource.prlimit(slot.agent.process.pid, resource.RLIMIT_FSIZE, limits)

    assert (returned.outcome, returned.error_code, returned.result) == ("failed", "bad_outputs", None)
    assert returned.error == "its output could not be written: File too large"
    assert returned.fault == Fault(LOST_OUTPUT)
    assert (await slot.output()).startswith(b"xxx")
    assert returned.error in raised.error
    assert raised.error.endswith("ZeroDivisionError: division by zero\n")
    assert fitted.outcome == "succeeded"


async def test_a_function_fails_if_the_file_for_its_output_cannot_be_created(slot: Slot) -> None:
    await slot.run("pass")
    spool = slot.agent.root / "spool"
    moved = spool.rename(spool.with_name("moved"))
    try:
        await slot.start("print('lost', file=sys.stderr)", "pass")
        printing, silent = await slot.report(0), await slot.report(1)
    finally:
        moved.rename(spool)

    assert printing.error == "its output could not be written: No such file or directory"
    assert silent.outcome == "succeeded"


@in_both_kinds_of_worker
@pytest.mark.parametrize("ending", ["sys.exit(0)", "it = 'half done'"])
async def test_a_function_that_handles_sigterm_is_cancelled_and_frees_its_slot(
    slot: Slot, tmp_path: Path, ending: str, isolate: bool
) -> None:
    started = tmp_path / "started"
    trains = f"""
import signal, time
signals = []
signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
open({str(started)!r}, "w").close()
while not signals:
    time.sleep(0.01)
time.sleep(0.1)  # Saving takes a while.
print("saved")
{ending}
"""
    await slot.start(trains, grace_s=3600, isolate=isolate)
    await wait_until(started.exists, "the start of the task")
    await slot.leader.kill([(slot.job, 0, 1)])

    assert (await slot.report()).outcome == "cancelled"
    assert await slot.output() == b"saved\n"
    assert await slot.run("it = 'next'") == ["next"]


async def test_a_coroutine_function_is_run_to_its_end(slot: Slot) -> None:
    assert await slot.calls(JobSpec(kind="function", function="asyncio:sleep"), [(0, "a"), (0, "b")]) == ["a", "b"]


async def test_variables_that_python_reads_at_its_start_take_effect(slot: Slot, tmp_path: Path) -> None:
    (tmp_path / "on_path.py").write_text("VALUE = 7")
    env = {"PYTHONPATH": str(tmp_path), "PYTHONOPTIMIZE": "1", "PYTHONUNBUFFERED": "", "TZ": "XYZ-3"}
    looks = "import on_path, time; it = on_path.VALUE, sys.flags.optimize, sys.stdout.write_through, time.tzname[0]"

    assert await slot.run(looks, looks, env=env) == [(7, 1, False, "XYZ")] * 2


@in_both_kinds_of_worker
async def test_a_relative_python_path_follows_the_working_directory(slot: Slot, tmp_path: Path, isolate: bool) -> None:
    for name in "ab":
        (tmp_path / name).mkdir()
        (tmp_path / name / "nearby.py").write_text(f"it = {name!r}")
        options = {"cwd": str(tmp_path / name), "env": {"PYTHONPATH": "."}, "isolate": isolate}
        assert await slot.run("from nearby import it", **options) == [name]


async def test_log_levels_hold_for_their_job_only_and_cost_no_worker(slot: Slot) -> None:
    logs = "import logging; [logging.getLogger(name).info('loaded') for name in ('study', 'noisy')]; it = os.getpid()"
    before = await slot.run(logs, logs)

    during = await slot.run(logs, logs, log_levels={"root": 20, "noisy": 40})
    assert await slot.output(1, "stderr") == b"INFO:study:loaded\n"

    after = await slot.run(logs, logs)
    assert await slot.output(0, "stderr") == b""
    assert before == during == after


async def test_a_task_can_still_configure_logging_itself(slot: Slot) -> None:
    logs = "import logging; logging.basicConfig(stream=sys.stdout, format='> %(message)s'); logging.info('mine')"
    await slot.run(logs, log_levels={"root": 20})

    assert (await slot.output(), await slot.output(0, "stderr")) == (b"> mine\n", b"")
