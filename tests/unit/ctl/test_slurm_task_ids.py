"""The job ids of the tasks of arrays."""

from __future__ import annotations

import random

from depalma.model.submission import slurm_task_ids


def test_ids_fit_in_32_bits_and_lead_back_to_their_task():
    chance = random.Random(1)
    jobs = [1, 5, 224, 8999, *(chance.randrange(1, 10**digits) for digits in range(1, 10))]
    tasks = [(job, index) for job in jobs for index in (0, 7, 1008, 1009, 100_002, 100_003, 4_000_000)]
    ids = [slurm_task_ids.encode(job, index) for job, index in tasks]

    assert max(ids) < 2**32
    for (job, index), decoded in zip(tasks, map(slurm_task_ids.decode, ids), strict=True):
        assert decoded.array_index == index
        assert job in range(decoded.job, job + 1, decoded.period)


def test_the_same_index_of_different_arrays_gives_different_ports():
    assert len({slurm_task_ids.encode(job, 7) % 10_000 for job in range(1, 10_001)}) == 10_000


def test_only_an_index_beyond_slurms_limit_has_a_longer_id():
    for job in (1, 2, 3, 4, 29):
        assert slurm_task_ids.decode(slurm_task_ids.encode(job, 20_261_231)) == slurm_task_ids.Task(job, 20_261_231)
    assert slurm_task_ids.decode(42_000_000_007) is None
    assert slurm_task_ids.decode(999_999_999) is None
