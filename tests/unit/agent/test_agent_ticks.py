"""The agent's clock goes on whatever the disk does."""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from depalma.agent.core.events import OwnerChanged
from depalma.agent.host.owner_watch import OwnerWatch
from depalma.common.files import pause_file
from depalma.model.machines.owner_policy import HostPause, OwnerPolicy


async def test_the_owner_is_seen_while_files_take_long(tmp_path: Path) -> None:
    done = threading.Event()
    threads = ThreadPoolExecutor(1)
    asyncio.get_running_loop().set_default_executor(threads)
    threads.submit(done.wait)
    changes: list[OwnerChanged] = []
    owner = OwnerWatch(tmp_path, changes.append, lambda news: None)
    owner._policy = OwnerPolicy(cpu_percent=99.0)
    pause_file.begin(tmp_path, HostPause(time.time()))
    try:
        await asyncio.wait_for(owner.look(), 30.0)
        assert changes[0].reason
    finally:
        done.set()
        owner._thread.shutdown()
