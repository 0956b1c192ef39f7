"""The names that commands and calls give to the parameters of their tasks."""

from __future__ import annotations

import random
import shlex

import pytest

from depalma.model import JobSpec
from depalma.model.submission.task_parameters import named_argument
from tests.support.maps import map_task, parameters_of
from tests.support.seeds import SEED


def command(*argv):
    return JobSpec(kind="command", argv=argv)


@pytest.mark.parametrize("form", ["--lr @", "--lr=@", "lr=@", "LR=@", "+lr=@", "-lr @", "--lr '@'", '"--lr=@"'])
def test_each_form_gives_the_same_name_in_every_kind_of_command(form):
    line = f"python -u train.py {form}"
    tasks = []
    for value in ("{}", "{1}"):
        text = line.replace("@", value)
        tasks += [map_task(typed, ("-1e-3",)) for typed in (text, f"cd x&&{text} 2>log", shlex.split(text))]
    text = line.replace("@", "-1e-3")
    jobs = command(*shlex.split(text)), command("bash", "-c", f"{text} 2>&1"), JobSpec(kind="command", line=text)
    for job, argument in [*tasks, *((job, "") for job in jobs)]:
        assert parameters_of(job, argument) == {"lr": "-1e-3"}, job


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("t {1} {2}", {"_1": "a", "_2": "b"}),
        ("t -k {1} --batch-size {2}", {"_1": "a", "batch_size": "b"}),
        ("t --out runs/{1} --lr {1} --config c/{2}.yaml", {"lr": "a", "config": "c/b.yaml"}),
        ("LR={1}; t --lr $LR --amp --layers 64 32", {"lr": "a", "unused._2": "b", "amp": "true", "layers": "64 32"}),
        ("t --x {1} --x {2}", {"x": "a b"}),
        ("t --x 1 --x {1} --x 1 --y {2} && u --y {2}", {"x": "1 a 1", "y": "b"}),
        ("t --x -{1} --clip -inf --range -1,1 {2}", {"x": "-a", "clip": "-inf", "range": "-1,1", "_2": "b"}),
        ("# it's --no option\nt --x \\\n {1} --fast\nu {2}", {"x": "a", "fast": "true", "_2": "b"}),
        ("t $'\\'' --x {1} {2}", {"_1": "a", "_2": "b"}),
    ],
)
def test_no_value_of_a_map_is_left_out(line, expected):
    assert parameters_of(*map_task(line, ("a", "b"))) == expected


@pytest.mark.parametrize("line", ["t --betas {1} {2}", "t --layers 64 {1} --x {2} 8", "t --x {1} 1e-{2} 3 file"])
@pytest.mark.parametrize("row", [("64", "64"), ("0.9", "5")])
def test_a_list_of_numbers_is_the_same_as_in_a_plain_command(line, row):
    plain = parameters_of(command(*line.format("", *row).split()), "")
    assert parameters_of(*map_task(line, row)) == plain


def test_the_option_by_which_a_shell_reads_its_script_is_no_parameter():
    assert parameters_of(command("sh", "-s", "{}", "5"), "0.1") == {"argument": "0.1"}


@pytest.mark.parametrize("comment", ["# was --lr 0.5", "# don't", "# one\n# two"])
def test_a_comment_has_no_parameters(comment):
    line = f"t --note 'a #b' --at c#d --lr 0.1 {comment}"
    assert parameters_of(command("sh", "-c", line), "") == {"note": "a #b", "at": "c#d", "lr": "0.1"}


@pytest.mark.parametrize("target", [">&3", "1>&3", '>&"$DEPALMA_REPORT_FD"', "| tee /dev/fd/3"])
def test_a_reported_value_is_no_parameter(target):
    line = f"t lr=1 {target}; for n in 1; do echo step=1 loss=5 {target}; done; printf 'acc=%s' 1 {target}\nu wd=2"
    assert parameters_of(command("sh", "-c", line), "") == {"lr": "1", "wd": "2"}
    assert parameters_of(*map_task(f"echo loss={{}} {target}", ("5",))) == {"argument": "5"}


@pytest.mark.parametrize(
    ("line", "headings", "expected"),
    [
        ("t --rate 3 --size {2}", ("lr", "bs"), {"unused.lr": "0.2", "bs": "8", "rate": "3"}),
        ("t {2.} --lr 3", ("lr", "bs"), {"unused.lr": "0.2", "bs": "8", "lr": "3"}),
        ("t {-1}", ("lr", "bs"), {"unused.lr": "0.2", "bs": "8"}),
        ("t 3 {2}", (), {"unused._1": "0.2", "_2": "8"}),
    ],
)
def test_a_column_that_did_not_run_says_so(line, headings, expected):
    assert parameters_of(*map_task(line, ("0.2", "8"), headings=headings)) == expected


def test_headings_win_over_options():
    task = map_task("t --rate {1} {2} --epochs 3", ("0.1", "a b"), headings=("lr", "net"))
    assert parameters_of(*task) == {"lr": "0.1", "net": "a b", "epochs": "3"}
    assert named_argument(*task) == "lr=0.1 net='a b'"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", {}),
        ("0.1", {"argument": "0.1"}),
        ("[1, 2], net='a, b=)', wd=3", {"_1": "[1, 2]", "net": "a, b=)", "wd": "3"}),
        ("{'lr': 0.1, 'sizes': (1, 2)}", {"lr": "0.1", "sizes": "(1, 2)"}),
        ("Config(lr=0.1, we…", {"argument": "Config", "lr": "0.1"}),
        ("SGD(lr=0.1), 3", {"_1": "SGD", "lr": "0.1", "_2": "3"}),
        ("Path('a'), {}", {"_1": "Path('a')", "_2": "{}"}),
    ],
)
def test_calls(text, expected):
    assert parameters_of(JobSpec(kind="function"), text) == expected


def test_any_value_comes_back_and_no_text_is_an_error():
    rng = random.Random(SEED)
    pieces = [*"a1 '\"\\$`;\n(){}=,-…", "{}", " _2=", "--x", "${_1}", "'\"'\"'"]
    for _ in range(2_000):
        first, second = ("".join(rng.choices(pieces, k=rng.randrange(9))) for _ in range(2))
        job, argument = map_task("t --a {1} b={2}", (first, second))
        assert parameters_of(job, argument) == {"a": first, "b": second}
        assert parameters_of(job, argument[: rng.randrange(len(argument))] + "…").keys() <= {"a", "b"}
        assert list(parameters_of(JobSpec(kind="function"), f"a={first!r}, b={second!r}")) == ["a", "b"]
        for kind in ("command", "function"):
            parameters_of(JobSpec(kind=kind, argv=("sh", "-c", first)), second)
        parameters_of(JobSpec(kind="command", line=first), second)


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("train() { fit --lr $1; }; train {}e-3", "argument"),
        ("train() { fit --seed $1 --lr {}; }; train 7", "lr"),
        ("shift; fit --lr {}\ntrue", "lr"),
    ],
)
def test_the_first_argument_of_a_function_is_not_taken_for_the_value(line, name):
    assert parameters_of(*map_task(line, ("0.1",))) == {name: "0.1"}


def test_a_part_of_a_value_is_a_parameter():
    assert parameters_of(*map_task(["fit", "--name", "{/.}"], ("in/a.csv",))) == {"name": "a", "argument": "in/a.csv"}
