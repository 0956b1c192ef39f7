"""In a worker: makes the user code of its tasks importable, and opens pickles whose large parts are attachments.

Every worker imports this, so the rest is imported when a task needs it. Stored jobs refer to `assemble` by name.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from depalma.shipping.bundle_imports import SentCode

#: A part of a pickle: the bytes themselves, or digest, begin and end of a range of an attachment.
Piece = bytes | tuple[str, int, int]

_root = ""
_entered: tuple[str, ...] = ()
#: The bundles of this worker.
bundles: list[SentCode] = []
#: The paths of the large values that a pilot's running call was given, by their names.
given: dict[str, str] = {}


def enter(root: str, user_code: tuple[str, ...]) -> None:
    """Prepares a worker in the agent's directory `root` for tasks with these bundles. Errors: OSError, ValueError."""
    global _root, _entered
    _root = root
    if user_code != _entered:
        from depalma.shipping import bundle_directories, bundle_imports

        directories = [bundle_directories.unpacked(_path(digest), f"{root}/scratch/shipped") for digest in user_code]
        bundles.extend(map(bundle_imports.install, reversed(directories)))
        _entered = user_code


def root_directory() -> str:
    """Returns the directory that was given to `enter`."""
    return _root


def is_shipped(module: str) -> bool:
    """Returns whether a module belongs to the user code of this worker's tasks."""
    return any(module.partition(".")[0] in code.tops for code in bundles)


def assemble(pieces: list[Piece], buffers: list[str | bytes], read_only: bool) -> Any:
    """Returns the value of a pickle made of `pieces`, whose out-of-band buffers are these attachments or bytes."""
    from depalma.shipping import mapped_files

    views = [mapped(one) if isinstance(one, str) else memoryview(one) for one in buffers]
    ranges = [piece if isinstance(piece, bytes) else (_path(piece[0]), piece[1], piece[2]) for piece in pieces]
    return mapped_files.unpickle(ranges, [view.toreadonly() for view in views] if read_only else views)


def mapped(digest: str) -> memoryview:
    """Returns the bytes of a blob of the running task, mapped copy-on-write. Errors: OSError."""
    from depalma.shipping import mapped_files

    return mapped_files.private_view(_path(digest))


def is_large(pickled: bytes) -> bool:
    """Returns whether a pickle has attachments or results of other tasks, so that its value may take much memory."""
    return __name__.encode() in pickled or b"depalma.shipping.source_results" in pickled


def _path(digest: str) -> str:
    if not _root:
        raise RuntimeError("this pickle refers to large data that only the worker of its task can read")
    return given.get(digest) or f"{_root}/blobs/cache/{digest}"
