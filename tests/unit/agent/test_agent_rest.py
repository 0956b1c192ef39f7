"""What lets an agent and its monitor rest, and what wakes them."""

from __future__ import annotations

import asyncio
import os
import select
from pathlib import Path

import pytest

from depalma.agent import pace
from depalma.agent.core.agent_core import AgentCore
from depalma.agent.core.events import OwnerChanged
from depalma.agent.host import owner_watch
from depalma.agent.host.owner_watch import watching
from depalma.agent.monitor.alarm import Alarm
from depalma.agent.monitor.clock import boottime
from depalma.common.files import pause_file
from depalma.model.machines.owner_policy import HostPause


async def test_a_calm_agent_ticks_when_its_lease_is_about_to_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pace, "until_wakeup_s", lambda: 3600.0)
    monkeypatch.setattr(pace, "_TICK_S", 0.0)
    core = AgentCore(slots=1, python="3.11", incarnation="a")
    ticks = pace.TickPace(core)
    tick = asyncio.create_task(ticks.wait())
    for _ in range(10):
        await asyncio.sleep(0)
        ticks.look()
    assert not tick.done()

    core.leases.due_s = core.leases.until_s = boottime() + 0.5
    ticks.look()

    await asyncio.wait_for(tick, 30)


async def test_a_pause_wakes_a_calm_agent(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(owner_watch, "until_wakeup_s", lambda: 3600.0)
    changes: asyncio.Queue[OwnerChanged] = asyncio.Queue()
    watch = asyncio.create_task(owner_watch.OwnerWatch(tmp_path, changes.put_nowait, print).watch())
    await asyncio.sleep(0)

    pause_file.begin(tmp_path, HostPause(1.0))

    assert (await asyncio.wait_for(changes.get(), 30)).reason
    watch.cancel()


async def test_a_watch_says_when_it_does_not_work(tmp_path: Path) -> None:
    with watching(tmp_path / "missing" / "pause", print) as works:
        assert not works


def test_an_alarm_whose_time_was_slept_through_rings_once() -> None:
    alarm = Alarm()
    alarm.set(float("inf"))
    assert not select.select([alarm.fd], [], [], 0)[0]
    past_s = boottime() - 1
    alarm.set(past_s)
    assert select.select([alarm.fd], [], [], 30)[0]
    alarm.silence()
    alarm.set(past_s)
    assert not select.select([alarm.fd], [], [], 0)[0]
    os.close(alarm.fd)
