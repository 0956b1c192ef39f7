"""Warnings for the user of an attempt are printed once, and end in its report."""

from __future__ import annotations

from typing import Any

from depalma.agent.core.events import KeepReports, PrintWarning, Uploaded, WarnUser
from depalma.model import JobSpec
from depalma.model.protocols.agents import Welcome

REF = (1, 0, 1)


def test_a_warning_is_printed_again_only_after_it_was_withdrawn(rig_of: Any) -> None:
    rig = rig_of()
    rig.assign(REF)
    printed = [rig(WarnUser(REF, "topic", text)) for text in ("a", "a", "", "a")]
    assert printed == [[PrintWarning(REF, "a")], [], [], [PrintWarning(REF, "a")]]


def test_any_text_becomes_one_short_line(rig_of: Any) -> None:
    rig = rig_of()
    rig.assign(REF)
    (printed,) = rig(WarnUser(REF, "topic", "ä\n\x1b\udcff" + "𝄞" * 9000))
    assert printed.text.startswith(r"ä\n\x1b\udcff")
    assert len(printed.text.encode()) <= 4000


def test_the_report_has_the_warnings(rig_of: Any) -> None:
    rig = rig_of()
    rig(Welcome(1, "m1", 10.0, 1.0, ()))
    rig.assign(REF, spec=JobSpec(kind="command", argv=("true",), outputs=("*",)))
    for topic, text in (("a", "early"), ("b", "withdrawn"), ("b", "")):
        rig(WarnUser(REF, topic, text))
    rig.end(REF)
    assert rig(WarnUser(REF, "c", "late")) == []

    (report,) = rig.one(rig(Uploaded(REF)), KeepReports).reports

    assert report.warnings == ("early", "late")
