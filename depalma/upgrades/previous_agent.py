"""Gives an agent of the previous release what it needs to finish its tasks. [pure]"""

from __future__ import annotations

from msgspec.structs import replace

from depalma.model.data.working_directory import FILE_UNREADABLE, FILES_REMOVED
from depalma.model.protocols.agents import Output, Welcome

_ALL_CAPABILITIES_OF_0_6 = 6


def upgraded_output(output: Output) -> Output:
    """Returns an answer about an attempt's files with the cause that an agent of 0.6 says only in its error."""
    causes = {"none are kept (any more)": FILES_REMOVED, "the file cannot be read: ": FILE_UNREADABLE}
    cause = next((cause for words, cause in causes.items() if output.error.startswith(words)), "")
    return replace(output, cause=cause) if cause else output


def for_any_agent(welcome: Welcome) -> Welcome:
    """Returns a welcome with the two values without which an agent of 0.6 would hold back reports and large blobs.

    It reads them as `takes_problems` and `feature_level`.
    """
    return replace(welcome, retired_1=True, retired_2=_ALL_CAPABILITIES_OF_0_6)
