"""Repositories of the Hugging Face Hub as the data of jobs (docs/adr/0058). [pure]"""

from __future__ import annotations

import re
from typing import Literal, NamedTuple

from msgspec import Struct

from depalma.model.text.characters import is_printable

SCHEME = "hf://"
DEFAULT_REVISION = "main"
#: In a task, this variable has the JSON of the job's repositories, so that nested jobs need not ask the hub.
JOB_REPOSITORIES = "DEPALMA_HUB_DATA"
ADDRESS_FORMS = "hf://ORG/NAME[@REVISION][/PATTERN] or hf://datasets/ORG/NAME[@REVISION][/PATTERN]"
#: The hub's way to write a slash in a revision, so that it does not begin a pattern.
QUOTED_SLASH = "%2F"

_NAME = r"\w[\w.-]{0,95}"
_REVISION_PART = r"\w[\w.+-]{0,127}"
_ADDRESS = re.compile(
    rf"{SCHEME}(?P<datasets>datasets/)?(?P<id>{_NAME}(/{_NAME})?)"
    rf"(@(?P<revision>{_REVISION_PART}((/|{QUOTED_SLASH}){_REVISION_PART}){{0,5}}))?",
    re.ASCII,
)
_UP_TO_FIRST_PATTERN = re.compile(rf"{SCHEME}(datasets/)?[^/@]*(/[^/@]*)?(@refs/(pr|convert)/[^/]*|@[^/]*)?")
_MAX_PATTERN_CHARACTERS = 200
_NO_ADDRESS = f"this is no address on the hub; allowed: {ADDRESS_FORMS}"


class HubPin(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """What the hub has told the submitter of a job about a revision."""

    commit: str
    listing: str  #: the SHA-256 of the list of its files and their hashes, against which hosts verify the files
    private: bool = False  #: the repository is gated or private, so readers of the job may not read its files
    #: the end of the address, if that selects files. Only the hub knows whether `@a/b` is one revision.
    pattern: str = ""

    @property
    def is_valid(self) -> bool:
        """Whether both hashes are well-formed."""
        return bool(re.fullmatch("[0-9a-f]{40}", self.commit) and re.fullmatch("[0-9a-f]{64}", self.listing))


class Repository(NamedTuple):
    """The parts of an address such as `hf://datasets/ORG/NAME@REVISION`."""

    kind: Literal["model", "dataset"]
    id: str  #: `ORG/NAME`, or just `NAME` for the oldest repositories
    revision: str

    @property
    def cache_name(self) -> str:
        """The name of the repository's directory in a cache of `huggingface_hub`."""
        return f"{self.kind}s--{self.id.replace('/', '--')}"

    def data_set_name(self, pin: HubPin) -> str:
        """Returns the name of the data set through which users share a public revision."""
        return f"hf-{self.id.rpartition('/')[2][:43].lower()}-{pin.listing[:16]}"


def is_hub_address(name: str) -> bool:
    """Returns whether a name is meant as an address on the hub, be it well-formed or not."""
    return name.startswith(SCHEME)


def repository_of(address: str, pattern: str = "") -> Repository:
    """Parses an address that ends with this pattern, or has none. Errors: ValueError.

    Every part of the result is safe as a relative path.
    """
    repository = _parsed(address, pattern)
    if repository is None:
        raise ValueError(_NO_ADDRESS)
    return repository


def readings_of(address: str) -> list[tuple[Repository, str]]:
    """Returns each repository and pattern that an address can mean, the hub's own reading first. Errors: ValueError.

    There are several if slashes follow a revision, because the name of a branch may have them too.
    """
    head = _UP_TO_FIRST_PATTERN.match(address)
    parts = address[head.end() :].split("/")[1:] if head else []
    count = len(parts) + 1 if head and "@" in head[0] else 1
    patterns = dict.fromkeys("/".join(parts[start:]) for start in range(count))
    readings = [(repository, pattern) for pattern in patterns if (repository := _parsed(address, pattern))]
    if not readings:
        raise ValueError(_NO_ADDRESS)
    return readings


def _parsed(address: str, pattern: str) -> Repository | None:
    """Returns the repository of an address that ends with `/PATTERN`, or has no pattern; None if it is malformed."""
    if pattern and not (address.endswith(f"/{pattern}") and _is_pattern(pattern)):
        return None
    match = _ADDRESS.fullmatch(address[: -len(pattern) - 1] if pattern else address)
    if match is None or "--" in match["id"]:  # The hub forbids this, as its caches write a slash that way.
        return None
    revision = (match["revision"] or DEFAULT_REVISION).replace(QUOTED_SLASH, "/")
    return Repository("dataset" if match["datasets"] else "model", match["id"], revision)


def _is_pattern(text: str) -> bool:
    """Returns whether a text may select files of a repository: a short, printable relative path without `.` or `..`."""
    parts = text.removesuffix("/").split("/")
    return len(text) <= _MAX_PATTERN_CHARACTERS and is_printable(text) and {"", ".", ".."}.isdisjoint(parts)
