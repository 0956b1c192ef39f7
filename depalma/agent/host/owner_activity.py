"""Measures what the owner of the machine does: his last input, and the load that is not the cluster's. It is cheap.

Sources of input, as far as they can be read: terminals (the kernel notes when each last had input, to some seconds),
logins, input devices (whether there was input, never which), and the idle time of desktops (`desktop_idle`).
"""

from __future__ import annotations

import contextlib
import glob
import os
import re
import shutil
import subprocess
import time
from collections import deque
from typing import NamedTuple

import psutil

from depalma.agent.host.cluster_daemons import ClusterDaemons
from depalma.agent.monitor import process_tree

#: Foreign load is averaged over this time. With a shorter one, every cron job would look like the owner.
_WINDOW_S = 5.0
_RESCAN_S = 10.0
#: After a change of terminals, the processes that have one are looked up for so long: a task first makes a terminal,
#: and uses it only later.
_SURE_S = 5.0
_PROGRAM_S = 3.0
_DRIVER_S = 20.0  #: without persistence mode NVIDIA's driver first starts each GPU
_GPUS_AT_ONCE = 4  #: `nvidia-smi pmon` shows no more
_TERMINALS = ("/dev/tty[0-9]*", "/dev/pts/[0-9]*")
_DEVICES = "/dev/input/event*"
_DEV = re.compile(r"^/dev/(?=tty|pts/|input/)")  #: left out of the names of devices, as `who` does
_CLASSES = "/sys/class/input"
_SESSIONS = "/run/systemd/sessions/*"
_DESKTOPS = ("x11", "wayland", "mir")
#: Device numbers of the terminals that the agent made for exec sessions, also while no process has them.
made: set[int] = set()


class InputActivity:
    """Finds the last input. The arguments are for tests."""

    def __init__(
        self,
        terminals: tuple[str, ...] = _TERMINALS,
        devices: str = _DEVICES,
        *,
        logins: bool = True,
        classes: str = _CLASSES,
        sessions: str = _SESSIONS,
    ) -> None:
        self._sessions = sessions
        self._terminals = terminals
        self._devices = devices
        self._classes = classes
        self._logins = logins
        self._open: dict[str, int] = {}
        self._rescan_s = 0.0
        self._found: list[tuple[float, str, int]] = []  #: terminals: last input, name, number; the last one first
        self._sure_s = 0.0  #: until when the terminals of tasks are looked up again, after a change
        self._latest: list[tuple[float, str, int]] = []  #: the last used terminal that no task has, if any
        self._device_at: tuple[float, str] = (0.0, "")  #: when and on which input device an event was last seen

    @property
    def reads_devices(self) -> bool:
        """Whether input at the machine's own keyboard is seen."""
        return bool(self._open)

    def last(self, wall: float, now: float) -> tuple[float | None, str]:
        """Returns when (seconds since the epoch) and where the last input was; None if nothing can be known."""
        found = [self._of_terminals(now), self._of_devices(wall, now)]
        if self._logins:
            found += [(user.started, f"{user.terminal or 'login'} ({user.name} logged in)") for user in psutil.users()]
            found += [  # newer systems have no utmp
                (int(one["REALTIME"]) / 1e6, f"{one.get('TTY') or 'login'} ({one.get('USER')} logged in)")
                for one in _user_sessions(self._sessions).values()
                if one.get("REALTIME", "").isdecimal() and (one.get("TTY") or one.get("TYPE") in _DESKTOPS)
            ]
        at, where = max(found)
        return (at, where) if at else (None, "")

    def _of_terminals(self, now: float) -> tuple[float, str]:
        """Returns the last input on a terminal that no task has."""
        found = []
        for pattern in self._terminals:
            for name in glob.glob(pattern):
                with contextlib.suppress(OSError):
                    seen = os.stat(name)
                    found.append((seen.st_atime, _DEV.sub("", name), seen.st_rdev))
        found.sort(reverse=True)
        if found != self._found:
            self._found, self._sure_s = found, now + _SURE_S
        if now <= self._sure_s:
            own = _own_terminals() if found else set()
            self._latest = [terminal for terminal in found if terminal[2] not in own][:1]
        return self._latest[0][:2] if self._latest else (0.0, "")

    def _of_devices(self, wall: float, now: float) -> tuple[float, str]:
        """Drains the input devices, and returns when and on which of them an event was last seen."""
        if now >= self._rescan_s:
            self._rescan_s = now + _RESCAN_S
            self._reopen()
        for name, handle in list(self._open.items()):
            try:
                while os.read(handle, 4096):  # it only matters that there is input, not which
                    self._device_at = wall, _DEV.sub("", name)
            except BlockingIOError:
                continue
            except OSError:  # unplugged
                os.close(self._open.pop(name))
        return self._device_at

    def _reopen(self) -> None:
        """Opens the keyboards and mice that are not open yet, as far as this account may read them."""
        for name in glob.glob(self._devices):
            if name not in self._open and self._has_keys(name):
                with contextlib.suppress(OSError):
                    self._open[name] = os.open(name, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)

    def _has_keys(self, device: str) -> bool:
        """Returns whether a device has keys or buttons: a sensor sends events without any user."""
        path = f"{self._classes}/{os.path.basename(device)}/device/capabilities/key"
        return bool(process_tree.read(path).strip(b"0 \n"))

    def close(self) -> None:
        """Closes the devices; a later look opens them again."""
        for handle in self._open.values():
            os.close(handle)
        self._open.clear()
        self._rescan_s = 0.0


