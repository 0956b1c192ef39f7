"""Orders the assignments of a round so that the state accepts each under its job's own limits. [pure]

Assignments are applied host by host, and not in the order of planning. Tasks that exceed the own limit of a job that
was placed before them could thus get that job refused. They begin a new stage, which is applied after the earlier ones.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from depalma.master.state.commands import AssignGang, AssignTasks
from depalma.model import AttemptRef


def in_stages(
    commands: list[AssignTasks | AssignGang], stages: Sequence[Sequence[AttemptRef]]
) -> list[AssignTasks | AssignGang]:
    """Returns the commands stage by stage. A command with tasks of several stages is split."""
    if len(stages) == 1:
        return commands
    stage_of = {ref: stage for stage, refs in enumerate(stages) for ref in refs}
    by_stage: list[list[AssignTasks | AssignGang]] = [[] for _ in stages]
    for command in commands:
        if isinstance(command, AssignGang):
            _host, _incarnation, members = command.parts[0]
            by_stage[stage_of[members[0]]].append(command)
            continue
        indices_by_stage = defaultdict(list)
        for index, ref in enumerate(command.tasks):
            indices_by_stage[stage_of[ref]].append(index)
        for stage, indices in indices_by_stage.items():
            tasks = tuple(command.tasks[index] for index in indices)
            gpus = tuple(command.gpus[index] for index in indices) if command.gpus else ()
            by_stage[stage].append(replace(command, tasks=tasks, gpus=gpus))
    return [command for of_stage in by_stage for command in of_stage]
