"""Up to 0.6, several options of a job travelled as variables in its `env`. This module makes fields of them. [pure]

Values are carried over as they were written, also those that had no effect, because the state has acted on them: the
name of a pool of kept workers is a hash of them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from depalma.model import JobSpec
from depalma.model.data.job_paths import HostCwd, OutsideImage, SlurmScript, SubmitDirectory
from depalma.model.jobs import Parent
from depalma.model.text.characters import ascii_int

_MAIL_TYPE, _MAIL_USER = "DEPALMA_MAIL_TYPE", "DEPALMA_MAIL_USER"
_PARENT, _LOG_LEVELS = "DEPALMA_PARENT", "DEPALMA_LOG_LEVELS"
_KEEP_STATE, _PRIVATE, _WITHOUT_NAME = "DEPALMA_KEEP_STATE", "private-", "1"
_SUBMIT_DIR, _SUBMIT_DIR_ID = "DEPALMA_SUBMIT_DIR", "DEPALMA_SUBMIT_DIR_ID"
_HOST_CWD, _REQUIRED = "DEPALMA_HOST_CWD", "/."
_OUTSIDE_DIRECTORIES, _OUTSIDE_SUBMIT_DIR = "DEPALMA_OUTSIDE_DIRECTORIES", "DEPALMA_OUTSIDE_SUBMIT_DIR"
_SCRIPT_PATH, _SIGN_OF_SLURM = "SLURM_DEPALMA_SCRIPT", "SLURM_TASKS_PER_NODE"
_STARTS_SCRIPT = '. "$DEPALMA_SCRATCH/.depalma/start"'
_MOST_CHARACTERS = 131_072
#: The variables that the manual has named, each with what takes its place.
_RETIRED = {
    _MAIL_TYPE: "give the option mail_type (--mail-type)",
    _MAIL_USER: "give the option mail_user (--mail-user)",
    _KEEP_STATE: "send an object with a setup method, or over HTTP the field keep_state",
    _LOG_LEVELS: "set the levels of your loggers, or over HTTP the field log_levels",
}
#: Only Depalma has set these. A job names them if a task submits it with all its own variables.
_PASSED_ON = frozenset({_PARENT, _SUBMIT_DIR_ID, _HOST_CWD, _OUTSIDE_DIRECTORIES, _OUTSIDE_SUBMIT_DIR, _SCRIPT_PATH})
_ALL = _PASSED_ON.union(_RETIRED, [_SIGN_OF_SLURM])
#: A job with a malformed parent has counted as nested, but no attempt has waited for it.
_UNKNOWN_PARENT = Parent(0, 0, 0, 0)
#: No directory has this ctime, so no host shares one whose id was malformed.
_NEVER = 1 << 62


def with_fields(spec: JobSpec) -> JobSpec:
    """Returns a spec with fields in place of the variables that were options."""
    fields = _fields_for(spec.env, spec.kind, spec.argv, spec.cwd)
    if spec.slurm_script is not None:  # The sign of Slurm is meant for the task too, and so outlasts a migration.
        fields.pop("slurm_script", None)
    return replace(spec, **fields) if fields.keys() - {"env"} else spec


def archived_with_fields(spec: JobSpec) -> JobSpec:
    """Does the same for an archived job. Of its variables, the archive has kept only the path of its submission."""
    if _SUBMIT_DIR not in spec.env:
        return spec
    return replace(spec, env={}, submit_directory=SubmitDirectory(spec.env[_SUBMIT_DIR]))


def retired_variable_problem(env: Mapping[str, str]) -> str:
    """Returns why a new job cannot have these variables, with today's spelling; empty if it can."""
    for name, advice in _RETIRED.items():
        if name in env:
            return f"env: {name} is no longer read; {advice}"
    return ""


def without_passed_on(spec: JobSpec) -> JobSpec:
    """Returns a new job without the variables that describe the submitting task, and would be taken for its options."""
    if _PASSED_ON.isdisjoint(spec.env):
        return spec
    return replace(spec, env={name: value for name, value in spec.env.items() if name not in _PASSED_ON})


def variables_in_pool_name(spec: JobSpec) -> dict[str, str]:
    """Returns a job's variables, and in their old form the options that go into the name of its pool.

    Snapshots store that name with each kept worker, and the log gives a worker only calls of the same pool.
    """
    name = spec.private_workers or (spec.keep_state if isinstance(spec.keep_state, str) else _WITHOUT_NAME)
    variables = spec.env | {_KEEP_STATE: name}
    if spec.mail_type:
        variables[_MAIL_TYPE] = ",".join(spec.mail_type)
    if spec.mail_user:
        variables[_MAIL_USER] = ",".join(spec.mail_user)
    if spec.host_cwd is not None:
        variables[_HOST_CWD] = spec.host_cwd.path + (_REQUIRED if spec.host_cwd.is_required else "")
    return variables


