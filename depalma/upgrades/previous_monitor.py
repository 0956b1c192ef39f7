"""Reads the messages of a monitor of the previous release, which an agent may have taken over. [pure]"""

from __future__ import annotations

from typing import Any

from depalma.agent.monitor.messages import Kill, WarnAndKill

_FIELDS_OF_AN_EXIT, _ERROR = 12, 4
_BEFORE_WARNING = "\nwarning: "
_SKIPPED_COMMAND = "the image's entry point has ended without running "


def upgraded_message(wire: tuple[Any, ...]) -> tuple[Any, ...]:
    """Returns a monitor's message, which is a plain tuple, in today's form."""
    return ("exits", list(map(_upgraded_exit, wire[1]))) if wire[0] == "exits" else wire


def for_previous_monitor(message: WarnAndKill) -> Kill:
    """Returns the message for a monitor of 0.6, which chooses by itself who gets SIGTERM."""
    return Kill(*message)


def _upgraded_exit(fields: tuple[Any, ...]) -> tuple[Any, ...]:
    """Gives their own fields to the two things that a monitor of 0.6 says within the error.

    Its last field lists the exits of processes that had handled a signal. It does not say who was sent SIGTERM.
    """
    if len(fields) != _FIELDS_OF_AN_EXIT:
        return fields
    error, _, warning = fields[_ERROR].partition(_BEFORE_WARNING)
    return *fields[:_ERROR], error, *fields[_ERROR + 1 : -1], False, warning, error.startswith(_SKIPPED_COMMAND)
