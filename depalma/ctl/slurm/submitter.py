"""What a Slurm script takes from its submitter: variables, umask and limits, and the options that its host needs."""

from __future__ import annotations

import os
import re
import shlex
import socket
from collections.abc import Mapping
from math import ceil
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from depalma.client.connecting.login import login_name
from depalma.common.files import whole_files
from depalma.ctl.slurm.notation import parse_memory
from depalma.ctl.slurm.options import STREAM_OPTIONS, export_entries
from depalma.ctl.slurm.outside_image import host_files, outside_image, start_of
from depalma.ctl.slurm.translation import Translation
from depalma.ctl.spec.bash_functions import exported_functions
from depalma.model.attempts.set_variables import users_variables
from depalma.model.data.job_paths import SlurmScript
from depalma.model.software.images import Image, variables_left_to
from depalma.model.submission.slurm_scripts import OPTIONS_BY_FIELD, named_as_variables
from depalma.model.text import saved_text

#: Variables about the submitter's session, which would be wrong on the host, and the cluster's secrets.
_NOT_EXPORTED = re.compile(
    r"(DEPALMA_|SLURMD_|SSH_|XDG_|DBUS_|BASH_FUNC_).*|HOME|USER|LOGNAME|HOSTNAME|TMPDIR|PWD|OLDPWD|SHLVL|_"
    r"|DISPLAY|XAUTHORITY|KRB5CCNAME|SLURM_(CONF|JWT|CPUS_PER_TASK)|(CUDA|ROCR|HIP)_VISIBLE_DEVICES"
)
_OF_THE_JOB = ("account", "qos", "reservation", "dependency", "licenses")
_AS_GIVEN = ("cpus-per-gpu", "ntasks-per-core", "ntasks-per-socket", "threads-per-core", "distribution", "open-mode")


class Exported(NamedTuple):
    """The variables that a Slurm script takes from its submitter."""

    named: dict[str, str]  #: by --export, --export-file or --container-env
    others: dict[str, str]  #: by `ALL`, which is the default


def exported(values: Mapping[str, str], environ: Mapping[str, str], image: Image | None = None) -> Exported:
    """Returns the variables that Slurm's options ask for. Errors: OSError, BadText.

    As in Slurm, `ALL` wins over the values before it. As with Pyxis, an image wins over variables that are not named.
    """
    entries = export_entries(values.get("export") or ("" if "export-file" in values else "ALL"))
    if file := values.get("export-file"):
        data = whole_files.read(f"/dev/fd/{file}" if file.isdecimal() else file)
        entries += [saved_text.decode(entry, file) for entry in data.split(b"\0") if entry]
    if image is not None:
        entries = [*values.get("container-env", "").split(","), *entries]
    named: dict[str, str] = {}
    others: dict[str, str] = {}
    for entry in entries:
        name, equals, value = entry.partition("=")
        if entry.upper() == "ALL":
            others = _of_user(environ) | ({} if image else exported_functions(environ))
            named = {name: others.get(name, value) for name, value in named.items()}
        elif equals or name in environ:
            named[name] = value if equals else environ[name]
    left_out = {*named, *(variables_left_to(image) if image else ())}
    return Exported(named, {name: value for name, value in others.items() if name not in left_out})


def _of_user(environ: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that `ALL` means. Within a job of a real Slurm, its variables describe that job."""
    of_job = ("SLURM_",) if "SLURM_JOB_ID" in environ else ()
    return {
        name: value
        for name, value in users_variables(environ).items()
        if not (_NOT_EXPORTED.fullmatch(name) or name.startswith(of_job))
    }


def slurm_fields(slurm: Translation, spec: Mapping[str, Any], path: Path | None, image: Image | None) -> dict[str, Any]:
    """Returns the JSON of the fields that a job gets for its Slurm script at `path`. Errors: OSError, BadText."""
    values = slurm.values
    named, others = exported(values, os.environ, image)
    taken = others | named
    if odd := [name for name in taken if re.search("[\ud800-\udfff]", taken[name])]:
        # A spec holds only UTF-8. These values are variables too, so that backups without secrets leave them out.
        export = os.fsencode(shlex.join(["export", *(f"{name}={taken.pop(name)}" for name in odd)]))
        taken["_d_export"] = re.sub(rb"[\\\x80-\xff]", lambda byte: b"\\0%03o" % byte[0][0], export).decode()
    stated = _stated_variables(slurm, spec) | spec.get("env", {})
    options = {name: values[name] for names in OPTIONS_BY_FIELD.values() for name in names if name in values}
    is_posix = os.name == "posix"
    script = SlurmScript(
        path=_path_from_here(path),
        submit_dir=stated["SLURM_SUBMIT_DIR"],
        exported=tuple(sorted(taken.keys() - named.keys() - stated.keys())),
        options=options | {name: os.path.expanduser(options[name]) for name in STREAM_OPTIONS if name in options},
        nodes=slurm.nodes,
        tasks=slurm.tasks,
        cpus_per_task=slurm.cpus_per_task,
        cpus=ceil(slurm.cpus),
        gpus=ceil(slurm.gpus),
        memory_per_cpu_bytes=parse_memory(values.get("mem-per-cpu", "0")),
        memory_per_gpu_bytes=parse_memory(values.get("mem-per-gpu", "0")),
        signal=slurm.signal,
        host_files=host_files(values, start_of(spec)) if image else {},
        login=login_name(),
        umask=_umask() if is_posix else None,
        limits=_limits() if is_posix and slurm.passes_on_limits else {},
    )
    fields = {"env": taken | stated, "slurm_script": msgspec.to_builtins(script)}
    return fields | ({"outside_image": outside_image(values, start_of(spec))} if image else {})


def _stated_variables(slurm: Translation, spec: Mapping[str, Any]) -> dict[str, str]:
    """Returns those of Slurm's variables that no change of the job can outdate. Its hosts set the others."""
    values = slurm.values
    found: dict[str, object] = {
        "job-qos": "normal",
        "cluster-name": slurm.cluster,
        "submit-dir": os.getcwd(),
        "submit-host": socket.gethostname(),
        **{f"job-{name}": values[name] for name in _OF_THE_JOB if name in values},
        **{name: values[name] for name in _AS_GIVEN if name in values},
    }
    if "overcommit" in values:
        found["overcommit"] = 1
    if "ALL" not in (values.get("export") or "ALL").upper().split(","):
        # As in Slurm, it is the default of the steps. They also get what other options have named.
        listed = values["export"], values.get("container-env"), *spec.get("env", ())
        found["export-env"] = ",".join(filter(None, listed))
    return named_as_variables(found)


def _path_from_here(path: Path | None) -> str:
    """Returns the path of a script, relative if it lies below the working directory; empty if it is no file."""
    if path is None:
        return ""
    path = path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path
    return path.as_posix().encode(errors="replace").decode()  # A spec holds only UTF-8.


def _umask() -> int:
    mask = os.umask(0o077)  # It cannot be read without setting it.
    os.umask(mask)
    return mask


def _limits() -> dict[str, str]:
    """Returns the submitter's limits of the stack and of open files.

    Unlike Slurm, hosts lower none: the submitter may be a laptop that allows 256 files.
    """
    import resource  # Windows has no such module.

    limits = {}
    for option, number, unit in (("-s", resource.RLIMIT_STACK, 1024), ("-n", resource.RLIMIT_NOFILE, 1)):
        soft, _ = resource.getrlimit(number)
        limits[option] = "unlimited" if soft == resource.RLIM_INFINITY else str(soft // unit)
    return limits
