"""The lines of `show` about what a job asked for, uses and has reported."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from depalma.ctl.render import gpus
from depalma.ctl.render.eta import progress_bar
from depalma.ctl.render.text_format import count, duration, figures, listed, moment, size
from depalma.model.attempts.ports import NOTEBOOK_PORT, NOTEBOOK_TAG
from depalma.model.text.id_lists import ids_text

if TYPE_CHECKING:
    from depalma.client.routes.json_types import (
        AlternativeJson,
        AskedJson,
        DataVersionJson,
        DependencyJson,
        JobViewJson,
    )
    from depalma.ctl.render.eta import JobOrTask


#: Headings and texts. A line without a text is not printed.
Lines = list[tuple[str, object]]
_ESCAPES = {"\\": "\\\\", "'": "\\'", "\n": "\\n", "\t": "\\t"}
#: How the value of an option is shown, by its kind.
_TEXT_OF: dict[str, Callable[[Any], str]] = {
    "duration": duration, "size": size, "moment": moment, "texts": listed, "wholes": listed,
    "switch": lambda is_on: "yes" if is_on else "no",
    "counts": lambda counts: listed(f"{name}={number}" for name, number in counts.items()),
}  # fmt: skip

#: The line of reported numbers names so many. `-o json` has all.
_LISTED_NAMES = 50


def command_to_paste(job: JobViewJson) -> str:
    """Returns the command on one line. A word or line with control characters is written as `$'…'`."""
    line: str = job["command_line"] or job["command"]
    if line.isprintable() or job["kind"] != "command" or not job["command_line"]:
        return line
    if job["asked"] and job["asked"]["is_shell_line"]:
        return _escaped(line)
    return " ".join(shlex.quote(word) if word.isprintable() else _escaped(word) for word in shlex.split(line))


def _escaped(word: str) -> str:
    """Quotes a word as `$'…'` for the shell, with each byte of an unprintable character as an escape."""
    parts = []
    for character in word:
        if character in _ESCAPES or character.isprintable():
            parts.append(_ESCAPES.get(character, character))
        else:
            parts += [f"\\x{byte:02x}" for byte in character.encode(errors="replace")]
    return f"$'{''.join(parts)}'"


def storage_lines(job: JobViewJson) -> Lines:
    """Returns where the job's data is, and how long it stays."""
    stays: Lines = [("Stays", f"{one['things']}: {one['how_long']}") for one in job["lifetimes"] or ()]
    return _place_lines(job) + stays


def _place_lines(job: JobViewJson) -> Lines:
    """Returns where the job's data is, if it was removed, or if some of it is on hosts and not on the masters."""
    if job["removed"]:
        return [("Storage", "its files, results and checkpoints were removed")]
    blobs = job["kept_on_hosts"] or ()
    if not blobs:
        return []
    wordings = {
        False: "{} did not fit on the masters, and is kept on {}",
        True: "{} is kept on {}, until the masters have fetched it",
    }
    sentences = []
    for awaits_masters, wording in wordings.items():
        if some := [blob for blob in blobs if blob["awaits_masters"] == awaits_masters]:
            hosts = sorted({host for blob in some for host in blob["hosts"]})
            sentences.append(
                wording.format(size(sum(blob["size_bytes"] or 0 for blob in some)), listed(hosts, limit=8))
            )
    text = "; ".join(sentences)
    if absent := next((blob for blob in blobs if blob["size_bytes"] is None), None):
        return [("Storage", f"no master and no connected host has some of its data; {absent['problem']}")]
    if not all(blob["hosts"] for blob in blobs):
        text = "some of its data is only in the caches of hosts"
    missing = sum(blob["missing_copies"] for blob in blobs)
    if missing:
        text += "; 1 copy is missing" if missing == 1 else f"; {missing} copies are missing"
    return [("Storage", text)]


def asked_lines(job: JobViewJson) -> Lines:
    """Returns the headings and texts for the resources, limits, files and dependencies that a job asked for."""
    asked = job["asked"]
    if not asked:
        return []
    each = " for each task" if job["tasks"]["total"] > 1 else ""
    inputs, outputs = listed(asked.get("inputs", ()), limit=5), asked.get("outputs", ())
    if asked.get("inputs_bytes"):
        inputs = f"{inputs} ({size(asked['inputs_bytes'])})" if inputs else size(asked["inputs_bytes"])
    return [
        ("Asked for", _request(asked, asked.get("memory_max_bytes", 0)) + each),
        *(("Or for", _request(other)) for other in asked.get("alternatives", ())),
        ("Time limit", _time_limit(asked.get("timeout_s"), job["time_left_s"])),
        ("Idle limit", duration(asked["idle_s"]) if asked.get("idle_s") else None),
        ("Terminal", f"depalmactl attach {job['id']}" if asked.get("terminal") and not job["finished_at"] else None),
        ("Idle GPU", f"at most {duration(asked['idle_gpu_s'])}" if asked.get("idle_gpu_s") else None),
        ("Only on", listed(filter(None, [asked.get("on_host"), *asked.get("labels", ())]))),
        ("At once", f"at most {count(asked['max_running'], 'task')}" if asked.get("max_running") else None),
        ("Gang", _gang(asked.get("gang", 0), asked.get("hosts", 0))),
        ("Retries", asked.get("retries") or None),
        *((one["label"], _TEXT_OF.get(one["kind"], str)(one["value"])) for one in asked.get("options", ())),
        *(("Port", _port(job, asked, name)) for name in asked.get("ports", ())),
        ("Inputs", inputs),
        ("Data", listed(map(_data_text, asked.get("data", ())))),
        ("Outputs", "all files that it writes" if "**" in outputs else shlex.join(outputs)),
        ("Runs after", listed(map(_dependency, job["after"] or ()), limit=10)),
        ("Needed by", listed((f"job {other}" for other in job["dependents"] or ()), limit=10)),
        ("Parent", job["parent"] and f"task {job['parent']}"),
        ("Nested jobs", listed(ids_text(job["children"] or ()).split(), limit=20)),
    ]


