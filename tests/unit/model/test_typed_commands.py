"""What a typed command runs, the names of their jobs, and the exceptions that end them."""

from __future__ import annotations

import random
import shlex
import subprocess
import sys

import pytest

from depalma.model.jobs import Columns, JobSpec
from depalma.model.output.lines import exception_in
from depalma.model.submission.job_names import default_name
from depalma.model.submission.map_rows import argument_of
from depalma.model.submission.map_template import TemplateError
from depalma.model.submission.shell_lines import is_argument, is_several_arguments, needs_shell, split_words
from depalma.model.submission.typed_commands import argv_of, line_of_task
from depalma.model.text.id_lists import ids_text, parse_ids
from tests.support.maps import map_job, task_argv
from tests.support.seeds import SEED


def test_words_get_the_values_that_a_line_of_the_same_words_gets() -> None:
    rng = random.Random(SEED)
    texts = ["", "a", "d/x.txt", "größe", "\udcff", "${_1}", "{}", *" \n\t'\"\\$*~#=;`"]
    places = ["{}", "{1}", "{2}", "{-1}", "{.}", "{2/}", "{//}", "{1/.}", "{#}", "{%}", "x", "-"]
    for _ in range(100):
        row = tuple("".join(rng.choices(texts, k=3)) for _ in range(rng.randint(1, 2)))
        words = ["first", *("".join(rng.choices(places, k=rng.randint(1, 3))) for _ in range(4))]
        as_words, as_line = map_job(words, 2), map_job(f"printf '%s\\0' {' '.join(words)}", 2)
        argument = argument_of(as_line.columns, row)
        for argv in (argv_of(as_line, argument, 6), ["sh", "-c", line_of_task(as_line, argument, 6)]):
            printed = subprocess.check_output(argv, env={"DEPALMA_JOB_SLOT": "3"}).decode(errors="surrogateescape")
            assert printed.split("\0")[:-1] == argv_of(as_words, argument, 6, "3")


def test_no_shell_reads_a_row() -> None:
    job = map_job("printf %s {1} {2}", 2)
    assert subprocess.check_output(argv_of(job, "_1=$(id); _2=`id`")) == b"$(id);`id`"


@pytest.mark.parametrize("word", ["lr=1 wd=0 ", " lr=1", "lr=1 --fast", "lr=1 \\\nwd=0", "u=/?a=1&b=2", "--lr 1"])
def test_a_line_of_mere_arguments_is_known(word: str) -> None:
    assert is_several_arguments(word)


def test_no_line_that_runs_something_is_an_argument() -> None:
    rng, pieces = random.Random(SEED), ["a=", "a=", "1", "RAN", "$(RAN)", "${a}", *" \n\\'\"`;&|()[]"]
    texts = {"a=" + "".join(rng.choices(pieces, k=rng.randint(1, 6))) for _ in range(300)}
    for text in filter(is_argument, texts):
        script = f"RAN() {{ echo ran >&2; }}; eval {shlex.quote(text)}"
        assert b"ran" not in subprocess.run(["sh", "-c", script], capture_output=True, check=False).stderr, text


@pytest.mark.parametrize(
    "line",
    [
        "# {} didn't work\necho {}",
        'true # {} is "{}\necho {}',
        "echo {} # it's {}",
        "true;# didn't work\necho {}",
        "true \\\n# didn't work\necho {}",
        "(# it's\necho {})",
        'x=$(# it\'s\necho {}); echo "$x"',
        "echo ${none%% #*} '{}'",
        'true run\\ #1; echo "{}"',
        "echo ` # note` '{}'",
    ],
)
def test_a_quote_in_a_comment_of_a_map_opens_nothing(line: str) -> None:
    assert subprocess.check_output(task_argv(line, "a  b")) == b"a  b\n"


