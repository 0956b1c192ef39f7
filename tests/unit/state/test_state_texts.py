"""Texts are judged and shown alike by every Python: replicas may have different ones."""

from __future__ import annotations

import sys
import unicodedata

import pytest

from depalma.master.state import commands as c
from depalma.master.state.machine import ClusterStateMachine
from depalma.master.state.printable_text import is_plain, shown
from depalma.master.state.queue.label_constraints import holds, rule_of
from depalma.model import JobSpec
from depalma.model.machines.gpus import Card
from depalma.model.software.images import Image
from depalma.model.submission import cron
from depalma.model.text.characters import ascii_int, ascii_lower

#: A heart and a digit that Python 3.11 does not know and 3.12 does.
HEART, ONE = "\U0001fa77", "\U0001e4f1"
NEW = "".join(map(chr, range(0x2FFFC, 0x30000)))  # that nobody knows yet


def test_known_characters_are_what_python_says():
    """Of all that this Python knows the answers are those of `isprintable` and `repr`."""
    for code in range(sys.maxunicode + 1):
        character = chr(code)
        if unicodedata.category(character) not in ("Cn", "Cs"):
            assert is_plain(character) == character.isprintable(), hex(code)
            assert shown(character) == repr(character), hex(code)


@pytest.mark.parametrize("value", ["a\\u00e9", "'\"\\", ["é", {"ü\n": 1.5}], None, "\ud83d", float("nan")])
def test_values_are_shown_as_ever(value):
    assert shown(value) == repr(value)


def test_rules_that_were_taken_before_hold_for_no_host():
    """Digits that are not ASCII: a job that has them must not end those who look at it."""
    rule = rule_of(f"ram>{ONE}")
    assert not holds(rule, {"ram": "64"})
    assert not holds(rule_of("ram>1"), {"ram": ONE})


def test_what_only_some_know_is_judged_alike():
    assert is_plain(HEART + ONE + NEW)
    assert shown([HEART + NEW]) == f"['{HEART}{NEW}']"
    machine = ClusterStateMachine()
    assert isinstance(machine.apply(c.encode(c.SetLimit("", "tag", HEART, 1, 1.0)), 1), c.Applied)
    spec = JobSpec(kind="command", argv=("true",), limits={HEART: 1})
    assert isinstance(machine.apply(c.encode(c.SubmitJob("", spec, 1.0)), 2), c.Applied)
    spec = JobSpec(kind="command", argv=("true",), labels=(f"ram>{ONE}",))
    refused = machine.apply(c.encode(c.SubmitJob("", spec, 1.0)), 3)
    assert isinstance(refused, c.LogCommandRejected)
    assert f"'ram>{ONE}'" in refused.message
    with pytest.raises(cron.BadCron, match=r"\\U0001fa77"):
        cron.parse(HEART)


@pytest.mark.parametrize(
    ("name", "is_accepted"),
    [
        ("tool-ü", True),
        (HEART, True),
        ("\U0001faea", True),
        (NEW, False),
        ("\n", False),
    ],
    ids=["old letter", "Unicode 15", "Unicode 17", "unassigned", "control"],
)
def test_names_of_images_and_cards_are_judged_as_by_python_3_15(bench, name, is_accepted):
    bench.host("h1")
    spec = JobSpec(kind="command", argv=("true",), image=Image(name))
    for command in (
        c.SubmitJob("", spec, bench.now),
        c.SubmitGraph("", (spec,), bench.now),
        c.AddSchedule("", "nightly", spec, "@daily", "UTC", bench.now + 60, bench.now),
        c.NoteCards("h1", "h1-1", (Card("GPU-1", name, 1),), bench.now),
    ):
        assert isinstance(bench.do(command), c.Applied) == is_accepted


def test_lower_case_gives_the_ascii_letters_that_earlier_releases_got():
    everything = "".join(map(chr, range(sys.maxunicode + 1)))
    assert ascii_lower(everything).encode("ascii", "replace") == everything.lower().encode("ascii", "replace")


def test_digits_of_other_scripts_are_no_number():
    with pytest.raises(ValueError, match="ascii"):
        ascii_int("\u0661")
