"""Simulates machines by network namespaces on one bridge, with network faults between them.

The bridge is in a namespace too, the hub, where the clients run, so that nothing is visible outside. All names begin
with a mark (marks.py), by which the next run finds and removes what a killed one left.
"""

from __future__ import annotations

import ctypes
import itertools
import json
import os
import signal
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from chaos.marks import PREFIX, is_left_over, is_own, mark
from chaos.shell import run, run_all

_HUB_NUMBER = 254
HUB = "hub"
_NETNS = Path("/run/netns")
_CLONE_NEWNET = 0x40000000
_libc = ctypes.CDLL(None, use_errno=True)


def enter(path: str | Path) -> None:
    """Moves this thread, and processes that it starts, into a network namespace."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if _libc.setns(descriptor, _CLONE_NEWNET):
            error = ctypes.get_errno()
            raise OSError(error, os.strerror(error), str(path))
    finally:
        os.close(descriptor)


class Network:
    """Namespaces for these hosts. Use it as a context, which moves the calling thread into the hub.

    The hosts get the addresses 10.77.0.1, .2, … in the given order, the hub 10.77.0.254; with IPv6, fd77::1 and so on.
    `versions`: of IP; the first is the usual one.
    """

    def __init__(self, names: Iterable[str], versions: tuple[int, ...] = (4,)) -> None:
        self._mark = mark()
        self.names = list(names)
        self._versions = versions
        self._unused = (number for number in itertools.count(1) if number != _HUB_NUMBER)
        self._numbers = {name: next(self._unused) for name in self.names} | {HUB: _HUB_NUMBER}
        self._home_fd = -1

    def __enter__(self) -> Network:
        self._home_fd = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._make()
            enter(self.path(HUB))
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        enter(f"/proc/self/fd/{self._home_fd}")
        os.close(self._home_fd)
        _remove([self.namespace(name) for name in (*self.names, HUB)])

    def _make(self) -> None:
        run_all([f"netns add {self.namespace(name)}" for name in (HUB, *self.names)])
        # Without an address of its own a bridge takes the lowest of its ports, and changes it when these change.
        commands = ["link add br0 address 02:77:00:00:00:01 type bridge mcast_snooping 0", *self._bring_up(HUB, "br0")]
        for name in self.names:
            commands += [
                f"link add name {name} type veth peer name eth0 netns {self.namespace(name)}",
                f"link set dev {name} master br0 up",
            ]
        run_all(commands, self.namespace(HUB))
        for name in self.names:
            run_all(self._bring_up(name, "eth0"), self.namespace(name))

    def _bring_up(self, name: str, device: str) -> list[str]:
        return ["link set lo up", *self._change_addresses("add", name, device), f"link set {device} up"]

    def _change_addresses(self, verb: str, name: str, device: str = "eth0") -> list[str]:
        rest = {4: f"16 dev {device}", 6: f"64 dev {device} nodad"}
        return [f"addr {verb} {self.address(name, version)}/{rest[version]}" for version in self._versions]

    def namespace(self, name: str) -> str:
        """Returns the namespace's name as `ip netns` shows it."""
        return self._mark + name

    def path(self, name: str) -> Path:
        """Returns the file by which a process enters the host's namespace."""
        return _NETNS / self.namespace(name)

    def address(self, name: str, version: int = 0) -> str:
        """Returns a host's address."""
        number = self._numbers[name]
        return f"fd77::{number:x}" if (version or self._versions[0]) == 6 else f"10.77.{number // 256}.{number % 256}"

    def inside(self, name: str, *argv: str) -> list[str]:
        """Returns a command that runs `argv` on that host, with the same pid."""
        return ["nsenter", f"--net={self.path(name)}", "--", *argv]

    @contextmanager
    def visiting(self, name: str) -> Iterator[None]:
        """Moves the calling thread to that host meanwhile."""
        before = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            enter(self.path(name))
            yield
        finally:
            enter(f"/proc/self/fd/{before}")
            os.close(before)

    # ------------------------------------------------------------ faults

    def block(self, sources: Iterable[str], *targets: str) -> None:
        """Drops packets from the sources to the targets, but not in the other direction."""
        rules = self._dropping("saddr", list(sources))
        for target in targets:
            self._rule(target, *rules)

    def _dropping(self, field: str, names: list[str]) -> list[str]:
        listed = {version: ", ".join(self.address(name, version) for name in names) for version in self._versions}
        return [f"{'ip6' if version == 6 else 'ip'} {field} {{ {text} }} drop" for version, text in listed.items()]

    def break_version(self, name: str, version: int) -> None:
        """Drops all TCP of one version of IP that arrives at the host, as a firewall does that knows only the other."""
        self._rule(name, f"meta nfproto ipv{version} meta l4proto tcp drop")

    def move(self, name: str) -> None:
        """Gives the host a new address in place of its old one; its connections die without a word."""
        leave = self._change_addresses("del", name)
        self._numbers[name] = next(self._unused)
        run_all([*leave, *self._change_addresses("add", name)], self.namespace(name))

    def cut(self, name: str, others: Iterable[str]) -> None:
        """Disconnects one host from the others, which still reach each other."""
        apart = [other for other in others if other != name]
        self.block(apart, name)
        self.block([name], *apart)

    def deafen(self, name: str, others: Iterable[str]) -> None:
        """Drops packets from the others to the host, by rules on that host only, so that `heal(name)` removes them."""
        self.block(others, name)

    def silence(self, name: str, others: Iterable[str]) -> None:
        """Drops packets from the host to the others, by rules on that host only, so that `heal(name)` removes them."""
        self._rule(name, *self._dropping("daddr", list(others)), hook="output")

    def lose(self, name: str, percent: int) -> None:
        """Drops this percentage of the packets that arrive at the host, at random."""
        self._rule(name, f'iifname "eth0" numgen random mod 100 < {percent} drop')

    def heal(self, *names: str) -> None:
        """Removes all packet rules from these hosts, or from all."""
        for name in names or (*self.names, HUB):
            run(*self.inside(name, "nft", "flush", "ruleset"))

    def link(self, name: str, up: bool) -> None:
        """Sets the host's link up or down."""
        run("ip", "-n", self.namespace(HUB), "link", "set", "dev", name, "up" if up else "down")

    def throttle(self, name: str, bits_per_s: int, *, queue_s: float = 0.4) -> None:
        """Limits the bandwidth to and from the host until `unthrottle`. Packets wait for `queue_s` at most."""
        bucket = f"rate {bits_per_s} burst {max(4000, bits_per_s // 250)} latency {queue_s * 1000:.0f}ms"
        for place, device in ((HUB, name), (name, "eth0")):
            run(*self.inside(place, "tc", "qdisc", "replace", "dev", device, "root", "tbf", *bucket.split()))

    def unthrottle(self, name: str) -> None:
        """Removes the limit of the bandwidth."""
        for place, device in ((HUB, name), (name, "eth0")):
            run(*self.inside(place, "tc", "qdisc", "del", "dev", device, "root"))

    def received_bytes(self, name: str) -> int:
        """Returns the number of bytes that the host has received."""
        return self._counted_bytes(name, "rx")

    def sent_bytes(self, name: str) -> int:
        """Returns the number of bytes that the host has sent."""
        return self._counted_bytes(name, "tx")

    def _counted_bytes(self, name: str, direction: str) -> int:
        told = json.loads(run("ip", "-n", self.namespace(name), "-s", "-j", "link", "show", "eth0"))
        return int(told[0]["stats64"][direction]["bytes"])

    def _rule(self, name: str, *rules: str, hook: str = "input") -> None:
        # An existing table and chain stay as they are.
        chain = f"table inet f {{ chain {hook} {{ type filter hook {hook} priority 0; policy accept; }}; }}"
        text = f"{chain}\n" + "".join(f"add rule inet f {hook} {rule}\n" for rule in rules)
        run(*self.inside(name, "nft", "-f", "-"), text=text)