#: The monitor that this agent has taken over from an earlier one, if any: it is not below this process.
inherited_monitors: set[int] = set()


def _task_processes() -> set[int]:
    """Returns the monitor and everything else that was started for this host."""
    inherited = set(inherited_monitors)
    return inherited | {pid for top in (os.getpid(), *inherited) for pid, _ in process_tree.descendants(top)}


def _own_terminals() -> set[int]:
    """Returns the device numbers of the terminals that tasks have."""
    found = set(made)
    depth = len(process_tree.namespace_pids(os.getpid()))
    for pid in _task_processes():
        words = process_tree.stat_fields(f"/proc/{pid}/stat")
        # The terminals of a sandbox are numbered anew: its first one is not the owner's first one.
        if words and (number := int(words[4])) > 0 and len(process_tree.namespace_pids(pid)) <= depth:
            # This decodes the field tty_nr of /proc/PID/stat into the major and the minor number.
            found.add(os.makedev((number >> 8) & 0xFFF, (number & 0xFF) | ((number >> 12) & 0xFFF00)))
    return found


def desktop_idle(places: str = _SESSIONS, *, reads_devices: bool = False) -> tuple[float, str] | None:
    """Returns the time of the last desktop input that logind knows, and a name for its source. Blocks.

    The time is 0 if a desktop is in use at this moment, and the result is None if logind knows nothing. Some desktops
    never report idleness, and so always seem in use. They count as in use unless the agent `reads_devices`.
    """
    sessions = [name for name, said in _user_sessions(places).items() if said.get("TYPE") in _DESKTOPS]
    if not sessions or shutil.which("loginctl") is None:
        return None
    words = ["loginctl", "show-session", *sessions, "-p", "IdleHint", "-p", "IdleSinceHint"]
    last = 0.0
    for block in _output(words, _PROGRAM_S).split("\n\n"):
        said = _fields(block)
        if said.get("IdleHint") == "no" and not (reads_devices and said.get("IdleSinceHint") == "0"):
            return 0.0, "the desktop"
        with contextlib.suppress(ValueError):
            last = max(last, int(said.get("IdleSinceHint", "0")) / 1e6)
    return (last, "the desktop") if last else None


def _fields(text: str) -> dict[str, str]:
    """Returns what `NAME=value` lines say."""
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line)


def _user_sessions(places: str) -> dict[str, dict[str, str]]:
    """Returns what logind has noted of the open sessions of users, by their names."""
    files = filter(os.path.isfile, glob.glob(places))  # there are FIFOs too, which would block
    found = {os.path.basename(path): _fields(process_tree.read(path).decode(errors="replace")) for path in files}
    return {
        name: said for name, said in found.items() if said.get("CLASS") == "user" and said.get("STATE") != "closing"
    }


