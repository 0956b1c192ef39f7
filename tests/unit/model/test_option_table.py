"""The table of options agrees with what cannot be made from it, and the builder reads paths as users mean them."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from depalma.client.options import ChangeOptions, FunctionOptions
from depalma.client.submission import specs
from depalma.master.state.handlers.validation import spec_problem
from depalma.model.jobs import OPTIONS, JobSpec
from depalma.model.options import GROUPS

GIVEN_BY_USERS = {name: option for name, option in OPTIONS.items() if option.kind}
FIELDS = JobSpec.__struct_fields__


def test_python_has_a_typed_keyword_for_each_option() -> None:
    only_flags = {"in_scratch", "no_project"}
    no_fields = {"echo", "durable"}
    assert GIVEN_BY_USERS.keys() - only_flags == {*FunctionOptions.__annotations__, "array"} - no_fields
    assert {name for name, option in GIVEN_BY_USERS.items() if option.changeable} == set(ChangeOptions.__annotations__)


def test_no_row_hides_another_by_its_keyword() -> None:
    assert {option.field for option in OPTIONS.values()} == set(FIELDS)


def test_each_row_is_complete() -> None:
    for option in OPTIONS.values():
        assert option.group in GROUPS
        assert set(option.not_in) <= {"submit", "run", "map", "cron", "notebook"}
        assert option.help.endswith(".") == bool(option.usage), option
        if option.form is not None:
            assert option.label, option
            assert option.kind in ("text", "texts", "whole", "number", "size", "duration"), option


def test_the_state_refuses_what_is_outside_a_range() -> None:
    for option in OPTIONS.values():
        for value in (option.range[0] - 2, option.range[1] + 1) if option.range else ():
            wrong = spec_problem(JobSpec(kind="command", argv=("true",), gpus=1, **{option.field: value}))
            assert wrong, option
            assert wrong.message.startswith(f"{option.field}: {value} given"), option


@pytest.mark.parametrize(
    ("cwd", "options", "expected_cwd", "expected_stdout"),
    [
        ("~/x", {"stdout": "out"}, "/home/ada/x", "/home/ada/x/out"),
        ("sub", {"stdout": "~/out"}, "/usr/sub", "/home/ada/out"),
        ("", {"stdout": Path("out"), "outputs": "*.png"}, "", "/usr/out"),
        ("", {"stdout": "out.%t.txt", "outputs": "**/*.txt"}, "", "out.%t.txt"),
        ("", {"stdout": "ckpt/log", "checkpoint": "ckpt"}, "", "ckpt/log"),
    ],
)
def test_paths_are_the_callers_unless_the_job_collects_the_file(
    cwd: str, options: Any, expected_cwd: str, expected_stdout: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", "/home/ada")
    monkeypatch.chdir("/usr")
    spec = specs.command_job(["true"], cwd=cwd, options=options).spec
    assert (spec.cwd, spec.stdout) == (expected_cwd, expected_stdout)


def test_inputs_may_come_from_a_generator(tmp_path: Path) -> None:
    (tmp_path / "a").touch()
    with specs.command_job(["true"], options={"inputs": tmp_path.glob("*")}).inputs as packed:
        assert packed.seek(0, os.SEEK_END)


def test_python_takes_the_login_name_as_the_shell_does() -> None:
    program = "from depalma.client.submission import specs; print(specs.fields({})['user'])"
    environment = os.environ | {"LOGNAME": "", "USER": "alice"}
    assert subprocess.check_output([sys.executable, "-c", program], env=environment, text=True) == "alice\n"
