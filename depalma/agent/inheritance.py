"""Claims the agent's directory, and with it the monitor whose commands have outlived the last agent, if any."""

from __future__ import annotations

import select
import time
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec import Struct

from depalma.agent.core.events import OutlivingCommand, TookOver
from depalma.agent.core.outliving_commands import on_distinct_slots
from depalma.agent.directory.agent_directory import DirectoryInUse, lock_directory
from depalma.agent.monitor import messages as msg
from depalma.agent.monitor import takeover
from depalma.agent.monitor.channel import Message, MonitorChannel
from depalma.agent.monitor.deadlines import Deadlines
from depalma.model.machines.releases import PREVIOUS_RELEASE, release_of
from depalma.model.protocols.agents import Welcome

_ASK_EVERY_S = 0.05


class AgentNotes(Struct, frozen=True):
    """What an agent leaves with its monitor for the next one, besides the commands."""

    socket_name: str  #: the commands have it in their environment (task_access.py)
    welcome: Welcome  #: the next agent may find no leader to ask
    monitor_version: str = ""  #: the release that has started the monitor


class InheritedCommand(NamedTuple):
    """A command that an earlier agent has started."""

    key: int
    sandbox: int  #: the key of its sandbox; 0 = it is in none
    job_slot: int
    command: OutlivingCommand


@dataclass(frozen=True)
class Inheritance:
    """What a new agent gets from the monitor of the last one."""

    channel: MonitorChannel
    unhandled: list[msg.FromMonitor]  #: what the monitor has said since
    monitor_pid: int
    deadlines: Deadlines
    notes: AgentNotes
    commands: list[InheritedCommand]
    sandboxes: dict[int, int]  #: by the key of each sandbox, the descriptor of the channel to its monitor

    def event(self) -> TookOver:
        """Returns the event that gives the core the inherited commands and their deadlines."""
        commands = tuple((each.command, self.deadlines.of(each.key)) for each in self.commands)
        return TookOver(self.notes.welcome, self.deadlines.until_s, commands)


def claim_directory(root: Path, wait_s: float) -> tuple[int, Inheritance | None]:
    """Locks the agent's directory, or gets the lock from a monitor that waits there with commands (blocks).

    A monitor that is older than the previous release has to end its commands instead.
    Returns the lock's descriptor, and the inheritance if there is one. Errors: DirectoryInUse.
    """
    end_s, is_too_old = time.monotonic() + wait_s, False
    while True:
        try:
            return lock_directory(root, _ASK_EVERY_S), None
        except DirectoryInUse:
            if time.monotonic() >= end_s:
                raise
        if is_too_old:  # It listens again only once it has noticed that the channel is closed.
            takeover.dismiss(str(root))
            continue
        sock = takeover.connect(str(root))
        if sock is None:
            continue
        channel = MonitorChannel(sock)
        try:
            return _receive(channel, end_s)
        except (EOFError, TimeoutError):  # another agent was faster, or the monitor ends or is stopped
            channel.close()
        except takeover.Dismissed:
            channel.close()
            is_too_old = True


def _receive(channel: MonitorChannel, end_s: float) -> tuple[int, Inheritance]:
    """Reads the state that a waiting monitor sends its new agent. Returns the directory's lock and that state.

    The monitor sends `inherit` with the lock, then one `kept` with the running commands of itself and of each sandbox,
    and then `ready`. Errors: EOFError, TimeoutError; Dismissed if the monitor is too old to be understood.
    """
    messages: list[Message] = []
    while not any(message[0] == "ready" for message in messages):
        if not select.select([channel.sock], [], [], max(0.0, end_s - time.monotonic()))[0]:
            raise TimeoutError
        messages += channel.receive()
    _, monitor_pid, deadlines, notes = messages.pop(0)
    notes = msgspec.msgpack.decode(notes, type=AgentNotes)
    if release_of(notes.monitor_version) < PREVIOUS_RELEASE:
        raise takeover.Dismissed
    lock_fd = channel.received_fds.popleft()
    commands = []
    sandboxes = {}
    while messages[0][0] == "kept":
        _, sandbox, outliving = messages.pop(0)
        if sandbox:
            sandboxes[sandbox] = channel.received_fds.popleft()
        for key, (_, job_slot, record) in outliving.items():
            command = msgspec.msgpack.decode(record, type=OutlivingCommand)
            commands.append(InheritedCommand(key, sandbox, job_slot, command))
    placed = on_distinct_slots([each.command for each in commands])
    commands = [each._replace(command=command) for each, command in zip(commands, placed, strict=True)]
    unhandled = [msg.decode_from_monitor(wire) for wire in messages]
    return lock_fd, Inheritance(channel, unhandled, monitor_pid, Deadlines(*deadlines), notes, commands, sandboxes)
