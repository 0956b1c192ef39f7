"""Groups the failed tasks of a job by their message. [pure]"""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass, field

from depalma.state.completions import FinishedTask

#: The state, exit code, signal and message of a task.
_Key = tuple[str, int | None, int | None, str]
MAX_GROUPS = 1_000
EXAMPLES = 5
_MESSAGE_CHARACTERS = 300
ERROR_CHARACTERS = 4_000
#: What differs between tasks that fail for one reason: quoted text, file names, and words with a digit.
_VARYING = re.compile(r"""(?<!\w)'[^']*'|"[^"]*"|(?<![\w./-])[\w.-]*(?:[\d/]|\.[a-z]{1,4}\b(?!\.))[\w./-]*""")


@dataclass(slots=True)
class Group:
    """Tasks that failed alike; message and error are those of the first."""

    number: int
    message: str
    state: str
    error: str
    count: int = 0
    hosts: Counter[str] = field(default_factory=Counter)
    examples: list[tuple[int, str]] = field(default_factory=list)  #: task and host


class FailureGroups:
    """The groups so far. Tasks that would begin more than MAX_GROUPS are only counted."""

    def __init__(self) -> None:
        self.count = 0
        self._groups: dict[_Key, Group] = {}
        self._by_message: dict[_Key, Group] = {}

    def add(self, index: int, record: FinishedTask | None, stderr: str = "", argument: str = "") -> None:
        """Adds a failed task to the group with the same ending and a similar message. Without a `record`, the task was
        retried meanwhile, and is only counted.
        """
        self.count += 1
        if record is None:
            return
        error = stderr.strip() or record.error.strip()
        message = ": ".join(filter(None, (_last_line(record.error), "" if record.exception else _last_line(stderr))))
        ending = record.state, record.exit_code, record.signal
        key = *ending, _general(message, argument)
        # A word of a message may equal the argument by chance, so identical messages count first.
        group = self._by_message.get((*ending, message)) or self._groups.get(key)
        if group is None:
            if len(self._groups) >= MAX_GROUPS:
                return
            message = message or record.state
            group = self._groups[key] = Group(len(self._groups), message, record.state, error[-ERROR_CHARACTERS:])
            self._by_message[(*ending, message)] = group
        group.count += 1
        group.hosts[record.host] += 1
        if len(group.examples) < EXAMPLES:
            group.examples.append((index, record.host))

    def largest(self, most: int) -> list[Group]:
        """Returns the groups with the most tasks."""
        return sorted(self._groups.values(), key=lambda group: -group.count)[:most]


def _general(message: str, argument: str) -> str:
    """Returns a message without the words that differ between tasks, and without the punctuation around words."""
    own = set(re.split(r"[\s=']+", argument))
    general = " ".join(word for word in message.split() if word.strip(":,.()") not in own)
    return re.sub(r"[ :,.()]", "", _VARYING.sub("", general))


def _last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2][:_MESSAGE_CHARACTERS]
