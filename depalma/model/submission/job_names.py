"""The default name of a job, and which texts can stand for a job by its name. [pure]"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from itertools import pairwise

#: Before a name or a job, it means that graph, or the graph of that job.
GRAPH_PREFIX = "graph:"
_MAX_CHARACTERS = 200
#: Programs that run a script which is among their arguments.
_LAUNCHERS = (
    r"(i?python|pypy)[0-9.]*t?|(ba|da|z)?sh|Rscript|julia|node|perl|ruby|octave"
    r"|uv|poetry|pdm|pixi|conda|torchrun|accelerate|deepspeed|mpirun|mpiexec|srun|env|time|nice"
)
_SCRIPT = r"[^=]+\.(py|sh|bash|R|r|jl|js|pl|rb|m)"


def default_name(words: Sequence[str]) -> str:
    """Returns the script or module that a command runs, or else its program.

    Everybody sees names, so neither another argument nor the value of `KEY=secret program` may become one.
    """
    program = posixpath.basename(words[0].partition("=")[0])
    if re.fullmatch(_LAUNCHERS, program) or "=" in words[0]:
        for before, word in pairwise(words):
            if before in ("-c", "-e") or re.search(r"[\s;|&<>{'\"]", word):  # Code or another command follows.
                break
            is_module = before == "-m" and re.fullmatch(r"(?!torch\.distributed)[\w.]+", word)
            if is_module or re.fullmatch(_SCRIPT, word):
                return posixpath.basename(word)[:_MAX_CHARACTERS]
    return program[:_MAX_CHARACTERS]


def is_job_name(text: str) -> bool:
    """Returns whether a text is looked up as a name. One without a letter is a number, or a mistyped number."""
    return any(map(str.isalpha, text)) and not re.fullmatch(r"last(\.[0-9]+)?", text)
