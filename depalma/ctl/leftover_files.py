"""Fetches the files that a task has left in its scratch directory from its host."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from enum import StrEnum
from pathlib import Path, PurePath
from urllib.parse import unquote, unquote_to_bytes

import msgspec

from depalma.ctl.failures import Failure
from depalma.ctl.render.text_format import clean
from depalma.ctl.session import CliSession
from depalma.files import links
from depalma.model.working_directory import ALL_REMOVED, UNNAMED_REMOVED, LeftoverFile


def index_of(session: CliSession, task: str, attempt: int) -> list[LeftoverFile]:
    """Returns the files of an attempt. Errors: Rejected, Failure."""
    try:
        return msgspec.json.decode(b"".join(_pieces(session, task, attempt, "index")), type=list[LeftoverFile])
    except msgspec.MsgspecError as error:
        raise Failure(f"the host of task {task} keeps no files: upgrade its agent", code="no_outputs") from error


class Loss(StrEnum):
    """What a host no longer has of the files of a task. The values end a sentence about these files."""

    NONE = ""
    UNNAMED = "; its host now has only those that --output names"
    ALL = "; its host has removed them since"
    UNKNOWN = "; its host cannot hand them out now"


def loss_of(session: CliSession, task: str) -> Loss:
    """Asks the host of a task's last attempt. The masters know only what was there when the task ended."""
    answer = session.ask(f"/v1/tasks/{task}/left-files", raw=True)
    if answer.status != 200:
        return Loss.ALL if ALL_REMOVED.encode() in answer.body else Loss.UNKNOWN
    return Loss.UNNAMED if UNNAMED_REMOVED.encode() in answer.body else Loss.NONE


def fetch(session: CliSession, task: str, attempt: int, directory: Path) -> None:
    """Writes the files below a directory; overwrites none, and leaves no half one. Errors: Rejected, Failure,
    OSError."""
    pieces, rest = _pieces(session, task, attempt, "bytes"), memoryview(b"")
    index = index_of(session, task, attempt)
    for left in index:
        if left.link:
            continue
        if left.problem:
            session.warn(clean(f"{task}: {unquote(left.path)} was not kept: {left.problem}"))
            continue
        path, missing = directory / _relative(left.path), left.size_bytes
        path.parent.mkdir(parents=True, exist_ok=True)
        usual_mode = 0o777 if left.executable else 0o666  # agents before 0.4 tell no mode
        path.touch(0o600 if left.mode else usual_mode, exist_ok=False)
        try:
            with path.open("wb") as file:
                while missing:
                    if not (rest := rest or memoryview(next(pieces, b""))):
                        raise OSError(f"{path}: its host has sent only a part of it")
                    written = file.write(rest[:missing])
                    rest, missing = rest[written:], missing - written
        except BaseException:
            path.unlink()
            raise
        if left.mode:
            with suppress(PermissionError):  # some file systems, such as FAT, have no modes
                path.chmod(left.mode & 0o777 | 0o400)
    for left in index:
        if left.link:
            try:
                links.make(directory, _relative(left.path).as_posix(), _decoded(left.link))
            except OSError as error:
                session.warn(clean(f"{task}: {unquote(left.path)} could not be created: {error}"))


def _decoded(encoded: str) -> str:
    return unquote(encoded) if os.name == "nt" else os.fsdecode(unquote_to_bytes(encoded))


def _relative(encoded: str) -> PurePath:
    name = _decoded(encoded)
    path = PurePath(name)
    if path.anchor or ".." in path.parts or not path.parts or "\0" in name:
        raise OSError(f"{name!a} would not be inside the directory")
    return path


def _pieces(session: CliSession, task: str, attempt: int, part: str) -> Iterator[bytes]:
    offset = 0
    while True:
        answer = session.ask(f"/v1/tasks/{task}/left-files", part=part, attempt=attempt, offset=offset)
        yield answer.body
        offset += len(answer.body)
        if answer.headers.get("depalma-ended") == "true" or not answer.body:
            return
