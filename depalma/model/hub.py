"""Repositories of the Hugging Face Hub as the data of jobs (docs/adr/0058). [pure]"""

from __future__ import annotations

import re
from typing import Literal, NamedTuple

from msgspec import Struct

SCHEME = "hf://"
DEFAULT_REVISION = "main"
#: In a task, this variable has the JSON of the job's repositories, so that nested jobs need not ask the hub.
JOB_REPOSITORIES = "DEPALMA_HUB_DATA"
ADDRESS_FORMS = "hf://ORG/NAME or hf://datasets/ORG/NAME, either of them with @REVISION or without"

_NAME = r"\w[\w.-]{0,95}"
_REVISION_PART = r"\w[\w.+-]{0,127}"
_ADDRESS = re.compile(
    rf"{SCHEME}(?P<datasets>datasets/)?(?P<id>{_NAME}(/{_NAME})?)"
    rf"(@(?P<revision>{_REVISION_PART}(/{_REVISION_PART}){{0,5}}))?",
    re.ASCII,
)


class HubPin(Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """What the hub has told the submitter of a job about a revision."""

    commit: str
    listing: str  #: the SHA-256 of the list of its files and their hashes, against which hosts verify the files
    private: bool = False  #: the repository is gated or private, so readers of the job may not read its files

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
        """The name of its directory in a cache of `huggingface_hub`."""
        return f"{self.kind}s--{self.id.replace('/', '--')}"

    def data_set_name(self, pin: HubPin) -> str:
        """Returns the name of the data set through which users share a public revision."""
        return f"hf-{self.id.rpartition('/')[2][:43].lower()}-{pin.listing[:16]}"


def is_hub_address(name: str) -> bool:
    """Returns whether a name is meant as an address on the hub, be it well-formed or not."""
    return name.startswith(SCHEME)


def repository_of(address: str) -> Repository:
    """Parses an address. Every part of the result is safe as a relative path. Errors: ValueError."""
    match = _ADDRESS.fullmatch(address)
    if match is None or "--" in match["id"]:  # The hub forbids this, as its caches write a slash that way.
        raise ValueError(f"this is no address on the hub; allowed: {ADDRESS_FORMS}")
    return Repository("dataset" if match["datasets"] else "model", match["id"], match["revision"] or DEFAULT_REVISION)
