"""`map` without a cluster: its commands against those of GNU parallel, and what it refuses."""

from __future__ import annotations

import random
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from depalma.ctl.main import cli
from depalma.ctl.map import joblog
from depalma.ctl.map.command import map_command
from depalma.ctl.map.halt import parse_halt
from depalma.model.submission.typed_commands import argv_of, line_of_task
from tests.command_line import root_context
from tests.support.maps import map_task
from tests.support.seeds import SEED
from tests.unit.test_saved_files import WAYS


@pytest.fixture(autouse=True)
def lists(own_environment, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PARALLEL_HOME", str(tmp_path))
    Path("ab").write_text("a\nb\n")
    Path("table").write_text("x.y , 1,\n\nz,2,3\n")
    Path("tabs").write_text("lr\tnet size\n0.1\t big\n0.2\tsmall\n")
    Path("null").write_text("a\nb\0c d\0")


def dry_run(line, stdin=None):
    return CliRunner().invoke(cli, ["map", "--dry-run", *shlex.split(line)], input=stdin)


@pytest.mark.skipif(not shutil.which("parallel"), reason="needs GNU parallel")
@pytest.mark.parametrize(
    "line",
    [
        "'e {} {.} {/} {//} {/.} {#}' ::: a.b/c.tar.gz a.b/c .rc a/ / //a a//b x. '' \"it's $x\"",
        "e {2/.} {-1} x{1.}y {} {.} ::: a.b c ::: d/e.f g :::+ 1 2 3",
        "-a ab e ::: 1 2",
        "e :::: ab ::: 1 2 ::::+ ab",
        "e {2} {1} :::: ab ab",
        "--link e ::: 1 2 3 :::: ab",
        "-r --colsep , e {1.} {2} {} :::: table",
        "-0 e :::: null",
        "--header : e {wd} --lr={lr} {1} {#} ::: lr 0.1 0.2 ::: wd 0 'a b'",
        "--header : 'e {f.} {f/} {f//} {f/.} {f2}' ::: f a/b.c d :::+ f2 1 2",
        "--header : e :::: ab tabs",
        "--header : --link e {n} '{net size}' {lr} :::: tabs ::: n 1 2 3",
        "--header : --colsep , e {b} {a} ::: a,b '1 , 2' 3,4",
    ],
)
def test_the_commands_are_those_of_parallel(line):
    theirs = subprocess.check_output(["parallel", "-k", "--dry-run", *shlex.split(line)], text=True)
    assert shlex.split(dry_run(line).stdout) == shlex.split(theirs) != []


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["printf '%s|' {1} \"<{2}>\" '[{-1}]' $(({#} * (1 + {#})))"], "{0}|<{1}>|[{1}]|56|"),
        (['printf \'%s|\' "$(printf \'%s.\' {1} "{2}")" \\{1} "${}"'], "{0}.{1}.|{0}|${0} {1}|"),
        (["f() { printf '%s|' {}; } # it's\nf; printf %s {2}"], "{0}|{1}|{1}"),
        (["# it's\nprintf %s {1}#'\n{2}'"], "{0}#\n{1}"),
        (["printf", "%s|", "$x {2};", "", "{}"], "$x {1};||{0}|{1}|"),
    ],
)
def test_no_value_breaks_out_and_the_line_shown_does_the_same(words, expected):
    rng = random.Random(4)
    for _ in range(15):
        row = tuple("".join(rng.choices([*"a '\"\\$`;*\n)", "{}", "$(id)"], k=rng.randrange(8))) for _ in "12")
        task = map_task(words[0] if len(words) == 1 else words, row)
        for command in (argv_of(*task, 6), ["sh", "-c", line_of_task(*task, 6)]):
            assert subprocess.check_output(command, text=True) == expected.format(*row), command


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("'e {= s/a/b/ =}' ::: a", "Perl expressions"),
        ("e {+.} ::: a", "--plus"),
        ("e {2} ::: a", "{2}: the input has only 1"),
        ("--pipe e", "no such option"),
        ("e {} '>' {.}.out ::: a", "'>' is ambiguous"),
        ("--colsep '|' e ::: a", "matches everywhere"),
        ("--resume e ::: a", "need --joblog"),
        ("--resume --joblog ab e ::: a", "not a joblog"),
        ("--halt now e ::: a", "allowed: never"),
        ("--open e {#} ::: a", "with --open"),
        ("--header 0 e :::: ab", "--header"),
        ("--header : e ::: lr", "nothing to map over"),
        ("--header : e :::: ab ab", "two columns have the name 'a'"),
        ("--header : --colsep , e ::: a,b 1 ::: c 2", "argument 2 has 1 column ('1'), but argument 1 has 2"),
        ("'gzip $1' ::: a", "has no $1"),
        ("e :::: ab ab", "put :::: before each"),
        ("e :::: table", "table, line 2 is empty; -r skips"),
        ("--header : e {a} '>' out :::: ab", "'>' is ambiguous"),
        ("--header : --open e :::: ab", "cannot go with --header"),
        ("e :::: null", "needs -0"),
        ("e" + " :::: ab" * 30, "1,073,741,824 tasks"),
        ("--tag grep no-such-program ::: a", "--tag=grep"),
    ],
)
def test_refused(line, said):
    result = dry_run(line)
    assert (result.exit_code, result.stdout) == (2, "")
    assert said in result.stderr


