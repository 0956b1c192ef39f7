"""Tasks of a real agent outlive the lease and the agent, each within its own deadline, also in sandboxes."""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from chaos.waiting import guarantee
from depalma.agent.monitor import takeover
from depalma.model import AttemptRef
from depalma.model.machines.lease import SurvivalRule
from tests.integration.test_agent_users import Host, call, is_dead, shell
from tests.support.fake_leader import FakeLeader, wait_until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give the agent another account")
SHORT_LEASE_S = 4.0
LONG_S = 600.0


@pytest.fixture
async def host(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Host]:
    async with FakeLeader(lease_s=SHORT_LEASE_S) as leader:
        leader.survival = SurvivalRule(0.0, 0.0)
        made = Host(getattr(request, "param", "namespaces"), tmp_path, leader)
        made.agent.config.write_text(made.agent.config.read_text().replace("slots: 2", "slots: 8"))
        try:
            await made.start()
            yield made
        finally:
            await made.agent.stop()
            takeover.dismiss(str(made.agent.root))


async def running(host: Host, user: str, first: str = ":", **fields: Any) -> tuple[AttemptRef, psutil.Process]:
    """Starts a command that sleeps, and returns once its monitor knows its lease."""
    ref, process = await host.sleeper(user, first, **fields)
    await settled(host, ref)
    return ref, process


async def settled(host: Host, ref: AttemptRef) -> None:
    await wait_until(lambda: ref in host.leader.started, "word that it runs")
    await host.leader.ask_processes()  # goes through every monitor, behind the grant


async def kill_agent(host: Host) -> None:
    host.agent.signal(signal.SIGKILL)
    await host.agent.exit_code()
    await host.leader.drop()


def monitor_of(process: psutil.Process) -> psutil.Process:
    return next(parent for parent in process.parents() if "monitor.py" in parent.cmdline()[3])


async def test_the_monitors_alone_end_each_task_at_its_own_deadline(host: Host) -> None:
    short = [await running(host, user) for user in ("", "ann")]
    middle, middle_process = await running(host, "ann", survive_s=2 * SHORT_LEASE_S)
    long = [await running(host, user, survive_s=LONG_S) for user in ("", "ann")]
    gate = host.common / "gate"
    function = await host.submit("", *call("os:system", f"until [ -e {gate} ]; do sleep 0.1; done", survive_s=LONG_S))
    await settled(host, function)

    host.agent.signal(signal.SIGSTOP)
    with guarantee():
        await wait_until(lambda: all(is_dead(process) for _, process in short), "end of the short tasks")
    assert not is_dead(middle_process)
    with guarantee():
        await wait_until(lambda: is_dead(middle_process), "end of the task with the next deadline")
    gate.touch()
    host.agent.signal(signal.SIGCONT)

    for ref in (middle, *(ref for ref, _ in short)):
        assert (await host.leader.report(ref)).outcome == "lost"
    assert (await host.leader.report(function)).outcome == "succeeded"
    assert not any(is_dead(process) for _, process in long)
    assert len({hello.incarnation for hello in host.leader.hellos}) == 1
    assert await host.output("ann", shell("echo again")) == "again\n"


async def test_a_monitor_that_is_stopped_prolongs_no_short_task(host: Host) -> None:
    """A sandbox is killed by the monitor outside, and that by the watchdog."""
    _, short = await running(host, "ann")
    _, middle = await running(host, "", survive_s=2 * SHORT_LEASE_S)
    _, long = await running(host, "", survive_s=LONG_S)

    host.agent.signal(signal.SIGSTOP)
    monitor_of(short).suspend()
    with guarantee():
        await wait_until(lambda: is_dead(short), "end of the task whose monitor is stopped")
    assert not is_dead(middle)

    monitor_of(middle).suspend()
    with guarantee():
        await wait_until(lambda: is_dead(middle) and is_dead(long), "end of everything")
    host.agent.signal(signal.SIGCONT)
    await wait_until(lambda: host.leader.hellos[-1].incarnation != host.leader.hellos[0].incarnation, "new incarnation")


