"""What a client of the previous release needs. Programs and tasks that run through an upgrade contain one. [pure]"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import asdict, replace

from depalma.model import JobSpec
from depalma.model.submission.typed_commands import argv_of, command_line

#: Without these fields a client of 0.6 would refuse requests, or send its data in forms that hosts no longer expect.
IN_LIST_OF_MASTERS: Mapping[str, object] = {"feature_level": 6}
IN_MISSING_ATTACHMENTS: Mapping[str, object] = {"everywhere": True, "chunked": True, "compact_files": True}


def for_client(headers: Mapping[str, str], answer: Struct, fields: Mapping[str, object]) -> object:
    """Returns an answer, with these further fields if it goes to a client of the previous release."""
    return {**asdict(answer), **fields} if is_previous_client(headers) else answer


def is_previous_client(headers: Mapping[str, str]) -> bool:
    """Returns whether a request comes from a client of the previous release, which names no version."""
    return bool(version_of_previous_client(headers.get("User-Agent", "")))


def version_of_previous_client(user_agent: str) -> str:
    """Returns the version of a client that names none; empty for all other programs."""
    return "0.6 or older" if user_agent == "depalma" else ""


def spec_for_client(headers: Mapping[str, str], spec: JobSpec) -> JobSpec:
    """Returns a specification for an answer. A client of the previous release refuses the fields of a typed command."""
    if not is_previous_client(headers):
        return spec
    return replace(
        spec, argv=tuple(argv_of(replace(spec, checkpoint=""))), line="", shell="", script=False, columns=None
    )


def command_line_for_client(headers: Mapping[str, str], spec: JobSpec) -> str:
    """Returns a job's `command_line`. A client of the previous release takes one with line breaks for quoted words."""
    return command_line(spec if spec.line.isprintable() else spec_for_client(headers, spec))
