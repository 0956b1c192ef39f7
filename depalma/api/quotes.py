"""Removes from the state's sentences what they quote: errors, commands and the names of a job's data.

Everybody may learn why a job waits or that it has failed. These sentences are partly stored in the replicated state, so
the quotes are found by the words that lead up to them. tests/unit/api/test_visibility.py searches for missed ones.
"""

from __future__ import annotations

import re

from depalma.model.users import HIDDEN

_BEFORE_QUOTES_OF_JOBS = (
    r"(?:attempt \d+ on \S+:|task \d+\.\d+) (?:failed|timed_out|cancelled|lost|moved|returned|succeeded|on)\b[^:]*: ",
    r"queued again: ",
    r"task\.visited: [^(]*",
    r"^(?:task \d+\.\d+: )?error: ",
    r"has its data (?=\()",
)
_QUOTE_OF_JOB = re.compile(rf"({'|'.join(_BEFORE_QUOTES_OF_JOBS)})(?!(?:exit code|signal) \d+$).*", re.DOTALL)
_MISSING_DATA_SET = re.compile(r"(?<=waits for data set )[^,]*")
_QUOTE_OF_CODE_LOG = re.compile(r"(behind the code log: |code\.kicked: [^(]*).*", re.DOTALL)


def without_job_quotes(sentence: str) -> str:
    """Hides the errors and data set names that a sentence quotes, for callers who may not read its job."""
    return sentence and _MISSING_DATA_SET.sub(HIDDEN, _QUOTE_OF_JOB.sub(rf"\1{HIDDEN}", sentence))


def without_code_log_quotes(sentence: str) -> str:
    """Returns a sentence without the command, or its output, for which a host was kicked out."""
    return _QUOTE_OF_CODE_LOG.sub(rf"\1{HIDDEN}", sentence)
