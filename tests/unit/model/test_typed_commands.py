"""Commands as they were typed, the names of their jobs, and the exceptions that end them."""

from __future__ import annotations

import random
import shlex
import subprocess
import sys

import pytest
from msgspec.structs import replace

from depalma import items
from depalma.model import JobSpec, Payload
from depalma.model.edit_warnings import warning_of_reading, warnings_of_edit
from depalma.model.exception_lines import exception_in
from depalma.model.id_lists import ids_text, parse_ids
from depalma.model.images import Image
from depalma.model.job_names import default_name
from depalma.model.jobs import SCRIPT_START
from depalma.model.map_copies import mapped_again
from depalma.model.map_template import Template, TemplateError
from depalma.model.shell_lines import is_argument, is_several_arguments
from depalma.model.task_parameters import parameters_of
from depalma.model.typed_commands import argv_of, check_shell_of_map, command_line, edited_command
from tests.support.seeds import SEED

IMAGE = Image(reference="tool")


def map_job(words: list[str], columns: int = 1, starter: tuple[str, ...] = ()) -> JobSpec:
    template = Template(words, columns, columns)
    arguments = Payload(items.pack([template.argument(("a",) * columns, 1).encode()]))
    return JobSpec(kind="command", argv=tuple(template.argv(starter=starter)), arguments=arguments)


def edited_argv(job: JobSpec, text: str) -> tuple[str, ...]:
    argument = items.read(job.arguments.inline, 0).decode()
    return mapped_again(edited_command(job, text, has_image=bool(job.image)), job.argv, [argument], [0])[0]


@pytest.mark.parametrize(
    ("words", "columns", "starter"),
    [
        (["python train.py --lr {} -n 7"], 1, ()),
        (["python", "train.py", "--lr={}", "7"], 1, ()),
        (["python", "train.py", "{1}", "{2}", "7"], 2, ()),
        (["train.sh", "{1}", "{2/.}", "7"], 2, SCRIPT_START),
        (["train.sh", "{}", "7"], 1, SCRIPT_START),
        (["convert {} {.}.png {#} {%} 7"], 1, ()),
        (["""awk '{print $1, 7}' "{}.x" 'a {} b' > $(basename {}).txt"""], 1, ()),
    ],
)
def test_a_map_is_shown_as_typed_and_can_be_edited(words: list[str], columns: int, starter: tuple[str, ...]) -> None:
    job = map_job(words, columns, starter)
    assert command_line(job) == " ".join(words)
    edited = [word.replace("7", "8") for word in words]
    assert edited_argv(job, " ".join(edited)) == map_job(edited, columns, starter).argv


def edited_in_image(argv: tuple[str, ...], text: str) -> object:
    return edited_command(JobSpec(kind="command", argv=argv), text, has_image=True)


def test_arguments_stay_what_they_were_if_only_one_of_them_is_edited() -> None:
    rng = random.Random(SEED)
    words = ["l=[1,2]", "f=len>5", "p=use `ls`", "p=$(5)", "a=b c", "/d/lr=0.1/m.pt", "https://x/a?b=1", "db/x@y=z"]
    words += ["--lr", "+x=1", "~db", "a|b", "echo", "data.csv", "it's", "#", "*", "~/x", "", "lr=0.1"]
    for _ in range(500):
        before, after = rng.choices(words, k=rng.randint(0, 3)), rng.choices(words, k=rng.randint(0, 2))
        argv = (*before, "n=7", *after)
        text = command_line(JobSpec(kind="command", argv=argv)).replace("7", "8")
        assert edited_in_image(argv, text) == (*before, "n=8", *after), text


@pytest.mark.parametrize("first", ["lr=1", "fit"])
@pytest.mark.parametrize(
    "rest", ["> out", "out=$HOME/x", "# try", "-i *.csv", "url=/?a=1&b=2", "wd=1;", "&", "f=a|b=1"]
)
def test_shell_syntax_among_edited_arguments_is_refused(first: str, rest: str) -> None:
    for text in (f"lr=2 {rest}", f"--lr=2 {rest}"):
        with pytest.raises(ValueError, match="no shell reads the"):
            edited_in_image((first,), text)
    with pytest.raises(ValueError, match="no shell reads the"):
        edited_in_image(("lr=1", "test"), f"lr=2 test {rest}")


