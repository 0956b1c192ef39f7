"""Turns the commands and workers of a job with an image into those of the launcher."""

from __future__ import annotations

import os
import platform
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

import depalma
from depalma.agent.core.worker_key import WorkerImage
from depalma.agent.gpus.variables import CUDA, HIP, ROCR
from depalma.agent.images import tools
from depalma.agent.images.directory import ImageDirectory
from depalma.agent.images.launcher import DRIVER, TOOLS, Launch
from depalma.agent.monitor.image_roots import ROOT_SUFFIX
from depalma.agent.projects.directory import runtime_directory
from depalma.model.environments import image_key
from depalma.model.images import IMAGE_COMMAND, JOB_IMAGE, Image, PlatformImage
from depalma.model.jobs import JobSpec, has_staged_files, may_get_gpus
from depalma.model.submit_directory import SUBMIT_DIR_ID

_DOCKER_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class ImageRuntime:
    """Says how processes enter images. All methods may raise OSError."""

    def __init__(self, root: Path, shared_directories: Iterable[str] = ()) -> None:
        self._root = root
        self._directory = ImageDirectory(root)
        self._shared = [str(root), *(os.path.abspath(os.path.expanduser(path)) for path in shared_directories)]
        self._lent: dict[str, str] = {}

    def prepare(self) -> None:
        """Writes Depalma's programs for images, once in the life of an agent."""
        self._lent = self._lent or tools.write_tools(runtime_directory(self._root) / "image-tools")

    def variables(self, spec: JobSpec) -> dict[str, str]:
        """Returns the search paths that the agent may extend. The launcher sets the image's other variables."""
        if spec.image is None:
            return {}
        given = _for_this_host(spec.image).env | spec.env
        programs = [given.get("PATH", _DOCKER_PATH), tools.PROGRAMS, *([f"{DRIVER}/bin"] if may_get_gpus(spec) else [])]
        variables = {"PATH": ":".join(programs), JOB_IMAGE: msgspec.json.encode(spec.image).decode()}
        return variables | {name: given[name] for name in given.keys() & {"PYTHONPATH"}}

    def launch(self, image: Image, user: str, scratch: str, passed_on: Iterable[str]) -> Launch:
        """Returns how a process with this scratch directory enters an image."""
        self.prepare()
        own = _for_this_host(image)
        return Launch(
            image=str(self._directory.root_of(image_key(image, user))),
            changes=scratch + ROOT_SUFFIX,
            shared=self._shared,
            lent=self._lent,
            variables={"PATH": _DOCKER_PATH} | own.env,
            passed_on=[*passed_on, CUDA, ROCR, HIP],  # An agent may be confined to some of the cards.
            user=own.user,
        )

    def for_task(self, spec: JobSpec, user: str, scratch: str, passed_on: Iterable[str]) -> Launch:
        """Does the same for a command, or for what a user runs inside a task."""
        assert spec.image is not None
        launch = self.launch(spec.image, user, scratch, [*passed_on, *(["TERM"] if spec.terminal else [])])
        has_files = has_staged_files(spec) or spec.outputs or SUBMIT_DIR_ID in spec.env or spec.kind == "function"
        working_directory = "" if has_files else _for_this_host(spec.image).working_directory
        return launch._replace(cwd=spec.cwd, working_directory=working_directory, has_gpus=may_get_gpus(spec))

    def for_worker(
        self, wanted: WorkerImage, user: str, scratch: str, variables: dict[str, str], program: Sequence[str]
    ) -> tuple[list[str], dict[str, str]]:
        """Returns the command line and the variables that run one of Depalma's files with the image's Python."""
        image = msgspec.json.decode(wanted.description, type=Image)
        launch = self.launch(image, user, scratch, variables)._replace(cwd=wanted.cwd, has_gpus=wanted.has_gpus)
        in_package = os.path.relpath(program[0], os.path.dirname(depalma.__file__))
        command = launch.command(image.interpreter, f"{TOOLS}/site-packages/depalma/{in_package}", *program[1:])
        return command, variables | launch.environment()


def with_entry_point(image: Image, argv: list[bytes]) -> list[bytes]:
    """Returns what `docker run` would start for a command. Errors: ValueError, OSError."""
    own = _for_this_host(image)
    words = [] if image.skips_entry_point else list(own.entry_point)
    if argv == [IMAGE_COMMAND.encode()]:
        words, argv = [*words, *own.command], []
        if not words:
            raise ValueError(f"the image {image.reference} has no command of its own; give one after --")
    if words and "/" in words[0]:  # The task may start in another directory than `./start.sh` expects.
        words[0] = os.path.join(own.working_directory or "/", words[0])
    return [*map(os.fsencode, words), *argv]


def _for_this_host(image: Image) -> PlatformImage:
    found = image.for_machine(platform.machine())
    if found is None:
        raise OSError(f"the image {image.reference} was not pinned for {platform.machine()}")
    return found
