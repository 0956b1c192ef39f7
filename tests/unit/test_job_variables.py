"""The options that releases up to 0.6 have stored as variables become fields, with the same effects."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from depalma.master.state.handlers.validation import spec_problem
from depalma.master.state.kept_workers import pool_of
from depalma.model import JobSpec
from depalma.model.data.job_paths import HostCwd, OutsideImage, SlurmScript, SubmitDirectory
from depalma.model.jobs import Parent
from depalma.upgrades.job_variables import archived_with_fields, with_fields

COMMAND = JobSpec(kind="command", argv=("true",), cwd="/lab")
KEEP_STATE = "DEPALMA_KEEP_STATE"
OF_SLURM = {"SLURM_TASKS_PER_NODE": "1", "SLURM_SUBMIT_DIR": "/lab"}
CASES: list[tuple[dict[str, str], dict[str, Any]]] = [
    ({"DEPALMA_MAIL_TYPE": "END,fail", "DEPALMA_MAIL_USER": "a@b,c"},
     {"mail_type": ("END", "fail"), "mail_user": ("a@b", "c")}),
    ({"DEPALMA_PARENT": "4.0.1.7", "A": "b"}, {"parent": Parent(4, 0, 1, 7), "env": {"A": "b"}}),
    ({"DEPALMA_PARENT": "4.0.1." + "9" * 20}, {"parent": Parent(0, 0, 0, 0)}),
    ({"DEPALMA_LOG_LEVELS": "root=20,a=b=-1,c=loud"}, {"log_levels": {"root": 20, "a=b": -1}}),
    ({KEEP_STATE: "1"}, {"keep_state": True}),
    ({KEEP_STATE: "model"}, {"keep_state": "model"}),
    ({KEEP_STATE: "private-ab"}, {"private_workers": "private-ab"}),
    ({KEEP_STATE: ""}, {}),
    ({"DEPALMA_SUBMIT_DIR": "/a", "DEPALMA_SUBMIT_DIR_ID": "5:9"}, {"submit_directory": SubmitDirectory("/a", 5, 9)}),
    ({"DEPALMA_SUBMIT_DIR": "/a"}, {"env": {"DEPALMA_SUBMIT_DIR": "/a"}}),
    ({"DEPALMA_HOST_CWD": "/lab"}, {"host_cwd": HostCwd("/lab")}),
    ({"DEPALMA_HOST_CWD": "/lab/."}, {"host_cwd": HostCwd("/lab", is_required=True)}),
    ({"DEPALMA_OUTSIDE_DIRECTORIES": "/a\n/b c", "DEPALMA_OUTSIDE_SUBMIT_DIR": "5:9 /b c"},
     {"outside_image": OutsideImage(("/a", "/b c"), SubmitDirectory("/b c", 5, 9))}),
    ({"SLURM_DEPALMA_SCRIPT": "a.sh", **OF_SLURM}, {"slurm_script": SlurmScript("a.sh", "/lab"), "env": OF_SLURM}),
    (OF_SLURM, {"env": OF_SLURM}),
]  # fmt: skip


@pytest.mark.parametrize(("env", "fields"), CASES)
def test_variables_become_fields(env: dict[str, str], fields: dict[str, Any]) -> None:
    assert with_fields(replace(COMMAND, env=env)) == replace(COMMAND, **fields)


@given(
    st.dictionaries(
        st.sampled_from(sorted({name for env, _ in CASES for name in env})),
        st.sampled_from(["x" * 131_072, *(value for env, _ in CASES for value in env.values())])
        | st.text("019.:,= /a\0\u0663", max_size=30),
    ),
    st.sampled_from([COMMAND, JobSpec(kind="function", function="m:f")]),
)
def test_any_values_are_migrated_once_and_refused_as_before(env: dict[str, str], plain: JobSpec) -> None:
    old = replace(plain, env=env)
    new = with_fields(old)
    assert with_fields(new) == new == msgspec.msgpack.decode(msgspec.msgpack.encode(new), type=JobSpec)
    assert spec_problem(new) == spec_problem(old)


@pytest.mark.parametrize(
    ("env", "pool_in_0_6"),
    [
        ({KEEP_STATE: "1"}, "4fc08f025d59ea83c68f89d6"),
        ({KEEP_STATE: "model", "A": "b", "DEPALMA_PARENT": "1.0.1.7", "DEPALMA_LOG_LEVELS": "root=20"},
         "f90a75f885a49335f4fac5b7"),
        ({KEEP_STATE: "private-ab", "DEPALMA_MAIL_TYPE": "END, fail", "DEPALMA_MAIL_USER": ""},
         "7a458efe62bccaa15a4d14c1"),
        ({KEEP_STATE: "1", "DEPALMA_HOST_CWD": "/lab/.", "DEPALMA_OUTSIDE_DIRECTORIES": "/a"},
         "d8935bfc2cf1c68be5657429"),
        ({KEEP_STATE: ""}, ""),
    ],
)  # fmt: skip
def test_a_stored_worker_still_matches_its_job(env: dict[str, str], pool_in_0_6: str) -> None:
    assert pool_of(with_fields(JobSpec(kind="function", function="m:f", gpus=1, env=env)), 0) == pool_in_0_6


def test_an_archived_job_keeps_its_directory() -> None:
    archived = archived_with_fields(replace(COMMAND, env={"DEPALMA_SUBMIT_DIR": "/a"}))
    assert archived == replace(COMMAND, submit_directory=SubmitDirectory("/a"))
