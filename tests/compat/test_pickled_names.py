"""Functions and results that were pickled with a release find Depalma's classes under the names of that time."""

from __future__ import annotations

import pickle
from pathlib import Path
from pkgutil import resolve_name

import pytest

import depalma
from tests.compat.releases import COMMITS, PREVIOUS, released

#: Earlier releases had these, and 0.6 did not find them either. The same holds for many names of 0.1.
GONE = {"depalma.archive:ArchiveError", "depalma.client.graphs:AsyncGraph", "depalma.model.work_folder:LeftFiles"}


@pytest.mark.parametrize("version", [version for version in COMMITS if version != "0.1"])
def test_each_name_that_a_pickle_can_hold_is_found(version, tmp_path, tmp_path_factory):
    program = Path(__file__).with_name("pickled_names.py")
    names = set(released(version, tmp_path_factory).run("-P", program, folder=tmp_path).stdout.split())

    assert "depalma.errors:JobFailed" in names
    for name in names - (set() if version == PREVIOUS else GONE):
        assert resolve_name(name).__name__ == name.partition(":")[2]


def test_a_stored_value_has_the_classes_of_today(tmp_path, tmp_path_factory):
    program = (
        "import pickle, depalma; from depalma.model import MasterAddress; "
        "print(pickle.dumps([depalma.Executor, depalma.LocalCluster, MasterAddress('m1', 'a', 1, 2)]).hex())"
    )
    stored = released(PREVIOUS, tmp_path_factory).run("-c", program, folder=tmp_path).stdout

    address = depalma.model.MasterAddress("m1", "a", 1, 2)
    assert pickle.loads(bytes.fromhex(stored)) == [depalma.Executor, depalma.LocalCluster, address]