@pytest.mark.parametrize("line", ["T=$(date +%s); echo $T", "T=`date +%s` env", "A=1\n# c\necho $A", "A=1 sh -c 'a b'"])
def test_an_edited_shell_line_stays_one_in_an_image(line: str) -> None:
    assert edited_in_image(("/bin/sh", "-c", "A=0 env"), line) == line
    assert not is_several_arguments(line)


@pytest.mark.parametrize(
    "text", ["fit  l=[1,2]", 'fit --name "a b"', 'p="\\$5 \\`a\\` \\\\ \\n"', "p='a\\\nb' \\\nc=1"]
)
def test_edited_words_are_those_of_a_shell(text: str) -> None:
    printed = subprocess.check_output(["sh", "-fc", f"printf '%s\\0' {text}"], text=True)
    assert edited_in_image(("fit",), text) == tuple(printed.split("\0")[:-1])


@pytest.mark.parametrize("text", ["eval lr=2", 'test "is it ok?"', "fit '(2)' \\\n wd=1", "fit opt={a:1,b:2}"])
def test_the_edited_command_of_an_entry_point_is_not_the_shells(text: str) -> None:
    assert edited_in_image(("train", "lr=1"), text) == tuple(shlex.split(text.replace("\\\n", "")))


@pytest.mark.parametrize("earlier", [("train", "lr=1"), ("/bin/sh", "-c", "eval ckpt=$CKPT")])
@pytest.mark.parametrize(
    "text", ["eval ckpt=a.pt", "export model=a.pt", "test lr=2\n wd=1\n--fast", "eval ~db", "eval --out {ckpt/.} {a.}"]
)
def test_plain_words_after_eval_or_test_are_arguments(earlier: tuple[str, ...], text: str) -> None:
    assert edited_in_image(earlier, text) == tuple(text.split())


@pytest.mark.parametrize(
    ("earlier", "text", "warning"),
    [
        (("train", "lr=1"), "test out=$X", "a shell runs"),
        (("train", "lr=1"), "lr=2 eval", "a shell runs"),
        (("train", "lr=1"), "train lr=2 | tee log", "a shell runs"),
        (("/bin/sh", "-c", "ls | wc"), "train lr=2", "a shell runs"),
        (("/bin/sh", "-c", "export model=*.pt"), "export model=a.pt # one", "a shell runs"),
        (("lr=1",), "SEED=1 tool train", "SEED= is an argument"),
        (("--lr", "1"), "# --lr 1\n--lr 2", "a shell runs"),
        (("mkdir", "out"), "mkdir ~ada/runs", "a shell runs"),
        (("--lr", "1"), "--lr 2 --out ~", "these words"),
        (("--lr", "1"), "--lr 2 --seeds {1..3}", "these words"),
        (("--lr", "1"), "--lr 2 --seed={1..3}", "these words"),
        (("train", "lr=1"), "eval lr=2", ""),
        (("lr=1", "data.csv"), "lr=2 data.csv", ""),
        (("lr=1",), "wd=2 --fast", ""),
        (("/bin/sh", "-c", "ls | wc"), "ls -l | wc", ""),
    ],
)
def test_an_edit_that_could_mean_two_things_gets_a_warning(earlier: tuple[str, ...], text: str, warning: str) -> None:
    said = warning_of_reading(JobSpec(kind="command", argv=earlier), text, edited_in_image(earlier, text))
    assert said.startswith(warning) if warning else not said


@pytest.mark.parametrize(
    "text", ["ls [ab].txt", "ls a?", "ls {a,b}", "ls lr=1/{a,b}", "ls ~", "ls '/bin'/s?", "ls\nls"]
)
def test_patterns_after_an_edited_program_need_a_shell(text: str) -> None:
    assert edited_in_image(("ls",), text) == text


@pytest.mark.parametrize("word", ["lr=1 wd=0 ", " lr=1", "lr=1 --fast", "lr=1 \\\nwd=0", "u=/?a=1&b=2", "--lr 1"])
def test_a_line_of_mere_arguments_is_known(word: str) -> None:
    assert is_several_arguments(word)


