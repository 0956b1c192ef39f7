"""Says where tasks run, and which files they have left in their scratch directories."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING

from depalma.client.routes import job_reports
from depalma.client.routes import jobs as job_routes
from depalma.ctl.render.projects import missing_module_notes
from depalma.ctl.render.text_format import clean, count, listed, size
from depalma.ctl.session import CliSession
from depalma.model.output import error_advice

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobDirectoriesJson, JobViewJson, LeftoverFilesJson, TaskViewJson


SCRATCH = "a scratch directory"
_NOT_IN_SCRATCH = (
    f"{SCRATCH} begins empty: --project . sends this directory along, --input FILE sends one file, "
    "and --cwd . runs the job in this directory if the hosts share it"
)
_NOT_IN_SNAPSHOT = (
    "a project is sent without secrets, node_modules, and the files that .gitignore or .depalmaignore list; "
    "--input FILE adds one"
)
_NOT_USED = "of its project, the job gets only the files that --uses names"
_OF_OTHER_JOBS = "the files of an input job with several tasks lie in a directory for each, such as 0/ and 1/"
_STRICT = "its line runs under -e -o pipefail; write `|| true` after a command or pipe that may fail"
_MISSING_FILE = r"No such file|cannot open|no makefile|\S/\S*: (command )?not found"


def directories_of(session: CliSession, job: int) -> JobDirectoriesJson | None:
    """Returns the directories of a job; None if it is archived or not ours to read."""
    return session.run(job_reports.directories_unless_refused(job))


def place(cwd: str, submit_dir: str) -> str:
    """Describes where tasks are to run: in the directory of the submission, in `cwd`, or in a scratch directory."""
    return clean(f"{submit_dir} (on hosts that do not share it: {SCRATCH})" if submit_dir else cwd or SCRATCH)


def place_of(job: JobViewJson, directories: JobDirectoriesJson) -> str:
    """Describes where the tasks of a job run: in its project snapshot if it has one, else as `place` says."""
    return (
        "a snapshot of its project" if _has_project_files(job) else place(directories["cwd"], directories["submit_dir"])
    )


def _has_project_files(job: JobViewJson) -> bool:
    return "source" in ((job["asked"] or {}).get("project") or {})


def files_text(left: LeftoverFilesJson) -> str:
    """Returns `a, b and 3 more (2 KiB)`."""
    more = left["count"] - len(left["names"])
    return f"{clean(listed(left['names']))}{f' and {more:,} more' if more else ''} ({size(left['size_bytes'])})"


def offer_of(session: CliSession, task: TaskViewJson) -> str | None:
    """Names the files that a task has left in its scratch directory, and says how to fetch them.

    It asks the cluster whether the files are still there. Returns None if the task has left none.
    """
    left = task["left_files"]
    if not left or not left["names"]:
        return None
    from depalma.client.transfers.host_files import Loss, loss_of

    loss = session.run(loss_of(task["id"]))
    advice = "" if loss is Loss.ALL else f"; get them with: depalmactl result {task['id']} --all --output DIR"
    return f"{files_text(left)}{loss}{advice}"


def _file_notes(session: CliSession, job: int, directories: JobDirectoriesJson) -> list[str]:
    """Returns lines on the first task that has left files in its scratch directory, and how to fetch those files."""
    from depalma.client.transfers.host_files import Loss, loss_of

    task, left = next(iter(directories["first_tasks"].items()))
    loss = session.run(loss_of(task))
    others = directories["tasks_with_files"] - 1
    line = f"task {task} left in its scratch directory: {files_text(left)}{loss}"
    if others:
        line += f"; {count(others, 'other task')} left files too"
    if loss is Loss.ALL and not others:
        return [line]
    which = "these files" if loss is Loss.NONE else "any that remain"
    return [f"{line}; get {which} with: depalmactl result {job} --all --output DIR"]


def _failure_notes(session: CliSession, job: JobViewJson) -> list[str]:
    """Returns advice if a job has failed because its data sets are read-only, or its line is strict."""
    failure = job["failure"]
    if not failure:
        return []
    asked = job["asked"] or session.run(job_routes.job(job["id"]))["asked"] or {}
    paths = [data.get("path") or data["name"] for data in asked.get("data", ())]
    advice = error_advice.read_only_advice(f"{failure.get('cause')}\n{failure.get('stderr')}", paths)
    if paths and advice:
        return [clean(advice)]
    # A command that fails in silence, as `grep` or the writer before `head`, would not have ended the line at home.
    return [_STRICT] if asked.get("is_strict") and failure.get("exit_code") and not failure.get("stderr") else []


def _where_files_are(job: JobViewJson) -> str:
    """Returns the hint for a job that has missed a file in its scratch directory."""
    if ((job["asked"] or {}).get("project") or {}).get("is_partial"):
        return _NOT_USED
    if any(dependency.get("files") for dependency in job["after"]):
        return _OF_OTHER_JOBS
    return _NOT_IN_SNAPSHOT if _has_project_files(job) else _NOT_IN_SCRATCH


def notes(session: CliSession, job: JobViewJson, directories: JobDirectoriesJson | None) -> list[str]:
    """Returns what a failed job lacked, where its tasks ran, and which files and processes they left behind."""
    if directories is None:
        return []
    lines = missing_module_notes(session, job) + _failure_notes(session, job)
    failure = job["failure"] or {}
    if hosts := directories["not_shared_by"]:
        why = f"{clean(directories['submit_dir'])} is not shared, or tasks may not write to it"
        lines.append(f"job {job['id']} ran in {SCRATCH} on {listed(hosts, limit=5)}, where {why}")
    is_scratch = hosts or not (directories["cwd"] or directories["submit_dir"])
    if is_scratch and failure and re.search(_MISSING_FILE, f"{failure.get('cause')}\n{failure.get('stderr')}"):
        lines.append(_where_files_are(whole := session.run(job_routes.job(job["id"]))))
        outputs = (whole["asked"] or {}).get("outputs", ()) if _has_project_files(whole) else ()
        if named := [path for path in outputs if f"{path}/" in f"{failure.get('cause')}\n{failure.get('stderr')}"]:
            lines.append(f"{clean(named[0])}/ starts empty, since --output names it; --input sends what is to be there")
    if directories["has_outputs"]:
        lines.append(f"get the output files with: depalmactl result {job['id']} --output DIR")
    elif directories["has_checkpoint"]:  # Beside outputs, a checkpoint is only the way to them.
        lines.append(f"get the checkpoint with: depalmactl result {job['id']} --checkpoint")
    if directories["tasks_with_files"]:
        lines += _file_notes(session, job["id"], directories)
    killed = directories["first_killed"]
    for task, sentence in killed.items():
        lines.append(f"task {task}: {clean(sentence)}")
    if killed:
        others = directories["tasks_with_killed"] - len(killed)
        if others:
            lines.append(f"the same happened to {count(others, 'other task')}")
        lines.append("a task ends with its first process: after starting programs with &, end the script with `wait`")
    return lines


def tell_directories(
    session: CliSession, job: JobViewJson, known: Mapping[int, JobDirectoriesJson | None] = {}
) -> None:
    """Prints the warnings and the notes of a job that has ended. Its directories are read unless they are `known`."""
    for warning in job["warnings"]:
        session.warn(clean(warning))
    if not session.quiet:
        for line in notes(session, job, known[job["id"]] if job["id"] in known else directories_of(session, job["id"])):
            session.narrate(line)
