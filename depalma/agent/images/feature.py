"""Turns the processes of a job with an image into those of the launcher, and warns of an old driver."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from depalma.agent.attempt_listener import AttemptListener
from depalma.agent.core import events as ev
from depalma.agent.images import tools
from depalma.agent.images.launcher import DRIVER, TOOLS
from depalma.agent.images.runtime import ImageRuntime, entry_point_of, for_this_host, variables_of
from depalma.agent.launch.basics import AGENT_PYTHON
from depalma.agent.launch.feature import Feature
from depalma.agent.launch.plan import LaunchPlan, Process, Role
from depalma.agent.launch.variables import Source
from depalma.model.attempts.in_task import JOB_IMAGE
from depalma.model.attempts.ports import NOTEBOOK_TAG
from depalma.model.data.job_paths import OutsideImage
from depalma.model.data.submit_directory import starts_beside_files
from depalma.model.jobs import JobSpec, has_staged_files, may_get_gpus
from depalma.model.software.driver_requirements import compatibility_warning
from depalma.model.software.images import IMAGE_COMMAND, Image, outside_prefix
from depalma.model.submission.typed_commands import names_shell

_TOPIC = "older driver"


class ImageFeature(Feature):
    """The image itself is installed as an environment (projects/needs.py)."""

    def __init__(self, runtime: ImageRuntime) -> None:
        self._runtime = runtime

    def add_to(self, plan: LaunchPlan) -> None:
        image, variables = plan.spec.image, plan.variables
        variables.withhold(JOB_IMAGE)  # It may describe the task that has submitted the job.
        if image is None:
            return
        plan.has_own_root = True
        plan.interpreter, plan.package_directory = image.interpreter, f"{TOOLS}/site-packages/depalma"
        plan.wrappers.append(partial(self._in_image, plan, image))

        variables.inherited = variables_of(image)
        # Each job that inherits the image says for itself which Python it needs.
        description = msgspec.json.encode(msgspec.structs.replace(image, python="")).decode()
        variables.set(Source.TASK, {JOB_IMAGE: description, AGENT_PYTHON: tools.PYTHON})
        variables.append(Source.TASK, "PATH", tools.PROGRAMS)
        if may_get_gpus(plan.spec):
            variables.append(Source.TASK, "PATH", f"{DRIVER}/bin")
            # The first exists only if the image's compatibility libraries take the place of the host's.
            # Workers need both at their start, when they get nothing of `Source.TASK`.
            variables.append(Source.DEFAULT, "LD_LIBRARY_PATH", f"{DRIVER}/compat", f"{DRIVER}/lib")
        if "PYTHONPATH" in variables.inherited:  # A worker has to follow its relative entries for each call.
            variables.set(Source.DEFAULT, {"PYTHONPATH": variables.inherited["PYTHONPATH"]})

    def _in_image(self, plan: LaunchPlan, image: Image, process: Process) -> Process:
        """Returns a process that runs the launcher, which enters the image and then starts the original `process`."""
        spec = plan.spec
        # The launcher is a program of the host, and looks for the GPU driver on the agent's own library path.
        # Its Python would also replace an LC_CTYPE of `C`.
        only_inside = {name: value for name, value in process.variables.items() if name.startswith(("LD_", "LC_"))}
        variables = {name: value for name, value in process.variables.items() if name not in only_inside}
        passed_on = [*variables, *(["TERM"] if spec.terminal else [])]
        working_directory = for_this_host(image).working_directory
        lacks_command = process.role is Role.COMMAND and list(process.argv) == [IMAGE_COMMAND]
        outside = spec.outside_image or OutsideImage()
        mounted, submit_directory = filter(os.path.isabs, outside.directories), outside.submit_directory
        host_cwd = spec.host_cwd if spec.cwd and spec.host_cwd and spec.host_cwd.path == spec.cwd else None
        launch = self._runtime.launch(image, plan.user, plan.scratch, passed_on)._replace(
            variables=variables_of(image) | only_inside,
            cwd=spec.cwd,
            requires_host_cwd=host_cwd is not None,
            working_directory=os.path.normpath(os.path.join("/", working_directory)),
            starts_in_image=_starts_in_image(spec, image),
            is_command=process.role is Role.COMMAND,
            has_files=has_staged_files(spec),
            may_exit_to_resume=bool(spec.checkpoint_exit_code),
            entry_point=entry_point_of(spec, image),
            is_line=bool(spec.line or spec.script or spec.shell),
            project_directory=spec.project.directory if spec.project else "",
            outside_directories=[(outside_prefix(path) + path, path) for path in mounted],
            submit_directory=submit_directory.path if submit_directory else "",
            submit_directory_id=submit_directory.identity if submit_directory else "",
            prefers_bash=process.role is Role.COMMAND and bool(spec.line) and not names_shell(spec),
            has_gpus=may_get_gpus(spec),
            joins=process.role is Role.SESSION,
        )
        launch = launch._replace(reads=process.reads)
        if process.seal is not None:  # Its mounts are its seal.
            launch = self._runtime.sealed(launch, process.seal)
        argv = _image_command(spec, image) if lacks_command else process.argv
        return process._replace(
            argv=launch.command(*argv),
            seal=None,
            variables=variables | launch.environment(),
            cwd="" if spec.cwd else process.cwd,  # It may exist only in the image, so the launcher enters it.
        )


def _starts_in_image(spec: JobSpec, image: Image) -> bool:
    """Returns whether the tasks of a job start in the working directory of its image. Errors: OSError."""
    if spec.cwd:
        return False
    # Slurm's options choose the directory of a script, and a notebook shows the files of its job.
    has_own_directory = spec.outside_image is not None or NOTEBOOK_TAG in spec.tags
    if not has_own_directory and (entry_point_of(spec, image) or spec.argv == (IMAGE_COMMAND,)):
        return True
    return bool(for_this_host(image).working_directory) and not starts_beside_files(spec)


def _image_command(spec: JobSpec, image: Image) -> Sequence[str]:
    """Returns the command of a job that names none. Errors: ValueError, OSError."""
    command = for_this_host(image).command if spec.entrypoint is None else ()
    if not command and not entry_point_of(spec, image):
        raise ValueError(f"the image {image.reference} has no command of its own; give one after --")
    return command


class ImageWarnings(AttemptListener):
    """Warns each attempt whose card has an older driver than the CUDA of its image. `deliver` goes to the core."""

    def __init__(self, deliver: Callable[[ev.AnyEvent], None]) -> None:
        self._deliver = deliver

    async def started(self, attempt: ev.LocalAttempt) -> None:
        """Shows the warning while the attempt runs."""
        if text := _warning(attempt):
            self._deliver(ev.WarnUser(attempt.ref, _TOPIC, text))

    def ended(self, attempts: dict[ev.LocalAttempt, float]) -> None:
        """Adds the warning to attempts that ended too soon for `started`, as on a failing import."""
        for attempt in attempts:
            if text := _warning(attempt):
                attempt.warnings[_TOPIC] = text


def _warning(attempt: ev.LocalAttempt) -> str:
    spec = attempt.job.spec
    if spec.image is None or not (cards := attempt.argument.cards) or cards[0].driver is None:
        return ""
    return compatibility_warning(spec.image, spec.env, cards[0].driver)
