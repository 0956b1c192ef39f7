"""What `doctor` says about the releases of masters, agents and itself."""

from __future__ import annotations

import sys

from depalma import __version__
from depalma.ctl.commands.diagnosis.doctor import version_findings
from depalma.ctl.commands.diagnosis.version import Releases
from depalma.ctl.commands.machines.hosts import python_differences
from depalma.model.machines.releases import PREVIOUS_RELEASE, RELEASE, release_name

PREVIOUS = f"{release_name(PREVIOUS_RELEASE)}.0"


def test_patches_of_one_release_are_fine() -> None:
    releases = Releases({__version__: ["m1"], f"{release_name(RELEASE)}.99": ["m2"]}, {__version__: ["h1"]})
    assert [finding.status for finding in version_findings(releases)] == ["ok"]


def test_a_host_of_another_release_is_named_with_the_step() -> None:
    (finding,) = version_findings(Releases({__version__: ["m1"]}, {__version__: ["h1"], PREVIOUS: ["h2"]}))
    assert finding.status == "warn"
    assert f"{PREVIOUS} (h2)" in finding.detail
    assert "h1" not in finding.detail
    assert "depalmactl cluster up" in finding.detail


def test_masters_that_differ_from_each_other_or_from_this_program_get_a_warning() -> None:
    for masters in ({PREVIOUS: ["m1"]}, {PREVIOUS: ["m1"], __version__: ["m2"]}):
        assert [finding.status for finding in version_findings(Releases(masters, {}))] == ["warn"]


def test_only_hosts_of_another_python_are_named() -> None:
    pythons = {"same": f"3.{sys.version_info.minor}", "never-seen": "", "h1": "3.99", "h2": "3.99"}
    (line,) = python_differences([{"name": name, "python": python} for name, python in pythons.items()])
    assert " on h1, h2, where it is 3.99;" in line
    assert "cluster up --python" in line
