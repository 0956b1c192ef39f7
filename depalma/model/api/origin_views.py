"""How a result was made: what `depalmactl origin` shows. [pure]"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from depalma.model.api.views import TaskCounts
from depalma.model.jobs import DataVersion, GraphStep, Payload, Project
from depalma.model.software.images import Image

#: What is left of a job. Only the id is told of one that is `gone`, `unreadable` or `distant`.
Standing = Literal["stored", "removed", "archived", "gone", "unreadable", "distant"]
STANDINGS: dict[Standing, str] = {
    "removed": "its files were removed",
    "archived": "it is only in the archive, which has no code, local inputs, variables or futures",
    "gone": "it is no longer kept",
    "unreadable": "you may not read it",
    "distant": "it is too far back; ask for its own origin",
}


class OriginRun(Struct, frozen=True):
    """The job in which tasks of a step have really run, which is an earlier one if they were reused."""

    job: int
    tasks: int
    started_at: float | None = None  #: of the task if it is one, or else of the job; None if that is not known
    finished_at: float | None = None


class OriginStep(Struct, frozen=True, kw_only=True):
    """A job behind a result."""

    id: int
    standing: Standing
    lack: str = ""  #: that in words, unless it is `stored`
    takes: tuple[int, ...] = ()  #: the steps from which it has got files, checkpoints, values or tasks
    waited_for: tuple[int, ...] = ()  #: further jobs, which have given it nothing that the cluster knows of
    name: str = ""
    user: str = ""
    state: str = ""
    graph: GraphStep | None = None
    command: str = ""  #: as it was typed, or the name of the function
    tasks: TaskCounts = TaskCounts()  #: of the whole job
    indices: tuple[int, ...] | None = None  #: the tasks that have gone into the result; None = all
    items: tuple[str, ...] = ()  #: the names of the first 100 of these, or of the job's only task
    argument: str = ""  #: if that is one task: its cells or arguments, as one text
    parameters: dict[str, str] = {}  #: and these by name, with the options of its command
    own_files: tuple[str, ...] = ()  #: and the files that only it has got
    runs: tuple[OriginRun, ...] = ()
    data: tuple[DataVersion, ...] = ()
    each_file: str = ""  #: the pattern or the paths by which each task has got files of its own
    inputs: Payload | None = None  #: the archive of its local input files, for its owner
    input_names: tuple[str, ...] = ()  #: the first of these
    reads: tuple[str, ...] = ()  #: the paths that it has read in place
    cwd: str = ""  #: the directory of the host in which it has run; empty = a scratch directory
    project: Project | None = None
    image: Image | None = None
    code_index: int = 0  #: of the code log
    variables: tuple[str, ...] = ()  #: the names of `--env`, for its owner


class FileMatch(Struct, frozen=True):
    """A stored file with the bytes that were asked for."""

    job: int
    task: int
    path: str  #: among the task's files
    finished_at: float


class ResultOrigin(Struct, frozen=True, kw_only=True):
    """How a result was made."""

    steps: tuple[OriginStep, ...] = ()  #: each after those from which it takes something
    matches: tuple[FileMatch, ...] = ()  #: for a file, the first 100 tasks that have it; `steps` lead to the first
    match_count: int = 0
    unsearched: int = 0  #: so many tasks' files are not searched yet, or cannot be read now; ask again to go on
