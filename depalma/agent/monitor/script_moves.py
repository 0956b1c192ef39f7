"""Guesses from the text of a shell script whether it moves files into the checkpoint directory. Standard library only.

Such a line is a part of the save, and does not run if SIGTERM ends the script. The guess decides only on a warning.
"""

from __future__ import annotations

import re

from depalma.agent.monitor.shell_traps import without_comments

_TRAP = re.compile(r"""\btrap\s+(?:'([^']*)'|"([^"]*)")""")
#: Spaces within these do not end a word. The bound keeps the search fast.
_SUBSTITUTION = re.compile(r"\$\([^)\n]{0,200}+\)|`[^`\n]*`")
_QUOTED = re.compile(r""""[^"\n]*"|'[^'\n]*'""")
_ASSIGNMENT = re.compile(r"\b(\w++)=([^\s;]+)")
_REDIRECTION = re.compile(r"\d?>>? ?[^\s;]*")
_MOVE = re.compile(r"\b(?:mv|cp|rsync)[ \t]+([^\s;&|][^\n;&|]*)")
_NAME = re.compile(r"\w[\w.-]*")


def moves_into(script: str, directory_name: str, *, runs_traps: bool) -> bool:
    """Returns whether the last argument of an `mv`, `cp` or `rsync` names the directory, also through variables.

    Those in traps are left out if the shell `runs_traps` on SIGTERM. Unlike Bash, dash skips its exit trap.
    """
    code = _TRAP.sub("" if runs_traps else r"\1\2;", without_comments(script))
    for word in (_SUBSTITUTION, _QUOTED):
        code = word.sub(lambda found: found[0].replace(" ", "/"), code)
    names = {"DEPALMA_CHECKPOINT", *_NAME.findall(directory_name)}
    for variable, value in _ASSIGNMENT.findall(code):
        if not names.isdisjoint(_NAME.findall(value)):
            names.add(variable)
    for arguments in _MOVE.findall(_REDIRECTION.sub("", code)):
        target = arguments.rstrip(") \t").rpartition(" ")[2]
        if not names.isdisjoint(_NAME.findall(target)):
            return True
    return False
