"""Names of ports, and their places in a command."""

from __future__ import annotations

import random

import pytest

from depalma.model.attempts.ports import port_number, unmet_rule, variable_of, with_numbers


@pytest.mark.parametrize(
    ("names", "rule"),
    [
        (["8888"], "the host chooses the number"),
        (["web\n"], "letters"),
        ([""], "letters"),
        (["my-api", "MY_API"], "different variables"),
        (list("abcdefghi"), "at most 8"),
        (["web"], "include api"),
    ],
)
def test_a_refusal_names_its_rule(names, rule):
    assert rule in unmet_rule(names, ["serve", "--port={port:api}"])


def test_every_accepted_command_can_be_filled_and_nothing_else_in_it_changes():
    rng = random.Random(1)
    pieces = ["{port", "{port}", ":", "a", "b-", "}", "{", "$", "\\", "é", "{port:a}", "{port:b-}"]
    for _ in range(2000):
        names = rng.sample(pieces[2:6], rng.randrange(3))
        word = "".join(rng.choices(pieces, k=rng.randrange(6)))
        if not unmet_rule(names, [word]):
            assert all(variable_of(name).isidentifier() for name in names)
            ports = {name: 20_000 + place for place, name in enumerate(names)}
            expected = word.replace("${", "\0")
            for name, number in ports.items():
                expected = expected.replace("{port}", str(number)).replace(f"{{port:{name}}}", str(number))
            assert with_numbers([word], ports) == [expected.replace("\0", "${")]


def test_only_plain_numbers_in_range_are_ports():
    assert [port_number(text) for text in ("1", "65535")] == [1, 65_535]
    assert not any(map(port_number, ("0", "65536", "", "-1", "80\n", "²", "9" * 5000)))
