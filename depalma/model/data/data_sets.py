"""Data sets: directories that are stored under a name, and that tasks read (docs/data.md). [pure]"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from depalma.model.attempts.ports import ALL_USERS
from depalma.model.jobs import Maker, Payload

#: The most data sets that one job may name.
MAX_DATA_SETS_OF_JOB = 100


class DataSet(Struct, frozen=True, kw_only=True):
    """The newest version of a data set. Older ones are kept only by the jobs that were submitted with them."""

    name: str
    version: int  #: 1 for the first one
    tree: Payload  #: the blob with its files
    files: int
    size_bytes: int  #: of its files together
    added_at: float  #: of this version; 0 for an old one
    user: str  #: its owner; empty if it was first added with the shared token
    readers: tuple[str, ...] = ()  #: the users, or `all`, whom its owner lets read it
    login: str = ""  #: without a `user`, the login that has added this version; empty if that is not known
    made_by: Maker | None = None  #: the job or task whose files this version is; None = it was uploaded


class DataSetView(DataSet, frozen=True, kw_only=True):
    """A data set, and where it is."""

    hosts: tuple[str, ...] = ()  #: those that have this version, as far as the leader knows


class DataSetAdded(Struct, frozen=True, kw_only=True):
    """What adding a directory has done."""

    name: str
    version: int
    files: int
    size_bytes: int  #: of its files together
    sent_bytes: int  #: what had to be uploaded
    changed: bool  #: False: the files are those of the newest version, so no new one was made


def replacement_problem(data_set: DataSet | None, by: str) -> str:
    """Returns why a user or login may add a version of a data set only by force; empty if it is theirs."""
    owner = data_set and (data_set.user or data_set.login)
    if data_set is None or not owner or owner == by:
        return ""
    return (
        f"data set {data_set.name} is {owner}'s, whose next jobs would read your files; "
        "choose another name, or replace it with --force (in Python and HTTP, `force`)"
    )


def is_among(name: str, readers: tuple[str, ...]) -> bool:
    """Returns whether the readers of a job or a data set include a user."""
    return name in readers or ALL_USERS in readers


def readers_of(data_sets: Mapping[str, DataSet], name: str, user: str) -> tuple[str, ...]:
    """Returns the present readers of a user's data set. It has none once it is removed, whoever has its name then."""
    data_set = data_sets.get(name)
    return data_set.readers if data_set is not None and data_set.user == user else ()
