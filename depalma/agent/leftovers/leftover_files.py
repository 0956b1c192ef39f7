"""Keeps the files that an attempt has left in its scratch directory, beside its output. All functions block.

```
output/JOB/TASK.ATTEMPT.files/index     JSON: a `LeftoverFile` for each
output/JOB/TASK.ATTEMPT.files/0, 1, …   the files, by their place in the index
output/JOB/TASK.ATTEMPT.files/named     how many of them, from the first on, the job has named as outputs
```

Files are moved, not copied, and one by one: another task of the same user may still hold one of their directories open,
and put links there. They stay on the host because most are litter, which must not fill the masters' disks.
"""

from __future__ import annotations

import contextlib
import os
import stat
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterator
from functools import lru_cache
from itertools import accumulate
from pathlib import Path
from urllib.parse import quote, unquote_to_bytes

import msgspec
from msgspec.structs import replace

from depalma.agent.directory import scratch_walk
from depalma.agent.directory.agent_directory import read_slice, remove_recursively
from depalma.agent.leftovers.tool_caches import ToolCaches
from depalma.common.files import links, task_files
from depalma.common.files.names import listed
from depalma.common.files.walker import Found, look_at, shared_inode, walk
from depalma.common.files.writer import Attributes, BadEntry, DirectoryWriter
from depalma.model import AttemptRef
from depalma.model.data.path_claims import OWN_DIRECTORY
from depalma.model.data.working_directory import LEFT_INDEX, UNNAMED_REMOVED, DirectoryReport, LeftoverFile

ENDING = ".files"
_OURS = (".depalma/exit", ".depalma/steps/")  #: the FIFO of ctl/interactive.py, and the state of srun
_MOST_FILES = 100_000
_LISTED, _NAME_CHARACTERS = 5, 100
#: How the `problem` of a link begins, also in the indexes that earlier releases have written.
_LINK_TO = "a link to "
_LINK_CHARACTERS = 255


class Incomplete(Exception):
    """This host does not have all files that an attempt has left."""


def directory_of(output: Path, ref: AttemptRef) -> Path:
    """Returns where the files of an attempt are kept."""
    return output / f"{ref[0]}/{ref[1]}.{ref[2]}{ENDING}"


def keep(
    scratch: str,
    target: Path,
    is_elsewhere: Callable[[Found], bool],
    former_path: str = "",
    named: Collection[str] = (),
) -> DirectoryReport:
    """Moves the files of a scratch directory to `target`. Empty directories and what cannot be moved are listed too.

    `former_path` is a regular expression for the path that the task knew the directory by. `named` are the files that
    the job has named as its outputs.
    """
    kept: list[LeftoverFile] = []
    names: list[str] = []
    first_paths: dict[tuple[int, ...], str] = {}
    count = named_count = size_bytes = disk_bytes = notable_count = notable_bytes = 0
    # The task may have replaced its directory by a file. If the disk is full, users are told that the files are gone.
    with contextlib.suppress(OSError):
        for entry, is_notable in _named_first(scratch, named):
            disk_bytes += 0 if entry.is_directory else entry.status.st_blocks * 512
            if entry.is_special or is_ours(entry) or is_elsewhere(entry):
                continue
            entry_bytes = 0 if entry.is_directory else entry.status.st_size
            count, size_bytes = count + 1, size_bytes + entry_bytes
            if is_notable:
                notable_count, notable_bytes = notable_count + 1, notable_bytes + entry_bytes
                if notable_count <= _LISTED:
                    names.append(os.fsencode(entry.name).decode(errors="backslashreplace")[:_NAME_CHARACTERS])
            named_count += entry.name in named
            if count <= max(_MOST_FILES, named_count):
                file, inode = _move(entry, target, len(kept), former_path), shared_inode(entry.status)
                if inode and not file.problem and first_paths.setdefault(inode, file.path) != file.path:
                    file = replace(file, same_file=first_paths[inode])
                kept.append(file)
        if count > len(kept):
            kept.append(LeftoverFile("*", problem=f"{count - len(kept)} files beyond the first {len(kept)}"))
        if named_count:
            (target / "named").write_text(str(named_count))
        if kept:
            (target / "index").write_bytes(msgspec.json.encode(kept))
    if notable_count:
        return DirectoryReport(False, disk_bytes, notable_count, notable_bytes, tuple(names))
    return DirectoryReport(False, disk_bytes, count, size_bytes)


