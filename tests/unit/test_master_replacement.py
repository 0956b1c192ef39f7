"""What `master replace` makes of the members, the cluster file and the masters that are named."""

from __future__ import annotations

import pytest

from depalma.common.config import ClusterConfig, MasterConfig
from depalma.deploy.masters.master_replacement import plan
from depalma.errors import Rejected
from depalma.model import MasterView

_FIGURES = {"term": 1, "commit_index": 1, "applied_index": 1, "state_hash": "", "last_contact_s": 0, "version": ""}


def planned(lost: str, members: str, file: str) -> tuple[str, ...]:
    """A letter is a master. A capital one is unreachable as a member, and at another address in the file."""
    config = ClusterConfig(masters=tuple(MasterConfig(id=name.lower(), host=name, dir="d") for name in file))
    roles = {name.lower(): "unreachable" if name.isupper() else "follower" for name in members}
    views = [MasterView(id=name, url=f"http://{name}:7070", role=role, **_FIGURES) for name, role in roles.items()]
    return tuple(map("".join, plan(list(lost), config, views)))


def test_who_is_renewed_removed_and_added() -> None:
    assert planned("b", "aBc", "abc") == ("b", "", "")
    assert planned("b", "aBc", "axc") == ("", "b", "x")
    assert planned("be", "aBcdE", "abcdx") == ("b", "e", "x")
    assert planned("b", "ac", "axc") == ("", "", "x"), "an interrupted one continues"
    assert planned("b", "abC", "abc") == ("", "", ""), "neither one that answers nor one that is not named is wiped"


@pytest.mark.parametrize(
    ("lost", "file", "words"),
    [("z", "abc", "no master 'z'"), ("b", "axy", "lacks c"), ("b", "aBc", "give it a new id")],
)
def test_refusals(lost: str, file: str, words: str) -> None:
    with pytest.raises(Rejected, match=words):
        planned(lost, "aBc", file)
