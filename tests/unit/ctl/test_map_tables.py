"""Tables as spreadsheets and programs save them: the tasks of the clean table, or a message that names the cause."""

from __future__ import annotations

import csv
import io
import random
import shlex
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from depalma.client.submission.tables import from_csv
from depalma.ctl.main import cli
from tests.support.seeds import SEED
from tests.unit.test_saved_files import WAYS

CLEAN = 'run,layers,rate\nä,"64,32",0.1\nb,,0.2\n'
NAMED = "--csv t e {run} {layers} {rate}"
COMMANDS = "e 'ä' 64,32 0.1\ne b '' 0.2\n"


@pytest.fixture(autouse=True)
def directory(own_environment, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def wide(columns, prefix):
    return "".join(",".join(f"{start}{at}" for at in range(columns)) + "\n" for start in (prefix, ""))


def dry_run(line, table):
    Path("t").write_bytes(table if isinstance(table, bytes) else table.encode())
    return CliRunner().invoke(cli, ["map", "--dry-run", *shlex.split(line)], input=table)


@pytest.mark.parametrize(
    "table",
    [
        *(save(CLEAN) for save in WAYS.values()),
        "run;layers;rate\nä;64,32;0.1\nb;;0.2",
        "run\tlayers\trate\nä\t64,32\t0.1\nb\t\t0.2\n",
        '"run","layers","rate"\n"ä","64,32",0.1\n"b","",0.2\n',
        'run , layers, rate \n ä , "64,32", 0.1 \nb , , 0.2\n',
        '\n,,\nrun,layers,rate\n,,\nä,"64,32",0.1\n\n  \nb,,0.2\n,,\n',
        'run,layers,rate,,\nä,"64,32",0.1,,\nb,,0.2\n',
        "sep=|\nrun|layers|rate\nä|64,32|0.1\nb||0.2\n",
    ],
)
@pytest.mark.parametrize("line", [NAMED, "--csv t e", "--csv - e {1} {2} {-1}"])
def test_however_a_table_is_saved(line, table):
    assert dry_run(line, table).stdout == COMMANDS


@pytest.mark.parametrize("title", ["Runs\n", "Runs,,\n,,\n", '"Runs; March, 2027",,\nBy,Ann,\n', "# a; b; c; d\n"])
def test_a_title_is_left_out(title):
    assert dry_run(NAMED, title + CLEAN).stdout == COMMANDS


@pytest.mark.parametrize(
    ("line", "table", "commands"),
    [
        ("--csv t e {lr}", "Rates\nlr\n0,1\n\n0,2\n", "e 0,1\ne 0,2\n"),
        ("--csv t e {p}", 'p\n"a,b"\nc;d\n', "e a,b\ne 'c;d'\n"),
        ("--csv t e {lr}", ",lr\n0,0.1\n", "e 0.1\n"),
        ("--csv t e {a}", "a;b,c\n1;2,3\n", "e 1\n"),
        ("--csv t e '{Size (mm)}' {f/.} {2020}", "Size (mm),f,2020\n007,a/b.c,1e3\n", "e 007 b 1e3\n"),
        ("--csv t e {a} {2} ::: x y", "a\n1\n", "e 1 x\ne 1 y\n"),
        ("--csv t --header : e {a} {s} :::+ s x y", "a\n1\n2\n", "e 1 x\ne 2 y\n"),
        ("--csv t --port web e {a} {port}", "a\n1\n", "e 1 '{port}'\n"),
        ("--csv t 'e {a} ${b} %{c} { d} {e,f} {g..h}'", "a\n1\n", "e 1 ${b} %{c} { d} {e,f} {g..h}\n"),
        ("--csv t -r e {a}", "a,b\n", ""),
        ("--colsep , --header : e {a} {b} :::: t", "\na,b\n,\n1,\n\n", "e 1 ''\n"),
        ("--header : e {a} ::: a '' '\"x\"'", "", "e ''\ne '\"x\"'\n"),
    ],
)
def test_read(line, table, commands):
    result = dry_run(line, table)
    assert (result.exit_code, result.stdout) == (0, commands)


@pytest.mark.parametrize(
    ("line", "table", "said"),
    [
        (NAMED, CLEAN + "c,1\n", "t, line 4 has 2 columns ('c', '1'), but line 1 has 3 ('run', 'layers', 'rate')"),
        (NAMED, CLEAN + '"c\nd",1,2\ne,1,0,5\n', "t, line 6 has 4 columns"),
        (NAMED, CLEAN + CLEAN, "t, line 4 repeats the header"),
        (NAMED, CLEAN + 'c,"1,2\nd,3,4\n', "t, line 4 cannot be read"),
        (NAMED, '"run,layers\n', "t, line 1 cannot be read"),
        pytest.param(NAMED, CLEAN + f"c,{'x' * 200_000},1\n", "t, line 4 has a cell of more than 131,072", id="cell"),
        pytest.param("--csv t e {c1}", wide(20_000, "c"), "has 20,000 columns; at most 16,384", id="columns"),
        pytest.param("--csv t e {column1}", wide(15_000, "column"), "at most 131,072 are", id="names"),
        pytest.param("--csv t e {a}", f"a,{'b' * 20_000}\n1,2\n", "column 2 has 20,000 characters", id="name"),
        (NAMED, CLEAN.encode("cp1252"), "t: not UTF-8: byte 0xe4 at 16, in line 2; save it as UTF-8"),
        (NAMED, "Runs,,\n" + CLEAN.replace("rate", "Rate"), "{rate}: no column has this name: t, line 2 has 'run', "),
        ("--csv t e {Run}", "Runs,,\n" + CLEAN, "{Run}: no column has this name: t, line 2 has 'run', 'layers'"),
        (NAMED, "", "nothing to map over"),
        ("--csv t e {lr}", "key,value\nlr,0.1\nwd,0\n", "{lr}: no column has this name: t, line 1 has 'key', 'value'"),
        ("--csv t --tagstring {x} e {run}", CLEAN, "{x}: no column"),
        ("--csv t e {a} {2Theta}", "a,Theta\n1,2\n", "{2Theta}: no column"),
        ("--csv t e {a} {dose[g]}", "a,dose[mg]\n1,2\n", "{dose[g]}: no column"),
        ("--csv t e {a} {conc%}", "a,conc\n1,2\n", "{conc%}: no column"),
        ("--csv t e {a}", "a,a\n1,2\n", "t, line 1: two columns have the name 'a'"),
        ("--csv t e", "a;b,c\n1;2,3\n", "t can be cut at commas or at semicolons"),
        ("--csv t e", "Runs,,\n" + CLEAN, "may be a title or data"),
        ("--csv t e", "Runs\na;b\nc;d\n", "line 2 has 2 columns"),
        ("--csv t e", "a,0.1\nb,0.2\n", "may be a title or data"),
        ("--csv e :::: t", CLEAN, "map --csv FILE"),
        ("--csv t --colsep , e", CLEAN, "leave out --colsep"),
        ("--colsep , --header : e {run} :::: t", CLEAN, "t, line 2 has a cell in quotes"),
        ("--colsep , e {1} {2} last :::: t", "a,b\nc\n", "t, line 2 has 1 column ('c'), but line 1 has 2"),
        ("--colsep , --header : e {a} :::: t", "a;b\n1;2\n", "t, line 1 has 'a;b'. Read the table with --csv"),
        ("--header : e {a} :::: t", "a,b\n1,2\n", "Read the table with --csv"),
        ("--header : awk {print} {f} ::: f a", "", "write { print}"),
    ],
)
def test_refused(line, table, said):
    result = dry_run(line, table)
    assert (result.exit_code, result.stdout) == (2, "")
    assert said in result.stderr


def test_what_a_program_has_written_comes_back():
    rng = random.Random(SEED)
    pieces = [*"a ü,;\t\"'\n\\$", "{}", "1"]
    for _ in range(500):
        names = tuple(f"c{place}" for place in range(rng.randint(2, 4)))
        rows = [tuple("".join(rng.choices(pieces, k=rng.randrange(5))) for _ in names) for _ in range(3)]
        quoting = rng.choice([csv.QUOTE_ALL, csv.QUOTE_MINIMAL])
        if quoting == csv.QUOTE_MINIMAL:
            rows = [tuple(map(str.strip, row)) for row in rows]
        text, title = io.StringIO(), [["Runs, all; new", *[""] * (len(names) - 1)]] * rng.randrange(2)
        csv.writer(text, delimiter=rng.choice(",;\t"), quoting=quoting).writerows([*title, names, *rows])
        table = from_csv(text.getvalue(), "t", {rng.choice(names)})
        assert (table.names, table.rows) == (names, [row for row in rows if "".join(row).strip()]), text.getvalue()


def test_cells_stay_text():
    cells = ["$(touch x) `id`; *", '{b} {} it\'s "so"\n~']
    text = io.StringIO()
    csv.writer(text).writerows([["a", "b"], cells])
    line = dry_run("""--csv t "printf '%s|' {a} \\"{b}\\"" """, text.getvalue()).stdout
    assert subprocess.check_output(["sh", "-c", line], text=True) == "|".join(cells) + "|"
