"""The server's side of PMI-1, by which the ranks of MPICH and its relatives find each other. [pure]

A request is a line of `key=value` words and gets one line as its answer. Flux RFC 13 describes the protocol.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby

_MAX_NAME, _MAX_KEY, _MAX_VALUE = 256, 256, 1024
Answers = list[tuple[int, str]]  #: ranks, each with a line for it


class WorldBroken(Exception):
    """The ranks cannot go on, and would wait for each other for ever."""

    def __init__(self, message: str, exit_code: int = 1) -> None:
        super().__init__(message)
        self.exit_code = exit_code


class World:
    """The ranks of one step."""

    def __init__(self, name: str, node_of_rank: Sequence[int]) -> None:
        self._size = len(node_of_rank)
        self._values = {"PMI_process_mapping": process_mapping(node_of_rank)}
        self._initialized: set[int] = set()
        self._at_barrier: set[int] = set()
        self._exit_codes: dict[int, int] = {}
        self._fixed_answers = {
            "get_maxes": f"cmd=maxes rc=0 kvsname_max={_MAX_NAME} keylen_max={_MAX_KEY} vallen_max={_MAX_VALUE}",
            "get_appnum": "cmd=appnum rc=0 appnum=0",
            "get_universe_size": f"cmd=universe_size rc=0 size={self._size}",
            "get_my_kvsname": f"cmd=my_kvsname rc=0 kvsname={name}",
        }

    def handle(self, rank: int, line: str) -> Answers:
        """Handles one request of a rank, and returns the answers to send. Errors: WorldBroken.

        A barrier is answered only when the last rank has entered it, and then to all ranks.
        """
        words, _, value = line.rstrip("\n").partition(" value=")  # a value may contain blanks
        fields = {key: text for key, _, text in (word.partition("=") for word in words.split())}
        command, key = fields.get("cmd", ""), fields.get("key", "")
        if command == "barrier_in" and "group" not in fields:
            return self._enter_barrier(rank)
        if command in self._fixed_answers:
            answer = self._fixed_answers[command]
        elif command == "init" and fields.get("pmi_version") == "1":
            self._initialized.add(rank)
            answer = "cmd=response_to_init rc=0 pmi_version=1 pmi_subversion=1"
        elif command == "finalize":
            self._initialized.discard(rank)
            answer = "cmd=finalize_ack rc=0"
        elif command == "put":
            self._values[key] = value
            answer = "cmd=put_result rc=0"
        elif command == "get":
            found = self._values.get(key)
            answer = f"cmd=get_result rc=0 value={found}" if found else "cmd=get_result rc=-1 msg=unknown_key"
        elif command == "abort":
            code = fields.get("exitcode", "")
            is_number = code.removeprefix("-").isdecimal()
            raise WorldBroken(f"task {rank} called MPI_Abort", int(code) % 256 if is_number else 1)
        else:
            raise WorldBroken(f"the MPI of task {rank} needs more than srun offers ({words[:60]!r}): use mpirun")
        return [(rank, answer)]

    def note_exit(self, rank: int, exit_code: int) -> None:
        """Records that a rank has exited. Errors: WorldBroken if it has not finalized MPI, or others wait for it."""
        self._exit_codes[rank] = exit_code
        if rank in self._initialized:
            raise WorldBroken(f"task {rank} ended without MPI_Finalize", exit_code or 1)
        self._check_barrier()

    def _enter_barrier(self, rank: int) -> Answers:
        """Records that a rank waits at the barrier. The last rank to arrive gets an answer for each rank, others none.

        Errors: WorldBroken if a rank has exited already.
        """
        self._at_barrier.add(rank)
        self._check_barrier()
        if len(self._at_barrier) < self._size:
            return []
        self._at_barrier.clear()
        return [(waiting, "cmd=barrier_out rc=0") for waiting in range(self._size)]

    def _check_barrier(self) -> None:
        """Raises WorldBroken if ranks wait at a barrier that a rank which has exited can never reach."""
        if self._at_barrier and self._exit_codes:
            rank, exit_code = next(iter(self._exit_codes.items()))
            raise WorldBroken(f"task {rank} has ended, but other tasks wait for it in MPI", exit_code or 1)


def process_mapping(node_of_rank: Sequence[int]) -> str:
    """Returns which ranks share a node, as blocks of (first node, nodes, ranks on each); empty if that is too long."""
    blocks: list[list[int]] = []
    for node, run in groupby(node_of_rank):
        ranks = len(list(run))
        if blocks and (blocks[-1][0] + blocks[-1][1], blocks[-1][2]) == (node, ranks):
            blocks[-1][1] += 1
        else:
            blocks.append([node, 1, ranks])
    text = "(vector," + ",".join(f"({first},{nodes},{ranks})" for first, nodes, ranks in blocks) + ")"
    return text if len(text) < _MAX_VALUE else ""
