"""Packs archives of code, for programs that use the HTTP interface themselves (see `files/archive.py`)."""

from depalma.common.files.archive import pack

__all__ = ["pack"]
