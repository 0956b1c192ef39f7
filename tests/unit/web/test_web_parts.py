"""The pure parts, against plain models and with damaged input."""

from __future__ import annotations

import contextlib
import copy
import json
import os
import pickle
import re
import ssl
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from random import Random
from typing import Any

import cloudpickle
import pytest

from depalma.client.functions import pack_call
from depalma.master.api.client_hello import is_of_browser
from depalma.master.api.views.code import file_change
from depalma.master.web.files import GENERATED, STATIC
from depalma.master.web.pacing import BUDGET, LEAST_BUDGET, TICK_S, budget_at, is_due, pauses_s, stretched_s
from depalma.master.web.patches import apply, difference
from depalma.model.api.call_text import MAX_CHARACTERS, call_text
from depalma.model.output import lines as output_lines
from depalma.model.task_states import STATES


def value_of(rng: Random, depth: int) -> Any:
    kind = rng.randrange(4) if depth else 0
    if kind == 1:
        return {key: value_of(rng, depth - 1) for key in rng.sample("abcd", rng.randrange(4))}
    if kind:
        return [value_of(rng, (depth - 1) * (kind - 2)) for _ in range(rng.randrange(25 if kind == 2 else 6))]
    return rng.choice([None, 0, 0, 0, 2, "x"])


def edited(rng: Random, value: Any) -> Any:
    if rng.random() < 0.1:
        return value_of(rng, 2)
    if isinstance(value, list):
        return [edited(rng, each) for each in value for _ in range(rng.choice([0, 1, 1, 1, 1, 1, 2]))]
    if isinstance(value, dict):
        return {key: edited(rng, each) for key, each in value.items()}
    return value


def test_a_patch_makes_the_new_value_of_the_old() -> None:
    rng = Random(1)
    for _ in range(1500):
        old = value_of(rng, 3)
        new = edited(rng, old)
        assert apply(copy.deepcopy(old), json.loads(json.dumps(difference(old, new)))) == new


@pytest.mark.parametrize("row", [int, lambda n: {"id": n, "state": "queued"}, lambda n: [n, "a line"]])
def test_a_list_that_moves_on_by_one_takes_a_few_bytes(row: Any) -> None:
    assert len(json.dumps(difference([*map(row, range(500))], [*map(row, range(1, 501))]))) < 80


def test_dear_views_come_less_often_and_do_not_slow_cheap_ones() -> None:
    views = [(0.0001, 1), (0.001, 30), (0.02, 1), (0.02, 4)]
    pauses = pauses_s(views)
    assert pauses[:2] == [TICK_S, TICK_S]
    assert pauses[2] == pytest.approx(4 * pauses[3])
    assert sum(cost / pause for (cost, _), pause in zip(views, pauses, strict=True)) == pytest.approx(BUDGET)


def test_views_give_way_on_a_busy_master_but_a_cheap_one_keeps_its_pace() -> None:
    assert BUDGET == budget_at(200) > budget_at(1_000) > budget_at(9_000) == pytest.approx(LEAST_BUDGET)
    paces_s = [0, TICK_S, 1, 2, 3600]
    assert [stretched_s(each, BUDGET) for each in paces_s] == pytest.approx(paces_s)
    assert [stretched_s(each, LEAST_BUDGET) for each in paces_s] == pytest.approx([0, TICK_S, 10, 10, 3600])
    cheap_s, dear_s = pauses_s([(0.0005, 1), (0.006, 1)], LEAST_BUDGET)
    assert is_due(TICK_S, cheap_s, beat=False)
    assert dear_s == pytest.approx(4.0)


def test_only_slow_views_wait_for_the_beat() -> None:
    assert is_due(0.24, TICK_S, beat=False)
    assert not is_due(1.25, 1.0, beat=False)
    assert is_due(0.99, 1.2, beat=True)
    assert not is_due(1.0, 2.0, beat=True)


def test_the_page_names_all_modules_that_it_needs_to_start() -> None:
    named = {STATIC / name for name in re.findall(r'/ui/static/(\S+\.js)"', (STATIC / "index.html").read_text())}
    for file in named - GENERATED.keys():
        assert {(file.parent / name).resolve() for name in re.findall(r'from ?"(\.\S+?)"', file.read_text())} <= named


def test_the_page_has_the_icon_and_the_tone_of_each_state() -> None:
    icons, styles = (STATIC / "parts/icon.js").read_text(), (STATIC / "style.css").read_text()
    for row in STATES.values():
        assert f"\n  {row.icon}: " in icons
        assert re.search(rf"\.{row.tone}\b", styles)


