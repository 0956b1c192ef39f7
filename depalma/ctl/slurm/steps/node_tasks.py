"""Runs the tasks that a step has on this node: within srun on its own node, and within the daemon on the others."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import time
from collections.abc import Coroutine, Mapping, Sequence
from typing import Any, NamedTuple

from depalma.ctl.slurm.steps import job_end, variables
from depalma.ctl.slurm.steps.channel import Channel, Kind
from depalma.ctl.slurm.steps.children import Children

#: One read of this size empties a pipe.
_PIPE_BYTES = 1 << 20
#: How long to wait for output of what a task has left running, such as a `tee`.
_LINGER_S = 1.0


class Launch(NamedTuple):
    """What srun asks of a node."""

    origin: int  #: the node of the srun
    argv: Sequence[str]
    directory: str
    environ: Mapping[str, str]  #: as srun has it
    variables: Mapping[str, str]  #: of the step on this node
    ranks: Sequence[int]
    gpus: Sequence[int]  #: as in `Share`
    gpus_per_task: int
    tasks_per_gpu: int
    serves_pmi: bool
    limits: Mapping[str, int]  #: as srun has them (children.py)


class NodeTasks:
    """Starts a step's tasks on this node, and passes streams, signals and exit codes between them and srun."""

    def __init__(self, launch: Launch, channel: Channel, children: Children) -> None:
        self._launch, self._channel, self._children = launch, channel, children
        self._pids: list[int] = []
        self._inputs: dict[int, asyncio.Queue[bytes]] = {}
        self._pmi: dict[int, asyncio.StreamWriter] = {}
        self._work: list[asyncio.Task[None]] = []

    def start(self, direct: Mapping[tuple[int, Kind], int]) -> None:
        """Starts all tasks. `direct` has the file descriptors, by rank and stream, that bypass the channel."""
        for local_id, rank in enumerate(self._launch.ranks):
            try:
                self._start(local_id, rank, direct)
            except OSError as error:  # out of processes or descriptors
                self._channel.send(Kind.STDERR, rank, f"srun: error: task {rank} cannot start: {error}\n".encode())
                self._channel.send(Kind.EXIT, rank, b"1")
        self._spawn(self._signal_before_time_limit())

    async def serve(self) -> None:
        """Passes srun's signals, input and PMI answers to the tasks, and kills them when the channel closes."""
        try:
            while frame := await self._channel.receive():
                if frame.kind == Kind.SIGNAL:
                    self._signal(frame.data[0])
                elif frame.kind == Kind.STDIN and frame.rank in self._inputs:
                    self._inputs[frame.rank].put_nowait(frame.data)
                elif frame.kind == Kind.PMI and frame.rank in self._pmi:
                    self._pmi[frame.rank].write(frame.data)
        finally:
            self._signal(signal.SIGKILL)
            await asyncio.sleep(0)  # work that is cancelled before it has begun would not close its descriptor
            for work in self._work:
                work.cancel()
            await asyncio.gather(*self._work, return_exceptions=True)

    def _start(self, local_id: int, rank: int, direct: Mapping[tuple[int, Kind], int]) -> None:
        """Starts one task with its GPUs and variables, and with a pipe for each stream that is not `direct`."""
        launch = self._launch
        each = launch.gpus_per_task
        gpus = launch.gpus[local_id * each : (local_id + 1) * each] if each else launch.gpus
        if launch.tasks_per_gpu and gpus and not each:
            gpus = [gpus[local_id // launch.tasks_per_gpu % len(gpus)]]
        of_task = {**variables.of_gpus(gpus, launch.environ), **launch.variables}
        of_task |= {"SLURM_PROCID": str(rank), "SLURM_LOCALID": str(local_id)}
        is_over = asyncio.get_running_loop().create_future()
        streams, copiers = [], []
        with contextlib.ExitStack() as far_ends:
            for kind in (Kind.STDIN, Kind.STDOUT, Kind.STDERR):
                if (rank, kind) in direct:
                    streams.append(direct[rank, kind])
                    continue
                near, far = reversed(os.pipe()) if kind == Kind.STDIN else os.pipe()
                os.set_blocking(near, False)
                far_ends.callback(os.close, far)
                streams.append(far)
                if kind == Kind.STDIN:
                    self._inputs[rank] = asyncio.Queue()
                    self._spawn(self._copy_input(rank, near))
                else:
                    copiers.append(self._spawn(self._copy_output(rank, kind, near, is_over)))
            if launch.serves_pmi:
                ours, theirs = socket.socketpair()
                streams.append(far_ends.enter_context(theirs).fileno())
                of_task |= {"PMI_FD": str(theirs.fileno()), "PMI_RANK": str(rank)}
                self._spawn(self._copy_pmi(rank, ours))
            environ = variables.with_record(launch.environ, of_task)
            pid, exit_code = self._children.start(launch.argv, environ, launch.directory, streams, launch.limits)
        self._pids.append(pid)
        self._spawn(self._report_exit(rank, exit_code, copiers, is_over))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs a coroutine in the background, and keeps it so that `serve` can cancel it at the end of the step."""
        self._work.append(asyncio.create_task(work))
        return self._work[-1]

    def _signal(self, number: int) -> None:
        for pid in self._pids:
            self._children.signal(pid, number)

    async def _signal_before_time_limit(self) -> None:
        """Sends the signal of `#SBATCH --signal` where the agent does not (see prologue.py)."""
        name, _, at = self._launch.environ.get("DEPALMA_STEP_SIGNAL", "").partition(" ")
        if name and int(at) > time.time():
            await asyncio.sleep(int(at) - time.time())
            number = int(name) if name.isdecimal() else signal.Signals[f"SIG{name}"]
            for pid in self._pids:
                self._children.signal(pid, number, with_group=False)

    async def _report_exit(
        self, rank: int, ending: asyncio.Future[int], copiers: list[asyncio.Task[None]], is_over: asyncio.Future[None]
    ) -> None:
        """Sends a task's exit code to srun after its last output.

        A process that the task has left behind may hold the pipes open, so `is_over` stops the copiers after
        `_LINGER_S`. While the job is being ended, that process may be a program that saves and has outlived its
        script. It then keeps its output until the agent ends the grace time.
        """
        exit_code = await ending
        if copiers:
            _, still_open = await asyncio.wait(copiers, timeout=_LINGER_S)
            if still_open and job_end.is_being_ended():  # It is not asked in a thread, since this process forks.
                await asyncio.wait(still_open)
            is_over.set_result(None)
            await asyncio.wait(copiers)
        self._channel.send(Kind.EXIT, rank, b"%d" % exit_code)

    async def _copy_output(self, rank: int, kind: Kind, pipe: int, is_over: asyncio.Future[None]) -> None:
        """Sends a task's output from a pipe to srun, until the pipe ends or `is_over` is set."""
        loop, is_ready = asyncio.get_running_loop(), asyncio.Event()
        is_over.add_done_callback(lambda _: is_ready.set())
        try:
            while True:
                loop.add_reader(pipe, is_ready.set)
                await is_ready.wait()
                loop.remove_reader(pipe)
                is_ready.clear()
                data = b""
                with contextlib.suppress(BlockingIOError):  # it is over, and the pipe is empty
                    data = os.read(pipe, _PIPE_BYTES)
                self._channel.send(kind, rank, data)
                if not data or is_over.done():
                    return
                await self._channel.drain()
        finally:
            loop.remove_reader(pipe)
            os.close(pipe)

    async def _copy_input(self, rank: int, pipe: int) -> None:
        """Writes srun's input into a task's pipe, and acknowledges each piece so that srun sends the next."""
        loop, is_ready = asyncio.get_running_loop(), asyncio.Event()
        try:
            with contextlib.suppress(BrokenPipeError):
                while data := await self._inputs[rank].get():
                    loop.add_writer(pipe, is_ready.set)
                    while data:
                        is_ready.clear()
                        await is_ready.wait()
                        with contextlib.suppress(BlockingIOError):
                            data = data[os.write(pipe, data) :]
                    loop.remove_writer(pipe)
                    self._channel.send(Kind.STDIN, rank)
        finally:
            loop.remove_writer(pipe)
            os.close(pipe)

    async def _copy_pmi(self, rank: int, connection: socket.socket) -> None:
        """Forwards a task's PMI requests to srun, line by line. `serve` writes the answers back."""
        reader, self._pmi[rank] = await asyncio.open_connection(sock=connection)
        try:
            async for line in reader:
                self._channel.send(Kind.PMI, rank, line)
                await self._channel.drain()
        finally:
            self._pmi.pop(rank).close()
