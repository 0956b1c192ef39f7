"""Tells the user that `retry` or a copy runs with inputs which have been edited since they were sent.

A job does not know where its inputs came from. So the machine that sends them notes that in its cache, under the
digest of their archive, or of the script. A note that is missing costs only this hint.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import shlex
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from depalma.client.api_call import ApiCall
from depalma.client.routes import job_reports
from depalma.client.routes import jobs as job_routes
from depalma.common.files import walker
from depalma.errors import DepalmaError

if TYPE_CHECKING:
    from depalma.client.routes.json_types import JobViewJson

#: Of many jobs that are retried together, only the first are looked at.
_CHECKED_JOBS = 10
_NAMED_FILES = 3
_KEPT_S = 90 * 86_400


class _Note(NamedTuple):
    """Where the files of one archive came from."""

    directory: str  #: from which they were sent
    inputs: dict[str, str]  #: the absolute path of each `--input`, by what was typed
    script: str  #: the path of the job's script, if it has one
    stamps: dict[str, str]  #: by absolute path


def stamps_of(paths: Sequence[str]) -> dict[str, str]:
    """Returns for each file or directory a text that changes when a file in it is edited, added or removed."""
    stamps = dict.fromkeys(paths, "")
    for path in paths:
        with contextlib.suppress(OSError):
            stamps[path] = stamp_of(walker.look_at("", os.path.realpath(path)))
    return stamps


def stamp_of(top: walker.Found) -> str:
    """Returns the stamp of one file or directory. Errors: OSError."""
    if top.is_directory:
        states = sorted(
            (one.name, one.status.st_size, one.status.st_mtime_ns)
            for one in walker.walk(top.path)
            if not one.is_directory
        )
    else:
        states = [("", top.status.st_size, top.status.st_mtime_ns)]
    return hashlib.sha256(ascii(states).encode()).hexdigest()


def note_inputs(digest: str, inputs: Mapping[str, str], stamps: Mapping[str, str]) -> None:
    """Notes the inputs of an archive: their absolute paths by what was typed, and their `stamps_of` before packing."""
    with contextlib.suppress(OSError):
        _write(digest, _Note(os.getcwd(), dict(inputs), "", dict(stamps)))


def note_script(digest: str, script: Path) -> None:
    """Notes the file of a script whose text has this digest."""
    path = os.path.abspath(script)
    with contextlib.suppress(OSError):
        _write(digest, _Note(os.getcwd(), {}, path, stamps_of([path])))


def notes_on_inputs(jobs: Sequence[int]) -> ApiCall[list[str]]:
    """Returns a sentence for each archive of inputs of these jobs that was sent from here, and lacks later edits."""
    sentences: dict[tuple[str, ...], str] = {}
    with contextlib.suppress(DepalmaError, OSError):  # The jobs run already, so this must not fail the call.
        for job_id in jobs[:_CHECKED_JOBS]:
            directories = yield from job_reports.directories_unless_refused(job_id)
            if not directories:
                continue
            inputs, script = directories["inputs_digest"], directories["script_digest"]
            for digests in (inputs, script), (directories["own_files_digest"],):
                notes = [note for digest in digests if digest and digests not in sentences and (note := _read(digest))]
                if notes:
                    job = yield from job_routes.job(job_id)
                    sentences[digests] = "; ".join(filter(None, (_sentence(job, note) for note in _joined(notes))))
    return list(filter(None, sentences.values()))


def _joined(notes: list[_Note]) -> list[_Note]:
    """Joins the note on a job's inputs with that on its script, so that one command takes the edits of both."""
    first, last = notes[0], notes[-1]
    if first.directory != last.directory:
        return notes
    return [first._replace(script=last.script, stamps=first.stamps | last.stamps)]


def _sentence(job: JobViewJson, note: _Note) -> str:
    """Names the inputs that have changed, and how to run with them; empty if none has. A removal is no edit."""
    edited = (path for path, stamp in stamps_of(list(note.stamps)).items() if stamp not in ("", note.stamps[path]))
    changed = [os.path.relpath(path, note.directory) for path in edited]
    if not changed:
        return ""
    files = ", ".join(changed[:_NAMED_FILES]) + (", …" if changed[_NAMED_FILES:] else "")
    how = "submit it anew" if job["kind"] == "command" else "run your program again"
    if job["kind"] == "command" and (note.inputs or note.script):  # A copy cannot replace the files of `--input {}`.
        words = ["--like", str(job["id"]), *(word for typed in note.inputs for word in ("--input", typed))]
        how = f"depalmactl submit {shlex.join(words)}"
        if note.script:  # The command line begins with its name.
            place = os.path.relpath(os.path.dirname(note.script), note.directory)
            how += f" {'' if place == '.' else shlex.quote(place) + '/'}{job['command_line']}"
        if note.directory != os.getcwd():
            how = f"cd {shlex.quote(note.directory)} && {how}"
    what = (
        "script as it was sent, and it has"
        if note.script and not note.inputs
        else "inputs as they were sent, and they have"
    )
    return f"job {job['id']} has its {what} changed ({files}); for your edits: {how}"


def _file_of(digest: str) -> Path:
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(cache, "depalma", "inputs", hashlib.sha256(digest.encode()).hexdigest())


def _write(digest: str, note: _Note) -> None:
    file = _file_of(digest)
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    file.write_text(json.dumps(note))  # Unlike msgspec, `json` can hold names that are not UTF-8.
    if digest.endswith("00"):  # One submission in 256 clears up.
        for old in file.parent.iterdir():
            if old.stat().st_mtime < time.time() - _KEPT_S:
                old.unlink()


def _read(digest: str) -> _Note | None:
    try:
        return _Note(*json.loads(_file_of(digest).read_bytes()))
    except (OSError, ValueError, TypeError):
        return None
