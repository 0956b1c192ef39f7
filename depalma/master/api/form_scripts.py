"""Reads and replaces the script that the web UI has sent with a job (web/static/core/script-job.js).

A script of `depalmactl` is not edited here: its options, its environment and the file that starts it were made from
its text.
"""

from __future__ import annotations

import asyncio
import gzip
import io
import tarfile
from typing import NamedTuple

from depalma.common.files import archive
from depalma.errors import ArchiveError
from depalma.master.blobs.service import BlobService
from depalma.model import JobSpec, Payload
from depalma.model.data.digests import is_chunked

_START = ".depalma/start"
#: Twice the largest script that the form takes.
_MOST_BYTES = 2 << 20


class FormScript(NamedTuple):
    """The two files of such a job's inputs."""

    start: bytes
    path: str
    text: str

    def edited(self, text: str) -> FormScript:
        """Returns the script with another text. Errors: ValueError."""
        if not text.strip():
            raise ValueError("it is empty")
        if _program_line(text) != _program_line(self.text):
            raise ValueError("a copy keeps the #! line; for another program, submit the script as a new job")
        return self._replace(text=text)

    def inputs(self) -> Payload:
        """Returns the archive of both files."""
        plain = io.BytesIO()
        with tarfile.open(fileobj=plain, mode="w") as tar:
            for path, content in ((_START, self.start), (self.path, self.text.encode())):
                member = tarfile.TarInfo(path)
                member.size, member.mode = len(content), 0o755
                tar.addfile(member, io.BytesIO(content))
        return Payload(inline=gzip.compress(plain.getvalue(), mtime=0))


def _program_line(text: str) -> str:
    first = text.lstrip().partition("\n")[0]
    return first if first.startswith("#!") else ""


async def form_script(blobs: BlobService, spec: JobSpec) -> FormScript | None:
    """Returns the script of a job, if the web UI has sent it. Errors: UnknownBlob."""
    inputs = spec.inputs
    if not spec.script or inputs is None or is_chunked(inputs.digest) or inputs.size_bytes > _MOST_BYTES:
        return None
    return await asyncio.to_thread(_script_in, await blobs.read(inputs.digest))


def _script_in(packed: bytes) -> FormScript | None:
    try:
        found = archive.files_in(packed, archive.Limits(size_bytes=_MOST_BYTES))
        files = {path: b"".join(content) for path, _, content in found}
        start = files.pop(_START, b"")
        ((path, content),) = files.items()
        # Only the form's own start file ends by naming the script.
        return FormScript(start, path, content.decode()) if start.endswith(f'/{path}" "$@"\n'.encode()) else None
    except ArchiveError, ValueError:
        return None
