"""The agent's end of one pilot: it hands calls to the worker, one at a time, and turns its answers into results."""

from __future__ import annotations

import asyncio
import fcntl
import marshal
import os
import pickle
import socket
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Any

from depalma.agent.core.events import LocalAttempt
from depalma.agent.host.host_facts import printable
from depalma.agent.programs.connection import ProgramConnection
from depalma.agent.programs.values import HostValues, Value
from depalma.agent.runner import Runner
from depalma.agent.workers.messages import (
    CALL_INLINE_BYTES,
    DESCRIPTORS_AT_ONCE,
    EXCEPTION_BYTES,
    MESSAGE_BYTES,
    CallAnswer,
    Outcome,
    receive,
)
from depalma.agent.workers.pilot import in_memory
from depalma.agent.workers.worker_handle import WorkerHandle, naming_preparation
from depalma.model import Payload
from depalma.model.attempts.pilots import CallCounts, program_of
from depalma.model.output import tail as output_tail
from depalma.model.protocols.direct_calls import LaneName, Run
from depalma.model.protocols.results import TaskResult

_F_GET_SEALS = 1034  # which the Pythons of conda lack
_ANSWER = memoryview(bytearray(MESSAGE_BYTES))
#: A worker's message is the user's word, and may be anything.
BAD_ANSWER = (OSError, ValueError, EOFError, TypeError, LookupError, AttributeError)


def source_table(call: Run, values: Mapping[int, Value]) -> dict[int, bytes | str]:
    """Returns a call's `source_results`: the small values themselves, and the names of the others. Errors: KeyError."""
    return {key: place if isinstance(place := values[key].place, bytes) else str(key) for key in call.sources}


