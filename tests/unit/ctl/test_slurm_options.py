"""No option of Slurm's commands is accepted and ignored in silence.

Each is compared with real Slurm by a program, or is refused, or the manual says that it does nothing.
"""

from __future__ import annotations

import re
from importlib import import_module

import pytest

from depalma.ctl.command import SLURM_COMMANDS
from depalma.ctl.slurm.options import STEP, WITHOUT_EFFECT
from depalma.ctl.slurm.steps import refusals
from depalma.ctl.slurm.steps.nodes import Node
from depalma.ctl.slurm.steps.request import Request
from depalma.ctl.slurm.translation import Given
from depalma.ctl.spec.script import Script
from tests.support.differences import DOCS
from tests.support.slurm_programs import PROGRAMS, recorded_answers
from tests.unit.ctl.test_ctl_script import lab

TABLES = {name: import_module(f"depalma.ctl.slurm.{name}").OPTIONS for name in SLURM_COMMANDS} | {"step": STEP}
#: One piece of code answers these for all commands.
OF_ALL_COMMANDS = {"help", "usage", "version", "clusters"}
#: Debian's Slurm lacks these, so other tests show that they work.
NOT_IN_DEBIAN = {
    "container-image", "container-workdir", "container-entrypoint", "no-container-entrypoint", "container-env",  # Pyxis
    "tres-per-task", "external-launcher",  # of later releases
    "workdir",  # of earlier ones
}  # fmt: skip
#: These are honoured, but no recorded program has them.
BY_OTHER_TESTS = {"sbatch": {"distribution"}, "step": {"time", "pty"}}
#: `sacct` has it since Slurm 23.02.
NOT_IN_DEBIANS_SACCT = {"array"}


def compared(command):
    """`srun` outside of a job makes its job as `sbatch` does."""
    starts = ("srun_", "sbatch_") if command == "srun" else f"{command}_"
    texts = (program.text for name, program in PROGRAMS.items() if name.startswith(starts))
    return set(re.findall(r"--([\w-]+)", "".join(texts)))


def without_effect(command):
    section = (DOCS / "slurm-differences.md").read_text().split("## Options without an effect\n")[1]
    rows = re.findall(r"(?m)^\|(.*?)\|(.*?)\|", section)
    of_command = (options for commands, options in rows if re.search(command.replace("step", "step|srun"), commands))
    return set(re.findall(r"--([\w-]+)", "".join(of_command)))


def is_refused(command, option):
    try:
        if command == "step":
            refusals.check(Request({option: "1"}, ["true"], {}, [Node("h1", "h1", "h1")]), {})
        elif command in ("sbatch", "srun"):
            script, cluster = Script("#SBATCH\n"), lab()
            cluster.settings["translations"] = {}
            script.sbatch[option] = Given(1, "1")
            script.directives(cluster)
    except ValueError as error:  # An error about the value says nothing about a valid one.
        return "it is not supported" in str(error)
    return False


def test_the_manual_lists_the_options_without_effect():
    assert without_effect("sbatch") == WITHOUT_EFFECT
    assert without_effect("step") == refusals.WITHOUT_EFFECT_ON_STEPS


@pytest.mark.parametrize("command", TABLES)
def test_no_option_is_ignored_in_silence(command):
    known = compared(command) | without_effect(command) | OF_ALL_COMMANDS | NOT_IN_DEBIAN
    known |= NOT_IN_DEBIANS_SACCT if command == "sacct" else set()
    known |= BY_OTHER_TESTS.get(command, set())
    assert [name for name in TABLES[command].names() if name not in known and not is_refused(command, name)] == []
    assert without_effect(command) - set(TABLES[command].names()) == set()


@pytest.mark.parametrize("command", TABLES)
def test_each_variable_stands_for_an_option(command):
    assert set(TABLES[command].variables.values()) <= set(TABLES[command].names())


def test_slurm_has_answered_each_program_as_it_is_now():
    assert PROGRAMS.keys() - recorded_answers().keys() == set(), "run bin/record_slurm.py"


@pytest.mark.parametrize(
    ("command", "variable", "on", "off"),
    [
        ("sbatch", "SBATCH_WAIT", ["", "1", "-1", "YES"], ["0", "no", "false", "off"]),
        ("sbatch", "SBATCH_EXCLUSIVE", [""], []),
        ("step", "SLURM_KILL_BAD_EXIT", [""], []),
        ("step", "SLURM_LABELIO", ["", "2", "yes"], ["0", "no", "false", "true"]),
        ("scancel", "SCANCEL_BATCH", ["true", "T"], ["", "1", "yes", "false"]),
        ("squeue", "SQUEUE_ARRAY", ["", "0", "no", "1"], []),
    ],
)
def test_a_variable_turns_a_flag_on_as_in_slurm_22_05(command, variable, on, off):
    assert [value for value in on + off if TABLES[command].in_environment({variable: value})] == on


@pytest.mark.parametrize("value", ["true", "True", "on", "y"])
def test_a_word_for_yes_that_slurm_would_ignore_is_refused(value):
    with pytest.raises(ValueError, match=f"SBATCH_WAIT={value}: .* write 1 or 0"):
        TABLES["sbatch"].in_environment({"SBATCH_WAIT": value})