def foreign_gpu_percent() -> float | None:
    """Returns the foreign load of the busiest NVIDIA GPU; None if it cannot be measured (blocks for a second)."""
    if shutil.which("nvidia-smi") is None:
        return None
    own = {os.getpid(), *_task_processes()}
    lines = _gpu_processes()
    own |= _task_processes()  # tasks that have started meanwhile
    by_gpu: dict[str, float] = {}
    for line in lines:
        words = line.split()  # gpu, process, type, its share in percent, …
        if len(words) > 3 and words[1].isdigit() and words[3].isdigit() and int(words[1]) not in own:
            by_gpu[words[0]] = by_gpu.get(words[0], 0.0) + int(words[3])
    return max(by_gpu.values(), default=0.0)


def _gpu_processes() -> list[str]:
    """Returns the lines of `nvidia-smi pmon` for all GPUs."""
    listed = _output(["nvidia-smi", "--query-gpu=index", "--format=csv,noheader"], _DRIVER_S)
    gpus = [line for line in listed.splitlines() if line.isdecimal()]
    choices = [["-i", ",".join(gpus[at : at + _GPUS_AT_ONCE])] for at in range(0, len(gpus), _GPUS_AT_ONCE)]
    words = ["nvidia-smi", "pmon", "-c", "1", "-s", "u"]
    return [line for some in choices or [[]] for line in _output([*words, *some], _DRIVER_S).splitlines()]


def _output(words: list[str], timeout_s: float) -> str:
    try:
        done = subprocess.run(words, capture_output=True, text=True, timeout=timeout_s, check=False)
    except (OSError, subprocess.SubprocessError):
        return ""
    return done.stdout if done.returncode == 0 else ""


class _Sample(NamedTuple):
    at_s: float
    before: tuple[int, int]  #: ticks of all processors, and the busy ones, before `own` was looked at
    own: int
    after: tuple[int, int]


class ForeignCpu:
    """Measures the foreign load of all processors over the last seconds.

    Not foreign are this agent with its tasks, and the masters and other agents of the machine with theirs.
    """

    def __init__(self) -> None:
        self._samples: deque[_Sample] = deque()
        self._daemons = ClusterDaemons()
        self._others_ticks = 0

    def percent(self) -> float | None:
        """Takes a sample, and returns the foreign share of all CPUs since the window's oldest one; None at first."""
        now = time.monotonic()
        before = machine_ticks()
        samples = self._samples
        self._others_ticks += sum(self._daemons.used(without=os.getpid()))
        samples.append(_Sample(now, before, own_ticks() + self._others_ticks, machine_ticks()))
        while len(samples) > 2 and now - samples[1].at_s >= _WINDOW_S:
            samples.popleft()
        first, last = samples[0], samples[-1]
        # `busy` is measured over a span within that of `own`, so that own load never counts as foreign if this process
        # was paused between the two readings.
        total, busy = last.before[0] - first.after[0], last.before[1] - first.after[1]
        if total <= 0 or last.at_s - first.at_s > 4 * _WINDOW_S:
            self._samples = deque([last])  # this is the first sample, or the others are too old
            return None
        # The time of children that a task does not wait for is lost, so the own ticks may seem to shrink.
        return max(0.0, 100.0 * (busy - max(0, last.own - first.own)) / total)


def machine_ticks() -> tuple[int, int]:
    """Returns the ticks of all processors, and those in which they did something."""
    words = [int(word) for word in process_tree.read("/proc/stat").split(b"\n", 1)[0].split()[1:9]]
    user, nice, system, _, _, irq, soft, _ = words
    return sum(words), user + nice + system + irq + soft


def own_ticks() -> int:
    """Returns the ticks that this process and everything below it has used, what has ended included."""
    own = os.getpid()
    total = 0
    for pid in (own, *_task_processes()):
        total += sum(map(int, process_tree.stat_fields(f"/proc/{pid}/stat")[11:15]))
    return total
