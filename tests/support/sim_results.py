"""The disks of simulated hosts, with the results of jobs that have `durable=False`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from depalma.agent.core import events as ev
from depalma.agent.core.needs import BlobNeed, Need
from depalma.model import AttemptRef, Payload
from depalma.model.attempts import faults
from depalma.model.attempts.faults import Fault

_PREFIX = "result of "


def large_result_of(ref: AttemptRef) -> Payload:
    """The result of an attempt, under a name that tells which attempt it is of."""
    return Payload(digest=_PREFIX + ".".join(map(str, ref)), size_bytes=1 << 24)


def attempt_of(result: bytes | str) -> AttemptRef:
    """Returns the attempt that has made a small result, or a large one of this name."""
    text = result.decode() if isinstance(result, bytes) else result.removeprefix(_PREFIX)
    job, task, attempt = map(int, text.split("."))
    return job, task, attempt


class SimResults:
    """Which machine has which result."""

    def __init__(self) -> None:
        self.disks: defaultdict[str, set[str]] = defaultdict(set)

    def fetch(self, machine: str, need: Need, running: Iterable[str]) -> ev.Prepared | ev.Unprepared:
        """Answers the action Prepare. A result comes from any machine whose agent runs."""
        if isinstance(need, BlobNeed) and (digest := need.digest).startswith(_PREFIX):
            if not any(digest in self.disks[other] for other in running):
                return ev.Unprepared(need, "no machine has it", fault=Fault(faults.MISSING_BLOB, digest))
            self.disks[machine].add(digest)
        return ev.Prepared(need)
