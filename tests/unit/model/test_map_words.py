"""The words of a map's task are those that a real shell makes of its line."""

import os
import random
import subprocess

import pytest

from depalma.model.jobs import JOB_SLOT
from depalma.model.map_template import Template
from depalma.model.map_words import words_of_task
from tests.support.seeds import SEED

TEXTS = ["", "a", "d/x.txt", "größe", "\udcff", "${_1}", *" \n\t'\"\\$*~#=;`"]
PLACES = ["{}", "{1}", "{2}", "{-1}", "{.}", "{2/}", "{//}", "{1/.}", "{#}", "{%}"]


def command_of(template, row):
    return [*template.argv()[:-1], template.argument(row, 7)]


def test_random_commands_get_the_words_of_the_shell():
    rng = random.Random(SEED)

    def texts(pieces, count):
        return tuple("".join(rng.choices(pieces, k=rng.randint(1, 3))) for _ in range(count))

    for _ in range(100):
        row = texts(TEXTS, rng.randint(1, 2))
        words = ["printf", r"%s\0", "first", *texts(TEXTS + PLACES, 4)]
        argv = command_of(Template(words, len(row), 2, headings=rng.choice([(), ("a b", "c")])), row)
        printed = subprocess.check_output(argv, env={"PATH": os.defpath, JOB_SLOT: "3"})
        assert words_of_task(argv, "3") == [*words[:2], *os.fsdecode(printed).split("\0")[:-1]]


@pytest.mark.parametrize("line", ["fit {1}", "exec fit {1} >log", 'exec fit "${HOME}" {2}', "exec fit * {1}"])
def test_the_shell_line_of_a_user_stays_one(line):
    argv = command_of(Template([line], 2, 2), ("a", "b"))
    assert words_of_task(argv, "1") == argv