def test_windows_in_either_direction_give_all_output_once_and_split_no_character() -> None:
    rng = Random(2)
    for _ in range(300):
        data = "".join(rng.choices("aä€😀\n", [5, 2, 2, 2, 1], k=60)).encode()
        forward, backward = b"", b""
        while rest := data[len(forward) :]:
            forward += output_lines.first_lines(rest[:16], cut=len(rest) > 16).decode().encode()
        while rest := data[: len(data) - len(backward)]:
            backward = output_lines.last_lines(rest[-16:], cut=len(rest) > 16).decode().encode() + backward
        assert forward == backward == data


@pytest.mark.parametrize("case", [True, False])
def test_a_search_in_pieces_finds_the_same_lines_as_one_over_the_whole(case: bool) -> None:
    rng = Random(3)
    for _ in range(600):
        letters = rng.choice([b"aAb", b"abB.", b"aAbB", b"aAb\0"])
        text = bytes(rng.choices(letters, k=rng.randint(1, 4)))
        data = b"\n".join(bytes(rng.choices(letters, k=rng.randrange(12))) for _ in range(10))
        found, offset = [], 0
        while offset < len(data):
            piece, last = data[offset : offset + 16], offset + 16 >= len(data)
            wanted = text, case, rng.randint(1, 3)
            hits, offset = output_lines.search(piece, offset, wanted, last=last)
            found += hits
        pattern = re.compile(re.escape(text.decode()), re.I * (not case))
        assert found == [line for line in output_lines.numbered(data, 0) if pattern.search(line[1])]


def test_a_search_finds_a_text_that_lies_across_two_pieces_of_one_line() -> None:
    data = b"." * 14 + b"needle"
    _, offset = output_lines.search(data[:16], 0, (b"needle", False, 5), last=False)
    assert output_lines.search(data[offset:], offset, (b"needle", False, 5), last=True)[0]


def test_arguments_read_as_they_were_written_and_nothing_of_them_runs(tmp_path: Path) -> None:
    @dataclass
    class Trial:
        rate: float

    class Acts:
        def __reduce__(self) -> Any:
            return os.mkdir, (str(tmp_path / "made"),)

    def shown(*arguments: object, **keywords: object) -> str:
        return call_text(cloudpickle.dumps((lambda: 0, arguments, keywords), 5))

    assert shown(17, "ä", [1.5, None], {"k": (True, b"x")}, n=3) == "17, 'ä', [1.5, None], {'k': (True, b'x')}, n=3"
    assert shown(PurePosixPath("a"), Trial(0.1)) == "PurePosixPath('a'), Trial(rate=0.1)"
    assert shown(Acts()).startswith("mkdir(")
    assert not (tmp_path / "made").exists()
    endless: list[object] = []
    endless += [endless] * 50
    assert len(shown(endless, 10**5000)) == MAX_CHARACTERS
    assert call_text(pickle.dumps((None, (7, b"x" * 1000), {}), 5)[:100]) == "7, …"
    large = pack_call(None, ("a", b"x" * 3_000_000, pickle.PickleBuffer(b"y" * 3_000_000)), {"n": 1})
    assert call_text(large) == "'a', <3,000,000 bytes>, …, n=1"


def test_damaged_arguments_give_some_short_text() -> None:
    rng, sound = Random(4), pickle.dumps((None, (1, "a", [2, {3}], PurePosixPath("p")), {"k": {"x": 1.0}}), 5)
    for _ in range(2000):
        data = bytearray(sound)
        for _ in range(rng.randint(1, 3)):
            data[rng.randrange(len(data))] = rng.choice([*sound, rng.randrange(256)])
        assert len(call_text(bytes(data)).encode().decode()) <= MAX_CHARACTERS


def test_the_hunks_of_a_file_make_the_new_one_of_the_old() -> None:
    rng = Random(5)
    for _ in range(300):
        old = [f"{rng.randrange(4)}\n" for _ in range(rng.randrange(40))]
        new = [line for each in old for line in rng.choices([[each], [], [each, "new\n"]], [30, 1, 1])[0]]
        made, taken = [], 0
        for line in file_change("", "", "".join(old).encode(), "".join(new).encode()).diff.splitlines(keepends=True):
            if head := re.match(r"@@ -(\d+)", line):
                made, taken = made + old[taken : int(head[1]) - 1], int(head[1]) - 1
                continue
            if line[0] != "+":
                assert old[taken] == line[1:]
                taken += 1
            made += [line[1:]] * (line[0] != "-")
        assert made + old[taken:] == new


def test_only_the_hellos_of_browsers_are_taken_for_such() -> None:
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), sent, server_hostname="m1").do_handshake()
    hello = sent.read()
    assert not any(is_of_browser(hello[:length]) for length in range(len(hello) + 1))
    assert is_of_browser(hello[:78] + b"\x5a\x5a")
    assert is_of_browser(hello + b"\x00\x22\x00\x00")
