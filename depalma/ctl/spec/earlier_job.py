"""What the options of `--like` must know about the job that is copied."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from depalma.model.jobs import Project
from depalma.model.software.images import Image

#: The key of an `EarlierJob` among the options of a command.
EARLIER_JOB = "earlier_job"


class EarlierJob(NamedTuple):
    """What a copy may inherit. A new job has the defaults."""

    image: Image | None = None  #: without its platforms, which only the masters know
    skipped_entry_point: bool | None = None  #: None, unless it is known to have run a script in an image
    project: Project | None = None  #: The copy keeps it unless it gets another or none.
    cwd: str = ""  #: from which a script has to be found


def earlier_job(options: Mapping[str, Any]) -> EarlierJob:
    """Returns what the job of these options inherits."""
    earlier: EarlierJob = options.get(EARLIER_JOB, EarlierJob())
    return earlier
