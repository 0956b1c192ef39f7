"""Finds the exception that has ended a command in the end of its stderr. [pure]

The agent appends that line to the error of the attempt, as in `exit code 1: KeyError: 'lr'`. So lists and the archive
can show it without reading any output.
"""

from __future__ import annotations

import re

#: How much of the end of stderr is searched. The report of a launcher such as torchrun follows the traceback.
SEARCHED_BYTES = 16 * 1024
_MAX_CHARACTERS = 300
#: A program that has printed more lines than this after an exception has survived that exception.
_MAX_LINES_AFTER = 20
_COLOUR_OR_RANK = r"\x1b\[[0-9;]*m|^\[rank[0-9]+\]: ?"
_TRACEBACK = "Traceback (most recent call last):"
#: Python prints a SyntaxError without that heading. Java, JavaScript and R have such lines too.
_NAMED_LIKE_AN_ERROR = r'(Exception in thread "[^"]*" )?[\w.$]*(Error|Exception)(: | in .* : )'
#: torchrun raises this after one of its processes has failed, which is the real cause.
_OF_A_LAUNCHER = "torch.distributed.elastic.multiprocessing.errors.ChildFailedError"


def exception_in(stderr: str) -> str:
    """Returns the first line of the last exception in a command's stderr.

    The result is empty if there is none, or if so much output follows that the program must have survived it. Colour
    codes and the rank prefixes of PyTorch are ignored.
    """
    found, lines_after = "", 0
    in_traceback = is_ignored = False
    for raw in stderr.split("\n"):
        line = re.sub(_COLOUR_OR_RANK, "", raw.rstrip().rpartition("\r")[2])
        if line.startswith(_OF_A_LAUNCHER):
            return found
        if line.startswith("Exception ignored "):  # Python says this of destructors while it shuts down.
            is_ignored = True
        elif line.endswith(_TRACEBACK) and not line.startswith(("  +", "  |", "    |")):  # not those in a group
            in_traceback = True
        elif not line[:1].strip():
            continue
        elif re.match(r"[\w.<>]+(: |:?$)" if in_traceback else _NAMED_LIKE_AN_ERROR, line):
            if not is_ignored:
                found, lines_after = "".join(filter(str.isprintable, line))[:_MAX_CHARACTERS], 0
            in_traceback = is_ignored = False
        else:
            lines_after += 1
    return found if lines_after <= _MAX_LINES_AFTER else ""
