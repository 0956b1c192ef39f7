"""What has to be on this host before an attempt starts. [pure]

The core waits for needs, and features prepare them (launch/feature.py). Equal needs are prepared once, however many
attempts wait. The kinds in this file are those on whose results the core acts; a feature defines its other kinds in
its own directory.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from depalma.model import AttemptRef
from depalma.model.data.digests import is_chunked
from depalma.model.protocols.agents import Assignment, JobTemplate


class Need(Struct, frozen=True):
    """A subclass has the fields that tell its needs apart, and says in `of_job` which jobs have them."""

    @classmethod
    def of_job(cls, template: JobTemplate) -> Iterable[Need]:
        """Returns the needs of this kind that all attempts of a job have."""
        return ()

    def of_attempt(self, assignment: Assignment) -> Need:
        """Returns what one attempt waits for, if its job has this need."""
        return self

    @property
    def stays_prepared(self) -> bool:
        """Whether later attempts start without a new preparation, until the core hears `Evicted`."""
        return True


class BlobNeed(Need, frozen=True):
    """A blob is in the host's cache."""

    digest: str

    @classmethod
    def of_job(cls, template: JobTemplate) -> Iterable[Need]:
        spec = template.spec
        payloads = spec.function_pickle if spec.kind == "function" else None, spec.stdin
        return [cls(payload.digest) for payload in payloads if payload is not None and payload.digest]

    @property
    def stays_prepared(self) -> bool:
        # For each later attempt, the cache checks again that the file of a chunked blob is unchanged.
        return not is_chunked(self.digest)


class CodeNeed(Need, frozen=True):
    """The tree of the code log at an index is built, with its virtual environment."""

    index: int

    @classmethod
    def of_job(cls, template: JobTemplate) -> Iterable[Need]:
        return [cls(template.code_index)] if template.code_index > 0 else ()


class RendezvousNeed(Need, frozen=True):
    """The members of a job over several hosts have met. The core asks for this once all other needs are prepared."""

    attempt: AttemptRef
    fence: int  #: An attempt that was given back may come again with other members, but not with the same fence.

    @property
    def stays_prepared(self) -> bool:
        return False


def needs_of_job(template: JobTemplate, kinds: Iterable[type[Need]]) -> tuple[Need, ...]:
    """Returns the needs that all attempts of a job have, each once."""
    return tuple(dict.fromkeys([need for kind in kinds for need in kind.of_job(template)]))


def needs_of_attempt(assignment: Assignment, of_job: tuple[Need, ...]) -> Iterable[Need]:
    """Returns all that an attempt waits for, each once."""
    digests = assignment.user_code + assignment.attached
    if assignment.argument_blob:
        digests += (assignment.argument_blob,)
    needs = [need.of_attempt(assignment) for need in of_job]
    return dict.fromkeys([*needs, *map(BlobNeed, digests)]) if digests else needs
