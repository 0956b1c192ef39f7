"""Gives the copy of a job an edited text of its script."""

from __future__ import annotations

from msgspec.structs import replace

from depalma.master.api.problems import Problem
from depalma.master.blobs.service import BlobService
from depalma.model import JobSpec, Payload
from depalma.model.jobs import script_of
from depalma.model.software.projects import inline_metadata
from depalma.model.submission.scripts import interpreter_of, leading_comments
from depalma.model.text import saved_text

_MOST_BYTES = 1 << 20


async def editable_text(blobs: BlobService, spec: JobSpec) -> str | None:
    """Returns the text of a job's script; None if that is too large, no text, or among its inputs as up to 0.7.

    Errors: UnknownBlob.
    """
    script = script_of(spec)
    if script is None or script.text.size_bytes > _MOST_BYTES:
        return None
    try:
        return saved_text.decode(await blobs.read(script.text.digest) if script.text.digest else b"", script.name)
    except saved_text.BadText:
        return None


async def with_edited_script(blobs: BlobService, earlier: JobSpec, copy: JobSpec, text: str) -> JobSpec:
    """Returns the copy with another text of the earlier job's script. Errors: Problem bad_field."""
    script, before = script_of(copy), await editable_text(blobs, earlier)
    try:
        if script is None or before is None or script != earlier.script:
            raise ValueError("the copy runs no script that can be edited here; submit it with depalmactl")
        if not text.strip():
            raise ValueError("it is empty")
        saved = text.encode()
        interpreter_of(script.name, text := saved_text.decode(saved, "it"))
        if _requests(text) != _requests(before):
            raise ValueError(
                "its #SBATCH and #DEPALMA lines and its list of packages are read only by depalmactl; change the "
                "copy's options instead, or save the script and give it to: depalmactl submit --like JOB SCRIPT"
            )
    except (ValueError, saved_text.BadText) as error:
        raise Problem("bad_field", f"script_text: {error}") from None
    return replace(copy, script=replace(script, text=Payload(inline=saved, size_bytes=len(saved))))


def _requests(text: str) -> tuple[list[str], bytes]:
    """Returns the parts of a script of which the client has made options of its job."""
    directives = [line for line in leading_comments(text) if line.startswith(("#SBATCH", "#DEPALMA"))]
    return directives, inline_metadata(text.encode())