@pytest.mark.parametrize("text", ["lr=2 \\\n wd=1", "lr=2\nwd=1"])
def test_edited_arguments_may_take_several_lines(text: str) -> None:
    assert edited_in_image(("lr=1",), text) == ("lr=2", "wd=1")


@pytest.mark.parametrize("first", ["lr=0.1", "--lr=1", "layers=[1,2]", "fit"])
@pytest.mark.parametrize("text", ["lr=2", "lr=0.2  layers=[1,2]", "name='a b' out='${now}'", "--lr=2 layers=[1]"])
def test_edited_settings_stay_arguments(first: str, text: str) -> None:
    assert edited_in_image((first,), text) == tuple(shlex.split(text))


@pytest.mark.parametrize("first", ["lr=0.1", "--lr=1", "layers=[1,2]"])
@pytest.mark.parametrize("text", ["lr=2 +layers=[1,2] model/opt=adam", "lr=2 ~db --fast data.csv"])
def test_any_words_may_follow_an_edited_setting_in_an_image(first: str, text: str) -> None:
    assert edited_in_image((first,), text) == tuple(text.split())


@pytest.mark.parametrize(("words", "columns"), [("lr={} epochs=7", 1), ("lr={1} {2} 7", 2), ("--lr={} 7", 1)])
def test_the_edited_settings_of_a_map_stay_arguments(words: str, columns: int) -> None:
    job, edited = replace(map_job(words.split(), columns), image=IMAGE), words.replace("7", "8")
    assert edited_argv(job, edited) == map_job(edited.split(), columns).argv


def test_without_an_image_an_edited_assignment_is_for_the_shell() -> None:
    assert (
        edited_command(JobSpec(kind="command", argv=("SEED=1", "env")), "SEED=2 env", has_image=False) == "SEED=2 env"
    )
    assert edited_argv(map_job(["SEED=1"]), "SEED=2") == map_job(["SEED=2"]).argv


def test_no_line_that_runs_something_is_an_argument() -> None:
    rng, pieces = random.Random(SEED), ["a=", "a=", "1", "RAN", "$(RAN)", "${a}", *" \n\\'\"`;&|()[]"]
    texts = {"a=" + "".join(rng.choices(pieces, k=rng.randint(1, 6))) for _ in range(300)}
    for text in filter(is_argument, texts):
        script = f"RAN() {{ echo ran >&2; }}; eval {shlex.quote(text)}"
        assert b"ran" not in subprocess.run(["sh", "-c", script], capture_output=True, check=False).stderr, text


def test_a_variable_before_an_edited_program_needs_a_shell() -> None:
    assert edited_in_image(("fit", "lr=1"), "SEED=2 fit lr=1") == "SEED=2 fit lr=1"


def test_a_shell_line_after_a_program_means_what_it_means_to_map() -> None:
    assert edited_argv(map_job(["echo"]), "eval {}") == map_job(["eval {}"]).argv
    assert edited_argv(map_job(["echo"], 2), "echo 'a {}'") == map_job(["exec echo 'a {}'"], 2).argv


def test_an_edited_script_is_started_once_and_without_a_needless_shell() -> None:
    job = map_job(["t.sh"], 2, SCRIPT_START)
    assert edited_command(job, "t.sh 5", has_image=False) == (*SCRIPT_START, "t.sh", "5")
    piped = JobSpec(kind="command", argv=edited_argv(job, "t.sh {} | wc"), arguments=job.arguments)
    assert edited_argv(piped, command_line(piped) + " -l") == edited_argv(job, "t.sh {} | wc -l")


@pytest.mark.parametrize("text", ["SEED=2 script", "time script", "# again\nscript", "script a;script b"])
def test_the_name_of_a_script_later_in_an_edit_gets_a_warning(text: str) -> None:
    job = JobSpec(kind="command", argv=(*SCRIPT_START, "script"))

    def warnings(edit: str) -> str:
        copy = replace(job, argv=argv_of(edited_command(job, edit, has_image=False)))
        return "".join(warnings_of_edit(job, edit, copy))

    assert "only as the first word" in warnings(text)
    assert not warnings("script --name=script script.log")


