"""Decides which value of an environment variable a task gets.

Many features want to set the same few variables. If each merged its own into a dictionary, the last one would win by
accident. Here each value comes with its `Source`, and the strongest source wins, in whatever order they come. A
variable that no source sets is inherited from the host, or from the job's image.

A search path such as PATH is chosen by the same rule, and then extended by the directories that features have added.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from enum import IntEnum
from typing import NamedTuple

from depalma.agent.core.worker_key import THREAD_VARIABLES
from depalma.model.attempts.hash_seeds import DEFAULT_OF_WORKERS, HASH_SEED
from depalma.model.attempts.set_variables import quoted, record_of, users_variables

#: Those of Depalma's defaults that Python, the loader or a preloaded library reads when a worker starts.
_DEFAULTS_AT_START = ("PYTHONUNBUFFERED", "LD_LIBRARY_PATH", *THREAD_VARIABLES)
#: A job's values of these would give its worker another Python, or take installed packages from it.
_SET_AFTER_START = ("PATH", "HOME", "PYTHONEXECUTABLE", "PYTHONPLATLIBDIR")
#: Linux starts no program with a variable of 128 KiB, and a character may take four bytes.
_MAX_START_CHARACTERS = 30_000
#: These decide from where an interpreter imports. Python ignores them if they are empty.
IMPORT_VARIABLES = ("PYTHONPATH", "PYTHONHOME")


class Source(IntEnum):
    """Where the value of a variable comes from, the weakest first."""

    DEFAULT = 0  #: Depalma's suggestions, such as the number of threads
    ACTIVATION = 1  #: what activates the job's Python environment
    JOB = 2  #: what the user has submitted
    #: Facts about this task. They overrule the job, which cannot know them.
    TASK = 3


class _Extension(NamedTuple):
    source: Source
    name: str
    before: tuple[str, ...] = ()
    after: tuple[str, ...] = ()


class Variables:
    """The variables of a job's tasks, by their sources."""

    def __init__(self, inherited: Mapping[str, str]) -> None:
        #: What processes get without being told. It is read only for the search paths that are extended.
        self.inherited = inherited
        self._by_source: tuple[dict[str, str], ...] = ({}, {}, {}, {})
        self._extensions: list[_Extension] = []
        self._withheld: list[str] = []
        self.submitted: Mapping[str, str] = {}  #: the user's own

    def submit(self, values: Mapping[str, str]) -> None:
        """Sets the variables of the job, except those that Depalma had set for the task that has submitted it."""
        self.submitted = users_variables(values)
        self.set(Source.JOB, self.submitted)

    def set(self, source: Source, values: Mapping[str, str]) -> None:
        """Sets variables, unless a stronger source sets them too."""
        self._by_source[source].update(values)

    def withhold(self, *names: str) -> None:
        """Drops these names from the variables that the user has submitted with the job."""
        self._withheld += names

    def prepend(self, source: Source, name: str, *directories: str) -> None:
        """Puts directories at the front of a search path, also in front of those that were added before."""
        self._extensions.append(_Extension(source, name, before=directories))

    def append(self, source: Source, name: str, *directories: str) -> None:
        """Puts directories at the end of a search path."""
        self._extensions.append(_Extension(source, name, after=directories))

    def winning(self, source: Source, values: Mapping[str, str]) -> dict[str, str]:
        """Returns those of a source's values that no stronger source overrules."""
        stronger = self._by_source[source + 1 :]
        return {name: value for name, value in values.items() if not any(name in other for other in stronger)}

    def resolve(self, strongest: Source = Source.TASK) -> dict[str, str]:
        """Returns the variables to set on top of the inherited ones, from the sources up to `strongest`."""
        for name in self._withheld:
            self._by_source[Source.JOB].pop(name, None)
        resolved: dict[str, str] = {}
        for values in self._by_source[: strongest + 1]:
            resolved.update(values)
        for source, name, before, after in self._extensions:
            if source <= strongest:
                path = self._search_path(name, resolved)
                # A path must not grow along a chain of jobs that submit each other.
                new = [entry for entry in after if entry not in path.split(os.pathsep)]
                # An empty entry would stand for the working directory.
                resolved[name] = os.pathsep.join(filter(None, (*before, path, *new)))
        return resolved

    def record(self) -> str:
        """Returns the record of what `resolve` adds to the user's variables (model/attempts/set_variables.py)."""
        plain = {name: value for values in self._by_source for name, value in values.items()}
        added = {
            f"{name}+={quoted(entry)}"
            for _, name, before, after in self._extensions
            for entry in {*before, *after}.difference(self._search_path(name, plain).split(os.pathsep))
        }
        ours = {name: value for name, value in plain.items() if self.submitted.get(name) != value}
        return " ".join((*sorted(added), record_of(ours, self.submitted)))

    def _search_path(self, name: str, resolved: Mapping[str, str]) -> str:
        """Returns the value of a search path that is about to be extended."""
        if name == "PATH":  # Without it, programs are looked for in the system's directories, which must not get lost.
            return resolved.get(name) or self.inherited.get(name, os.defpath)
        return resolved.get(name, self.inherited.get(name, ""))

    def for_interpreter(self) -> dict[str, str]:
        """Returns the variables with which a worker or its fork server starts. It sets the others for each job.

        They hold no facts about a task, because the process serves all jobs with the same `WorkerKey`.
        """
        activated = self._by_source[Source.ACTIVATION]
        extended = [each.name for each in self._extensions if each.source is Source.ACTIVATION]
        of_job = [name for name, value in self._by_source[Source.JOB].items() if _is_set_at_start(name, value)]
        wanted = {*_DEFAULTS_AT_START, *of_job, *activated, *extended}.difference(IMPORT_VARIABLES)
        variables = {name: value for name, value in self.resolve(Source.JOB).items() if name in wanted}
        if HASH_SEED not in self.inherited:
            variables.setdefault(HASH_SEED, DEFAULT_OF_WORKERS)
        # A worker follows the job's PYTHONPATH only after its own imports: that path may hold another Depalma.
        return variables | {name: activated[name] for name in IMPORT_VARIABLES if name in activated}


def _is_set_at_start(name: str, value: str) -> bool:
    """Returns whether a worker starts with a variable of its job. For many, such as LD_PRELOAD, later is too late."""
    fits = len(name) + len(value) <= _MAX_START_CHARACTERS
    return fits and name not in _SET_AFTER_START and not name.startswith("DEPALMA_")
