"""What a replica does for its connections all the time: when it fails, the master hears of it."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

from depalma.consensus.settings import Member, ReplicaSettings
from depalma.consensus.transport import PeerConnections


class Keys:
    """A keyring with a defect."""

    credentials = None

    async def watch(self) -> None:
        raise ZeroDivisionError


async def test_a_service_that_fails_is_told(tmp_path: Path) -> None:
    told: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.put_nowait(context))
    settings = ReplicaSettings(id="m1", members=(Member(id="m1", host="127.0.0.1", raft_port=0),), directory=tmp_path)
    keys: Any = Keys()
    mesh = PeerConnections(settings, keys, on_frames=print, on_connected=print, on_disconnected=print)
    await mesh.start()
    try:
        async with asyncio.timeout(30):
            assert isinstance((await told.get())["exception"], ZeroDivisionError)
    finally:
        mesh.close()
        await mesh.wait_closed()
