"""A subshell has only the traps that it has set itself, although it still catches the signals of its script."""

import contextlib
import os
import shutil
import signal
import subprocess

import psutil
import pytest

from chaos.waiting import wait_until
from depalma.agent.monitor import process_roles, shell_traps
from depalma.agent.monitor.process_roles import Role
from tests.support.processes import named

TRAPS = "trap : EXIT; trap : USR1 TERM"
SUBSHELLS = [
    "(BODY)",
    "( (BODY); :)",
    "main() { BODY; }; main | cat",
    "main() { BODY; }; main & wait",
    "echo | while read -r line; do BODY; done",
    "{ BODY; } & wait",
    "text=$(BODY)",
    "cat <(BODY)",
    "(cat <(BODY); :)",
    "coproc { BODY; }; wait",
]


@pytest.fixture
def shell_above_sleep(tmp_path):
    """Starts a script, and returns the shell that runs its `sleep`, followed by the shells above that one."""
    with contextlib.ExitStack() as stack:

        def start(text, shell="bash"):
            if not shutil.which(shell.split()[0]):
                pytest.skip(f"{shell} is not installed")
            (tmp_path / "job.sh").write_text(f"{text}\n:\n")
            script = subprocess.Popen([*shell.split(), "job.sh"], cwd=tmp_path, start_new_session=True)
            stack.enter_context(script)
            stack.callback(os.killpg, script.pid, signal.SIGKILL)
            below = psutil.Process(script.pid).children
            wait_until(lambda: named(below(recursive=True), "sleep"), what="sleep runs", within_s=30)
            above = [one.pid for one in named(below(recursive=True), "sleep")[0].parents()]
            return above[: above.index(script.pid) + 1]

        yield start


def handlers(pids, number=signal.SIGUSR1):
    return [one.pid for one in process_roles.survey(reversed(pids), number) if one.handles_signal]


@pytest.mark.parametrize("traps", [TRAPS, "trap : USR1 TERM; trap : EXIT"])
@pytest.mark.parametrize("own", ["", "trap : HUP;", "trap >/dev/null;", "trap : EXIT;", "trap : USR1;"])
@pytest.mark.parametrize("form", SUBSHELLS)
def test_a_subshell_of_bash_has_only_its_own_traps(shell_above_sleep, form, own, traps):
    pids = shell_above_sleep(f"{traps}; {form.replace('BODY', f'{own} env sleep 600; :')}")
    subshell, script = pids[0], pids[-1]
    assert handlers(pids) == ([script, subshell] if "USR1" in own else [script])
    assert handlers(pids, signal.SIGTERM) == [script]
    assert shell_traps.runs_exit_trap_on_signals(script)
    assert shell_traps.runs_exit_trap_on_signals(subshell) == ("EXIT" in own)


@pytest.mark.parametrize(
    "line",
    [
        'echo "$(sleep 600; :)" | cat',
        "(: | cat <(sleep 600; :); :)",
        "echo 'sleep 600; :' >plain; chmod +x plain; ./plain",
        "echo 'sleep 600; :' >plain; chmod +x plain; (./plain; :)",
    ],
)
def test_other_forks_of_bash_have_no_traps(shell_above_sleep, line):
    pids = shell_above_sleep(f"{TRAPS}; {line}")
    assert handlers(pids) == pids[-1:]


@pytest.mark.parametrize(("outer", "own"), [(TRAPS, ""), (TRAPS, "trap : USR1;"), ("", "trap : EXIT USR1;")])
@pytest.mark.parametrize("form", ["{ BODY; } & wait", "main() { BODY; }; main | cat"])
@pytest.mark.parametrize("shell", ["bash", "dash", "busybox sh", "zsh", "ksh"])
def test_without_its_memory_a_subshell_has_only_its_own_traps(shell_above_sleep, monkeypatch, shell, form, outer, own):
    monkeypatch.setattr(shell_traps, "_MOST_EXECUTABLE_BYTES", 0)
    pids = shell_above_sleep(f"{outer}\n{form.replace('BODY', f'{own} env sleep 600; :')}", shell)
    keeps_traps = shell == "zsh" and "|" in form  # There, a function in a pipeline does run its script's trap.
    assert (pids[0] in handlers(pids), pids[-1] in handlers(pids)) == (bool(own) or keeps_traps, bool(outer))


@pytest.mark.parametrize(("own", "role"), [("", Role.OTHER), ("trap : EXIT;", Role.SAVER)])
@pytest.mark.parametrize("form", ["{ BODY; } & wait", "main() { BODY; }; main | cat"])
@pytest.mark.parametrize("traps", [TRAPS, "trap : EXIT"])
def test_on_sigterm_a_subshell_saves_only_in_its_own_exit_trap(shell_above_sleep, traps, form, own, role):
    pids = shell_above_sleep(f"{traps}; {form.replace('BODY', f'{own} env sleep 600; :')}")
    assert process_roles.survey(reversed(pids), signal.SIGTERM, ends_scripts=True)[-1].role is role
