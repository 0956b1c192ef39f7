"""What an agent reports when an attempt has ended. [pure]"""

from __future__ import annotations

from msgspec import Struct

from depalma.model.attempts.faults import Fault
from depalma.model.attempts.pilots import CallCounts
from depalma.model.data.working_directory import DirectoryReport
from depalma.model.jobs import Payload
from depalma.model.machines.gpus import GpuUse
from depalma.model.output.progress import LastValues
from depalma.model.output.tail import OutputTail
from depalma.model.submission.pruning import Rungs


class Report(Struct, frozen=True, array_like=True, gc=False):
    """How one attempt ended, from the agent that ran it."""

    job: int
    task: int
    attempt: int
    #: succeeded, failed, cancelled, pruned, timed_out, returned (never started; goes back to the queue), or moved
    #: (ended because its host was to be free of work; runs elsewhere if it is restartable)
    outcome: str
    exit_code: int | None = None
    signal: int | None = None
    error: str = ""  #: one line for humans, or the remote traceback
    result: Payload | None = None  #: function jobs: the pickled value, or the pickled exception when failed
    started_at: float | None = None
    finished_at: float | None = None
    code_index: int = 0
    code_digest: str = ""
    error_code: str = ""  #: what ended it, for programs: one of ERROR_CODES, or empty
    outputs: Payload | None = None  #: an archive of the files that it was asked for
    tail: OutputTail | None = None  #: the end of what it wrote; None = it wrote nothing
    usage: tuple[float, int] | None = None  #: processor seconds and peak resident bytes; None = not measured
    directory: DirectoryReport | None = None
    values: LastValues = ()  #: what it has reported last
    gpu: GpuUse | None = None
    warnings: tuple[str, ...] = ()  #: for its user
    fault: Fault | None = None  #: what has stopped it, if its program has not
    #: of a gang's member: the positions in its job's `outputs` of the names that it has not written
    unwritten_outputs: tuple[int, ...] = ()
    has_unkept_checkpoint: bool = False  #: before 0.7: it has written checkpoint files, but is not rank 0
    checkpoint_problem: str = ""  #: why its last state was not committed; `error` says that too
    #: Of a command whose `error` is only its exit code or signal: the exception that it printed last, or an empty text.
    #: None if the error says anything else.
    exception: str | None = None
    rungs: Rungs = ()  #: in a job with `prune`
    calls: CallCounts | None = None  #: of a pilot


#: `error_code` of a task: which of its limits ended it, or what of its files or peers could not be had.
ERROR_CODES = (
    "memory_limit", "cpu_time_limit", "process_limit", "output_limit", "scratch_limit", "time_limit",
    "bad_inputs", "bad_outputs", "unreachable", "gpu_memory_limit", "gpu_idle", "host_mismatch", "unsent_stdin",
    "no_outputs",
)  # fmt: skip