class PilotLink:
    """`sock` leads to the worker, which says one word when it is ready. Closing it ends the pilot."""

    def __init__(
        self, attempt: LocalAttempt, worker: WorkerHandle, on_readable: Callable[[PilotLink], None], now: float
    ) -> None:
        self.attempt = attempt
        self.worker = worker
        self.lane: LaneName = attempt.job.spec.pilots_of, attempt.argument.user_code
        self.program = attempt.job.template.proven_user, program_of(attempt.job.spec)
        self.began_s = self.used_s = now
        self.is_ready = False
        self.connection: ProgramConnection | None = None  #: which has taken it
        self.sends_output = False
        self.call: int | None = None  #: the one that runs
        self.is_leaving = False  #: it ends after that call
        self.stop_reason = ""  #: why that call is to be ended
        self.sock, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.far_descriptor = far.detach()  #: to be given away
        self.sock.setblocking(False)
        attempt.calls = CallCounts()
        asyncio.get_running_loop().add_reader(self.sock, on_readable, self)

    def close(self) -> None:
        """Lets the worker end the pilot, once it runs no call."""
        asyncio.get_running_loop().remove_reader(self.sock)
        self.sock.close()

    def send(self, call: Run, values: Mapping[int, Value], room_bytes: int, long_table: Value | None = None) -> None:
        """Gives a call to the worker, with its `source_table` if that was too long to be made here.

        Errors: OSError, KeyError for a value that was freed.
        """
        large = {digest: values[key] for key, digest in call.attachments.items()}
        large |= {str(key): values[key] for key in call.sources if not isinstance(values[key].place, bytes)}
        if long_table is not None:
            large["table"] = long_table
        table = pickle.dumps("table" if long_table else source_table(call, values), 5) if call.sources else b""
        body = marshal.dumps((call.data, table, list(large)))
        # A value in memory would count against the limit of the worker that has made it. A fork cannot hand one over.
        if self.worker.worker_key.isolated or self.attempt.job.spec.memory_bytes:
            room_bytes = 0
        is_short = len(body) <= CALL_INLINE_BYTES
        message = marshal.dumps((body if is_short else b"", len(large) + (not is_short), room_bytes, self.sends_output))
        if is_short and not large:
            self.sock.send(message)
            return
        openers: list[Callable[[], int]] = [value.open for value in large.values()]
        if not is_short:
            openers.append(lambda: in_memory(body))
        while openers:
            batch, openers = openers[:DESCRIPTORS_AT_ONCE], openers[DESCRIPTORS_AT_ONCE:]
            with ExitStack() as opened:
                descriptors = []
                for opener in batch:
                    descriptors.append(opener())
                    opened.callback(os.close, descriptors[-1])
                socket.send_fds(self.sock, [marshal.dumps(None) if openers else message], descriptors)

    def receive(self, runner: Runner, values: HostValues) -> tuple[CallAnswer, TaskResult, Value | None] | None:
        """Reads the answer to the running call, with its value if it has one; None when the worker has become ready.

        Errors: `BAD_ANSWER`, also if the worker has ended the pilot or has died.
        """
        data, descriptors = receive(self.sock, _ANSWER, 1)
        try:
            if (message := marshal.loads(data)) is None and not self.is_ready:
                return None
            answer = CallAnswer(*message)
            outcome = Outcome(*answer.outcome)
            if self.call is None or self.attempt.is_being_ended:  # A call may return early because it is told to end.
                raise ValueError("no answer is expected")
            if outcome.error and self.worker.worker_key.isolated:  # Its process may have died in an initializer.
                runner.read_answers(self.worker)
                outcome, self.attempt.preparation = naming_preparation(outcome, self.attempt), ""
            result = self._result(answer, outcome, runner.host)
            payload, value = self._take_value(outcome, descriptors, runner, values)
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        return answer, TaskResult(result=payload, **result), value

    def _take_value(
        self, outcome: Outcome, descriptors: list[int], runner: Runner, values: HostValues
    ) -> tuple[Payload | None, Value | None]:
        """Returns what the program gets of a value or an exception, and what stays here."""
        if outcome.inline is not None:
            data = bytes(memoryview(outcome.inline))
            return Payload(inline=data, size_bytes=len(data)), None if outcome.error else values.keep_small(data)
        if outcome.digest:
            name = bytes.fromhex(outcome.digest).hex()  # It becomes the name of a file.
            runner.directories.of(self.program[0]).collect(self.attempt.ref, name, wrote=False)
            path = values.directory / name
            if outcome.error:
                with open(path, "rb") as file:
                    path.unlink()
                    data = file.read(EXCEPTION_BYTES)
                return Payload(inline=data, size_bytes=len(data)), None
            value = values.keep(path, path.lstat().st_size)
        elif outcome.error:
            return None, None
        else:
            fcntl.fcntl(descriptors[0], _F_GET_SEALS)  # It fails for a file that is not in memory, and might hang.
            value = values.keep(os.dup(descriptors[0]), os.fstat(descriptors[0]).st_size)
        return Payload(digest=value.secret, size_bytes=value.size_bytes), value

    def _result(self, answer: CallAnswer, outcome: Outcome, host: str) -> dict[str, Any]:
        """Counts an ended call, and returns the fields of its result."""
        attempt, counts = self.attempt, self.attempt.calls
        assert counts is not None
        _, task, number = attempt.ref
        fields: dict[str, Any] = {"task": task, "attempt": number, "host": host, "state": "succeeded", "exit_code": 0}
        if outcome.error:
            attempt.calls = counts.with_failure(printable(outcome.error))
            fields |= {
                "state": "failed",
                "error": printable(outcome.error),
                "error_code": printable(outcome.error_code),
            }
            codes = outcome.exit_code, outcome.signal
            fields["exit_code"], fields["signal"] = (None if code is None else int(code) % 256 for code in codes)
        else:
            attempt.calls = CallCounts(counts.succeeded + 1, counts.failed, counts.last_failures)
        if answer.output is not None:
            out, err = answer.output
            fields["tail"] = output_tail.OutputTail(
                output_tail.pack(output_tail.AttemptTail(out, len(out), err, len(err)))
            )
        if answer.left_files:
            fields["leftover_files"] = tuple(map(printable, answer.left_files))
        return fields
