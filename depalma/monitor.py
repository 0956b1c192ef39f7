"""The monitor of an agent's processes: it starts them, and kills them when the lease expires or the agent dies.

What it guarantees:
- Every process of a task is its descendant (it is a subreaper), whatever that process does to hide.
- It holds the deadline of the lease itself (CLOCK_BOOTTIME, so that sleep counts). When that passes, everything is
  killed, whether the agent is alive, stopped, swapped out or dead.
  Only tasks with a longer lease of their own go on, each until its own deadline.
- A renewal of the lease never waits behind other work (`Monitor.keep_up`).
- When the agent dies, the commands that may outlive it wait for the next agent, within their deadlines. Everything
  else is killed, and the masters are told so.

It is one small process with one thread, and imports the standard library only. `agent/monitor_link.py` starts it by
file name; `agent/monitor/messages.py` lists what agent and monitor tell each other. Each user's sandbox has
one more, below this one, which starts her processes (`agent/sandboxes/monitor_router.py`).
"""

from __future__ import annotations

import contextlib
import math
import os
import select
import signal
import socket
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, NoReturn

if __name__ == "__main__":  # started isolated (-I -S): the package is found beside this file
    sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

from depalma.agent.monitor import messages as msg
from depalma.agent.monitor import namespaces, process_tree, sandbox
from depalma.agent.monitor.alarm import Alarm
from depalma.agent.monitor.cgroups import GROUPS, ControlGroups
from depalma.agent.monitor.channel import MonitorChannel
from depalma.agent.monitor.clock import boottime
from depalma.agent.monitor.exit_reports import COALESCE_S
from depalma.agent.monitor.fork_exec import ChildMessages
from depalma.agent.monitor.processes import AGENT_DIED, SANDBOX_ENDS_S, Monitor, say
from depalma.agent.monitor.spawner import fork_helper
from depalma.agent.monitor.takeover import Dismissed, TakeoverSocket

__all__ = ["Monitor", "main"]

#: How soon a new agent is noticed.
_AGENT_LOOK_S = 0.1
#: After less output than this, the pipes are not polled for a moment. Otherwise a program that prints line by line
#: would keep the monitor as busy as itself.
_LITTLE_OUTPUT_BYTES, _OUTPUT_REST_S = 16_384, 0.005
_PR_SET_DUMPABLE = 4


