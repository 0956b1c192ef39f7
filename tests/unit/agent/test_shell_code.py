"""What an entry point's text says about a list of paths."""

import subprocess

import pytest

from depalma.agent.images.shell_code import paths_after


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
    ],
)
def test_the_paths_are_those_of_a_real_shell(code, former):
    variables = {"APP": "/app", "LIST": former}
    real = subprocess.check_output(["/bin/sh", "-c", f'{code}; printf %s "$LIST"'], env=variables, text=True)
    assert paths_after(code, "LIST", variables, homes=[]) == ":".join(filter(None, real.split(":")))
