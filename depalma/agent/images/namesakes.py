"""Finds a path under which both a job and the directory of its image have a file, with different contents.

Labs build images from their own repositories, and go on editing. A task that starts in the image would then run the old
`train.py`, and succeed. This runs in the launcher, inside the image.
"""

from __future__ import annotations

import os

_PIECE_BYTES = 1 << 20


def first_namesake(of_job: str, of_image: str, checkpoint: str) -> str:
    """Returns such a path, relative to both directories; empty if there is none. Errors: OSError.

    It enters only the directories that both have, and leaves out the real path `checkpoint`, which the task writes.
    """
    paths = sorted(set(os.listdir(of_job)) - {".depalma"})
    for path in paths:  # The list grows meanwhile.
        ours, theirs = f"{of_job}/{path}", f"{of_image}/{path}"
        if os.path.isdir(theirs) and os.path.isdir(ours):
            may_loop = os.path.islink(ours) and os.path.islink(theirs)
            if not may_loop and os.path.realpath(ours) != checkpoint:
                paths += (f"{path}/{name}" for name in sorted(os.listdir(ours)))
        elif os.path.isfile(theirs) and os.path.isfile(ours) and not _are_equal(ours, theirs):
            return path
    return ""


def _are_equal(first: str, second: str) -> bool:
    """Is like `filecmp.cmp`, whose import would delay every start."""
    if os.path.getsize(first) != os.path.getsize(second):
        return False
    with open(first, "rb") as one, open(second, "rb") as other:
        return all(piece == other.read(_PIECE_BYTES) for piece in iter(lambda: one.read(_PIECE_BYTES), b""))
