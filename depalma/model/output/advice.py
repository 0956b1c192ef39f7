"""Suggests command lines for a job that has failed, from the JSON of the job's view. [pure]"""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Mapping
from math import ceil
from typing import Any

from depalma.model.api.views import Advice


def advice_for(job: Mapping[str, Any]) -> tuple[Advice, ...]:
    """Returns the command lines to suggest for a failed job, the most helpful first; none if no task has failed."""
    failure, asked = job.get("failure"), job.get("asked")
    if not failure or not asked:
        return ()
    is_repeatable = not job.get("calls")  # Only its program can repeat a call that has skipped the log.
    if is_repeatable and (higher_limit := retry_with_higher_limit(job)):
        return (higher_limit,)
    advice = [Advice("to see all its output", f"depalmactl logs {failure['task']}")] if failure["host"] else []
    if is_repeatable and not job.get("removed"):
        if job["kind"] == "command" and (asked.get("project") or {}).get("name"):
            hint = " (add the script's directory, if any)" if asked.get("has_script") else ""
            advice.append(Advice(f"to run it with your edits{hint}", command_with_edits(job)))
        if job["kind"] == "function" and failure["state"] == "failed" and not job.get("archived"):
            place = int(failure["task"].rpartition(".")[2]) - asked.get("first_index", 0)
            advice.append(Advice("to debug it in Python", f"depalma.Client().job({job['id']})[{place}].run_here()"))
        advice.append(Advice("to try again", f"depalmactl retry {job['id']}"))
    return tuple(advice)


def retry_with_higher_limit(job: Mapping[str, Any]) -> Advice | None:
    """Returns how to run a job again with twice the limit, if it ran out of memory or time.

    A running task keeps its memory, so the job may ask for more than was tried. Then a plain retry tries that.
    """
    failure, asked = job.get("failure"), job.get("asked")
    if not failure or not asked or job.get("removed"):
        return None
    limit_s, ran_s = asked["timeout_s"], failure.get("ran_s", 0.0)
    # A task runs a little beyond its limit, and far beyond one that was lowered while it ran.
    minutes = ceil(2 * (ran_s if 0 < 2 * limit_s <= ran_s else limit_s) / 60)
    if failure["state"] == "timed_out" and minutes:
        return _retry(job, "time", timeout=f"{minutes}m" if minutes % 60 else f"{minutes // 60}h")
    tried_bytes = failure.get("memory_bytes")
    if failure["error_code"] != "memory_limit" or not tried_bytes:
        return None
    if not 0 < asked["memory_bytes"] <= tried_bytes:
        return _retry(job, "memory, as the job asks by now")
    mebibytes = ceil(2 * tried_bytes / 2**20)
    return _retry(job, "memory", memory=f"{mebibytes}M" if mebibytes % 1024 else f"{mebibytes // 1024}G")


def _retry(job: Mapping[str, Any], more: str, **options: str) -> Advice:
    words = "".join(f" --{name} {text}" for name, text in options.items())
    return Advice(f"to try again with more {more}", f"depalmactl retry {job['id']}{words}", options)


def command_with_edits(
    job: Mapping[str, Any], start: str = "", task: int | None = None, script_directory: str = ""
) -> str:
    """Returns the command line that submits a job or a task again with a new project snapshot.

    The copy runs in the directory from which it is submitted, so the line begins with `cd` to `start`. By default that
    is the job's directory, relative to the top of the project. A job records only the name of its script, so the caller
    may give the `script_directory`, relative to the job's.
    """
    asked, project = job["asked"], job["asked"]["project"]
    directory = project.get("directory") or "."
    root, start = posixpath.relpath("/", f"/{directory}"), start or directory
    packages_from = project.get("packages_from", "")
    like = str(job["id"]) if task is None else f"{job['id']}.{task}"
    words = ["--like", like, "--project", "installed" if packages_from.startswith("installed") else root]
    if project.get("interpreter") and not asked.get("image"):  # A copy keeps the image, with its Python.
        words += ["--python", project["interpreter"]]
    if packages_from.endswith("added packages"):  # The job does not record their names.
        words += ["--with", "..."]
    # A script is sent apart from the project snapshot, so its edits are taken only if it is named again.
    script = ""
    if asked.get("has_script"):
        script = f" {shlex.quote(script_directory)}/" if script_directory else " "
        script += job["command_line"]
    way_there = "" if start == "." else f"cd {shlex.quote(start)} && "
    return f"{way_there}depalmactl submit {shlex.join(words)}{script}"