@pytest.mark.parametrize("text", ["t.sh; echo done", "t.sh|tee log", "t.sh>log"])
def test_an_operator_may_follow_the_name_of_a_script_at_once(text: str) -> None:
    job = JobSpec(kind="command", argv=(*SCRIPT_START, "t.sh"))
    assert edited_command(job, text, has_image=False) == f"{shlex.join(SCRIPT_START)} {text}"


def test_a_script_that_is_named_but_not_started_gets_a_warning() -> None:
    job = JobSpec(kind="command", argv=(*SCRIPT_START, "t.sh"))
    piped = replace(job, argv=argv_of(edited_command(job, "t.sh | wc", has_image=False)))
    plain = replace(job, argv=("t.sh", "2"))
    assert any(warnings_of_edit(job, None, plain))
    assert any(warnings_of_edit(piped, "t.sh 2", plain))
    assert not any(warnings_of_edit(piped, f"{command_line(piped)} -l", piped))
    assert not any(warnings_of_edit(job, None, replace(job, argv=(*job.argv, "2"))))


@pytest.mark.parametrize(
    ("argv", "added", "is_warned"),
    [
        (("bash", "-c", "train"), "--lr 2", True),
        (("bash", "-c", "train | awk '{print $1}'"), '--name "run 2" | cat', True),
        (("/bin/sh", "-c", 'prepare\ntrain "$1"', "sh", "{}"), "--lr 2", True),
        (("/bin/sh", "-c", 'prepare\ntrain "$1"', "sh", "{}"), "| cat", False),
        (("sh", "-c", "train"), "--lr 2", True),
        (("nice", "bash", "-euo", "pipefail", "-c", "train"), "--lr 2", True),
        (("cd", "x"), "&& bash -lc train --lr 2", True),
        (("bash", "train.sh", "-c", "config"), "--lr 2", False),
        (("bash", "-c", "train"), "> log --lr 2", True),
        (("bash", "-c", 'train "$1"', "_", "{}"), "2>&1 --lr 2", True),
        (("bash", "-c", 'train "$1" "${2}"', "_", "{}"), "2", False),
        (("bash", "-c", "train"), "&> 'my log' # --lr 2", False),
        (("bash", "-c", 'train "$@"'), "--lr 2", False),
        (("bash", "-c", "train x"), "2>&1 | cat", False),
    ],
)
def test_words_after_the_quotes_of_a_shell_get_a_warning(argv: tuple[str, ...], added: str, is_warned: bool) -> None:
    job = JobSpec(kind="command", argv=argv)
    text = f"{command_line(job)} {added}"
    copy = replace(job, argv=argv_of(edited_command(job, text, has_image=False)))
    assert any(warnings_of_edit(job, text, copy)) == is_warned


def test_words_after_a_shell_line_get_a_warning_also_if_the_command_came_as_words() -> None:
    job = JobSpec(kind="command", argv=("bash", "-c", "train"))
    assert any(warnings_of_edit(job, None, replace(job, argv=(*job.argv, "--lr", "2"))))
    assert not any(warnings_of_edit(job, None, replace(job, argv=("bash", "-c", "train --lr 2"))))


@pytest.mark.parametrize("columns", [1, 2])
@pytest.mark.parametrize(("text", "is_warned"), [("a # b", True), ("a # {}", True), ("a {} # b", False)])
def test_values_that_end_up_in_a_comment_get_a_warning(columns: int, text: str, is_warned: bool) -> None:
    job = map_job(["a {} | b"], columns)
    assert any(warnings_of_edit(job, text, replace(job, argv=edited_argv(job, text)))) == is_warned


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
    assert subprocess.check_output([*map_job([line]).argv[:-1], "a  b"]) == b"a  b\n"


@pytest.mark.parametrize("columns", [1, 2])
def test_the_exec_of_a_user_stays_in_a_map(columns: int) -> None:
    line = "exec > {1}.log 2>&1; tool --lr 1" if columns > 1 else "exec > {}.log 2>&1; tool --lr 1"
    job = map_job([line], columns)
    assert command_line(job) == line
    assert edited_argv(job, f"{line}0") == map_job([f"{line}0"], columns).argv


