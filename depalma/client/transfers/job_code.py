"""Fetches the code that a job ran (files/code_archive.py) into a directory."""

from __future__ import annotations

import gzip
import io
import os
import shutil
import tarfile
import tempfile
import zlib
from functools import partial
from pathlib import Path

from depalma.client.api_call import ApiCall
from depalma.client.routes import job_output
from depalma.common.files import merging, sparse
from depalma.common.files.writer import Attributes, BadEntry, DirectoryWriter
from depalma.errors import ArchiveError

_PIECE_BYTES = 1 << 20


def fetch_code(job: int, directory: str | os.PathLike[str] | None, *, force: bool = False) -> ApiCall[Path]:
    """Fills a new or empty directory, by default a temporary one, and returns it. A failed download leaves no files.

    With `force`, the directory may have files, and those of the same names are replaced.
    Errors: Rejected (no_result, output_gone), ArchiveError, FileExistsError, OSError.
    """
    if directory is not None:
        _check_is_free(Path(directory), force=force)
    archive = yield from job_output.code_archive(job)
    target = Path(tempfile.mkdtemp(prefix="depalma-code-") if directory is None else directory)
    _check_is_free(target, force=force)  # Files may have appeared there during the download.
    fetched = merging.hidden_place_for(target, "code")
    shutil.rmtree(fetched, ignore_errors=True)  # A program that was killed may have left it.
    fetched.mkdir(parents=True)
    try:
        unpack(archive, fetched)
        merging.replace_files(fetched, target.resolve())
    finally:
        shutil.rmtree(fetched, ignore_errors=True)
    return target


def _check_is_free(target: Path, *, force: bool) -> None:
    """Raises FileExistsError unless `target` is missing or an empty directory. With `force`, it may have files."""
    if os.path.lexists(target) and not target.is_dir():
        raise FileExistsError(f"{target} is there, and is not a directory; name a new one")
    if not force and target.is_dir() and any(target.iterdir()):
        raise FileExistsError(f"{target} is there, and not empty; name a new directory, or use --force (force=True)")


def unpack(data: bytes, directory: Path) -> None:
    """Unpacks the archive of a job's code into a directory. Errors: ArchiveError, OSError.

    Unlike other archives, a project snapshot may have symbolic links to anywhere. They are created, but never followed.
    """
    writer = DirectoryWriter(directory)
    try:
        with gzip.open(io.BytesIO(data)) as stream, tarfile.open(fileobj=stream, mode="r|") as archive:
            for info in archive:
                attributes = Attributes(info.mode, int(info.mtime * 1e9) or None)
                if info.isdir():
                    writer.add_directory(info.name, attributes)
                elif info.issym():
                    writer.add_link(info.name, info.linkname, attributes.modified_ns)
                elif info.islnk():
                    writer.add_hard_link(info.name, info.linkname)
                elif file := archive.extractfile(info):
                    pieces = iter(partial(file.read, _PIECE_BYTES), b"")
                    writer.add_file(info.name, attributes, sparse.whole(info.size), pieces)
            stream.read()  # gzip verifies its checksum only at the end of the stream.
        writer.finish()
    except (BadEntry, tarfile.TarError, gzip.BadGzipFile, zlib.error, EOFError) as error:
        raise ArchiveError(f"the code cannot be unpacked: {error}") from error
