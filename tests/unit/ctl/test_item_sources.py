"""The sources of items give the same job in `map`, in Python and in a graph's step."""

from __future__ import annotations

import re
import shlex
import tarfile
import tempfile
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from depalma.client.submission import map_jobs
from depalma.client.submission.specs import PreparedJob
from depalma.common.files import tree_packing, walker
from depalma.ctl.main import cli
from depalma.errors import ArchiveError
from depalma.model.data.each_file import own_paths
from depalma.model.submission.item_names import has_names, name_of
from depalma.model.submission.typed_commands import line_of_task

SHEET = "sample,lane,site,first,second\na,1,north,raw/a1.fq,raw/a2.fq\na,2,north,raw/a2.fq,\nb,1,south,raw/b.fq,\n"


@pytest.fixture(autouse=True)
def directory(own_environment: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_samples()


def write_samples() -> None:
    Path("raw/more").mkdir(parents=True)
    for name in ("b.fq", "a2.fq", "a1.fq", ".hidden.fq", "more/c.fq"):
        Path("raw", name).write_text(name)
    Path("s.csv").write_text(SHEET)


def job_of(line: str, **options: Any) -> PreparedJob:
    return map_jobs.command_job([line], options, is_line=True)


def lines_of(job: PreparedJob) -> list[str]:
    return [line_of_task(job.spec, argument.decode(), at) for at, argument in enumerate(job.arguments or ())]


def names_of(job: PreparedJob) -> str:
    return " ".join(name_of(job.spec, argument) for argument in job.arguments or ()) if has_names(job.spec) else ""


def paths_of(job: PreparedJob) -> list[list[str]]:
    return [own_paths(job.spec, argument) for argument in job.arguments or ()]


@pytest.mark.parametrize(
    ("line", "options", "words", "names"),
    [
        ("e {sample}", {"csv": "s.csv"}, "--csv s.csv CMD", "a_1 a_2 b_1"),
        ("e {site}", {"csv": "s.csv", "by": "sample"}, "--csv s.csv --by sample CMD", "a b"),
        ("e {lane}", {"csv": "s.csv", "by": "{1}-{lane}"}, "--csv s.csv --by {1}-{lane} CMD", "a-1 a-2 b-1"),
        (
            "e {site} {k}",
            {"csv": "s.csv", "arguments": {"k": [3, 5]}, "by": "{site}_{k}"},
            "--csv s.csv --header : --by {site}_{k} CMD ::: k 3 5",
            "north_3 north_5 south_3 south_5",
        ),
        ("e {site} {6}", {"csv": "s.csv", "arguments": ["x"]}, "--csv s.csv CMD ::: x", "a_1 a_2 b_1"),
        ("e {a} {b}", {"arguments": {"a": [1, 2], "b": ["x"]}}, "--header : CMD ::: a 1 2 ::: b x", "1 2"),
        ("e {}", {"arguments": ["/x/a b", 2]}, "CMD ::: '/x/a b' 2", "_x_a b 2"),
        ("e {}", {"arguments": ["WT/KO", ".5", "-1", ".."]}, "CMD ::: WT/KO .5 -1 ..", "WT_KO _5 -1 _."),
        ("e {}", {"arguments": ["raw/b.fq"], "inputs": ["{}"]}, "--input {} CMD ::: raw/b.fq", "raw/b.fq"),
        ("e {}", {"arguments": ["more/c"], "inputs": ["raw/{}.fq"]}, "--input raw/{}.fq CMD ::: more/c", "more_c"),
        ("e {}", {"each_file": "raw/b*", "by": "{}"}, "--each-file raw/b* --by {} CMD", "raw_b.fq"),
        ("e {}", {"arguments": ["a", "a"]}, "CMD ::: a a", ""),
        ("e {}", {"each_file": "raw/*"}, "--each-file raw/* CMD", "raw/a1.fq raw/a2.fq raw/b.fq raw/more"),
        ("e {}", {"each_file": "**/*.fq", "by": "{/.}"}, "--each-file **/*.fq --by {/.} CMD", "a1 a2 b c"),
    ],
)  # fmt: skip
def test_python_and_map_have_the_same_tasks(line: str, options: dict[str, Any], words: str, names: str) -> None:
    job = job_of(line, **options)
    typed = [line if word == "CMD" else word for word in shlex.split(words)]

    result = CliRunner().invoke(cli, ["map", "--dry-run", *typed])

    assert (result.stdout.splitlines(), result.stderr) == (lines_of(job), "")
    assert names_of(job) == names
    assert (job.spec.count, job.note) == (len(lines_of(job)), "")


@pytest.mark.parametrize(
    ("line", "options", "message"),
    [
        ("e {lane}", {"by": "sample"}, "no single value for the task 'a': it is '1' in row 1, and '2' in row 2"),
        ("e {}.bam", {"by": "{sample}_{lane}"}, "{} would stand for all cells of a row"),
        ("e {site}", {"by": "sample", "inputs": ["{first}=x"]}, "{first} has no single value"),
        ("e {site}", {"by": "sample", "env": {"A": "{lane}"}}, "{lane} has no single value"),
        ("e {site}", {"by": "smaple"}, "by: no column has the name 'smaple': s.csv, line 1 has 'sample'"),
        ("e {site}", {"by": "second"}, "by: row 2 has no value"),
        ("e {site}", {"by": "sample", "hosts": 2}, "have only numbers"),
        ("e {sight}", {}, "{sight}: no column has this name"),
        ("e {site}", {"arguments": {"site": [1]}}, "two columns have the name 'site'"),
        ("e {site}", {"arguments": {"k": []}}, "nothing to map over"),
        ("e", {"csv": "none.csv"}, "csv: none.csv: No such file"),
        ("e", {"each_file": "raw/*"}, "no csv beside it"),
        ("e", {"csv": None, "arguments": "s.csv"}, "is given as csv"),
        ("e", {"csv": None, "each_file": "raw/*.bam"}, "raw/*.bam: nothing matches"),
        ("e", {"csv": None, "each_file": "{site}/*"}, "its braces stand for no parameter"),
        ("e", {"csv": None, "inputs": ["{bed}"]}, "only if it names the sheet itself"),
        ("e {site}", {"inputs": ["{site}.fq"]}, "north.fq: no such file or directory ({site}.fq in row 1)"),
        ("e {site}", {"inputs": ["../{site}"]}, "write the input as ../{site}=in/{site}, and use in/{site} in the"),
    ],
)  # fmt: skip
def test_refused(line: str, options: dict[str, Any], message: str) -> None:
    with pytest.raises((ValueError, ArchiveError), match=re.escape(message)):
        job_of(line, **{"csv": "s.csv"} | options)


def test_a_group_keeps_only_the_cells_in_which_its_rows_agree() -> None:
    job = job_of("e {site}", csv="s.csv", by="sample")

    assert job.spec.columns
    assert job.spec.columns.mixed == (1, 3, 4)
    assert b"raw" not in b"".join(job.arguments or ())


def test_rows_with_files_of_their_own_never_fall_back_to_nested_names() -> None:
    job = job_of("e", arguments=[["a/b", "raw/b.fq"], ["a_b", "raw/a1.fq"]], inputs=["{2}"])

    assert names_of(job) == "a_b_raw_b.fq a_b_raw_a1.fq"


def test_the_short_name_of_an_input_yields_to_the_file_of_a_task() -> None:
    Path("b.fq").write_text("own")
    job = job_of("e", arguments=["b.fq"], inputs=["{}", "raw/b.fq", "raw/a1.fq"])

    assert job.inputs
    job.inputs.seek(0)
    with tarfile.open(fileobj=job.inputs) as archive:
        assert archive.getnames() == ["a1.fq", "raw/b.fq"]


def test_an_empty_cell_sends_no_file_and_stays_a_word() -> None:
    job = job_of("e {second}", csv="s.csv", inputs=["{first}", "{second}={sample}.fq", "./{second//}"])

    assert paths_of(job) == [["raw/a1.fq", "a.fq", "raw"], ["raw/a2.fq"], ["raw/b.fq"]]
    assert lines_of(job) == ["e raw/a2.fq", "e ''", "e ''"]


def test_a_cell_that_leads_out_of_the_directory_leads_to_its_file_in_the_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir("raw/more")
    Path("../b.fq.bai").touch()
    Path("../a1.fq.bai").touch()
    below = f"{tmp_path}/raw/a1.fq"[1:]

    job = job_of("e {reads}", arguments={"reads": ["../b.fq", f"/{below}"]}, inputs=["{reads}", "{reads}.bai"])

    assert lines_of(job) == ["e b.fq", f"e {shlex.quote(below)}"]
    assert paths_of(job) == [["b.fq", "b.fq.bai"], [below, f"{below}.bai"]]
    Path("b.fq").touch()
    with pytest.raises(ArchiveError, match=r"would both be called b\.fq"):
        job_of("e {2}", arguments=[[1, "../b.fq"], [2, "b.fq"]], inputs=["{2}"])


def test_a_header_that_no_name_confirms_is_named() -> None:
    assert job_of("e {1}", csv="s.csv").note.startswith("s.csv, line 1 is taken as the header, and gets no task: 'sam")
    assert "'sample', 'lane'" in CliRunner().invoke(cli, ["map", "--dry-run", "--csv", "s.csv", "e"]).stderr


def test_a_pattern_that_the_shell_has_expanded_is_refused() -> None:
    result = CliRunner().invoke(cli, ["map", "--dry-run", "--each-file", "raw/a1.fq", "raw/a2.fq", "wc {}"])

    assert result.exit_code == 2
    assert "a pattern in quotes" in result.stderr


def test_only_changed_files_are_read_again_whichever_step_has_read_them(monkeypatch: pytest.MonkeyPatch) -> None:
    read: list[str] = []

    def read_file(path: str, *arguments: Any, **keywords: Any) -> Any:
        read.append(Path(path).name)
        return original(path, *arguments, **keywords)

    def submit() -> None:
        for inputs in (["{first}"], ["{second}"], ["{first}", "{second}"]):
            job_of("e {site}", csv="s.csv", inputs=inputs)

    original = walker.read_file
    monkeypatch.setattr(walker, "read_file", read_file)
    monkeypatch.setattr(tree_packing, "_SETTLED_NS", 0)
    with tempfile.TemporaryDirectory(dir="/var/tmp") as on_disk:  # On tmpfs, times can miss a write.
        monkeypatch.chdir(on_disk)
        write_samples()
        submit()
        Path("raw/b.fq").write_text("other")
        submit()

    assert read == ["a1.fq", "a2.fq", "b.fq", "b.fq"]