@pytest.mark.parametrize("has_image", [False, True])
@pytest.mark.parametrize("columns", [1, 2])
@pytest.mark.parametrize("added", ["{}", "{.}", "{1..}", "{lr}", "{optim.lr}", "{learning rate}"])
def test_no_replacement_string_can_be_added_within_the_shell_of_a_map(has_image, columns, added) -> None:
    job = map_job(["tool {}\ntool"], columns)
    check_edit(job, command_line(job).replace("tool", "tool ${HOME}"), has_image)
    with pytest.raises(ValueError, match="without eval"):
        check_edit(job, command_line(job).replace("tool", f"tool {added}"), has_image)


def check_edit(job: JobSpec, text: str, has_image: bool = False) -> None:
    check_shell_of_map(job, edited_command(job, text, has_image=has_image))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("'eval", "'cd /tmp; eval"),
        ('"$1"; ', '"$1";\n'),
        ('eval "$1"; ', ""),
        ("/bin/sh -c", "nice /bin/sh -c"),
        ("/bin/sh -c", "bash -l -c"),
        ("' sh {}", " {}'"),
        ("tool", "tool ${}"),
        ("tool", "tool ${_1_noext}"),
    ],
)
def test_an_edit_that_breaks_the_shell_of_a_map_is_refused(old: str, new: str) -> None:
    job = map_job(["prepare {1}\ntool {2}"], 2)
    with pytest.raises(ValueError, match="write only the line"):
        check_edit(job, command_line(job).replace(old, new))


def test_a_map_of_one_column_may_be_edited_outside_its_shell_or_written_anew() -> None:
    job = map_job(["prepare {}\ntool {}"])
    check_edit(job, f"{command_line(job)} > {{}}.log")
    check_edit(job, "prepare {}\nbash -c 'tool' | awk '{print $1}'\necho {.}")
    assert not any(warnings_of_edit(job, command_line(job).replace("tool", "other"), job))
    assert any(warnings_of_edit(job, 'prepare "$1"\ntool {}', job))
    assert any(warnings_of_edit(job, 'prepare "${1%.txt}"\ntool {}', job))
    with pytest.raises(ValueError, match="write only the line"):
        check_edit(job, "X=1 " + command_line(job).replace("tool", "tool {}.out") + " 2>&1")


@pytest.mark.parametrize("shell", ["/bin/bash -c", "sh -c", "/bin/sh -ec"])
def test_the_shown_shell_of_a_map_may_be_exchanged(shell: str) -> None:
    job = map_job(["prepare {1}\ntool {2}"], 2)
    command = edited_command(job, command_line(job).replace("/bin/sh -c", shell), has_image=False)
    check_shell_of_map(job, command)
    assert command == (*shell.split(), *job.argv[2:])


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
    assert subprocess.check_output([*map_job([line]).argv[:-1], "a  b"]) == b"a  b\n"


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
        "set -eu; shift; echo {}",
        'for i in 1 2; do value={}; set -- 7; done; echo "$value"',
        'run() { echo "$1"; }; run {}',
    ],
)
def test_a_value_is_filled_in_where_the_shell_has_other_arguments(line: str, columns: int) -> None:
    line = line if columns == 1 else line.replace("{}", "{2}")
    template = Template([line], columns, columns)
    argument = template.argument(("first", "a  b")[-columns:], 1)

    assert subprocess.check_output([*template.argv()[:-1], argument]) == b"a  b\n"
    assert template.is_plain == (columns == 1), "an open map takes only plain arguments"
    assert "\n" in line or command_line(map_job([line], columns)) == line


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
    template = Template([line])

    printed = subprocess.check_output([*template.argv()[:-1], template.argument(("a",), 1)], cwd=tmp_path)

    assert printed == subprocess.check_output(["bash", "-c", line.replace(place, "a")], cwd=tmp_path)
    assert command_line(map_job([line])) == line


