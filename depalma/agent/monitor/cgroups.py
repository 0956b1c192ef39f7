"""Makes control groups for one monitor, where the kernel allows it. Standard library only.

The guarantees of the monitor do not depend on them, and every failure means "not available here": a laptop without
delegation, a container with a read-only `/sys`, a kernel without the controller. What is available is found out by
trying it, never from versions.

```
v2   BASE/depalma-PID/tasks    the monitor, and so everything that it has just started
                     /outside  the monitor, while it writes `cgroup.kill` of the others
                     /agent    its agent, if controllers need a directory without processes (delegation)
                     /k12      a task that has limits, or has run for a second: systemd-oomd kills whole groups
v1   BASE/depalma-PID/k12      the same, in the hierarchies of memory, pids and cpuacct
```
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Callable, Iterable

from depalma.agent.monitor import process_tree

#: In a worker's environment: what `ControlGroups.borrowed` needs.
GROUPS = "DEPALMA_CGROUPS"
#: Set to anything: no control group is used.
OFF = "DEPALMA_NO_CGROUPS"
_PREFIX = "depalma-"
_V1 = ("memory", "pids", "cpuacct")
_V2 = ("memory", "pids")


def own_places(process: str = "self") -> dict[str, str]:
    """Returns the control group directory of a process in each hierarchy: `v2`, and the v1 controllers by name."""
    try:
        with open(f"/proc/{process}/cgroup", errors="surrogateescape") as file:
            paths = [line.rstrip("\n").split(":", 2) for line in file]
        with open("/proc/self/mountinfo", errors="surrogateescape", newline="\n") as file:
            mounts = [line.rstrip("\n").split(" ") for line in file]  # a field may be empty
    except OSError:
        return {}
    found: dict[str, str] = {}
    for mount in mounts:
        dash = mount.index("-")
        kind, options = mount[dash + 1], mount[dash + 3].split(",")
        for number, names, path in paths:
            if kind == "cgroup2" and number == "0":
                wanted = ["v2"]
            elif kind == "cgroup" and names and set(names.split(",")) <= set(options):
                wanted = names.split(",")
            else:
                continue
            below = os.path.relpath(path, mount[3])
            if not below.startswith(".."):
                found.update(dict.fromkeys(wanted, os.path.normpath(os.path.join(mount[4], below))))
    return found


class TaskGroup:
    """The control groups of one task. Its first process joins them by writing to the files in `procs`."""

    def __init__(self, directories: dict[str, str]) -> None:
        self.directories = directories  #: by what they are for: memory, pids, cpu
        self.procs = [f"{directory}/cgroup.procs" for directory in dict.fromkeys(directories.values())]

    @classmethod
    def of(cls, pid: int) -> TaskGroup:
        """Returns the groups that a process is in and the calling one is not."""
        own = own_places()
        return cls({kind: directory for kind, directory in own_places(str(pid)).items() if directory != own.get(kind)})

    def cpu_s(self) -> float | None:
        """Returns the CPU time of all processes that were ever in the group; None = not counted here."""
        directory = self.directories.get("cpu", "")
        usage = _read(f"{directory}/cpuacct.usage") if directory else ""
        if usage:
            return int(usage) / 1e9
        used = _fields(f"{directory}/cpu.stat").get("usage_usec") if directory else None
        return None if used is None else used / 1e6

    def out_of_memory(self) -> bool:
        """Returns whether the OOM killer has killed a process of the group."""
        directory = self.directories.get("memory", "")
        files = (f"{directory}/memory.events", f"{directory}/memory.oom_control") if directory else ()
        return any(_fields(name).get("oom_kill", 0) for name in files)

    def forks_refused(self) -> bool:
        """Returns whether a fork failed because of the process limit."""
        directory = self.directories.get("pids", "")
        return bool(directory and _fields(f"{directory}/pids.events").get("max", 0))

    def pids(self) -> list[int]:
        return [int(word) for word in _read(self.procs[0]).split()] if self.procs else []

    def kill(self) -> None:
        """Kills all processes of the group atomically, if the kernel has `cgroup.kill`."""
        for directory in set(self.directories.values()):
            _write(f"{directory}/cgroup.kill", "1")

    def remove(self) -> bool:
        """Removes the directories. Returns whether they are gone: a dying process still keeps them."""
        for directory in set(self.directories.values()):
            with contextlib.suppress(OSError):
                os.rmdir(directory)
        return not any(os.path.exists(directory) for directory in self.directories.values())


class ControlGroups:
    """The control groups that this process can use; where there are none, all methods work and do nothing."""

    def __init__(self) -> None:
        places = {} if os.environ.get(OFF) else own_places()
        self._name = f"{_PREFIX}{os.getpid()}"
        self._borrower = ""
        self._unremoved: list[TaskGroup] = []
        self._bases = {kind: place for kind, place in places.items() if kind == "v2" or kind in _V1}
        if "v2" in self._bases:
            # An earlier monitor may have moved the agent.
            base, name = os.path.split(self._bases["v2"])
            if name == "agent" and os.path.basename(base).startswith(_PREFIX):
                self._bases["v2"] = os.path.dirname(base)
        for base in self._bases.values():
            _remove_stale(base)
        self._v2 = self._make_v2()
        self._controllers: set[str] = self._enable() if self._v2 else set()
        self._v1: dict[str, str] = {
            kind: directory
            for kind in _V1
            if kind in self._bases and kind not in self._controllers and (directory := self._make_v1(kind))
        }

    def shared(self) -> str:
        """Serializes the paths of the groups, for `borrowed` in another process."""
        return json.dumps([self._v2, sorted(self._controllers), self._v1])

    @classmethod
    def borrowed(cls, text: str) -> ControlGroups:
        """Returns the monitor's groups for use in a worker or a user's monitor; `text` comes from `shared`.

        A borrower makes groups for its own tasks. Killing or removing all groups is left to the monitor.
        """
        own = cls.__new__(cls)
        own._v2, controllers, own._v1 = json.loads(text or '["", [], {}]')
        own._controllers, own._bases, own._unremoved = set(controllers), {}, []
        own._borrower = f"{os.urandom(4).hex()}."  # process ids repeat from sandbox to sandbox
        return own

    # ------------------------------------------------------------ what is available

    def facts(self) -> dict[str, str]:
        """Returns which cgroup version provides each available feature: kill, memory, processes, cpu time."""
        found = {"kill": "cgroup v2"} if self._v2 else {}
        for what, kind in (("memory", "memory"), ("processes", "pids")):
            if kind in self._controllers:
                found[what] = "cgroup v2"
            elif kind in self._v1:
                found[what] = "cgroup v1"
        if self._v2:
            found["cpu time"] = "cgroup v2"
        elif "cpuacct" in self._v1:
            found["cpu time"] = "cgroup v1"
        return found

    def _make_v2(self) -> str:
        """Makes the monitor's v2 groups and joins `tasks`. Returns their parent; empty without `cgroup.kill`."""
        directory = f"{self._bases['v2']}/{self._name}" if "v2" in self._bases else ""
        if not directory:
            return ""
        try:
            for name in (directory, f"{directory}/outside", f"{directory}/tasks"):
                os.mkdir(name, 0o755)
            if not os.path.exists(f"{directory}/tasks/cgroup.kill") or not _write(
                f"{directory}/tasks/cgroup.procs", "0"
            ):
                raise OSError
        except OSError:
            _remove_groups(directory)
            return ""
        _spare(f"{directory}/tasks")
        return directory

    def _enable(self) -> set[str]:
        """Enables the v2 controllers for the groups of tasks, and returns those that are enabled.

        The kernel enables a controller only below a group without processes. So agent and watchdog are moved out of the
        base group. If it has other processes too, the missing controllers are not used.
        """
        base = self._bases["v2"]
        wanted = [name for name in _V2 if name in _read(f"{base}/cgroup.controllers").split()]
        missing = [name for name in wanted if name not in _read(f"{base}/cgroup.subtree_control").split()]
        if missing:
            inside = {int(word) for word in _read(f"{base}/cgroup.procs").split()}
            if inside - {os.getppid(), *process_tree.children(os.getppid())}:  # others than agent and watchdog
                wanted = [name for name in wanted if name not in missing]
            elif inside:
                with contextlib.suppress(OSError):
                    os.mkdir(f"{self._v2}/agent", 0o755)
                _spare(f"{self._v2}/agent")
                for pid in inside:
                    _write(f"{self._v2}/agent/cgroup.procs", str(pid))
        for name in wanted:
            _write(f"{base}/cgroup.subtree_control", f"+{name}")
            _write(f"{self._v2}/cgroup.subtree_control", f"+{name}")
        enabled = set(_read(f"{self._v2}/cgroup.subtree_control").split())
        return enabled & set(_V2)

    def _make_v1(self, kind: str) -> str:
        directory = f"{self._bases[kind]}/{self._name}"
        try:
            os.mkdir(directory, 0o755)
        except OSError:
            return ""
        return directory

    # ------------------------------------------------------------ tasks

    def group(self, key: str, *, memory_bytes: int, processes: int, cpu_s: float) -> TaskGroup:
        """Returns the groups for a task with these limits (0 = none), as far as they are available."""
        self._remove_old()
        directories: dict[str, str] = {}
        if memory_bytes:
            settings = [("memory.max", memory_bytes), ("memory.swap.max", 0), ("memory.oom.group", 1)]
            if "memory" in self._v1:
                settings = [("memory.limit_in_bytes", memory_bytes), ("memory.memsw.limit_in_bytes", memory_bytes)]
            self._add(directories, "memory", "memory", key, settings)
        if processes:
            self._add(directories, "pids", "pids", key, [("pids.max", processes)])
        if cpu_s:
            self._add(directories, "cpu", "cpuacct", key, [])
        return TaskGroup(directories)

    def _add(
        self, directories: dict[str, str], what: str, kind: str, key: str, settings: list[tuple[str, int]]
    ) -> None:
        """Makes a task's group for the controller `kind`, and enters it in `directories` under `what`.

        The first setting is the limit itself. If the kernel refuses it, or the controller is not available, nothing is
        entered.
        """
        whole = kind in self._controllers or (kind == "cpuacct" and self._v2)
        directory = f"{self._v2 if whole else self._v1.get(kind, '')}/k{self._borrower}{key}"
        if directory.startswith("/k"):
            return
        # An agent in another PID namespace cannot see this process, and may have removed the empty parent as stale.
        os.makedirs(directory, 0o755, exist_ok=True)
        if settings and not _write(f"{directory}/{settings[0][0]}", str(settings[0][1])):
            return
        for name, value in settings[1:]:
            _write(f"{directory}/{name}", str(value))  # swap may not be counted here
        directories[what] = directory

    def leaf(self, key: str, pids: Callable[[], list[int]]) -> TaskGroup:
        """Moves those processes of a task that are still in the monitor's group into one of their own."""
        self._remove_old()
        directory = f"{self._v2}/k{self._borrower}{key}"
        if not self._v2 or os.path.exists(directory):  # it has one for its limits
            return TaskGroup({})
        with contextlib.suppress(OSError):
            os.mkdir(directory, 0o755)
        for _ in range(2):  # the second time: what was forked during the first
            for pid in set(map(str, pids())) & set(_read(f"{self._v2}/tasks/cgroup.procs").split()):
                _write(f"{directory}/cgroup.procs", pid)
        return TaskGroup({"leaf": directory})

    def discard(self, group: TaskGroup) -> None:
        """Removes the groups of an ended task. If dying processes still occupy them, that is retried later."""
        if not group.remove():
            self._unremoved.append(group)

    def _remove_old(self) -> None:
        """Retries the removal of groups that dying processes still occupied when their task ended."""
        self._unremoved = [group for group in self._unremoved if not group.remove()]

    # ------------------------------------------------------------ everything

    def kill_all(self) -> None:
        """Kills everything in the groups except the calling process, at one moment."""
        if self._borrower or not self._v2 or not _write(f"{self._v2}/outside/cgroup.procs", "0"):
            return
        for directory in _directories(self._v2):
            if os.path.basename(directory) not in ("outside", "agent"):
                _write(f"{directory}/cgroup.kill", "1")

    def go_on(self) -> None:
        """Moves the monitor back into `tasks` after `kill_all`, so that new processes start there again."""
        if self._v2 and not self._borrower:
            _write(f"{self._v2}/tasks/cgroup.procs", "0")
            for directory in _directories(self._v2):  # also those that workers and users' monitors had made
                if os.path.basename(directory).startswith("k"):
                    _remove_groups(directory)

    def close(self) -> None:
        """Leaves the groups and removes them."""
        if self._borrower:
            return
        if self._v2:
            _write(f"{self._bases['v2']}/cgroup.procs", "0") or _write(f"{self._v2}/outside/cgroup.procs", "0")
            _remove_groups(self._v2)
        for directory in self._v1.values():
            _remove_groups(directory)
        self._v2, self._v1 = "", {}


