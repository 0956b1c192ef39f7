"""srun's side of a running step: it starts the tasks, serves them, and works out the exit code.

The tasks of a step run on several hosts, but must look like one program to the script, with one output, one exit code,
and signals that reach them all. The ranks of MPI also wait for each other, so one that dies would leave the others
hanging for ever.

So srun holds one channel to each node, and all traffic passes through it: input, output, signals, exit codes and PMI.
It connects to every node before it starts any task. The tasks on srun's own node get a socket pair, so that one loop
serves all nodes alike. A lost channel or a broken MPI world ends the step with TERM, and later with KILL. A node kills
its tasks when its channel closes, so none outlives srun.

Exec sessions would need no daemon on the nodes, but were rejected because every start, line of output and PMI request
would pass through the leader (ADR 0049).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import threading
from collections.abc import Iterator, Mapping, Sequence

from depalma.ctl.slurm.steps import channel, pmi
from depalma.ctl.slurm.steps.channel import Channel, Kind
from depalma.ctl.slurm.steps.children import Children
from depalma.ctl.slurm.steps.node_tasks import Launch, NodeTasks
from depalma.ctl.slurm.steps.nodes import Node, state_path
from depalma.ctl.slurm.steps.request import Request
from depalma.ctl.slurm.steps.streams import Streams

_PASSED_ON = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
#: From TERM to KILL when srun ends a step; Slurm's KillWait has the same default.
_KILL_WAIT_S = 30.0
_KILLED = 128 + signal.SIGKILL  #: the exit code with which Slurm ends a step after --wait
_INPUT_BYTES = 256 * 1024


class Step:
    """One running step. `launches` says what to start on each node, by the node's number in the job."""

    def __init__(
        self, request: Request, launches: Mapping[int, Launch], nodes: Sequence[Node], streams: Streams
    ) -> None:
        self._launches, self._nodes, self._streams = launches, nodes, streams
        self._request = request
        self._node_of = {rank: node for node, launch in launches.items() for rank in launch.ranks}
        positions = {node: position for position, node in enumerate(launches)}
        # MPI libraries name their shared memory after the world.
        name = f"depalma_{os.urandom(8).hex()}"
        self._world = pmi.World(name, [positions[node] for _, node in sorted(self._node_of.items())])
        self._channels: dict[int, Channel] = {}
        self._local: asyncio.Task[None] | None = None
        #: By rank, a semaphore that is released when the task's node has acknowledged a piece of input.
        self._input_taken: dict[int, threading.Semaphore] = {}
        self._highest_code = 0
        self._failure_code: int | None = None  #: of what has made srun end the step
        self._is_ending = False

    async def run(self) -> int:
        """Runs the step to its end, and returns its exit code.

        Errors: OSError if a node cannot be reached, in which case no task has started.
        """
        await asyncio.gather(*(self._connect(node) for node, launch in self._launches.items() if node != launch.origin))
        await self._start()
        await asyncio.gather(*map(self._serve, self._launches))
        if self._local is not None:
            await self._local
        return self._highest_code if self._failure_code is None else self._failure_code

    async def _connect(self, number: int) -> None:
        """Opens the TLS channel to the step daemon of another node. Errors: OSError that names the host."""
        node, identity = self._nodes[number], state_path(self._launches[number].environ, "identity")
        try:
            self._channels[number] = await channel.connect(node.address, node.port, identity)
        except OSError as error:
            raise channel.unreachable(node.host, node.address, node.port, error) from error

    async def _start(self) -> None:
        """Sends each connected node its launch, starts the tasks of srun's own node, and begins to feed the input."""
        remote = dict(self._channels)
        local_tasks = None
        for node in self._launches.keys() - remote.keys():
            near, far = [Channel(*await asyncio.open_connection(sock=end)) for end in socket.socketpair()]
            self._channels[node], local_tasks = near, NodeTasks(self._launches[node], far, Children())
        for number in _PASSED_ON:
            asyncio.get_running_loop().add_signal_handler(number, self._signal, number)
        for node, connection in remote.items():
            connection.send_value(self._launches[node])
        if local_tasks is not None:
            local_tasks.start(self._streams.direct())
            self._local = asyncio.create_task(local_tasks.serve())
        for node, connection in remote.items():  # last, since no thread may run while tasks are forked
            for rank in self._launches[node].ranks:
                self._feed(rank, connection)
        loop = asyncio.get_running_loop()
        self._streams.shared_input.start(
            lambda error: loop.call_soon_threadsafe(self._fail, f"cannot pass on the input: {error.strerror}", 1)
        )
        if limit_s := self._request.limit_s:
            loop.call_later(limit_s, self._fail, "the step has reached its time limit", 128 + signal.SIGTERM)

    def _feed(self, rank: int, connection: Channel) -> None:
        """Sends a task its input piece by piece, so that signals never queue behind input that it does not read."""
        source = self._streams.descriptors[rank, Kind.STDIN]
        if source == self._streams.nothing:
            connection.send(Kind.STDIN, rank)
            return
        loop = asyncio.get_running_loop()
        taken = self._input_taken[rank] = threading.Semaphore(0)

        def copy() -> None:
            """Runs in a thread: sends the input, each piece once the last is acknowledged, and then its end."""
            with contextlib.suppress(RuntimeError):  # the step is over, and the loop is closed
                with contextlib.suppress(OSError):  # input that cannot be read is at its end
                    while data := os.read(source, _INPUT_BYTES):
                        loop.call_soon_threadsafe(connection.send, Kind.STDIN, rank, data)
                        taken.acquire()
                loop.call_soon_threadsafe(connection.send, Kind.STDIN, rank)

        threading.Thread(target=copy, daemon=True).start()

    async def _serve(self, node: int) -> None:
        """Handles the frames from one node until all its tasks have exited. A lost channel fails the step."""
        connection, running = self._channels[node], set(self._launches[node].ranks)
        while running and (frame := await connection.receive()):
            kind, rank, data = frame
            with self._ending_on_failure():
                if kind == Kind.EXIT:
                    running.remove(rank)
                    self._note_exit(rank, int(data))
                elif kind == Kind.PMI:
                    for receiver, answer in self._world.handle(rank, data.decode("latin-1")):
                        line = f"{answer}\n".encode("latin-1")
                        self._channels[self._node_of[receiver]].send(Kind.PMI, receiver, line)
                elif kind == Kind.STDIN:
                    self._input_taken[rank].release()
                else:
                    self._streams.write(rank, kind, data)
        connection.close()
        if running:
            self._fail(f"Node failure on {self._nodes[node].host}", 1)

    @contextlib.contextmanager
    def _ending_on_failure(self) -> Iterator[None]:
        """Ends the step, instead of raising, if the MPI world breaks or the output cannot be written."""
        try:
            yield
        except pmi.WorldBroken as error:
            self._fail(str(error), error.exit_code)
        except BrokenPipeError:  # as in `srun ... | head`
            self._end()
        except OSError as error:
            self._fail(f"cannot write the output: {error.strerror}", 1)

    def _note_exit(self, rank: int, status: int) -> None:
        """Records and reports the exit of a task, and applies --kill-on-bad-exit and --wait.

        `status` is negative for a signal. Errors: pmi.WorldBroken.
        """
        exit_code = status if status >= 0 else 128 - status
        self._highest_code = max(self._highest_code, exit_code)
        self._streams.finish(rank)
        if status:
            how = f"Exited with exit code {status}" if status > 0 else signal.strsignal(-status)
            _complain(f"{self._nodes[self._node_of[rank]].host}: task {rank}: {how}")
            if self._request.kills_on_bad_exit:
                self._end()
        if wait_s := self._request.wait_s:  # The timer of the first task is the one that counts.
            asyncio.get_running_loop().call_later(wait_s, self._fail, f"First task exited {wait_s}s ago", _KILLED)
        self._world.note_exit(rank, exit_code)

    def _fail(self, cause: str, exit_code: int) -> None:
        """Ends the step with this message and exit code, unless it is ending already."""
        if not self._is_ending:
            _complain(f"{cause}; ending the step")
            self._failure_code = exit_code
            self._end()

    def _end(self) -> None:
        """Sends TERM to all tasks, once, and KILL after `_KILL_WAIT_S`."""
        if not self._is_ending:
            self._is_ending = True
            self._signal(signal.SIGTERM)
            asyncio.get_running_loop().call_later(_KILL_WAIT_S, self._signal, signal.SIGKILL)

    def _signal(self, number: int) -> None:
        """Asks every node of the step to send this signal to all of its tasks."""
        for connection in self._channels.values():
            connection.send(Kind.SIGNAL, 0, bytes([number]))


def _complain(message: str) -> None:
    with contextlib.suppress(OSError):  # the complaint may be about this very stream
        os.write(2, os.fsencode(f"srun: error: {message}\n"))