@pytest.mark.parametrize(
    "line",
    [
        "cat <<E\n{}\nE",
        "cat <<-E # it's\n\t{}\n\tE",
        "cat >/dev/null <<E\nit's \"(\nE\necho {}",
        "cat >/dev/null <<'A' <<B\nit's `\nA\nB\necho {}",
        "cat <<E\n$(echo {})\nE",
        "cat <<E\n$(echo N |\n sed 's/N/{}/')\nE",
        "cat <<'END OF' >/dev/null\nit's\nEND OF\necho {}",
        "cat <<END. >/dev/null\n{}\nEND.\necho '{}'",
        "cat <<!\n{}\n!",
        "cat <<E >/dev/null\n\tE\nE{} it's\nE\necho {}",
        'echo "$(echo "$(cat <<E\n{}\nE\n)")"',
        "(( 1 << 2 ))\necho {}",
        "(( n = (1 + 2) << 3 ))\necho {}",
        "echo '((' >/dev/null; cat <<E\n{}\nE",
        'a=(# don\'t\n{}); echo "${a[@]}"',
        "cat <<< {}",
        ": $((1 << n))\necho {}",
        "[[ {} =~ ^(#|$) ]] || echo '{}'",
        'x=$(# it\'s\necho {}); echo -e "$x"',
    ],
)
def test_a_value_is_filled_in_and_after_here_documents_and_what_resembles_them(line: str) -> None:
    assert subprocess.check_output(task_argv(line, "a  b")) == b"a  b\n"


@pytest.mark.parametrize("columns", [1, 2])
@pytest.mark.parametrize(
    "line",
    [
        "run() { echo {}; }; run 7",
        "function run {\n { true; }\n echo {}\n}\nrun",
        "log() { :; }; run() ( echo {} ); run 7",
        "run() # says it\n{ echo {}; }; run 7",
        "run() { echo {}; }; export -f run; bash -c 'run 7'",
        "set -- 7; echo {}",
        "set +e 7; echo {}",
        "eval 'set -- 7'; echo {}",
        "echo $'it\\'s' >/dev/null; run() { echo {}; }; run 7",
        "printf 's\\145t -- 7' | { if \\. /dev/stdin; then echo {}; fi; }",
        "printf 's\\145t -- 7' | { .\\\n /dev/stdin; echo {}; }",
        'for i in 1 2; do value={}; set -- 7; done; echo "$value"',
        'run() { echo "$1"; }; run {}',
    ],
)
def test_a_value_is_filled_in_where_the_shell_has_other_arguments(line: str, columns: int) -> None:
    line = line if columns == 1 else line.replace("{}", "{2}")
    assert subprocess.check_output(task_argv(line, *("first", "a  b")[-columns:])) == b"a  b\n"


@pytest.mark.parametrize("place", ["{}", "{.}"])
@pytest.mark.parametrize(
    "line",
    [
        "source ./activate; echo {}",
        ". ./activate && echo {}",
        "source ./activate other; echo {}",
        "source ./activate {}",
        'eval "$(cat activate)"; echo {}',
        "source ./activate; echo {} shift | awk '{ print $1 }'",
        'source ./activate; run() { { echo "${1}"; }; shift; echo "$@"; }; run {} 7',
        'function run { echo "$1"; }; log() ( echo "$(echo a)" $# ); source ./activate; run {}; log',
        'source ./activate; for pair in "1 2"; do set -- $pair; echo $1 {}; done',
        '. ./activate; echo "lr {} | shift 3"',
        'source ./activate; set -- {} 7; echo "$1"',
    ],
)
def test_a_sourced_file_gets_the_arguments_that_it_gets_in_a_terminal(line: str, place: str, tmp_path) -> None:
    (tmp_path / "activate").write_text('echo "${1:-base}"')
    line = line.replace("{}", place)

    printed = subprocess.check_output(task_argv(line, "a"), cwd=tmp_path)

    assert printed == subprocess.check_output(["bash", "-c", line.replace(place, "a")], cwd=tmp_path)


@pytest.mark.parametrize("line", ["false; echo {}", "false | cat; echo {}"])
@pytest.mark.parametrize(("shell", "code"), [("", 0), ("strict", 1)])
def test_only_a_strict_line_ends_with_its_first_failure(line: str, shell, code: int) -> None:
    argv = argv_of(JobSpec(kind="command", line=line, shell=shell), "a")
    assert subprocess.run(argv, capture_output=True, check=False).returncode == code


