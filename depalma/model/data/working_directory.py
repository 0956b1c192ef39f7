"""Where a task ran, and what it left in its scratch directory. [pure]"""

from __future__ import annotations

from msgspec import Struct

#: Streams that a host has of an attempt besides its output: the list of its leftover files, and their bytes in that
#: order.
LEFT_INDEX, LEFT_BYTES = "left-index", "left-bytes"
#: Streams of a running attempt: the list of its files, and one file, whose percent-encoded path follows.
LIVE_INDEX, LIVE_FILE = "live-index", "live-file/"
#: The causes for which a host hands out no files: it cannot read one such file, or has removed all of an attempt.
FILE_UNREADABLE, FILES_REMOVED = "file_unreadable", "files_removed"
#: The `problem` of the last entry in the list when it has removed all but the named outputs.
UNNAMED_REMOVED = "the host has removed the files that --output does not name, to make room"


class DirectoryReport(Struct, frozen=True, array_like=True, gc=False):
    """Part of a report. Attempts of which all this is as the defaults say have none."""

    in_submit_dir: bool = False
    disk_bytes: int = 0  #: the most that was seen in the scratch directory
    files: int = 0  #: that it left there; caches and empty directories count only if it has left nothing else
    files_bytes: int = 0
    names: tuple[str, ...] = ()  #: the first of them; none if there are only caches and empty directories
    is_due: bool = False  #: the scratch directory is still to be looked at
    has_killed_processes: bool = False  #: it succeeded while processes of it still ran; its `error` names them
    is_beyond_keeping: bool = False  #: its job is kept, but the host no longer has all of these files


class LeftoverFiles(Struct, frozen=True):
    """New and changed files of a scratch directory that are not among the outputs. They stay on the host."""

    count: int
    size_bytes: int
    names: tuple[str, ...]  #: the first of them; none if there are only caches and empty directories


class LeftoverFile(Struct, frozen=True, omit_defaults=True):
    path: str  #: percent-encoded, as a name may have any bytes
    size_bytes: int = 0
    executable: bool = False
    problem: str = ""  #: why it is not kept
    mode: int = 0  #: its permission bits; 0 = not known
    link: str = ""  #: percent-encoded text of a link that stays inside the directory; clients make it despite `problem`
    modified_ns: int | None = None  #: None = not known
    same_file: str = ""  #: the `path` of an earlier hard link to the same file; the bytes are sent for both
    named: bool = False  #: in the list of a running attempt: its job names the file as an output
    is_directory: bool = False  #: an empty directory; clients make it despite `problem`


class JobDirectories(Struct, frozen=True):
    """Where the tasks of a job run, and what the finished ones have left."""

    cwd: str  #: empty = a scratch directory
    submit_dir: str  #: only of a job of 0.6 or older, which runs there on the hosts that share it
    not_shared_by: tuple[str, ...]  #: hosts that ran it in a scratch directory instead
    tasks_with_files: int  #: other than caches and empty directories
    first_tasks: dict[str, LeftoverFiles]
    tasks_with_killed: int = 0  #: tasks that succeeded while processes of them still ran
    first_killed: dict[str, str] = {}  #: the first of these tasks, each with its `error`
    has_outputs: bool = False  #: the cluster has named output files of some task
    has_checkpoint: bool = False
    script: str = ""  #: the path from which a Slurm script was submitted
    inputs_digest: str = ""  #: of the archive of its inputs; only its owner gets it
    own_files_digest: str = ""  #: likewise, of the tree with the files of which each task has its own
    script_digest: str = ""  #: likewise, of the text of its script


def left_files(report: DirectoryReport | None) -> LeftoverFiles | None:
    """Returns the view of the files that an attempt has left in its scratch directory; None if it has left none."""
    return (
        LeftoverFiles(report.files, report.files_bytes, report.names) if report is not None and report.files else None
    )