def _named_first(scratch: str, named: Collection[str]) -> Iterator[tuple[Found, bool]]:
    """Yields the files and empty directories, named outputs first, each with whether users are told of it.

    In this order the other files can be removed later without shifting the bytes under a user who is reading.
    """
    for entry in scratch_walk.walk(scratch, scratch, stat.S_IRWXU) if named else ():
        if entry.name in named and scratch_walk.is_leaf(entry):
            yield entry, _is_file(entry)
    caches = ToolCaches()
    for entry in scratch_walk.walk(scratch, scratch, stat.S_IRWXU):
        is_cache = caches.include(entry)
        if entry.name not in named and scratch_walk.is_leaf(entry):
            yield entry, _is_file(entry) and not is_cache


def _is_file(entry: Found) -> bool:
    """Returns whether an entry counts as a file. A directory that cannot be entered stands for its files."""
    return bool(entry.problem) or not entry.is_directory


def is_ours(entry: Found) -> bool:
    """Returns whether Depalma has made an entry of a scratch directory, and not the task."""
    return entry.name.startswith(_OURS) or (entry.is_directory and entry.name.partition("/")[0] == OWN_DIRECTORY)


def kept_bytes(directory: Path) -> int:
    """Returns the size of the files that `keep` has moved to a directory."""
    try:
        return sum(file.size_bytes for file in _index(directory))
    except (OSError, ValueError):
        return 0


def unnamed_bytes(directory: Path) -> int:
    """Returns the disk space that `remove_unnamed` would free."""
    named_count = _named_count(directory)
    if not named_count:
        return disk_bytes_of(str(directory), str(directory))
    try:
        return sum(path.lstat().st_blocks * 512 for path in _files_from(directory, named_count))
    except OSError:
        return 0


def remove_unnamed(directory: Path) -> None:
    """Removes the files of an attempt that its job has not named as outputs."""
    named_count = _named_count(directory)
    if not named_count:
        remove_recursively(directory)
        return
    with contextlib.suppress(OSError, ValueError):  # Another thread has removed all, or the index is damaged.
        before, unnamed = directory.stat(), _files_from(directory, named_count)
        if not unnamed:
            return
        for path in unnamed:
            path.unlink()
        index = [*_index(directory)[:named_count], LeftoverFile("*", problem=UNNAMED_REMOVED)]
        (directory / "index.part").write_bytes(msgspec.json.encode(index))
        (directory / "index.part").rename(directory / "index")
        os.utime(directory, ns=(before.st_atime_ns, before.st_mtime_ns))  # The age of the rest counts from this time.


def _named_count(directory: Path) -> int:
    """Returns how many of an attempt's kept files, from the first on, its job has named as outputs; 0 if unknown."""
    try:
        return int((directory / "named").read_text())
    except (OSError, ValueError):
        return 0


def _files_from(directory: Path, first: int) -> list[Path]:
    """Returns an attempt's kept files, which are named by their place in the index, from the number `first` on."""
    return [path for path in directory.iterdir() if path.name.isdecimal() and int(path.name) >= first]


def describe(entry: Found, former_path: str) -> LeftoverFile:
    """Returns what the index says of a file."""
    name, mode = quote(os.fsencode(entry.name)), entry.status.st_mode
    if entry.link:
        inside = links.target_of(entry.name, entry.link, former_path)
        link = "" if inside is None else quote(os.fsencode(links.safe_text(entry.name, entry.link, inside)))
        # A reader that makes no links tells its user the `problem`.
        return LeftoverFile(name, problem=f"{_LINK_TO}{entry.link!a}", link=link)
    if entry.problem:
        return LeftoverFile(name, problem=entry.problem)
    if entry.is_directory:
        return LeftoverFile(
            name,
            problem="an empty directory",
            mode=mode & 0o777,
            modified_ns=entry.status.st_mtime_ns,
            is_directory=True,
        )
    return LeftoverFile(
        name, entry.status.st_size, bool(mode & 0o100), mode=mode & 0o777, modified_ns=entry.status.st_mtime_ns
    )


def _move(entry: Found, target: Path, number: int, former_path: str) -> LeftoverFile:
    """Moves one leftover file to `target/number`, and returns its index entry, which notes any failure."""
    file, path = describe(entry, former_path), f"{target}/{number}"
    try:
        if not number:
            target.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not file.problem:
            os.rename(entry.path, path)
            if not file.mode & 0o400 and not os.path.islink(path):
                os.chmod(path, 0o600)
    except OSError as error:
        return LeftoverFile(file.path, problem=str(error.strerror))
    return file


