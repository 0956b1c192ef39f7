"""Which cells of its row a task of a map gets."""

from __future__ import annotations

import subprocess

import pytest
from msgspec.structs import replace

from depalma.model.jobs import EachFile, JobSpec
from depalma.model.submission.cells import used_cells
from depalma.model.submission.map_rows import NamedRow, argument_of
from depalma.model.submission.reads import read_paths
from depalma.model.submission.typed_commands import argv_of, line_of_task
from tests.support.maps import map_job, parameters_of

HEADINGS = ("sample", "reads", "note")


def sheet(command: str | tuple[str, ...], **fields: object) -> JobSpec:
    return replace(map_job(command, 3, HEADINGS), **fields)


@pytest.mark.parametrize(
    ("spec", "of_plain_row", "of_named_row"),
    [
        (sheet("echo {note} {1/.} {#}"), [0, 2], [0, 2]),
        (sheet("echo {-1}"), [2], [2]),
        (sheet("echo {/} {reads}"), [0, 1, 2], [1]),
        (sheet("echo"), [0, 1, 2], []),
        (sheet("echo {#}", reads=("/data/{sample}",), each_file=EachFile(paths=("{reads/}",))), [0, 1], [0, 1]),
    ],
)
def test_used_cells(spec: JobSpec, of_plain_row: list[int], of_named_row: list[int]) -> None:
    assert (used_cells(spec), used_cells(spec, is_named=True)) == (of_plain_row, of_named_row)


@pytest.mark.parametrize("command", ["echo {} {/.} {reads} {1}", ("echo", "{}", "{/.}", "{reads}", "{1}")])
def test_the_name_of_a_row_stands_for_empty_braces(command: str | tuple[str, ...]) -> None:
    spec = sheet(command, reads=("/data/{}/{reads}",))
    argument = argument_of(spec.columns, NamedRow(("a", "a.fq", ""), "in/it's.txt"))
    assert subprocess.check_output(argv_of(spec, argument), text=True) == "in/it's.txt it's a.fq a\n"
    assert line_of_task(spec, argument, 0).endswith("s' a.fq a")
    assert read_paths(spec, argument.encode())[0].path == b"/data/in/it's.txt/a.fq"
    assert parameters_of(spec, argument) == {"sample": "a", "reads": "a.fq", "note": ""}