@pytest.mark.parametrize(
    "reader",
    [
        "echo $1",
        'echo "${1%.txt}"',
        'run() { echo "$1"; }; run "$@"',
        'set -- "$1" 7; echo "$1"',
        'for value; do echo "$value"; done',
        "trap 'echo $1' EXIT",
        'trap "echo \\$1" EXIT',
        ": 'a'; shift; echo {}",
        "echo 'echo $1' | . /dev/stdin {}",
    ],
)
def test_a_line_that_reads_its_own_argument_keeps_it(reader: str) -> None:
    assert subprocess.check_output([*Template([f". /dev/null; : {{}}; {reader}"]).argv()[:-1], "a"]) == b"a\n"


@pytest.mark.parametrize("line", ["set -euo pipefail -o errexit; fit {}", "./fit --shift {} | python -c 'print(f())'"])
def test_a_line_that_keeps_its_arguments_gets_no_preamble(line: str) -> None:
    assert Template([line]).argv()[2] == line.replace("{}", '"$1"')


@pytest.mark.parametrize(
    ("stored", "typed"),
    [
        ('. ./env.sh; fit "$1"', ". ./env.sh; fit {}"),
        ('eval "$1"; f() { fit "${_1_noext}"; }; f', "f() { fit {.}; }; f"),
    ],
)
def test_the_line_of_an_older_map_without_exports_is_shown_as_typed(stored: str, typed: str) -> None:
    assert command_line(replace(map_job(["fit {}"]), argv=("/bin/sh", "-c", stored, "sh", "{}"))) == typed


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("train() { fit --lr $1; }; train {}e-3", "argument"),
        ("log() { echo $1; }; train() { fit --seed $1 --lr $2; }; log {}; train 7 {}", "argument"),
        ("train() { fit --seed $1 --lr {}; }; train 7", "lr"),
        ("train() { fit --seed $1; }; train 7 {}", "argument"),
    ],
)
def test_the_first_argument_of_a_function_is_not_taken_for_the_value(line: str, name: str) -> None:
    assert parameters_of("command", map_job([line]).argv, "0.1") == {name: "0.1"}


@pytest.mark.parametrize(("line", "columns"), [("shift; fit --lr {}", 1), ("shift; fit --lr {1}", 2)])
def test_exported_values_keep_their_names_and_their_shell(line: str, columns: int) -> None:
    job = map_job([f"{line}\ntrue"], columns)
    argument = items.read(job.arguments.inline, 0).decode()

    assert parameters_of("command", job.argv, argument).items() - {("unused._2", "a")} == {("lr", "a")}
    check_edit(job, command_line(job).replace("fit", "tune"))
    for broken in ('shift; fit "${_1}"', command_line(job).replace("export", "true")):
        with pytest.raises(ValueError, match="write only the line"):
            check_edit(job, broken)


def test_a_value_is_not_appended_to_the_end_of_a_here_document() -> None:
    with pytest.raises(TemplateError, match="ends with a here-document"):
        Template(["cat <<END\ntext\nEND"])


def test_a_value_in_a_literal_here_document_is_refused() -> None:
    with pytest.raises(TemplateError, match="write <<END instead"):
        Template(["cat <<'END'\n{}\nEND"])


def test_an_edited_line_of_bash_stays_with_bash() -> None:
    assert argv_of("train", ("bash", "-c", "time train")) == ("bash", "-c", "train")
    assert argv_of("train", ("/bin/sh", "-c", "train | wc")) == ("/bin/sh", "-c", "train")


def test_random_lines_of_maps_come_back() -> None:
    rng = random.Random(1)
    pieces = ["{1}", "{2.}", "{#}", " ", "x", " 'a {1} $1'", '"{2} $HOME"', "$(cat {1/})", " | ", "\\'"]
    for _ in range(300):
        line = "echo {2} " + "".join(rng.choices(pieces, k=6))
        assert command_line(map_job([line], 2)) == line


def test_an_edit_never_pastes_an_argument_into_a_shell_or_uses_one_that_is_not_there() -> None:
    assert edited_argv(map_job(["echo", "{}"]), "echo {} | wc") == ("/bin/sh", "-c", 'echo "$1" | wc', "sh", "{}")
    for text in ("""sh -c 'eval "$1"; echo' sh {}""", "echo {2}", " "):
        with pytest.raises(ValueError, match=r"without eval|only 1 column|empty"):
            edited_argv(map_job(["echo {}"]), text)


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
