"""An agent enforces time limits while all its threads wait for the disk."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from pathlib import Path

from depalma.model import JobSpec
from tests.support.fake_leader import AgentProcess, FakeLeader, wait_until

#: Runs the real agent. After SIGUSR2 its event loop has one thread for blocking work, and that thread reads a named
#: pipe. This stands for a large archive, a directory of a million files, or a file server that does not answer.
AGENT_WHOSE_THREADS_CAN_BE_BLOCKED = """
import asyncio, runpy, signal, sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

pipe = Path(sys.argv[1])
sys.argv = sys.argv[sys.argv.index("depalma.remote"):]

def block_threads(*_):
    threads = ThreadPoolExecutor(1)
    threads.submit(pipe.read_bytes)
    asyncio.get_running_loop().set_default_executor(threads)

signal.signal(signal.SIGUSR2, block_threads)
runpy.run_module("depalma.remote", run_name="__main__")
"""


async def test_a_time_limit_is_enforced_while_all_threads_wait_for_the_disk(leader: FakeLeader, tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    agent = AgentProcess(tmp_path, [leader.url])
    agent.start(wrapper=[sys.executable, "-c", AGENT_WHOSE_THREADS_CAN_BE_BLOCKED, str(pipe)])
    try:
        await wait_until(lambda: leader.connected, "connection")
        agent.signal(signal.SIGUSR2)
        # Opening returns once the agent's thread reads the pipe, and closing releases that thread.
        with await asyncio.to_thread(pipe.open, "wb"):
            # The limit is longer than the second between two rounds of the agent's upkeep, so one falls within it.
            report = await leader.run(JobSpec(kind="command", argv=("sleep", "600"), timeout_s=2.0))
    finally:
        await agent.stop()

    assert report.outcome == "timed_out"
