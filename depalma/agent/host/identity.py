"""Finds out which machine this is, by what a copy of its disk does not have, and keeps the host key."""

from __future__ import annotations

import contextlib
import logging
import os
import pwd
import secrets
import socket
from pathlib import Path

from depalma.agent.host.host_facts import printable
from depalma.agent.host.incarnations import Incarnations, machine_id
from depalma.agent.monitor.clock import boot_id
from depalma.common.files.durable import replace_file
from depalma.common.security.tokens import token_hash
from depalma.model.machines.hosts import HostIdentity

log = logging.getLogger(__name__)

KEY_FILE = "host.key"
_SO_NETNS_COOKIE = 71
_LOCALLY_ADMINISTERED = 0x02


def hardware_id(system: Path = Path("/")) -> str:
    """Returns the permanent MAC address of a built-in network card, as an id that a copy of the disk lacks.

    It is empty in a container, and in a virtual machine, whose clone may have the same address. Serial numbers would be
    better, but only root can read them.
    """
    if " hypervisor" in _text(system / "proc/cpuinfo") or _text(system / "sys/hypervisor/type"):
        return ""
    found = []
    for _, name in socket.if_nameindex():  # /sys may be that of another network namespace
        card = system / "sys/class/net" / name
        device, address = os.path.realpath(card / "device"), _text(card / "address")
        built_in = os.path.exists(device) and not any(bus in device for bus in ("/usb", "/virtio"))
        permanent = _text(card / "addr_assign_type") == "0" and address.strip("0:")
        if built_in and permanent and not int(address[:2], 16) & _LOCALLY_ADMINISTERED:
            found.append((device, address))
    # The first on the bus is taken: a dock, which moves between laptops, comes later.
    return min(found)[1] if found else ""


def incarnations_of(root: Path, lock: int, hardware: str) -> Incarnations:
    """Returns the record of the incarnations of an agent's directory. `lock` is the file descriptor of its lock.

    The lock's inode is part of the recorded place, because the lock of a copied directory proves nothing about the
    agents of the original.
    """
    held = os.fstat(lock)
    machine = f"{machine_id()}/{hardware}/{held.st_ino}" if hardware else ""
    return Incarnations(root, machine, f"{boot_id()}/{held.st_dev}/{held.st_ino}")


def host_key(root: Path, host: str) -> str:
    """Returns the secret of this host, made at its first start; empty if it cannot be kept."""
    name, _, key = _text(root / KEY_FILE).partition(" ")
    if name != host or len(key) != 64:  # a clone with a name of its own gets a key of its own
        key = secrets.token_hex(32)
        try:
            replace_file(root / KEY_FILE, f"{host} {key}\n".encode())
        except OSError as error:
            log.warning("this host will not be able to fetch new credentials: %s", error)
            return ""
    return key


def identity_of(directory: Path, cluster_file: Path, hardware: str, key: str) -> HostIdentity:
    """Returns the identity by which a leader tells this agent's machine and installation from others.

    `directory` is the agent's directory, or its parent if it is named after the host.
    """
    machine = hardware or f"{boot_id()}/{_network_namespace()}"
    return HostIdentity(
        machine=token_hash(machine)[:16],
        installation=token_hash(f"{machine} {directory}")[:32],
        key_hash=token_hash(key) if key else "",
        account=printable(_account()),
        cluster_file=printable(str(cluster_file.absolute())),
    )


def _network_namespace() -> str:
    """Returns an id of the network namespace, to tell containers on one kernel apart.

    The namespace's cookie (Linux 5.14) is preferred because it is never reused, while its inode is.
    """
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as probe:
        return probe.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8).hex()
    with contextlib.suppress(OSError):
        return f"{os.stat('/proc/self/ns/net').st_ino}/{socket.gethostname()}"
    return socket.gethostname()


def _account() -> str:
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return ""


def _text(file: Path) -> str:
    try:
        with file.open(errors="replace") as stream:
            return stream.read(8192).strip()
    except OSError:
        return ""