def _port(job: JobViewJson, asked: AskedJson, name: str) -> str:
    """Returns the name of a port and, while the job has not ended, the command line that reaches it."""
    if job["finished_at"] is not None:
        return name
    if name == NOTEBOOK_PORT and NOTEBOOK_TAG in job["tags"]:
        return f"{name} (depalmactl notebook {job['id']})"
    task = f".{asked['first_index']}" if job["tasks"]["total"] > 1 else ""
    return f"{name} (depalmactl forward {job['id']}{task} {name})"


def _request(asked: AskedJson | AlternativeJson, memory_max_bytes: int = 0) -> str:
    """Returns the resources that one task asks for in words, such as `4 CPUs, 1 GPU, 8 GiB of memory`."""
    parts = [_amount(asked["cpus"], "CPU")] if asked.get("cpus") else []
    parts += filter(None, [gpus.asked_text(asked)])
    if asked.get("memory_bytes"):
        most = f" (up to {size(memory_max_bytes)})" if memory_max_bytes else ""
        parts.append(f"{size(asked['memory_bytes'])} of memory{most}")
    parts += [f"{name}={number}" for name, number in (asked.get("resources") or {}).items()]
    return listed(parts)


def _amount(number: float, noun: str) -> str:
    return f"{number:g} {noun}" + ("" if number == 1 else "s")


def _time_limit(limit_s: float | None, left_s: float | None) -> str:
    if not limit_s:
        return "none"
    return duration(limit_s) if left_s is None else f"{duration(limit_s)} ({duration(left_s)} left)"


def _gang(tasks: int, hosts: int) -> str | None:
    """Describes which tasks of a job start together. A negative number of `tasks` means all."""
    if hosts:
        return f"{count(hosts, 'host')} at once, one task on each"
    if not tasks:
        return None
    return f"{'all' if tasks < 0 else tasks} tasks start together"


def _dependency(after: DependencyJson) -> str:
    """Describes what a job waits for, such as `job 41` or `task 41.2 (with its output files)`.

    The condition is named only if it is not the usual one, success.
    """
    source = f"job {after['job']}" if after.get("task") is None else f"task {after['job']}.{after['task']}"
    remarks = [] if after.get("when", "ok") == "ok" else [after["when"]]
    if best := after.get("best"):
        remarks.append(f"the best{' task' * (after.get('task') is None)} by {best}")
    if after.get("files"):
        remarks.append("with its output files")
    return source + (f" ({', '.join(remarks)})" if remarks else "")


def use_lines(job: JobViewJson) -> Lines:
    """Returns what the running tasks use now."""
    uses = job["uses"]
    if not uses:
        return []
    text = f"{uses['cpus']:.1f} CPUs, {size(uses['memory_bytes'])} of memory"
    if uses["tasks"] > 1:
        text += f" in {uses['tasks']:,} tasks (largest: {size(uses['max_memory_bytes'])})"
    return [
        ("Uses now", text),
        ("GPU use", gpus.use_text(uses["gpu"], (job["asked"] or {}).get("idle_gpu_s", 0))),
    ]


def progress_lines(view: JobOrTask) -> Lines:
    """Returns how far a job or a task is, and the last numbers that it has reported."""
    reported = view.get("progress") or {}
    needs_bar = view["finished_at"] is None or (reported and view["state"] != "succeeded")
    return [
        ("Progress", progress_bar(view, 20) if needs_bar else None),
        ("Reported", reported_numbers(view)),
    ]


def reported_numbers(view: JobOrTask) -> str:
    """Returns `loss=0.31, epoch=4`."""
    words = (f"{name}={figures([value])[value]}" for name, value in reported_values(view).items())
    return listed(words, limit=_LISTED_NAMES)


def reported_values(view: JobOrTask) -> dict[str, float | None]:
    """Returns the last numbers of a task, except `progress`, which is drawn as a bar."""
    values = (view.get("progress") or {}).get("values") or {}
    return {name: value for name, value in values.items() if name != "progress"}


def _data_text(data: DataVersionJson) -> str:
    """Describes a data set of a job: its name, its version or its commit on the hub, and its path if one was given."""
    place = f" at {data['path']}" if "path" in data else ""
    version = f"commit {hub['commit'][:12]}" if (hub := data.get("hub")) else f"version {data['version']}"
    return f"{data['name']} ({version}){place}"