def test_a_line_runs_in_sh_where_there_is_no_bash() -> None:
    argv = argv_of(JobSpec(kind="command", line="echo {} | cat"), "a  b", bash=["/bin/sh"])
    assert (argv[0], subprocess.check_output(argv)) == ("/bin/sh", b"a  b\n")


def test_quoted_text_neither_needs_a_shell_nor_hides_what_follows() -> None:
    chance = random.Random(1)
    for _ in range(1000):
        words = ["".join(chance.choices([*"a=\\\n\"'`$()#|* ", "<<E"], k=4)) for _ in range(3)]
        line = shlex.join(["ls", *words])
        assert (needs_shell(line), split_words(line)) == (False, ("ls", *words))
        assert needs_shell(f"{line} > log")


def test_a_value_is_not_appended_to_the_end_of_a_here_document() -> None:
    with pytest.raises(TemplateError, match="ends with a here-document"):
        task_argv("cat <<END\ntext\nEND", "a")


def test_a_value_in_a_literal_here_document_is_refused() -> None:
    with pytest.raises(TemplateError, match="write <<END instead"):
        task_argv("cat <<'END'\n{}\nEND", "a")


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("python -u src/train.py --data x.py", "train.py"),
        ("/opt/bin/python3.12 -m pkg.train a.py", "pkg.train"),
        ("uv run torchrun --nproc-per-node 2 train.py", "train.py"),
        ("KEY=a/secret python train.py", "train.py"),
        ("KEY=a/secret make", "KEY"),
        ("python -c secret.py", "python"),
        ("cat train.py", "cat"),
    ],
)
def test_a_job_is_named_after_its_script(command: str, name: str) -> None:
    assert default_name(command.split()) == name


@pytest.mark.parametrize(
    ("program", "line"),
    [
        ("raise ValueError('first\\nsecond')", "ValueError: first"),
        ("try: 1 / 0\nfinally: {}['lr']", "KeyError: 'lr'"),
        ("assert False", "AssertionError"),
        ("def", "SyntaxError: invalid syntax"),
        ("class A:\n def __del__(self): 1 / 0\na = A()\nraise StopIteration(3)", "StopIteration: 3"),
        ("import sys; sys.exit('no data')", ""),
        ("import sys, traceback\ntry: 1 / 0\nexcept: traceback.print_exc()\nsys.exit('epoch\\n' * 50)", ""),
    ],
)
def test_the_exception_is_found_in_what_python_prints(program: str, line: str) -> None:
    done = subprocess.run([sys.executable, "-S", "-c", program], capture_output=True, text=True, check=False)
    assert exception_in(done.stderr) == line


def test_the_exception_of_a_rank_comes_before_that_of_torchrun() -> None:
    stderr = (
        "[rank0]: Traceback (most recent call last):\n[rank0]:   File x\n[rank0]: \x1b[35mKeyError\x1b[0m: 1\n"
        "Traceback (most recent call last):\n  File y\n"
        "torch.distributed.elastic.multiprocessing.errors.ChildFailedError: \n=====\n"
    )
    assert exception_in(stderr) == "KeyError: 1"


def test_ids_are_written_as_they_are_read() -> None:
    assert ids_text(map(int, parse_ids("3 7-9 11"))) == "3 7-9 11"


ROWS = JobSpec(kind="command", argv=("fit", "{1}", "{2}"), columns=Columns(count=2, in_rows=True))


def test_the_values_of_a_row_go_by_their_numbers() -> None:
    assert argv_of(ROWS, "_2='b c' _1=a") == ["fit", "a", "b c"]


@pytest.mark.parametrize(
    "row", ["a b", "lr=1", "_2=b", "_1=a _1=b", "_1=a _2=b c", "_1='a", '_1="a"', f"_1={'a' * 999}'"]
)
def test_a_task_does_not_run_with_a_part_of_its_row(row: str) -> None:
    with pytest.raises(ValueError, match="no row"):
        argv_of(ROWS, row)
