"""F31: a host whose tasks want hundreds of times the processor that it has."""

from __future__ import annotations

import os
import signal
import time
from contextlib import suppress
from itertools import product
from pathlib import Path

from chaos.scenarios.agents import is_up
from chaos.scenarios.registry import scenario
from chaos.trial import Trial
from chaos.waiting import wait_until
from depalma.agent.monitor import process_tree
from depalma.client.client import Client
from depalma.common.config import Settings
from depalma.model.machines.lease import lease_times

_DEFAULTS = Settings()
TIMES = lease_times(_DEFAULTS.lease_s, _DEFAULTS.lease_margin)
HOST = "h1"
_BUSY = "while :; do :; done"
_WAIT_S = 240.0


@scenario("F31", "512 busy slots on one core", short={"slots": 512, "rounds": 2, "failover": 0},
          whole={"slots": 512, "rounds": 8, "failover": 0},
          needs=("setpriv",), clients=1, floor=1.0, load={"pause_s": 0.2},
          settings={"lease_s": TIMES.stop_s, "heartbeat_s": TIMES.renew_s})  # fmt: skip
def crowded_host(trial: Trial, slots: int, rounds: int, failover: int) -> None:
    """No task is killed for the load. But a host that is cut off or frozen still kills all before they may move."""
    # Root could change priorities faster than other accounts, and raise them.
    no_rights = ["setpriv", "--bounding-set", "-sys_admin,-sys_nice"]
    cores = os.sched_getaffinity(0)
    trial.cluster.wrappers[HOST] = ["taskset", "-c", str(max(cores)), *no_rights]
    for name in trial.cluster.masters:  # A sync would wait for the kernel's threads on the crowded core.
        trial.mounts.tmpfs(trial.cluster.folder(name), 2**30)
    trial.begin()
    for name in trial.cluster.masters:  # They stand for other machines.
        _keep_off(trial.cluster.pid(name), max(cores))
    with trial.cluster.client(deadline_s=_WAIT_S) as shared:
        shared.set_host(HOST, slots=slots)
        with Client(trial.cluster.urls, token=shared.add_user("ann").token, deadline_s=_WAIT_S) as personal:
            kinds = list(product((shared, personal), (False, True), (Crowd.cut_off, Crowd.freeze)))
            # The first and the last kind differ in everything, so two rounds try each choice.
            for client, all_at_once, fault in [kinds[-1], *kinds[:-1]][:rounds]:
                with Crowd(trial, client, slots, all_at_once=all_at_once) as crowd:
                    crowd.outlast_leases(kills_leader=bool(failover))
                    fault(crowd)


class Crowd:
    """Endless busy commands in all slots of the host. They are busy from their start, or all from one moment on."""

    def __init__(self, trial: Trial, client: Client, slots: int, *, all_at_once: bool) -> None:
        self._trial = trial
        self._slots = slots
        self._all_at_once = all_at_once
        self._mark = f"crowd-{trial.directory.name}-{time.monotonic_ns()}"
        script = f"kill -STOP $$; {_BUSY}" if all_at_once else _BUSY
        self._job = client.command(["/bin/sh", "-c", script, self._mark], array=slots, on_host=HOST, survive_s=0)
        trial.foreign.add(self._job.id)

    def __enter__(self) -> Crowd:
        return self

    def __exit__(self, *_: object) -> None:
        self._job.cancel()
        for pid in self._living():  # Only a run that has failed leaves any.
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        self._trial.network.heal()
        wait_until(lambda: is_up(self._trial, HOST), within_s=_WAIT_S, what=f"{HOST} is up again", every_s=0.2)

    def _living(self) -> dict[int, str]:
        """Returns the state of each process of the crowd."""
        found = {}
        for entry in Path("/proc").glob("[0-9]*"):
            is_ours = self._mark.encode() in process_tree.read(f"{entry}/cmdline")
            if is_ours and (now := process_tree.stat(int(entry.name))) is not None:
                found[int(entry.name)] = now.state
        return found

    def _await_all(self, state: str) -> list[int]:
        """Returns the processes once all of them are in this state."""

        def count() -> int:
            return sum(each == state for each in self._living().values())

        wait_until(count, lambda seen: seen == self._slots, within_s=_WAIT_S, what=f"all in state {state}", every_s=1)
        return list(self._living())

    def outlast_leases(self, *, kills_leader: bool) -> None:
        """Lets all tasks run. Two leases later, each must still be in its first attempt."""
        trial, began_s = self._trial, time.monotonic()
        for pid in self._await_all("T") if self._all_at_once else ():
            os.kill(pid, signal.SIGCONT)
        before = self._await_all("R")
        trial.note(f"{self._slots} tasks were busy after {time.monotonic() - began_s:.0f} s")
        if kills_leader:
            leader = trial.cluster.leader()
            trial.cluster.kill(leader)
            trial.cluster.start(leader)
            _keep_off(trial.cluster.pid(leader), max(os.sched_getaffinity(0)))
        time.sleep(2 * TIMES.stop_s)  # Nothing may happen in this time.
        repeated = sum(task.attempt != 1 or task.state != "running" for task in self._job.tasks())
        killed = max(repeated, len(set(before) - self._living().keys()))
        trial.none_of("tasks killed for the load", killed, f"the host has killed {killed} tasks without a fault")

    def cut_off(self) -> None:
        """Disconnects the host."""
        self._trial.network.cut(HOST, self._trial.cluster.masters)
        self._await_death("cut off")

    def freeze(self) -> None:
        """Stops agent and monitor, which leaves the killing to the watchdog."""
        agent = self._trial.cluster.pid(HOST)
        monitors = [
            pid for pid in process_tree.children(agent) if b"monitor.py" in process_tree.read(f"/proc/{pid}/cmdline")
        ]
        for pid in (agent, *monitors):
            os.kill(pid, signal.SIGSTOP)
        try:
            self._await_death("frozen")
        finally:
            for pid in (agent, *monitors):
                os.kill(pid, signal.SIGCONT)

    def _await_death(self, fault: str) -> None:
        """Requires that no task runs any more when the leader may move it. Slack does not stretch that time."""
        time.sleep(TIMES.move_s - TIMES.renew_s / 2)
        able = [pid for pid in self._living() if not _is_killed(pid)]
        self._trial.none_of(f"tasks that outlived the lease, {fault}", len(able), f"{fault}: {len(able)} tasks live on")
        wait_until(self._living, lambda left: not left, within_s=_WAIT_S, what="all tasks gone", every_s=0.5)


def _keep_off(pid: int, core: int) -> None:
    """Keeps a process off a core, if there is another one."""
    for thread in process_tree.threads(pid):
        with suppress(ProcessLookupError):
            os.sched_setaffinity(int(thread), os.sched_getaffinity(0) - {core} or {core})


def _is_killed(pid: int) -> bool:
    """Returns whether a process will run no more of its program, though it may wait for its turn to exit."""
    pending = process_tree.read(f"/proc/{pid}/status").partition(b"\nShdPnd:")[2].partition(b"\n")[0]
    return not pending or bool(int(pending, 16) >> (signal.SIGKILL - 1) & 1)
