"""Packs and unpacks archives of code, for programs that use the HTTP interface themselves (see `files/archive.py`)."""

from depalma.errors import ArchiveError
from depalma.files.archive import (
    DEFAULT_LIMITS,
    IGNORE_FILE,
    MODULE_MEMBER,
    Limits,
    check_names,
    files_in,
    name_problem,
    pack,
    top_level_names,
    unpack,
)

__all__ = [
    "DEFAULT_LIMITS",
    "IGNORE_FILE",
    "MODULE_MEMBER",
    "ArchiveError",
    "Limits",
    "check_names",
    "files_in",
    "name_problem",
    "pack",
    "top_level_names",
    "unpack",
]
