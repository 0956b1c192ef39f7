"""Which cells of its row a task of a map gets."""

from __future__ import annotations

import random
import subprocess

import pytest
from msgspec.structs import replace

from depalma.common.files.globs import matches
from depalma.model.jobs import EachFile, JobSpec
from depalma.model.submission.cells import (
    fills_options,
    options_problem,
    own_outputs,
    own_variable,
    places_in_options,
    used_cells,
    value_reader,
)
from depalma.model.submission.map_rows import NamedRow, argument_of
from depalma.model.submission.reads import read_paths
from depalma.model.submission.typed_commands import argv_of, line_of_task
from tests.support.maps import map_job, parameters_of
from tests.support.seeds import SEED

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


def stored(spec: JobSpec) -> JobSpec:
    return replace(spec, option_places=places_in_options(spec))


def test_variables_and_outputs_use_cells_unless_braces_are_literal() -> None:
    spec = sheet("echo {#}", env={"A": "{note}", "BASH_FUNC_f%%": "() { find -exec rm {} +; }"}, outputs=("{1}.bam",))
    assert used_cells(spec) == [0, 2]
    argument = argument_of(spec.columns, ("a", "a.fq", "x"))
    assert list(parameters_of(stored(spec), argument)) == ["sample", "unused.reads", "note"]
    assert not fills_options(spec)  # So a job from before this rule keeps its braces.
    assert not fills_options(stored(replace(spec, columns=replace(spec.columns, literal_braces=True), reads=("/{}",))))


def test_a_cell_is_no_pattern_and_no_replacement_string() -> None:
    spec = stored(sheet("true {1}", env={"A": "{note} [0-9]{4} ${1}"}, outputs=("./{sample}.*",)))
    argument = argument_of(spec.columns, ("a[1]*", "", "{sample}"))
    assert own_variable(spec, "A", spec.env["A"], argument) == "{sample} [0-9]{4} ${1}"
    (output,) = own_outputs(spec, argument)
    assert [matches(name, output) for name in ("a[1]*.bam", "a1.bam", "a[1]x.bam")] == [True, False, False]


@pytest.mark.parametrize("cell", ["", ".", "..", "a/../../b", "/etc"])
def test_a_cell_cannot_lead_an_output_out_of_the_directory(cell: str) -> None:
    spec = stored(sheet("true {1}", outputs=("{sample}",)))
    with pytest.raises(ValueError, match="not below the task's directory"):
        own_outputs(spec, argument_of(spec.columns, (cell, "", "")))


def test_given_values_are_equal_just_if_the_task_gets_the_same() -> None:
    rng, seen = random.Random(SEED), {}
    for _ in range(2_000):
        headings = rng.sample(["a", "b", "c", "d"], rng.randint(2, 4))
        spec = map_job(rng.choice(["e {a} {b}", "e {a}{2}", "e {}", "e {a/.}", "e"]), len(headings), headings)
        spec = stored(replace(spec, reuse=True, env={"V": rng.choice(["{c}", "{d/}", "x"])}))
        if options_problem(spec):
            continue
        argument = argument_of(spec.columns, tuple(rng.choice(["x", "y z"]) for _ in headings))
        gets = line_of_task(spec, argument, 0), own_variable(spec, "V", spec.env["V"], argument)
        key = spec.line, spec.env["V"], *sorted(map(repr, value_reader(spec)(argument.encode()).items()))
        assert seen.setdefault(key, gets) == gets


def test_a_sealed_task_is_not_told_where_its_columns_stand() -> None:
    def run(**cells: str) -> tuple[object, ...]:
        spec = replace(map_job("echo {b} {a}", len(cells), tuple(cells)), reuse=True)
        argument = argument_of(spec.columns, tuple(cells.values()))
        return argv_of(spec, argument), value_reader(spec)(argument.encode())

    assert run(a="1", b="2") == run(note="x", b="2", a="1")