def test_what_scripts_rely_on():
    assert dry_run("e ::: '' a").stdout == "e ''\ne a\n"
    assert dry_run("'e [0-9]{4} ${x%.*} ${#} {a,b}' ::: x").stdout == "e [0-9]{4} ${x%.*} ${#} {a,b} x\n"
    assert dry_run("--literal-braces 'e .{3} {.}' ::: x").stdout == "e .{3} {.} x\n"


@pytest.mark.parametrize(
    ("line", "tags", "tags_lines"),
    [
        ("--tag exp1 ./run {}", ("exp1",), False),
        ("--tag test 'render {}'", ("test",), False),
        ("--tag test -j 2 cat {} --tag", ("test",), False),
        ("--tag test -- render", ("test",), False),
        ("--tag 'echo {}'", (), True),
        ("-kj 2 --tag echo x-{}", (), True),
        ("--tag wc -l", (), True),
        ("--tag a --tag echo", ("a",), True),
        ("--tag -k render", (), True),
    ],
)
def test_the_two_meanings_of_tag(line, tags, tags_lines):
    params = map_command.make_context("map", [*shlex.split(line), ":::", "a"], parent=root_context()).params
    assert (params["tags"], params["tag_lines"]) == (tags, tags_lines)


def test_a_list_however_it_is_saved():
    for way, save in WAYS.items():
        assert dry_run("e", save("b.txt\ngrün\n")).stdout == "e b.txt\ne 'grün'\n", way
    assert "stdin: not UTF-8: byte 0xfc at 2, in line 1; save it as UTF-8" in dry_run("e", b"gr\xfcn\n").stderr
    assert dry_run("-0 e", b"gr\xfcn\0").stdout_bytes == b"e 'gr\xfcn'\n"


@pytest.mark.parametrize(
    ("text", "code"),
    [("2", 9), ("now,fail=2", 2), ("now,fail=3", None), ("25%", 25), ("soon,success=1", 0), ("now,done=3", 2)],
)
def test_halt(text, code):
    assert parse_halt(text).exit_code(failed=2, succeeded=1, total=8, last_code=9) == code


ENDED = {"state": "succeeded", "host": "h1", "exit_code": None, "signal": None, "started_at": None, "finished_at": 1.0}


def test_a_joblog_that_a_crash_cut_short():
    with joblog.opened("log", append=True) as log:
        log.write(joblog.line(1, ENDED | {"state": "lost"}, "a\nb", 0) + joblog.line(2, ENDED, "e 12", 0)[:-2])
    assert joblog.left_to_run("log", ["a\nb", "e 12", "e 1"], failed_too=False) == [2, 3]
    with joblog.opened("log", append=True) as log:
        log.write(joblog.line(3, ENDED, "d", 0))
    assert joblog.left_to_run("log", ["a\nb", "e 12", "d", "e 1"], failed_too=True) == [1, 2, 4]


def test_each_command_runs_as_often_as_it_is_listed_however_the_list_grows():
    rng = random.Random(SEED)
    for trial in range(50):
        commands, ran = [], []
        for _ in range(5):
            commands += rng.choices(["e a", "e 'a\n\tb'", "e 'a b'", "e \udcfc"], k=rng.randrange(3))
            rng.shuffle(commands)
            left = joblog.left_to_run(f"log{trial}", commands, failed_too=False)
            with joblog.opened(f"log{trial}", append=True) as log:
                log.writelines(joblog.line(number, ENDED, commands[number - 1], 0) for number in left)
            ran += [commands[number - 1] for number in left]
            assert sorted(ran) == sorted(commands)


@pytest.mark.skipif(not shutil.which("parallel"), reason="needs GNU parallel")
def test_a_log_of_parallel_is_resumed_although_it_quotes_otherwise():
    work = "--joblog log 'true {} x{/}' ::: http://a/b=c 'd e' \"it's\" grün"
    subprocess.run(["parallel", *shlex.split(work)], check=True)
    assert dry_run(f"--resume {work.replace(':::', '::: new')}").stdout == "true new xnew\n"
