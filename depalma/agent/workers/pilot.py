"""In a worker: the calls that a pilot gets on a socket of its own, one at a time, until the agent closes that.

Large values come and go as descriptors of files in memory. A call reads them by mapping, so the slots of a host share
them, and none sees what another writes to them.
"""

from __future__ import annotations

import marshal
import os
import resource
import socket
from collections.abc import Iterator, Sequence
from time import process_time

from depalma.agent.monitor.fork_exec import memory_file
from depalma.agent.workers import outcomes
from depalma.agent.workers.argument_files import read_whole
from depalma.agent.workers.messages import (
    CALL_INLINE_BYTES,
    DESCRIPTORS_AT_ONCE,
    MESSAGE_BYTES,
    CallAnswer,
    Outcome,
    PilotCall,
    WorkerTask,
    receive,
)
from depalma.shipping import loading
from depalma.shipping.results import Data


def in_memory(*pieces: Data) -> int:
    """Returns the descriptor of a new file in memory with these bytes. Errors: OSError."""
    with open(memory_file(b"depalma-value"), "wb") as file:
        file.writelines(pieces)
        return os.dup(file.fileno())


class Pilot:
    """One pilot in its worker."""

    def __init__(self, descriptor: int, task: WorkerTask) -> None:
        self.sock = socket.socket(fileno=descriptor)
        self.sends_output = False
        self._task = task
        self._room_bytes = 0
        self._given: list[int] = []  #: the descriptors of the running call
        self._result: list[int] = []  #: and that of its value
        self._is_over = False
        self._began_cpu_s, self._measured_cpu_s, self._peak_bytes = process_time(), 0.0, 0

    def calls(self) -> Iterator[WorkerTask]:
        """Yields each call in the form of a task. It has to be answered before the next one is taken."""
        buffer = memoryview(bytearray(MESSAGE_BYTES))
        self._send(None)
        while not self._is_over:
            try:
                data, descriptors = receive(self.sock, buffer, DESCRIPTORS_AT_ONCE)
            except ConnectionError:
                return
            self._given += descriptors
            if not data:
                return
            if (message := marshal.loads(data)) is None:  # More descriptors follow.
                hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
                resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
                continue
            try:
                task = self._as_task(PilotCall(*message))
            except OSError as error:
                failure = Outcome(error=f"the call cannot be given its arguments or files: {error}")
                self.answer(CallAnswer(tuple(failure), None, [], is_last=True), None)
            else:
                yield task

    def _as_task(self, call: PilotCall) -> WorkerTask:
        """Makes the call's large values readable under their names, and gives it a copy of the pilot's input files.

        Errors: OSError.
        """
        if len(self._given) < call.descriptor_count:
            raise OSError(f"its {call.descriptor_count} large values exceed the limit of open files (see max_files)")
        self._room_bytes, self.sends_output = call.room_bytes, call.sends_output
        paths = [f"/proc/{os.getpid()}/fd/{descriptor}" for descriptor in self._given]  # also for its children
        argument, sources, names = marshal.loads(call.body or read_whole(paths.pop()))
        loading.given = dict(zip(names, paths, strict=True))
        inputs = self._task.inputs and self._task.keep_scratch
        if inputs:
            import shutil

            shutil.copytree(self._task.inputs, inputs, symlinks=True)
        return self._task._replace(argument=argument, path="", inputs=inputs, source_results=sources)

    def pack(self, root: str, *pieces: Data) -> Outcome:
        """Like `outcomes.pack`, but leaves a large result in memory if the host has room for it. Errors: OSError."""
        size_bytes = sum(map(len, pieces))
        if size_bytes <= CALL_INLINE_BYTES:
            return Outcome(inline=b"".join(pieces), size_bytes=size_bytes)
        if size_bytes > self._room_bytes:
            outcome = outcomes.pack(root, *pieces)
            os.chmod(f"{root}/blobs/out/{outcome.digest}", 0o644)  # The agent may be of another account.
            return outcome
        self._result.append(in_memory(*pieces))
        return Outcome(size_bytes=size_bytes)

    def answer(self, answer: CallAnswer, usage: tuple[float, int] | None) -> None:
        """Sends the answer to the running call, and lets go of its values."""
        if usage is not None:
            self._measured_cpu_s += usage[0]
            self._peak_bytes = max(self._peak_bytes, usage[1])
        self._is_over = answer.is_last
        self._send(tuple(answer), self._result)
        self._close_descriptors()

    def end(self) -> tuple[float, int]:
        """Closes the socket. Returns the processor seconds and the peak of resident bytes of all calls."""
        self._close_descriptors()
        self.sock.shutdown(socket.SHUT_RDWR)  # A child of a call may hold it too.
        self.sock.close()
        return max(self._measured_cpu_s, process_time() - self._began_cpu_s), self._peak_bytes

    def _send(self, message: tuple[object, ...] | None, descriptors: Sequence[int] = ()) -> None:
        try:
            socket.send_fds(self.sock, [marshal.dumps(message)], descriptors)  # type: ignore[arg-type]
        except ConnectionError:  # The agent has ended this pilot.
            self._is_over = True

    def _close_descriptors(self) -> None:
        loading.given = {}
        for descriptors in (self._given, self._result):
            while descriptors:
                os.close(descriptors.pop())