def own() -> list[str]:
    """Returns the namespaces of this process."""
    return list(filter(is_own, _all()))


def leftovers() -> list[str]:
    """Returns the namespaces of runs whose process has ended, and those of this process."""
    return [name for name in _all() if is_own(name) or is_left_over(name)]


def sweep() -> None:
    """Kills the processes in left-over namespaces, then removes these."""
    _remove(leftovers())


def _all() -> list[str]:
    return sorted(path.name for path in _NETNS.glob(f"{PREFIX}*")) if _NETNS.is_dir() else []


def processes_in(paths: Iterable[Path]) -> list[int]:
    """Returns the other processes in these network namespaces."""
    with ExitStack() as held:  # or another sweep may remove one, and a new namespace get its number
        wanted = set()
        for path in paths:
            with suppress(FileNotFoundError):
                status = os.fstat(held.enter_context(path.open("rb")).fileno())
                wanted.add((status.st_dev, status.st_ino))
        found = []
        for pid in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError):
                status = os.stat(f"/proc/{pid}/ns/net")
                if (status.st_dev, status.st_ino) in wanted and int(pid) != os.getpid():
                    found.append(int(pid))
        return found


def _remove(namespaces: list[str]) -> None:
    if namespaces:
        for pid in processes_in(_NETNS / name for name in namespaces):
            _kill(pid)
        commands = "".join(f"netns del {name}\n" for name in namespaces)
        run("ip", "-force", "-batch", "-", text=commands, check=False, timeout_s=300)


def _kill(pid: int) -> None:
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError:
        return
    deadline = time.monotonic() + 30.0
    while Path(f"/proc/{pid}").exists() and time.monotonic() < deadline:
        try:
            os.waitpid(pid, os.WNOHANG)
        except ChildProcessError:
            pass
        time.sleep(0.01)
