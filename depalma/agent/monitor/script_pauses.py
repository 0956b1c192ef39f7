"""Stops the scripts of a command with SIGSTOP while their programs save. Standard library only.

There are two reasons for a pause:

- On SIGTERM, Bash runs its exit trap at once, and the cleanup removes what the save needs. If the signal were merely
  sent later, the script would go on with its next line first.
- Before Linux 6.15, the exit code of a program is lost once its script has reaped it. A stopped script reaps nothing.
"""

from __future__ import annotations

import signal
from itertools import takewhile

from depalma.agent.monitor import process_roles, process_tree
from depalma.agent.monitor.process_roles import Role, TaskProcess

#: Parts of the names of the kernel functions in which a shell waits for nothing but its children and signals.
_IDLE_WAITS = (b"do_wait", b"kernel_wait4", b"sigsuspend")


class ScriptPauses:
    """The scripts of one command that are paused, or are to be paused whenever they are idle."""

    def __init__(self) -> None:
        self._before_sigterm: dict[TaskProcess, list[TaskProcess]] = {}  #: each with the processes that it waits for
        self._sigterm_at = 0.0
        self._while_idle: dict[TaskProcess, list[TaskProcess]] = {}  #: each with its savers and their launchers
        #: Those of `_while_idle` that are stopped now, each with the children that it had when it was seen idle.
        self._idle: dict[TaskProcess, set[int]] = {}
        self._with_trap_to_run: set[TaskProcess] = set()

    def __bool__(self) -> bool:
        """Returns whether any script still needs `due` and `advance` to be called."""
        return bool(self._before_sigterm or self._while_idle)

    def delay_sigterm(self, processes: list[TaskProcess], until: float) -> list[TaskProcess]:
        """Pauses and returns the scripts that are to get SIGTERM after their savers have ended, or at `until`."""
        self._sigterm_at = until
        for script in processes:
            if script.role is not Role.SCRIPT or not script.catches_signal or script.handles_signal:
                continue
            scripts = [one for one in (script, *script.ancestors()) if one.role is Role.SCRIPT]
            if _can_pause(script, with_outer_scripts=not any(one.handles_signal for one in scripts)):
                self._before_sigterm |= {one: _awaited_by(one, processes) for one in scripts if not one.handles_signal}
        for script in self._before_sigterm:
            self._while_idle.pop(script, None)
            self._idle.pop(script, None)
            script.send(signal.SIGSTOP)
        return list(self._before_sigterm)

    def keep_exit_codes(self, savers: list[TaskProcess]) -> None:
        """Pauses the shell script above each saving program whenever that script is idle.

        Before Linux 6.15, a program's exit code is lost once its script has reaped it. A stopped script reaps nothing.
        """
        for saver in savers:
            script = next((above for above in saver.ancestors() if above.role is Role.SCRIPT), None)
            if script and script not in self._before_sigterm and _can_pause(script) and not process_tree.tells_exits():
                # A launcher reaps the saver itself, and shows the exit code only when it has ended too.
                launchers = takewhile(lambda above: above.role is Role.LAUNCHER, saver.ancestors())
                self._while_idle.setdefault(script, []).extend((saver, *launchers))
        self.advance([])
        # These get their signal next. If they take it before SIGSTOP, nothing in /proc shows that a trap waits to run.
        self._with_trap_to_run = {script for script in self._idle if script.handles_signal}

    def is_paused(self, process: TaskProcess) -> bool:
        """Returns whether a process has been stopped here."""
        return process in self._before_sigterm or process in self._idle

    def due(self, now: float) -> list[TaskProcess]:
        """Returns the paused scripts that have to go on."""
        due = [
            script
            for script, children in self._idle.items()
            if script in self._with_trap_to_run
            or _has_work(script, children, self._while_idle[script])
            or _have_ended(self._while_idle[script])
        ]
        is_late = now >= self._sigterm_at
        return due + [script for script, awaited in self._before_sigterm.items() if is_late or _have_ended(awaited)]

    def advance(self, due: list[TaskProcess]) -> None:
        """Pauses the scripts that have become idle, and lets the `due` ones go on."""
        for script in self._while_idle.keys() - self._idle.keys():
            children = set(process_tree.children(script.pid))
            if _have_ended(self._while_idle[script]) or _have_ended([script]):
                del self._while_idle[script]
            elif any(name in process_tree.read(f"/proc/{script.pid}/wchan") for name in _IDLE_WAITS):
                self._idle[script] = children
        for script in due:
            if self._before_sigterm.pop(script, None) is not None:
                script.send(signal.SIGTERM)
            self._idle.pop(script, None)
            self._with_trap_to_run.discard(script)
            script.send(signal.SIGCONT)
        for script in (*self._before_sigterm, *self._idle):
            script.send(signal.SIGSTOP)  # This is repeated, since the end of a suspension continues all processes.


def _can_pause(script: TaskProcess, *, with_outer_scripts: bool = False) -> bool:
    """Returns whether a script can be stopped with SIGSTOP without side effects on the processes around it."""
    # A parent such as `su` stops itself when its child stops.
    has_known_parents = all(above.role in (Role.SCRIPT, Role.LAUNCHER) for above in script.ancestors())
    # `timeout` makes a process group. If the script above such a group dies while a member is stopped, the kernel
    # sends SIGHUP to the whole group.
    return has_known_parents and (with_outer_scripts or script.stat.pgrp == script.stat.session)


def _awaited_by(script: TaskProcess, processes: list[TaskProcess]) -> list[TaskProcess]:
    """Returns the processes of the save that must end before a paused script continues."""
    below = [one for one in processes if one.role is not Role.OTHER and script in one.ancestors()]
    # After `exec > >(tee log)`, the reader ends only when the script has ended.
    own_readers = process_roles.readers_of([script], below)
    return [one for one in below if one not in own_readers]


def _has_work(script: TaskProcess, former_children: set[int], saving: list[TaskProcess]) -> bool:
    """Returns whether a stopped shell has a signal to handle, a child to reap, or a next line to run."""
    # Bash blocks SIGCHLD while it waits, so an old one may stay pending.
    if process_tree.signals_in(script.pid, b"ShdPnd") - {signal.SIGSTOP, signal.SIGCHLD}:
        return True
    children = set(process_tree.children(script.pid))
    if children != former_children:  # It has reaped a child after it was seen idle, and before SIGSTOP arrived.
        return True
    if not any(child is not None and child.state == "Z" for child in map(process_tree.stat, children)):
        return False
    # An exiting process closes its pipes before it shows its exit code, so their reader may end first. A script that
    # went on for that would reap the process unseen.
    return all(process.is_alive() or _have_ended([process]) for process in saving)


def _have_ended(processes: list[TaskProcess]) -> bool:
    """Returns whether all are zombies or gone. A process that is still exiting does not show its exit code yet."""
    for process in processes:
        now = process_tree.stat(process.pid)
        if now is not None and now.start == process.stat.start and (now.state != "Z" or process.is_alive()):
            return False
    return True
