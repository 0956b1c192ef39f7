"""The job id that each task of an array has for itself in Slurm. [pure]

Programs use it as a seed and make port numbers of its last digits. So it fits in 32 bits, and the same index of two
arrays ends differently. Nobody hands these ids out: hosts and clients compute them from job and index. Like Slurm's,
they come round again after many jobs.

An index beyond Slurm's own limit of 4,000,000 fits in no block. Its id is `job * 10**9 + index`.
"""

from __future__ import annotations

from typing import NamedTuple

_LARGE_FACTOR = 1_000_000_000
_IDS_IN_A_BLOCK = 900_000_000


class _Block(NamedTuple):
    first_id: int
    ids_per_job: int  #: a prime, so that the last digits change from job to job

    @property
    def jobs(self) -> int:
        """How many jobs get distinct ids in this block before the ids wrap around."""
        return _IDS_IN_A_BLOCK // self.ids_per_job


#: A task takes its id from the first block that has room for its index.
_BLOCKS = (_Block(1_100_000_000, 1009), _Block(2_100_000_000, 100_003), _Block(3_100_000_000, 4_000_037))


class Task(NamedTuple):
    """What an id says about its task."""

    job: int
    array_index: int
    period: int = 0  #: the job may also be any multiple of this later; 0: it cannot


def encode(job: int, index: int) -> int:
    """Returns the SLURM_JOB_ID of the task with this index in an array job."""
    for block in _BLOCKS:
        if index < block.ids_per_job:
            return block.first_id + job % block.jobs * block.ids_per_job + index
    return job * _LARGE_FACTOR + index


def decode(number: int) -> Task | None:
    """Returns the task of an id; None for the id of a whole job."""
    for block in _BLOCKS:
        if 0 <= number - block.first_id < _IDS_IN_A_BLOCK:
            job, index = divmod(number - block.first_id, block.ids_per_job)
            return Task(job or block.jobs, index, block.jobs)
    job, index = divmod(number, _LARGE_FACTOR)
    return Task(job, index) if job and index >= _BLOCKS[-1].ids_per_job else None
