"""Jobs with a task for each file: which paths a task gets, and where its results are among those of its job. [pure]"""

from __future__ import annotations

import posixpath

from depalma.model.jobs import Columns, Dependency, EachFile, JobSpec
from depalma.model.submission.map_rows import Row, row_in
from depalma.model.submission.map_template import REPLACEMENT, filled, with_positions

#: The leader and each host keep the index of a tree in memory while they use it.
MAX_FILES = 100_000


def lacks_tasks(spec: JobSpec) -> bool:
    """Returns whether the tasks of a job have yet to be found."""
    return spec.each_file is not None and spec.arguments is None


def giver_of(spec: JobSpec) -> Dependency | None:
    """Returns the dependency on the job whose files or tasks decide the tasks of this one."""
    return next((one for one in spec.after if one.gives_tasks), None)


def own_paths(spec: JobSpec, argument: bytes) -> list[str]:
    """Returns the paths that the task with this argument gets of the tree `spec.each_file.tree`.

    A path may be a directory. The task finds each at that same path, from the directory in which it starts.
    """
    columns, own = spec.columns or Columns(), spec.each_file or EachFile(paths=())
    row, _ = row_in(columns, argument.decode(errors="surrogateescape"))
    left_out = {at for at, local in enumerate(own.local_paths) if lacks_cell(local, row, columns.names)}
    sent = (path for at, path in enumerate(own.paths) if at not in left_out)
    # The paths of a job from 0.7 have only positions, which a heading such as `2` must not capture.
    headings = columns.names if spec.option_places or own.local_paths else ()
    return [posixpath.normpath(filled(path, row, 0, headings)) for path in sent]


def lacks_cell(local_path: str, row: Row, headings: Row) -> bool:
    """Returns whether the path of an own input has an empty cell in this row, for which no file is sent."""
    if "" not in row:
        return False
    places = REPLACEMENT.finditer(with_positions(local_path, headings))
    return any(not filled(f"{{{place['position'] or ''}}}", row, 0) for place in places)


def source_text(spec: JobSpec) -> str:
    """Returns the value of `--each-file` that a job has, or else `source_in_words`."""
    own, giver = spec.each_file, giver_of(spec)
    if own is None or not own.pattern:
        return source_in_words(spec)
    return f"data:{own.data.name}/{own.pattern}" if own.data else f"{f'job:{giver.job}/' if giver else ''}{own.pattern}"


def source_in_words(spec: JobSpec) -> str:
    """Returns in words what a job has a task for."""
    own, giver = spec.each_file, giver_of(spec)
    if own is None:
        return ""
    source = giver.source if giver else "an earlier job"
    if own.data:
        source = f"the data set {own.data.name} (version {own.data.version})"
    if own.pattern:
        return f"the files {own.pattern} of {source}"
    if own.paths:
        return f"the arguments; a task gets only its own local files, at {', '.join(own.paths)}"
    return f"the tasks of {source}"