@pytest.mark.parametrize("host", ["namespaces", "landlock", "accounts"], indirect=True)
async def test_the_next_agent_takes_commands_over_with_output_limits_and_exit_codes(host: Host) -> None:
    leader = host.leader
    other = "bob" if host.kind == "accounts" else ""

    async def gated(user: str, gate: str, then: str, **fields: Any) -> AttemptRef:
        script = f"echo before; until [ -e {host.common}/{gate} ]; do sleep 0.1; done; {then}"
        ref = await host.submit(user, shell(script, survive_s=LONG_S, **fields))
        await settled(host, ref)
        return ref

    ending = f"echo after; echo x > kept; touch {host.common}/ended$DEPALMA_JOB_ID"
    meanwhile = [await gated(user, "first", ending, outputs=("kept",)) for user in (other, "ann")]
    later = await gated("ann", "second", "echo after; exit 7")
    limited = await gated(other, "second", "yes", max_output_bytes=1000)
    sleeper, _ = await running(host, "ann", survive_s=LONG_S)
    _, mortal = await running(host, "ann", survive_s=0.0)

    await kill_agent(host)
    (notice,) = await wait_until(lambda: leader.gone, "word of the monitor")
    assert is_dead(mortal)
    assert set(map(tuple, notice["surviving"])) == {*meanwhile, later, limited, sleeper}
    (host.common / "first").touch()
    await wait_until(lambda: len(list(host.common.glob("ended*"))) == 2, "ends without an agent")
    await host.start()
    for ref in meanwhile:
        report = await leader.report(ref)
        assert (report.outcome, report.outputs is not None) == ("succeeded", True)
        assert (await leader.ask_output(ref)).data == b"before\nafter\n"
    assert await host.output("ann", shell("echo new")) == "new\n"

    host.agent.signal(signal.SIGUSR1)
    assert await host.agent.exit_code() == 6
    await leader.drop()
    await host.start()
    assert set(leader.hellos[-1].running) == {later, limited, sleeper}
    assert (await leader.ask_output(later)).data == b"before\n"
    assert await host.enter(sleeper, "echo inside", tty=False) == "inside\n"
    (host.common / "second").touch()
    assert (await leader.report(later)).exit_code == 7
    assert (await leader.report(limited)).error_code == "output_limit"
    await host.end(sleeper)


async def test_without_a_next_agent_commands_end_at_their_deadlines_and_the_masters_are_told(host: Host) -> None:
    _, short = await running(host, "ann")
    _, long = await running(host, "", survive_s=2 * SHORT_LEASE_S)
    monitor = monitor_of(long)

    await kill_agent(host)

    with guarantee():
        await wait_until(lambda: is_dead(short), "end of the short command")
    assert not is_dead(long)
    with guarantee():
        await wait_until(lambda: is_dead(monitor), "end of the monitor")
    assert is_dead(long)
    assert "surviving" not in host.leader.gone[-1]


async def test_commands_die_with_a_monitor_that_was_taken_over(host: Host) -> None:
    _, long = await running(host, "", survive_s=LONG_S)
    await kill_agent(host)
    await host.start()

    monitor_of(long).kill()

    await wait_until(lambda: not host.leader.hellos[-1].running, "incarnation without it")
    assert is_dead(long)


async def test_the_next_agent_finishes_the_upload_of_a_command_whose_slot_is_taken_again(host: Host) -> None:
    _, short = await running(host, "ann")
    host.leader.takes_blobs = False
    script = f"until [ -e {host.common}/gate ]; do sleep 0.1; done; echo x > kept"
    ended = await host.submit("ann", shell(script, outputs=("kept",), survive_s=LONG_S))
    await settled(host, ended)
    (host.common / "gate").touch()
    await wait_until(lambda: os.listdir(host.agent.root / "blobs/cache"), "archive that waits for its upload")
    following, _ = await running(host, "ann", "echo next", survive_s=LONG_S)

    await kill_agent(host)
    with guarantee():
        await wait_until(lambda: is_dead(short), "end of the host's lease")
    host.leader.takes_blobs = True
    await host.start()

    report = await host.leader.report(ended)
    assert report.outcome == "succeeded", report
    assert report.outputs.digest in host.leader.blobs
    assert (await host.leader.ask_output(following)).data == b"next\n"
    await host.end(following)
