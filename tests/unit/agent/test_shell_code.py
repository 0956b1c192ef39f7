"""What an entry point's text says about a list of paths."""

import subprocess

import pytest

from depalma.agent.images.shell_code import possible_paths


@pytest.mark.parametrize("former", ["", "/lib:/more"])
@pytest.mark.parametrize(
    "code",
    [
        "export LIST=/code:$LIST",
        "export LIST='/code'",
        'export LIST="${LIST}:/code"',
        "export LIST=$APP:$LIST",
        'OWN="$APP/src"; LIST="${OWN}:$LIST"',
        "LIST=/code${LIST:+:$LIST}",
        'LIST="${LIST:+${LIST}:}/code"',
        "LIST=${LIST:-/code}",
        'LIST="${OTHER:-/code}:${LIST:-}"',
        "unset LIST",
        "cd /usr; LIST=$(pwd)/src:$LIST",
        'cd "/usr" && LIST="$PWD:$LIST"',
        "cd /usr; LIST=$(pwd):`pwd`/lib:$(echo $(pwd))/src:`pwd`/more",
        "cd /usr; LIST=$(echo 'print(f()[0])' >/dev/null; pwd):/code:$LIST",
        'eval "$(true)" && export LIST=/code:$LIST && N=$(id -u)',
    ],
)
def test_the_paths_are_those_of_a_real_shell(code, former):
    variables = {"APP": "/app", "LIST": former}
    real = subprocess.check_output(["/bin/sh", "-c", f'{code}; printf %s "$LIST"'], env=variables, text=True)
    assert possible_paths(code, "LIST", variables, homes=[])[-1] == ":".join(filter(None, real.split(":")))


def test_any_assignment_may_be_the_last_that_counts():
    code = 'LIST=/code:$LIST; echo "LIST=${LIST%%:*}"; [ -n "$LIST" ] || LIST=$(dirname $0)/src'
    assert {"/lib", "/code:/lib", "/app/src"} <= set(possible_paths(code, "LIST", {"LIST": "/lib"}, homes=["/app"]))
