"""Why an attempt was stopped through no fault of its program, as data on which masters can decide. [pure]"""

from __future__ import annotations

from msgspec import Struct

#: No master and no connected host has a blob that the task needs.
MISSING_BLOB = "missing_blob"
#: No machine has the checkpoint that the task was to resume from, so it goes on from another version.
LOST_VERSION = "lost_version"
#: Files that the task takes from another job are only on a host that is away.
SOURCE_AWAY = "source_away"
#: The host's disk has no room for the task's data.
NO_ROOM = "no_room"
#: The task's data or code could not be fetched or unpacked, for any other reason.
UNPREPARED = "unprepared"
#: Something that the leader arranges was not ready: the task's environment, its arguments, its code or its gang.
NOT_READY = "not_ready"
#: The process could not be started, so nothing of the user's has run.
NOT_STARTED = "not_started"
#: The process hung in the kernel, as it does on a dead mount.
HANGING = "hanging"
#: The host could not write the task's output.
LOST_OUTPUT = "lost_output"
#: It failed while another task had more than its part of their shared GPU.
GPU_NEIGHBOUR = "gpu_neighbour"


class Fault(Struct, frozen=True, array_like=True, gc=False):
    """The agent says what has happened, and the leader adds its judgement before the report goes into the log."""

    kind: str = ""  #: one of the names above; empty if only the leader has something to say
    blob: str = ""  #: the digest of the data that the host was getting
    blames_host: bool = False  #: the attempt uses no retry, and the task is to be tried elsewhere
    is_final: bool = False  #: no retry can help, so the task fails now