def _fields_for(given: Mapping[str, str], kind: str, argv: Sequence[str], cwd: str) -> dict[str, Any]:
    """Returns the fields that the variables stand for, with the remaining `env`; nothing if none is an option."""
    if _ALL.isdisjoint(given) or _was_refused(given):
        return {}
    env = dict(given)
    fields = _taken_of_any_job(env, cwd)
    if kind == "command":
        fields |= _taken_of_command(env, argv)
    return fields | {"env": env}


def _was_refused(env: Mapping[str, str]) -> bool:
    """Returns whether the state has refused these variables for their size. It has to go on doing so."""
    text = "".join([*env.keys(), *env.values()])
    return len(text) > _MOST_CHARACTERS or "\0" in text


def _taken_of_any_job(env: dict[str, str], cwd: str) -> dict[str, Any]:
    """Takes the options that jobs of both kinds may have out of `env`, and returns them as fields."""
    fields: dict[str, Any] = {}
    if _MAIL_TYPE in env:
        fields["mail_type"] = tuple(env.pop(_MAIL_TYPE).split(","))
    if _MAIL_USER in env:
        fields["mail_user"] = tuple(env.pop(_MAIL_USER).split(","))
    if _PARENT in env:
        numbers = _numbers(env.pop(_PARENT).split("."), 4)
        fields["parent"] = Parent(*numbers) if numbers else _UNKNOWN_PARENT
    if _LOG_LEVELS in env:
        entries = [entry.rpartition("=") for entry in env.pop(_LOG_LEVELS).split(",")]
        levels = {name: ascii_int(level) for name, _, level in entries if re.fullmatch(r"-?[0-9]{1,18}", level)}
        fields["log_levels"] = levels or None
    if _KEEP_STATE in env:
        name = env.pop(_KEEP_STATE)
        is_private = name.startswith(_PRIVATE)
        fields["private_workers"] = name if is_private else ""
        fields["keep_state"] = False if is_private or not name else name == _WITHOUT_NAME or name
    if _HOST_CWD in env:
        path = env.pop(_HOST_CWD)
        is_required = path != cwd and path.endswith(_REQUIRED)
        fields["host_cwd"] = HostCwd(path.removesuffix(_REQUIRED) if is_required else path, is_required)
    return fields


def _taken_of_command(env: dict[str, str], argv: Sequence[str]) -> dict[str, Any]:
    """Takes the options that only commands have out of `env`, and returns them as fields."""
    fields: dict[str, Any] = {}
    if _SUBMIT_DIR_ID in env:  # Without the id, the path is a variable like any other.
        fields["submit_directory"] = _directory(env.pop(_SUBMIT_DIR, ""), env.pop(_SUBMIT_DIR_ID))
    if _OUTSIDE_DIRECTORIES in env or _OUTSIDE_SUBMIT_DIR in env:
        directories = tuple(line for line in env.pop(_OUTSIDE_DIRECTORIES, "").split("\n") if line)
        identity, _, path = env.pop(_OUTSIDE_SUBMIT_DIR, "").partition(" ")
        fields["outside_image"] = OutsideImage(directories, _directory(path, identity) if path else None)
    if _SIGN_OF_SLURM in env and (_SCRIPT_PATH in env or (len(argv) > 2 and _STARTS_SCRIPT in argv[2])):
        fields["slurm_script"] = SlurmScript(env.pop(_SCRIPT_PATH, ""), env.get("SLURM_SUBMIT_DIR", ""))
    return fields


def _directory(path: str, identity: str) -> SubmitDirectory:
    """Returns the directory with this path and this `INODE:CTIME`."""
    return SubmitDirectory(path, *(_numbers(identity.split(":"), 2) or (0, _NEVER)))


def _numbers(texts: Sequence[str], count: int) -> list[int]:
    """Returns the texts as numbers of 64 bits; none unless there are so many of them, and all are such numbers."""
    numbers = [ascii_int(text) for text in texts if re.fullmatch(r"[0-9]{1,20}", text)]
    return numbers if len(numbers) == len(texts) == count and max(numbers) < 1 << 64 else []
