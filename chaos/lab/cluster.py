"""A cluster whose hosts are whole machines (boot.py), which can lose power and sleep."""

from __future__ import annotations

import contextlib
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec

from chaos.cluster import ChaosCluster
from chaos.lab import boot
from chaos.network import Network
from chaos.waiting import wait_until
from depalma.agent.monitor import process_tree
from depalma.deploy.local import processes
from depalma.deploy.local.processes import ProcessIdentity, stop_all

SLOTS = 2
#: machines that boot at once; they share the processors
WAVE = 10


class LabCluster(ChaosCluster):
    """Nothing of it outlives the thread that starts it."""

    def __init__(self, network: Network, directory: Path, **options: Any) -> None:
        super().__init__(network, directory, **options)
        self.exits = directory / "exits"
        self.exits.touch()
        self.wrappers = {name: ["setpriv", "--pdeathsig", "KILL"] for name in self.masters}
        self._machines: dict[str, ProcessIdentity] = {}
        self._booter = subprocess.Popen(
            [sys.executable, "-m", boot.__name__], stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        )
        _weigh(self._booter.pid, -10)

    def _describe(self, settings: dict[str, Any]) -> dict[str, Any]:
        roaming = [{"name": name, "slots": SLOTS, "dir": str(self.folder(name))} for name in self.agents]
        return {**super()._describe(settings), "hosts": roaming}

    def start(self, *names: str) -> None:
        """Starts these masters and machines. Without names: all, and returns when they are ready."""
        for name in names:
            if name in self.masters:
                super().start(name)
                _weigh(self.pid(name), -7)
            else:
                self._boot(name)
        if not names:
            self.start(*self.masters)
            for first in range(0, len(self.agents), WAVE):
                self.start(*self.agents[first : first + WAVE])
                self.wait_ready()

    def _boot(self, name: str) -> None:
        assert self._booter.stdin is not None
        assert self._booter.stdout is not None
        paths = self.network.path(name), self.config, self.directory / "log" / f"{name}.log", self.exits
        self._booter.stdin.write(msgspec.json.encode(boot.Boot(name, *map(str, paths))) + b"\n")
        self._booter.stdin.flush()
        first = processes.identify(int(self._booter.stdout.readline()))
        assert first is not None
        self._machines[name] = first

    def running(self, name: str) -> bool:
        """Returns whether a master runs, or a machine has power."""
        return processes.alive(self._machines[name]) if name in self._machines else super().running(name)

    def power_off(self, *names: str) -> None:
        """Ends all processes of these machines at once."""
        for name in names:
            processes.send(self._machines[name], signal.SIGKILL)
        wait_until(lambda: not any(map(self.running, names)), within_s=120, what="machines are off")

    def processes(self, name: str, *roles: str) -> list[ProcessIdentity]:
        """Returns the `agent`, `monitor` or `watchdog` of a machine; without roles, all that runs there."""
        first = self._machines[name].pid
        pids = [first, *(pid for pid, _ in process_tree.descendants(first))]
        return [found for pid in pids if (not roles or _role(pid) in roles) and (found := processes.identify(pid))]

    def sleep(self, name: str) -> None:
        """Takes a machine off the network and stops all its processes; its clock goes on."""
        self.network.link(name, up=False)
        stopped: set[ProcessIdentity] = set()
        while awake := [process for process in self.processes(name) if process not in stopped]:
            for process in awake:
                processes.send(process, signal.SIGSTOP)
            stopped.update(awake)

    def wake(self, name: str) -> None:
        """Ends the sleep in the worst order: tasks first."""
        for process in reversed(self.processes(name)):
            processes.send(process, signal.SIGCONT)
        self.network.link(name, up=True)

    def stop(self) -> list[str]:
        """Switches the machines off and stops the masters; returns those that had to be killed."""
        self.power_off(*self._machines)
        self._booter.communicate()
        return stop_all(self.daemons.values(), 30.0)


def _weigh(pid: int, niceness: int) -> None:
    """Sets the share of the processors for a session, where sessions have shares.

    All agents are one session: as hundreds they would starve the masters, which real hosts cannot.
    """
    with contextlib.suppress(OSError):
        Path(f"/proc/{pid}/autogroup").write_text(str(niceness))


def _role(pid: int) -> str:
    if b"/depalma/monitor.py" in process_tree.read(f"/proc/{pid}/cmdline"):
        return "monitor"
    return {boot.AGENT: "agent", "task-watchdog": "watchdog"}.get(process_tree.name(pid), "")
