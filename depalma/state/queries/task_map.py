"""The states of a job's tasks, counted in a bounded number of cells. [pure]"""

from __future__ import annotations

from collections.abc import Generator

from depalma.model.job_views import TaskMap
from depalma.state.jobs import Job
from depalma.state.task_states import WORDS


def task_map(job: Job, first: int, count: int, cells: int) -> Generator[None, None, TaskMap]:
    """Counts the states of up to `count` tasks from index `first` on, in at most `cells` cells. Yields
    between slices."""
    start = min(max(0, first - job.first), job.total)
    states = job.states[start : start + count]
    per_cell = max(1, -(-len(states) // cells))
    cells = -(-len(states) // per_cell)
    places = {code: place for code in range(len(WORDS)) if (place := states.find(code)) >= 0}
    words = {code: job.state_of(job.first + start + place) for code, place in places.items()}
    columns: dict[str, list[int]] = {word: [0] * cells for word in words.values()}
    # Tasks run in about the order of their index, so most of a job is a few stretches of one state each.
    stretches = [(0, cells, list(words))] if cells else []
    while stretches:
        low, high, codes = stretches.pop()
        begin, end = low * per_cell, min(high * per_cell, len(states))
        codes = [code for code in codes if states.find(code, begin, end) >= 0]
        if len(codes) == 1:
            columns[words[codes[0]]][low:high] = [per_cell] * (high - low - 1) + [end - (high - 1) * per_cell]
        elif high - low > 16:
            stretches += [(low, (low + high) // 2, codes), ((low + high) // 2, high, codes)]
        else:
            for code in codes:
                for cell in range(low, high):
                    columns[words[code]][cell] += states.count(code, cell * per_cell, (cell + 1) * per_cell)
        yield
    return TaskMap(job.first + start, len(states), per_cell, columns)