def _spare(directory: str) -> None:
    """Asks systemd-oomd not to kill a group."""
    with contextlib.suppress(OSError):
        os.setxattr(directory, "user.oomd_omit", b"1")


def _remove_stale(base: str) -> None:
    """Removes the groups of killed monitors; a directory with a process in it cannot be removed."""
    for directory in _directories(base):
        number = os.path.basename(directory).removeprefix(_PREFIX)
        if (
            os.path.basename(directory).startswith(_PREFIX)
            and number.isdigit()
            and not os.path.exists(f"/proc/{number}")
        ):
            _remove_groups(directory)


def _remove_groups(directory: str) -> None:
    for inner in _directories(directory):
        with contextlib.suppress(OSError):
            os.rmdir(inner)
    with contextlib.suppress(OSError):
        os.rmdir(directory)


def _directories(directory: str) -> Iterable[str]:
    try:
        return sorted((entry.path for entry in os.scandir(directory) if entry.is_dir()), reverse=True)  # tasks first
    except OSError:
        return []


def _fields(path: str) -> dict[str, int]:
    words = [line.split() for line in _read(path).splitlines()]
    return {pair[0]: int(pair[1]) for pair in words if len(pair) == 2 and pair[1].isdigit()}


def _read(path: str) -> str:
    try:
        with open(path) as file:
            return file.read()
    except OSError:
        return ""


def _write(path: str, text: str) -> bool:
    """Writes to a control file. Returns whether the kernel accepted the text."""
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        os.write(fd, text.encode())
    except OSError:
        return False
    else:
        return True
    finally:
        os.close(fd)
