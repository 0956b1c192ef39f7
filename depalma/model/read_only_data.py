"""Advice for a task that has failed because a data set cannot be written to. [pure]"""

from __future__ import annotations

import re
from collections.abc import Iterable

_DENIED = "(Read-only file system|Permission denied)"
_SQLITE = "attempt to write a readonly database|unable to open database file"
_LMDB = rf"(?i:lmdb|mdb_env_open).*{_DENIED}"
_OR_COPY = "or copy it into the scratch directory first"


def advice(error_text: str, data_paths: Iterable[str] = ()) -> str:
    """Returns advice if a task's error suggests that it has tried to write into a data set; otherwise empty."""
    if re.search(_SQLITE, error_text):
        how = 'sqlite3.connect("file:PATH?immutable=1", uri=True)'
        return f"if the database is in a data set, SQLite cannot make its lock files: open it with {how}, {_OR_COPY}"
    if re.search(_LMDB, error_text):
        how = "lmdb.open(PATH, readonly=True, lock=False)"
        return f"if the database is in a data set, LMDB cannot write its lock file: open it with {how}, {_OR_COPY}"
    denials = "\n".join(line for line in error_text.splitlines() if re.search(_DENIED, line))
    for path in data_paths:
        if re.search(rf"(?<![\w.-]){re.escape(path)}/", denials):
            return f"the data set at {path} is read-only: write locks and caches elsewhere, {_OR_COPY}"
    return ""
