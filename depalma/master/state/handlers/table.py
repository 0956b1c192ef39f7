"""Which function applies which log command. [pure]"""

from __future__ import annotations

from annotationlib import Format
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, get_args, get_type_hints

from depalma.master.state.commands import Applied, LogCommand, LogCommandRejected
from depalma.master.state.steps import Steps

if TYPE_CHECKING:
    from depalma.master.state.cluster_state import ClusterState

Outcome = Applied | LogCommandRejected
#: A handler whose work grows with the command or with the state returns steps.
type Handler = Callable[[ClusterState, Any], Outcome | Steps[Outcome]]

#: It is complete once `machine.py` is imported.
HANDLERS: Final[dict[type[LogCommand], Handler]] = {}


def handler[H: Handler](function: H) -> H:
    """Makes a function the handler of each log command that the annotation of its parameter `command` names."""
    named = get_type_hints(function, format=Format.FORWARDREF)["command"]  # Other names may be only for mypy.
    for kind in get_args(named) or (named,):
        if kind in HANDLERS:  # The order of imports would decide between them.
            raise TypeError(f"{kind!a} has two handlers")
        HANDLERS[kind] = function
    return function
