"""Which lines need bash. The real shells confirm each example."""

from __future__ import annotations

import random
import shlex
import subprocess

import pytest

from depalma.model.shell_lines import has_dot_with_arguments, shell_for

OF_BASH = r"""
false &> log
false &>>log
echo a >& log
f=a; echo a >& "$f".log
echo a |& cat
cat <<< a
cat <(echo a)
echo "$(cat <(echo a))"
echo a > f; echo "$(< f)"
if [[ a < b ]]; then echo yes; fi
[ "a" == "a" ]
(( 2 > 1 ))
for ((i = 0; i < 2; i++)); do echo $i; done
echo {1..3} # it's a range
echo "a".{x,y}
echo $'a'
a=(x y)
a=x; a+=y; echo $a
a=xy; echo "${a/x/z}"
a=xy; echo ${a:1}
a=xy; echo "it's ${a^^}"
echo $((2 ** 3))
test -n "$RANDOM"
test ${#RANDOM} != 0
echo $[1+1]
false | true; echo ${PIPESTATUS[0]}
cd . && source /dev/null
function f { echo a; }; f
set -Eeuo pipefail
echo -e a
echo a,b | { IFS=, read -r -a x; echo $x; }
trap 'echo failed' ERR; false
(echo a >&200) 200>lock
""".strip().splitlines()
OF_SH = r"""
echo a > log 2>&1; echo b >&2; fd=1; echo c >&$fd
true & > log
echo '&> [[ <(a) {a,b} $RANDOM'
echo "a &> b; source {1..3}" \{a,b\} \$RANDOM
echo source let function time; source=1
echo a # &> log
echo a | awk '{print $1,$2}' | grep -e 'a' -e "$'"
echo a | grep [[:alpha:]]
echo ${a:-x,y} ${a:=b} ${#a} ${a%/*} ${a##*/} $RANDOM_SEED
echo $((1 + 2)) "$(((1 + 2) * 3))" $((1 << 2))
f() { echo {}; }; f; (echo a; (echo b))
echo "$(echo "a &> b")" "<<end" '&>'
case a in a) echo a;; esac
""".strip().splitlines()
OF_SH.append("cat <<'END'\nsource it's &> $RANDOM\nEND\necho '&>'")
OF_BASH += ["cat <<END\nit's\nEND\nfalse &> log", "a=x; cat <<END\n${a^}\nEND"]


@pytest.mark.parametrize("line", OF_BASH + OF_SH)
def test_a_line_gets_bash_only_if_dash_would_do_something_else(line, tmp_path):
    def outcome(shell):
        done = subprocess.run([shell, "-c", line], cwd=tmp_path, input=b"", capture_output=True, check=False)
        return done.returncode, done.stdout

    assert (outcome("dash") != outcome("bash")) == (line in OF_BASH)
    assert shell_for(line) == ("bash" if line in OF_BASH else "/bin/sh")


def test_quoted_text_neither_asks_for_bash_nor_hides_what_follows():
    chance = random.Random(1)
    pieces = [*" ".join(OF_BASH + OF_SH).split(" "), *"\\\n\"'`()# "]
    for _ in range(1000):
        text = "".join(chance.choices(pieces, k=6))
        assert shell_for(text) in ("bash", "/bin/sh")
        assert shell_for(f"ls {shlex.quote(text)}") == "/bin/sh", text
        assert shell_for(f"ls {shlex.quote(text)} &> log") == "bash", text


@pytest.mark.parametrize(
    "line",
    [
        ". ./f a",
        r"cd . && \. ./f 2>/dev/null `echo a`",
        '. "$(echo $(pwd -P))/f" "a"',
        '. ./f 2>&1; . $(echo .)/f && (. `echo .`/f ); . "./f" 2> /dev/null # a',
        "find $(pwd) . -name a; echo '; . ./f a'",
    ],
)
def test_the_arguments_that_dash_keeps_from_a_sourced_file_are_found(line, tmp_path):
    (tmp_path / "f").write_text("echo $1")
    of_dash, of_bash = (subprocess.check_output([shell, "-c", line], cwd=tmp_path) for shell in ("dash", "bash"))

    assert has_dot_with_arguments(line) == (of_dash != of_bash)
    assert shell_for(line) == "/bin/sh", "an image with BusyBox has no bash"
