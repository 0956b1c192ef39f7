"""Fetches the files that a task has left in its scratch directory from its host."""

from __future__ import annotations

import os
from collections.abc import Iterator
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
    """Adds the files to a temporary directory, which may hold the outputs. Errors: Rejected, Failure, OSError."""
    from depalma.files import merging
    from depalma.files.writer import BadEntry

    index = index_of(session, task, attempt)
    for left in index:
        if left.problem and not left.link:
            session.warn(clean(f"{task}: {unquote(left.path)} was not kept: {left.problem}"))
    fetched = merging.hidden_place_for(directory, "left")
    fetched.mkdir()
    try:
        _write([left for left in index if not left.problem], _pieces(session, task, attempt, "bytes"), fetched)
    except BadEntry as error:
        raise OSError(str(error)) from error
    merging.merge(fetched, directory)
    for left in index:
        if left.link:
            try:
                links.make(directory, _relative(left.path).as_posix(), _decoded(left.link))
            except OSError as error:
                session.warn(clean(f"{task}: {unquote(left.path)} could not be created: {error}"))


def _write(files: list[LeftoverFile], pieces: Iterator[bytes], directory: Path) -> None:
    """Writes files whose bytes come one after the other."""
    from depalma.files import sparse
    from depalma.files.writer import Attributes, DirectoryWriter

    writer, rest = DirectoryWriter(directory), memoryview(b"")

    def contents(left: LeftoverFile) -> Iterator[bytes]:
        nonlocal rest
        missing = left.size_bytes
        while missing:
            if not (rest := rest or memoryview(next(pieces, b""))):
                raise OSError(f"{unquote(left.path)}: its host has sent only a part of it")
            piece, rest = bytes(rest[:missing]), rest[missing:]
            missing -= len(piece)
            yield piece

    for left in files:
        if left.same_file:
            writer.add_hard_link(_decoded(left.path), _decoded(left.same_file))
            for _ in contents(left):
                pass
        else:
            usual_mode = 0o755 if left.executable else 0o644  # Agents before 0.4 send no mode.
            attributes = Attributes(left.mode or usual_mode, left.modified_ns)
            writer.add_file(_decoded(left.path), attributes, sparse.whole(left.size_bytes), contents(left))
    writer.finish()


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
