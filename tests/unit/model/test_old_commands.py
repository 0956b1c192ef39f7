"""The commands that releases up to 0.6 have stored are shown as they were typed, and run as they did."""

from __future__ import annotations

import subprocess

import msgspec
import pytest

from depalma import items
from depalma.model import JobSpec, Payload
from depalma.model.submission.typed_commands import SCRIPT_START, argv_of, command_line
from depalma.upgrades.commands import command_of_results, upgraded_command, with_columns_in
from tests.support.maps import parameters_of

ROW = "_1='a b.c' _2=d _1_noext='a b' _seq=1"
IN_BLOB = Payload(digest="0" * 64)


def old_map(line: str, arguments: Payload = IN_BLOB) -> JobSpec:
    return JobSpec(kind="command", argv=("/bin/sh", "-c", line, "sh", "{}"), arguments=arguments)


@pytest.mark.parametrize(
    ("stored", "argument", "typed"),
    [
        ("""echo "$1" 'a '"$1"'' "<$1>" | awk '{print $1}'""", "a b", """echo {} 'a {}' "<{}>" | awk '{print $1}'"""),
        ('export _1="$1"; set --; . /dev/null; echo "${_1}"', "a", ". /dev/null; echo {}"),
        ('eval "$1"; echo "${_2}" "${_1_noext}".x "${_seq}" \'[0-9]{4}\'', ROW, "echo {2} {1.}.x {#} '[0-9]{4}'"),
        ('eval "$1"; export _2; f() { echo "${_2}"; }\nf', ROW, "f() { echo {2}; }\nf"),
        ('eval "$1"; cat <<E\n"${_2}"\nE', ROW, 'cat <<E\n"{2}"\nE'),
        ('eval "$1"; printf %s, ${_1+"$_1"} ${_3+"$_3"}', ROW, "printf %s, {1} {3}"),
        ("""eval "$1"; exec printf %s, 'a|b' --x="${_1}" '' "${_2}\"""", ROW, "printf %s, 'a|b' --x={1} '' {2}"),
        # These are ambiguous, and stay words.
        ('f() { echo "$1"; }; f 7 "$1"', "a", None),
        ('echo {.} "$1"', "a", None),
        ("""eval "$1"; exec echo '$'"${_1}" "${_2}\"""", ROW, None),
    ],
)
def test_a_map_is_shown_as_typed_and_runs_as_before(stored: str, argument: str, typed: str | None) -> None:
    old = old_map(stored)
    new = upgraded_command(old)

    assert (None if new == old else command_line(new)) == typed
    assert upgraded_command(new) == new
    assert subprocess.check_output(argv_of(new, argument)) == subprocess.check_output([*old.argv[:-1], argument])


@pytest.mark.parametrize(
    ("argv", "typed"),
    [
        (("/bin/sh", "-c", "a &> b\nc"), "a &> b\nc"),
        (("bash", "-c", "a"), "a"),
        ((*SCRIPT_START, "t.sh", "a b"), "t.sh 'a b'"),
        (("/bin/sh", "-c", f"/bin/sh -c '{SCRIPT_START[2]}' t.sh | wc"), "t.sh | wc"),
        (("sh", "-c", "a"), "sh -c a"),
        (("/bin/sh", "-c", ""), "/bin/sh -c ''"),
    ],
)
def test_a_line_or_a_script_starts_exactly_what_it_did(argv: tuple[str, ...], typed: str) -> None:
    new = upgraded_command(JobSpec(kind="command", argv=argv))
    assert (command_line(new), tuple(argv_of(new))) == (typed, argv)


def test_a_line_into_which_values_were_pasted_stays_a_word() -> None:
    old = JobSpec(kind="command", argv=("/bin/sh", "-c", "fit {}"), arguments=Payload(items.pack([b"--lr 1"])))
    assert argv_of(upgraded_command(old), "--lr 1") == ["/bin/sh", "-c", "fit --lr 1"]


def test_the_rows_of_a_map_name_and_count_its_columns() -> None:
    argv, row = old_map('eval "$1"; exec fit "${_1}"').argv, "_1_name=lr _1=0.1 _2_name=wd _2=0"
    for old in (upgraded_command(old_map(argv[2])), command_of_results(msgspec.msgpack.encode(argv))):
        new = with_columns_in(old, row)
        assert (new.argv, new.columns.count, new.columns.names) == (("fit", "{1}"), 2, ("lr", "wd"))
        assert parameters_of(new, row) == {"lr": "0.1", "unused.wd": "0"}
