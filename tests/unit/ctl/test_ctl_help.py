"""Finding one's way: the help, global options in any place, and habits from other tools."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from depalma.ctl import habits
from depalma.ctl.main import cli
from depalma.ctl.reference import leaves
from depalma.ctl.render.help_screens import grouped_options

pytestmark = pytest.mark.usefixtures("own_environment")
LEAVES = leaves()
GROUPS = sorted({name.rpartition(" ")[0] for name in LEAVES})
#: In Slurm's other commands, -h does not ask for help.
SLURM_COMMANDS = ["sbatch", "srun", "sacct", "scontrol", "sacctmgr"]


def ctl(line: str) -> Result:
    return CliRunner().invoke(cli, line.split())


@pytest.mark.parametrize("name", [*GROUPS, *LEAVES, *SLURM_COMMANDS])
def test_short_help_fits_a_screen_with_the_next_prompt(name: str) -> None:
    result = ctl(f"{name} -h")
    lines = result.stdout.splitlines()
    assert (result.exit_code, lines[0].startswith("Usage: ")) == (0, True)
    assert len(lines) < 24
    assert max(map(len, lines)) <= 80


@pytest.mark.parametrize("name", LEAVES)
def test_short_help_has_the_essentials_and_long_help_has_all(name: str) -> None:
    short, whole = ctl(f"{name} -h").stdout, ctl(f"{name} --help").stdout
    group, _, word = name.rpartition(" ")
    assert LEAVES[name].hidden or word in ctl(f"{group} -h").stdout.split()
    assert "Examples:" in short
    is_whole = sorted(re.findall(r"\w+", short)) == sorted(re.findall(r"\w+", whole))
    assert is_whole or f"depalmactl {name} --help" in short
    assert all(line in short for line in LEAVES[name].main_options.values())
    for options in grouped_options(LEAVES[name]).values():
        assert all(option.opts[-1] in whole for option in options)
        assert all(option.opts[-1] in short for option in options if option.required)


@pytest.mark.parametrize(("name", "flag"), [("notebook", "--after-each"), ("run", "--pack"), ("cron add", "--after")])
def test_an_option_without_sense_is_not_offered(name: str, flag: str) -> None:
    assert f"{flag} " in ctl("submit --help").stdout
    assert f"{flag} " not in ctl(f"{name} --help").stdout


@pytest.mark.parametrize("line", ["help host drain", "host help drain", "help drain", "node cordon --help"])
def test_help_is_a_command_too(line: str) -> None:
    assert ctl(line).stdout == ctl("host drain --help").stdout != ""


def test_each_habit_leads_to_its_command() -> None:
    for ours, others in habits._COMMANDS.items():
        for habit in others:
            assert ctl(f"{habit} --help").stdout.startswith(f"Usage: depalmactl {ours.partition(' -')[0]} ["), habit
    assert ctl("status 42 --help").stdout.startswith("Usage: depalmactl show ")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("stop 3", "`cancel JOB`"),
        *((word, "`rm JOB` frees") for word in ("clean", "delete 3")),
        *((word, "`usage --users`") for word in ("du -h", "df")),
        ("data add images/", "the arguments are NAME DIR"),
        ("notebook 3 --preempt", "--preempt cannot be used with JOB"),
        ("submit --time=10 -- true", "use --timeout"),
        ("submit -p gpu -- true", "use --group"),
        ("run -d true", "`submit`"),
        ("jobs --json", "use -o json"),
        ("jobs --waiting --do cancel", "--do cannot be used with --waiting"),
        ("jobs --tag= --do cancel", "would match every job"),
        ("events --audit -f", "--follow cannot be used with --audit"),
        ("events -o csv", "needs --audit"),
        ("usage --since 2d", "--since needs --by"),
        ("show 1 --first 3", "--first needs --report map"),
    ],
)
def test_a_wrong_turn_is_told_the_way(line: str, advice: str) -> None:
    result = ctl(line)
    assert (result.exit_code, advice in result.stderr) == (2, True), result.stderr


@pytest.mark.parametrize("line", ["{} host ls", "host {} ls", "host ls {}", "submit {} -- true", "map {} true ::: a"])
def test_global_options_may_stand_anywhere(line: str) -> None:
    assert "no context 'lab'" in ctl(line.format("--context lab")).stderr


def test_a_script_cannot_choose_the_cluster(tmp_path: Path, closed: str) -> None:
    (tmp_path / "job.sh").write_text(f"#DEPALMA --masters {closed}\ntrue\n")
    result = ctl(f"submit {tmp_path}/job.sh")
    assert (result.exit_code, "--masters" in result.stderr, closed in result.stderr) == (2, True, False)
    assert "line 1" in result.stderr


@pytest.mark.parametrize(("mode", "warns"), [(0o644, True), (0o600, False)])
def test_context_add_warns_of_a_token_that_others_can_read(mode: int, warns: bool, tmp_path: Path, closed: str) -> None:
    (tmp_path / "token").write_text("t" * 43)
    (tmp_path / "token").chmod(mode)
    assert ("chmod 600" in ctl(f"context add lab {closed} --token-file {tmp_path}/token").stderr) == warns
