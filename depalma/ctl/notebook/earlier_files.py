"""Gives the next notebook of a directory the files that earlier notebooks have copied there.

The project's snapshot is not enough for that. What cells write is often listed in .gitignore, and a notebook in the
home directory has no snapshot.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
from collections.abc import Iterable
from pathlib import Path

from depalma.ctl.notebook.on_host import MAX_WRITTEN_BYTES


def remember(root: Path, names: Iterable[str]) -> None:
    """Notes files that a notebook has copied into `root`. Errors: OSError."""
    known, record = sorted({*_names(root), *names}), _record_of(root)
    record.parent.mkdir(parents=True, exist_ok=True)
    new = record.with_suffix(f".{os.getpid()}")
    new.write_text(json.dumps(known))
    new.replace(record)


def gather(root: Path, target: Path) -> list[str]:
    """Copies the files that notebooks have written into `root` to `target`, the newest first, up to a size limit.

    Returns the names of those that did not fit. Errors: OSError.
    """
    room_bytes, left_out = MAX_WRITTEN_BYTES, []
    for name in sorted(_names(root), key=lambda name: -(root / name).stat().st_mtime):
        size_bytes = (root / name).stat().st_size
        if size_bytes > room_bytes:
            left_out.append(name)
            continue
        room_bytes -= size_bytes
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(root / name, target / name)
    return left_out


def _names(root: Path) -> list[str]:
    """Returns the files that `remember` has noted for a directory, as far as they still exist."""
    try:
        names = json.loads(_record_of(root).read_bytes())
    except OSError, ValueError:
        return []
    return [name for name in names if (root / name).is_file()]


def _record_of(root: Path) -> Path:
    """Returns the file in the user's cache that lists what notebooks have copied into a directory."""
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(cache, "depalma", "notebooks", hashlib.sha256(os.fsencode(root.resolve())).hexdigest()[:32])