class EventLoop:
    """Polls the agent's channel, child exits, output pipes and the lease timer, and calls the `Monitor` for each."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        self._alarm = Alarm()
        self._wakeup, waker = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        #: The output pipes are left out of the next poll, so that small writes are batched.
        self._output_rests = False
        self._poller = select.poll()
        for fd in (self._wakeup, self._alarm.fd, monitor.output.fileno()):
            self._poller.register(fd, select.POLLIN)
        # Python writes to the wakeup descriptor only for signals that have a handler.
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        signal.set_wakeup_fd(waker, warn_on_full_buffer=False)

    def _turn(self, most_s: float = math.inf) -> None:
        """Runs one iteration of the event loop, waiting at most `most_s`. Errors: EOFError when the agent is gone."""
        monitor = self._monitor
        self._alarm.set(monitor.due_s)
        wait_s = _OUTPUT_REST_S if self._output_rests else min(most_s, monitor.wait_s())
        ready = {fd for fd, _ in self._poller.poll(1000 * wait_s)}
        if self._output_rests or monitor.output.fileno() in ready:
            self._output_rests = 0 < monitor.output.copy() < _LITTLE_OUTPUT_BYTES
            self._poller.modify(monitor.output, 0 if self._output_rests else select.POLLIN)
        if self._alarm.fd in ready:
            self._alarm.silence()
        if monitor.channel.sock.fileno() in ready:
            try:
                monitor.receive()
            except EOFError:
                monitor.handle_backlog(whole=True)  # The next agent needs the effect of the last messages.
                raise
        monitor.handle_backlog()
        if self._wakeup in ready:
            os.read(self._wakeup, 4096)
            monitor.reap()
        monitor.tick()

    def serve(self) -> None:
        """Runs until the agent is gone, or has asked for an orderly end."""
        monitor, channel = self._monitor, self._monitor.channel
        monitor.tell(msg.Ready({**monitor.groups.facts(), "people": monitor.sandbox_method}))
        self._poller.register(channel.sock, select.POLLIN)
        waits_for_room = False
        with contextlib.suppress(EOFError):
            while True:
                # A failed write does not end the loop; only EOF does. The dead agent's last messages may still be
                # unread, and the next agent needs their effect.
                with contextlib.suppress(ConnectionError):
                    monitor.flush()
                    # Poll for POLLOUT only while unsent data is left.
                    if channel.flush() == waits_for_room:
                        waits_for_room = not waits_for_room
                        self._poller.modify(channel.sock, select.POLLIN | (select.POLLOUT if waits_for_room else 0))
                if monitor.stopping:
                    break
                self._turn()
        self._poller.unregister(channel.sock)

    def settle(self) -> bool:
        """Kills the processes of an agent that is gone, except the commands that may outlive it.

        Returns whether any of those is left and within its deadline, so that the monitor should wait for a new agent.
        """
        monitor = self._monitor
        if monitor.stopping or not (monitor.outliving or monitor.sandbox_links):
            return False
        monitor.detach()
        patient_until_s = boottime() + SANDBOX_ENDS_S
        while not monitor.is_settled(impatient=boottime() > patient_until_s):
            self._turn(COALESCE_S)
        return self._is_worth_waiting()

    def _is_worth_waiting(self) -> bool:
        """Returns whether an outliving command is still within its deadline, and the monitor was not told to stop."""
        monitor, now = self._monitor, boottime()
        return not monitor.stopping and any(monitor.deadlines.of(key) > now for key in monitor.all_outliving())

    def await_agent(self, root: str, lock_fd: int) -> bool:
        """Waits for the next agent while an outliving command is within its deadline. Returns whether one has come."""
        monitor = self._monitor
        attempts = [notes[0] for notes in monitor.all_outliving().values()]
        try:
            with contextlib.closing(TakeoverSocket(root, lock_fd)) as listener:
                say(f"the agent is gone; {len(attempts)} commands wait for the next one")
                monitor.look_after(fork_helper(partial(_tell_survivors, monitor.identity, attempts), []))
                while self._is_worth_waiting():
                    if sock := listener.accept():
                        monitor.attach(sock, lock_fd)
                        return True
                    self._turn(_AGENT_LOOK_S)
        except Dismissed:
            say("no agent will take the commands over")
        except OSError as error:
            say(f"the commands cannot wait for the next agent: {error}")
        return False

    def await_agent_in_sandbox(self) -> bool:
        """Reports a sandbox's outliving commands to the outer monitor, and waits for the channel to the next agent.

        There is no timeout, since the outer monitor decides how long to wait. Always returns True.
        """
        monitor, outside = self._monitor, self._monitor.outside
        assert outside is not None
        outside.queue(("kept", monitor.outliving))
        while not outside.receive():
            self._turn(_AGENT_LOOK_S if outside.flush() else _OUTPUT_REST_S)
        monitor.attach(socket.socket(fileno=outside.received_fds.popleft()))
        return True


def _tell_survivors(identity: dict[str, Any], attempts: list[Any], _: ChildMessages, __: list[int]) -> NoReturn:
    """Tells the masters that only these attempts have survived the agent.

    The request takes seconds if no master answers, so it runs in a forked helper.
    """
    from depalma.agent.monitor.death_notice import tell_gone

    tell_gone(identity, "its agent has ended; commands wait for the next one", attempts)
    os._exit(0)


def _supervise(monitor: Monitor, await_agent: Callable[[EventLoop], bool]) -> str:
    """Runs the monitor until the last agent is gone and all processes are dead. Returns why the agent is gone."""

    def stop_waiting(*_: object) -> None:
        """Handles SIGTERM, which ends the monitor only while the monitor waits for a new agent."""
        if not monitor.has_agent:
            monitor.stopping = "stopped"

    process_tree.become_subreaper()
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # The monitor must not end before its agent.
    signal.signal(signal.SIGTERM, stop_waiting)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
    loop = EventLoop(monitor)
    try:
        loop.serve()
        while loop.settle() and await_agent(loop):
            loop.serve()
        return monitor.stopping or AGENT_DIED
    finally:  # also when this code is wrong: nothing may outlive its monitor
        monitor.kill_everything()
        monitor.groups.close()


def _main_in_sandbox(limit_bytes: int) -> None:
    """Entry of a user's monitor: `monitor.py OUTPUT_LIMIT_BYTES`, with the channel as standard output."""
    namespaces.call("prctl", _PR_SET_DUMPABLE, 0, 0, 0, 0)  # tasks reach neither its memory nor its descriptors
    channel = MonitorChannel(socket.socket(fileno=os.dup(1)))
    os.dup2(2, 1)
    groups = ControlGroups.borrowed(os.environ.pop(GROUPS, ""))
    monitor = Monitor(channel, os.environ.pop(sandbox.DIRECTORY), limit_bytes, groups)
    monitor.spawner.defaults = dict(os.environb)
    _supervise(monitor, EventLoop.await_agent_in_sandbox)


def main() -> None:
    """Entry: `monitor.py CHANNEL_FD LOCK_FD DIRECTORY OUTPUT_LIMIT_BYTES`."""
    if len(sys.argv) == 2:
        _main_in_sandbox(int(sys.argv[1]))
        return
    channel_fd, lock_fd, root, limit_bytes = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3], int(sys.argv[4])
    os.set_inheritable(channel_fd, False)
    os.set_inheritable(lock_fd, False)
    monitor = Monitor(MonitorChannel(socket.socket(fileno=channel_fd)), root, limit_bytes, ControlGroups())
    monitor.sandbox_method = sandbox.best_method()
    # The mark is dropped after this block, or the next agent would kill this process as a stray while it tells the
    # masters.
    with process_tree.branded(root):
        why = _supervise(monitor, lambda loop: loop.await_agent(root, lock_fd))
    os.close(lock_fd)  # nothing of this agent lives: a new one may start
    if monitor.identity:
        from depalma.agent.monitor.death_notice import tell_gone

        if not tell_gone(monitor.identity, why):
            say("no master could be told that the agent is gone")


if __name__ == "__main__":
    main()