def restore(output: Path, ref: AttemptRef, target: Path, *, for_keep: bool = False) -> None:
    """Gives the files of an attempt their names again, as hard links below `target`. Errors: Incomplete, OSError.

    A link that leads out of the directory is an error. But `for_keep` it must not cost the other files, so it becomes a
    broken link that says where it led. Whoever opens that still fails.
    """
    directory, whose = directory_of(output, ref), f"the files that task {ref[0]}.{ref[1]} left"
    advice = "run that job again, and name its files with --output"
    if not for_keep:
        advice += f"; if its named outputs are enough, use `depalmactl data add NAME job:{ref[0]}` and --data NAME"
    target.mkdir(parents=True, exist_ok=True)
    writer, left_out = DirectoryWriter(target), {}
    try:
        ended_ns = (directory / "index").stat().st_mtime_ns
        for number, file in enumerate(_index(directory)):
            name = os.fsdecode(unquote_to_bytes(file.path))
            if file.path == "*":
                raise Incomplete(f"not all of {whose} are kept ({file.problem}); {advice}")
            if file.link:
                writer.add_link(name, os.fsdecode(unquote_to_bytes(file.link)), ended_ns)
            elif file.is_directory:
                writer.add_directory(name, Attributes(file.mode, file.modified_ns))
            elif for_keep and file.problem.startswith(_LINK_TO):
                writer.add_link(name, file.problem.replace("/", "\\")[:_LINK_CHARACTERS], ended_ns)
            elif file.problem:
                left_out[name] = file.problem
            else:
                _add_file(writer, look_at(name, f"{directory}/{number}"), file.size_bytes)
        writer.finish()
        os.utime(target, ns=(ended_ns, ended_ns))  # If it has stayed empty, its time is packed.
    except FileNotFoundError:
        raise Incomplete(f"{whose} have been removed; {advice}") from None
    except (BadEntry, ValueError) as error:
        raise Incomplete(f"{whose} are damaged ({error}); {advice}") from error
    if left_out:
        raise Incomplete(f"{whose} lack {listed(left_out)}; replace links by copies (cp -L), {advice}")


def write_archive(directory: Path, target: Path) -> None:
    """Packs a directory that `restore` has filled. Errors: ArchiveError, OSError."""
    # Directories with contents were made just now. Without their times, packing again gives the same blob.
    members = [(found.name, found) for found in walk(str(directory)) if scratch_walk.is_leaf(found)]
    with target.open("wb") as file:
        task_files.write_archive(members, file, os.path.realpath(directory), compact=True)


def _add_file(writer: DirectoryWriter, found: Found, size_bytes: int) -> None:
    """Restores a kept file as a hard link, or else as a copy. Errors: BadEntry if its type or size has changed."""
    status = found.status
    if not stat.S_ISREG(status.st_mode) or status.st_size != size_bytes:  # A power failure may have cut it short.
        raise BadEntry(found.name, "it has changed since")
    if not writer.share_file(found.name, Attributes(status.st_mode), size_bytes, found.path):
        writer.add_copies([found])


def read(directory: Path, stream: str, offset: int, limit_bytes: int) -> tuple[bytes, int]:
    """Returns a part of the index, or of all files in a row, and the size of the whole. Errors: OSError, ValueError."""
    starts = _starts(directory, (directory / "index").stat().st_mtime_ns)
    if stream == LEFT_INDEX:
        return read_slice(directory / "index", offset, limit_bytes)
    parts: list[bytes] = []
    stop = min(starts[-1], offset + limit_bytes)
    while offset < stop and len(parts) < 1000:
        number = bisect_right(starts, offset) - 1
        data, _ = read_slice(directory / str(number), offset - starts[number], min(stop, starts[number + 1]) - offset)
        if not data:
            raise FileNotFoundError(number)
        parts.append(data)
        offset += len(data)
    return b"".join(parts), starts[-1]


@lru_cache(maxsize=4)
def _starts(directory: Path, _written_ns: int) -> list[int]:
    """Returns where each kept file begins when all are read in a row, and the total size.

    `_written_ns` is only part of the cache's key, so that a rewritten index is read again.
    """
    return list(accumulate((file.size_bytes for file in _index(directory)), initial=0))


def _index(directory: Path) -> list[LeftoverFile]:
    try:
        return msgspec.json.decode((directory / "index").read_bytes(), type=list[LeftoverFile])
    except msgspec.MsgspecError as error:
        raise ValueError("their list is damaged") from error


def disk_bytes_of(path: str, real_path: str) -> int:
    """Returns the disk space of the files below a directory; 0 if it is gone."""
    try:
        return sum(entry.status.st_blocks * 512 for entry in scratch_walk.files(path, real_path))
    except OSError:
        return 0
