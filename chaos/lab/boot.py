"""Boots machines by forks of one process that has imported the agent, so that hundreds share its memory.

A machine has its own network, processes, mounts, name and ids. Its first process starts the agent, and again whenever
that ends, as systemd would. Each line of standard input is a `Boot`, and is answered by the pid of that process. All
machines end with this process, which ends with its input.
"""

from __future__ import annotations

import contextlib
import gc
import os
import signal
import socket
import sys
import time
import uuid
from pathlib import Path

import msgspec

from chaos import network
from chaos.mounts import NEW_MOUNTS
from depalma import remote
from depalma.agent.monitor import cgroups
from depalma.agent.monitor.namespaces import NEW_PROCESSES, call

AGENT = "lab-agent"  #: the name of its process
_NEW_NAME = 0x4000000
_BIND, _RECURSIVE_PRIVATE, _DETACH = 0x1000, 0x44000, 2
_PR_SET_PDEATHSIG, _PR_SET_NAME = 1, 15
_RESTART_S = 1.0


class Boot(msgspec.Struct, frozen=True):
    """A machine to start; all but its name are paths."""

    name: str
    namespace: str
    config: str
    log: str
    exits: str  #: gets a line `NAME CODE` whenever the agent ends


def _become_machine(boot: Boot) -> None:
    call("prctl", _PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    with open(os.devnull, "rb") as nothing, open(boot.log, "ab") as log:
        for target, source in enumerate((nothing, log, log)):
            os.dup2(source.fileno(), target)
    network.enter(boot.namespace)
    call("unshare", NEW_MOUNTS | _NEW_NAME)
    call("mount", None, b"/", None, _RECURSIVE_PRIVATE, None)
    call("umount2", os.fsencode(Path(boot.namespace).parent), _DETACH)
    call("mount", b"proc", b"/proc", b"proc", 0, None)
    socket.sethostname(boot.name)
    machine_id = uuid.uuid5(uuid.NAMESPACE_DNS, boot.name).hex
    for place, value in (("/etc/machine-id", machine_id), ("/proc/sys/kernel/random/boot_id", uuid.uuid4())):
        if os.path.exists(place):
            file = Path(boot.log).with_suffix(f".{Path(place).name}")
            file.write_text(f"{value}\n")
            call("mount", os.fsencode(file), place.encode(), None, _BIND, None)
    os.environ[cgroups.OFF] = "1"  # groups are named by process ids, which repeat from machine to machine


def _keep_agent(boot: Boot) -> None:
    while agent := os.fork():
        while (ended := os.wait())[0] != agent:
            pass
        with open(boot.exits, "a") as exits:
            exits.write(f"{boot.name} {os.waitstatus_to_exitcode(ended[1])}\n")
        time.sleep(_RESTART_S)
    call("prctl", _PR_SET_NAME, AGENT.encode(), 0, 0, 0)
    remote.main(["--config", boot.config, "--name", boot.name])


def main() -> None:
    """Serves until the input ends."""
    gc.collect()
    gc.freeze()
    home = os.open("/proc/self/ns/pid", os.O_RDONLY)
    for line in sys.stdin:
        boot = msgspec.json.decode(line, type=Boot)
        with contextlib.suppress(ChildProcessError):
            os.waitpid(-1, os.WNOHANG)
        call("unshare", NEW_PROCESSES)
        if not (pid := os.fork()):
            os.close(home)
            _become_machine(boot)
            _keep_agent(boot)
            return
        call("setns", home, NEW_PROCESSES)
        os.write(1, b"%d\n" % pid)


if __name__ == "__main__":
    main()
