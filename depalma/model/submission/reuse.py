"""Which jobs can take the results of earlier tasks, and what that changes for them (docs/adr/0078). [pure]"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from depalma.model.jobs import JobSpec

#: A task is identified by a hash of this size, its *key*.
KEY_BYTES = 16
#: The outputs of a command that names none.
ALL_FILES = ("**",)
#: Each failure of a task's own program comes with this, since nobody can tell whether the seal was the cause.
SEALED = (
    "it was sealed by --reuse, and so could read only what it was given, and write only to its scratch directory, "
    "HOME and TMPDIR; --reads PATH opens another path for reading"
)


class ReuseForecast(Struct, frozen=True, kw_only=True):
    """Which tasks of a job run, and why."""

    name: str
    tasks: int | None  #: None if their number depends on a job that has yet to run
    reused: int
    running: int  #: the rest is decided when the jobs that they wait for have ended
    lines: list[str]  #: sentences that say which part differs from earlier tasks


def with_all_files_kept(spec: JobSpec) -> JobSpec:
    """Returns a spec whose result can be reused whole: a command that names no outputs keeps all that it writes."""
    return replace(spec, outputs=ALL_FILES) if spec.reuse and spec.kind == "command" and not spec.outputs else spec


def hides_position(spec: JobSpec) -> bool:
    """Returns whether tasks are not told their index, so that an item keeps its result when others come before it."""
    return spec.reuse and (spec.kind == "function" or spec.arguments is not None or spec.open)


def reuse_problem(spec: JobSpec) -> str:
    """Returns why a job cannot have `reuse`; empty if it can, or does not ask for it."""
    if not spec.reuse:
        return ""
    is_in_image = spec.image is not None and spec.host_cwd is None
    is_shared = spec.submit_directory is not None and spec.submit_directory.is_shared
    if is_shared or (spec.cwd and not is_in_image):
        return (
            "a job in a shared directory cannot be reused, since a reused task would not write there; "
            "give --in-scratch (an executor has in_scratch), and its files with --project, --input or --reads"
        )
    if spec.stdout.startswith("/") or spec.stderr.startswith("/"):
        return "a reused task would not write the file of --stdout or --stderr; name that file with --output too"
    if spec.terminal:
        return "a task on a terminal cannot be reused, since nobody knows what will be typed"
    return "" if spec.durable else "a result that is not durable cannot be reused"  # Old rule: see `JobSpec`.
