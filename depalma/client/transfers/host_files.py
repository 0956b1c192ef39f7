"""Fetches the files that only a host has: those that an attempt has left there, and those of a running attempt."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable
from enum import StrEnum
from functools import partial
from pathlib import Path, PurePath
from typing import IO
from urllib.parse import unquote, unquote_to_bytes

import msgspec

from depalma.client.api_call import ApiCall
from depalma.client.http.transport import Request, with_query
from depalma.client.routes.jobs import task_path
from depalma.common.files import links, sparse
from depalma.common.files.writer import Attributes, BadEntry, DirectoryWriter
from depalma.errors import Rejected
from depalma.model.data.working_directory import FILE_UNREADABLE, FILES_REMOVED, UNNAMED_REMOVED, LeftoverFile
from depalma.upgrades.leftover_files import mode_of

Warn = Callable[[str], object]
#: A file that a running task keeps rewriting is read at most so many times.
_MOST_READINGS = 4
_COPY_BYTES = 1024 * 1024


class Loss(StrEnum):
    """What a host no longer has of the files of a task. The values end a sentence about these files."""

    NONE = ""
    UNNAMED = "; its host now has only those that --output names"
    ALL = "; its host has removed them since"
    UNKNOWN = "; its host cannot hand them out now"


def loss_of(task: str, attempt: int | None = None) -> ApiCall[Loss]:
    """Returns which files of an attempt (by default the last) its host has removed.

    The host has to be asked, because the masters know only what was there when the attempt ended.
    """
    answer = yield _request(task, "left-files", attempt=attempt)._replace(raw=True)
    if answer.status != 200:
        return Loss.ALL if answer.problem().get("cause") == FILES_REMOVED else Loss.UNKNOWN
    return Loss.UNNAMED if UNNAMED_REMOVED.encode() in answer.body else Loss.NONE


def fetch_left(task: str, attempt: int, directory: Path, note_missing: Warn) -> ApiCall[None]:
    """Downloads the files that an ended attempt has left on its host into an empty directory.

    The index of the files comes first, then their contents, and then the links. Errors: Rejected, OSError.
    """
    request, listing = partial(_request, task, "left-files", attempt=attempt), b""
    while True:
        answer = yield request(part="index", offset=len(listing))
        listing += answer.body
        if answer.headers.get("depalma-ended") == "true" or not answer.body:
            break
    index = _decode_index(task, listing)
    for left in index:
        if left.problem and not (left.link or left.is_directory):
            note_missing(left.problem if left.path == "*" else f"{unquote(left.path)} was not kept ({left.problem})")
    writer = DirectoryWriter(directory)
    try:
        _add_directories(index, writer)
        yield from _write_in_a_row([left for left in index if not left.problem], request, writer)
    except BadEntry as error:
        raise OSError(str(error)) from error
    _make_links(index, directory, note_missing)


def _add_directories(index: list[LeftoverFile], writer: DirectoryWriter) -> None:
    for entry in index:
        if entry.is_directory:
            writer.add_directory(_decoded(entry.path), Attributes(entry.mode, entry.modified_ns))


def _write_in_a_row(
    files: list[LeftoverFile], request: Callable[..., Request], writer: DirectoryWriter
) -> ApiCall[None]:
    """Downloads and writes the files that an attempt has left on its host.

    The host serves their contents as one concatenated stream, in the order of the index.
    """
    offset, rest = 0, memoryview(b"")
    for left in files:
        name, extents, position = _decoded(left.path), sparse.whole(left.size_bytes), 0
        if left.same_file:
            writer.add_hard_link(name, _decoded(left.same_file))
            offset, rest = offset + left.size_bytes, rest[left.size_bytes :]
            continue
        writer.begin_file(name, Attributes(mode_of(left), left.modified_ns), extents)
        while position < left.size_bytes:
            if not rest:
                rest = memoryview((yield request(part="bytes", offset=offset)).body)
            if not rest:
                raise OSError(f"{unquote(left.path)}: its host has sent only a part of it")
            piece = bytes(rest[: left.size_bytes - position])
            writer.write_part(name, extents, position, piece)
            position, offset, rest = position + len(piece), offset + len(piece), rest[len(piece) :]
    writer.finish()


def fetch_live(task: str, attempt: int, directory: Path, warn: Warn, *, everything: bool) -> ApiCall[bool]:
    """Writes the files of a running attempt into an empty directory. Returns whether the attempt has any.

    If it has written files that its job names as outputs, the others come only with `everything`.
    Errors: Rejected, OSError.
    """
    request = partial(_request, task, "live-files", attempt=attempt)
    index = _decode_index(task, (yield request()).body)
    if not everything and any(file.named and not file.is_directory for file in index):
        index = [file for file in index if file.named]
    writer = DirectoryWriter(directory)
    try:
        _add_directories(index, writer)
        for file in index:
            problem = file.problem or (yield from _fetch_live_file(file, request, writer, directory))
            if problem and not (file.link or file.is_directory):
                warn(f"{task}: {unquote(file.path)} is left out: {problem}")
        writer.finish()
    except BadEntry as error:
        raise OSError(str(error)) from error
    _make_links(index, directory, lambda text: warn(f"{task}: {text}"))
    return bool(index)


def _fetch_live_file(
    file: LeftoverFile, request: Callable[..., Request], writer: DirectoryWriter, directory: Path
) -> ApiCall[str]:
    """Downloads one file of a running attempt. Returns why it was left out; empty if it was written."""
    with tempfile.TemporaryFile(dir=directory) as copy:
        try:
            modified_ns = yield from read_consistently(partial(request, path=file.path), copy)
        except Rejected as error:
            if error.cause != FILE_UNREADABLE:
                raise
            return str(error)
        if modified_ns is None:
            return "the task rewrites it faster than it can be fetched"
        extents = sparse.whole(copy.seek(0, os.SEEK_END))
        copy.seek(0)
        pieces = iter(partial(copy.read, _COPY_BYTES), b"")
        writer.add_file(_decoded(file.path), Attributes(file.mode, modified_ns), extents, pieces)
    return ""


def read_consistently(request: Callable[..., Request], copy: IO[bytes]) -> ApiCall[int | None]:
    """Copies a file that may be changing. Returns its time of change; None if each copy may mix two versions.

    A copy counts if the file has not changed meanwhile. It also counts if the file still begins with the same bytes
    afterwards, which is the case for a log that only grows.
    """
    for _ in range(_MOST_READINGS):
        copy.seek(0)
        copy.truncate()
        stamps: list[tuple[int, int]] = []
        while not stamps or copy.tell() < stamps[0][0]:
            answer = yield request(offset=copy.tell())
            stamps.append((int(answer.headers["depalma-size"]), int(answer.headers["depalma-modified-ns"])))
            if not copy.write(answer.body):
                break
        size_bytes, modified_ns = stamps[0]
        if copy.tell() >= size_bytes and (len(set(stamps)) == 1 or (yield from _begins_with(request, copy))):
            return modified_ns
    return None


def _begins_with(request: Callable[..., Request], copy: IO[bytes]) -> ApiCall[bool]:
    """Returns whether the remote file still begins with the bytes in `copy`, by downloading them again."""
    size_bytes = copy.tell()
    copy.seek(0)
    while copy.tell() < size_bytes:
        piece = (yield request(offset=copy.tell())).body[: size_bytes - copy.tell()]
        if not piece or piece != copy.read(len(piece)):
            return False
    return True


def _request(task: str, route: str, **query: object) -> Request:
    return Request("GET", with_query(f"{task_path(task)}/{route}", query))


def _decode_index(task: str, listing: bytes) -> list[LeftoverFile]:
    try:
        return msgspec.json.decode(listing, type=list[LeftoverFile])
    except msgspec.MsgspecError as error:
        raise Rejected(f"the host of task {task} keeps no files: upgrade its agent", code="no_outputs") from error


def _make_links(index: list[LeftoverFile], directory: Path, note_missing: Warn) -> None:
    """Creates the symbolic links of a task's index of files, and notes those that cannot be created."""
    for file in index:
        if file.link:
            try:
                links.make(directory, _relative(file.path).as_posix(), _decoded(file.link))
            except OSError as error:
                note_missing(f"{unquote(file.path)} could not be created ({error})")


def _decoded(encoded: str) -> str:
    """Returns the file name for a percent-encoded path from a host, which need not be valid UTF-8."""
    return unquote(encoded) if os.name == "nt" else os.fsdecode(unquote_to_bytes(encoded))


def _relative(encoded: str) -> PurePath:
    """Returns a percent-encoded path from a host as a relative path.

    Errors: OSError if it would leave the target directory.
    """
    name = _decoded(encoded)
    path = PurePath(name)
    if path.anchor or ".." in path.parts or not path.parts or "\0" in name:
        raise OSError(f"{name!a} would not be inside the directory")
    return path
