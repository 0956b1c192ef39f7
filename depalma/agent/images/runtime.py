"""Describes to the launcher how a process enters an installed image."""

from __future__ import annotations

import os
import platform
from collections.abc import Iterable, Sequence
from pathlib import Path

from depalma.agent.environments.directory import runtime_directory
from depalma.agent.gpus.variables import CUDA, HIP, ROCR
from depalma.agent.images import tools
from depalma.agent.images.directory import ImageDirectory
from depalma.agent.images.launcher import Launch
from depalma.agent.monitor.image_roots import ROOT_SUFFIX
from depalma.agent.monitor.seal import Seal
from depalma.model.jobs import JobSpec
from depalma.model.software.environments import image_key
from depalma.model.software.images import Image, PlatformImage

_DOCKER_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
#: Parts of the agent's directory. If somebody has replaced one by a link, tasks need its target too.
_USED_BY_TASKS = ("scratch", "spool", "trees")


class ImageRuntime:
    """Says how processes enter images. All methods may raise OSError."""

    def __init__(self, root: Path, shared_directories: Iterable[str] = ()) -> None:
        self._root = root
        self._directory = ImageDirectory(root)
        self._shared = [str(root), *(os.path.abspath(os.path.expanduser(path)) for path in shared_directories)]
        links = (root / name for name in _USED_BY_TASKS if (root / name).is_symlink())
        self._linked = [os.path.normpath(root / link.readlink()) for link in links]
        self._shared += self._linked
        self._lent: dict[str, str] = {}

    def launch(self, image: Image, user: str, scratch: str, passed_on: Iterable[str]) -> Launch:
        """Returns how a process with this scratch directory enters an image."""
        if not self._lent:  # once in the life of an agent
            self._lent = tools.write_tools(runtime_directory(self._root) / "image-tools")
        return Launch(
            image=str(self._directory.root_of(image_key(image, user))),
            changes=scratch + ROOT_SUFFIX,
            shared=self._shared,
            lent=self._lent,
            variables=variables_of(image),
            passed_on=[*passed_on, CUDA, ROCR, HIP],  # An agent may be confined to some of the cards.
            user=for_this_host(image).user,
        )

    def sealed(self, launch: Launch, seal: Seal) -> Launch:
        """Returns a launch that shows nothing of the host but its devices and the paths of a seal."""
        lent = launch.lent | {path: path for path in seal.readable}
        return launch._replace(
            shared=[*seal.writable, *self._linked], lent=lent, outside_directories=(), is_sealed=True
        )


def variables_of(image: Image) -> dict[str, str]:
    """Returns the variables that processes inherit from an image. Errors: OSError."""
    return {"PATH": _DOCKER_PATH} | for_this_host(image).env


def entry_point_of(spec: JobSpec, image: Image) -> Sequence[str]:
    """Returns the words that come before the command of a job. Errors: OSError."""
    if spec.entrypoint is not None:
        return [spec.entrypoint] if spec.entrypoint else []
    return () if image.skips_entry_point or spec.kind == "function" else for_this_host(image).entry_point


def for_this_host(image: Image) -> PlatformImage:
    """Returns the image for this kind of processor. Errors: OSError."""
    found = image.for_machine(platform.machine())
    if found is None:
        raise OSError(f"the image {image.reference} was not pinned for {platform.machine()}")
    return found
