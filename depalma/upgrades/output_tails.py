"""Finds out which streams of a tail were cut, which releases before 0.8 did not record. [pure]"""

from __future__ import annotations

from depalma.model.output.tail import AttemptTail

#: Part of what their hosts wrote in the place of the missing bytes.
_NOTE = b" bytes are missing here"


def cut_streams(tail: AttemptTail) -> tuple[str, ...]:
    """Returns the streams whose kept end may have a gap."""
    if tail.cut is not None:
        return tail.cut
    return tuple(stream for stream in ("stdout", "stderr") if _NOTE in tail.of(stream)[0])
