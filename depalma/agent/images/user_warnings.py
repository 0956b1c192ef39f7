"""Warns each attempt in an image of replaced or hidden packages, of a PYTHONPATH that stays, and of an old driver."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path

from depalma.agent.attempt_listener import AttemptListener
from depalma.agent.core import events as ev
from depalma.agent.images.directory import ImageDirectory
from depalma.agent.images.hiding_modules import hiding_warning
from depalma.agent.images.runtime import entry_point_of, for_this_host, variables_of
from depalma.agent.sandboxes.untrusted_files import open_regular
from depalma.model.driver_requirements import compatibility_warning
from depalma.model.environments import image_key, user_of
from depalma.model.images import IMAGE_COMMAND, Image, packages_layer_name
from depalma.model.jobs import JobSpec
from depalma.model.submit_directory import starts_beside_files

#: The file that says which packages of an image were replaced. It is part of the layer with the added packages, and so
#: reaches every host. It lies directly in the root, so that no link of the image is on the way to it.
REPLACED_PACKAGES = ".depalma-replaced-packages"
#: A warning becomes part of the replicated state. This leaves room for what follows the list.
_MOST_BYTES = 800
#: The installer does not run the entry point, which may start servers, and its text does not show what it sources.
_OF_ENTRY_POINT = (
    "if the entry point changes PYTHONPATH or activates another Python, the job may not get the added packages"
)


class ImageWarnings(AttemptListener):
    """`root` is the agent's directory, and `deliver` takes events for the core."""

    def __init__(self, root: Path, deliver: Callable[[ev.AnyEvent], None]) -> None:
        self._directory = ImageDirectory(root)
        self._deliver = deliver

    async def started(self, attempt: ev.LocalAttempt) -> None:
        """Shows the warnings while the attempt runs."""
        for topic, text in self._warnings(attempt).items():
            self._deliver(ev.WarnUser(attempt.ref, topic, text))

    def ended(self, attempts: dict[ev.LocalAttempt, float]) -> None:
        """Adds the image's warnings to attempts that ended too soon for `started`, as on a failing import."""
        by_job: dict[tuple[int, bool], dict[str, str]] = {}  # A batch may have thousands of calls of one job.
        for attempt in attempts:
            if attempt.job.spec.image is not None:
                key = attempt.ref[0], bool(attempt.argument.cards)
                if key not in by_job:
                    by_job[key] = self._warnings(attempt)
                attempt.warnings.update(by_job[key])

    def _warnings(self, attempt: ev.LocalAttempt) -> dict[str, str]:
        """Returns an attempt's warnings by topic."""
        spec, cards = attempt.job.spec, attempt.argument.cards
        warnings = {}
        if spec.image is not None and spec.image.packages:
            key = image_key(spec.image, attempt.job.template.proven_user)
            root = self._directory.root_of(key)
            clauses = _replacement_warning(root / REPLACED_PACKAGES), _entry_point_warning(spec, spec.image)
            warnings["replaced packages"] = "; ".join(filter(None, clauses))
            layer = self._directory.layers / packages_layer_name(spec.image, user_of(key))
            warnings["hidden packages"] = hiding_warning(root, layer, spec.env, _start_in_image(spec, spec.image))
        if spec.image is not None and cards and cards[0].driver is not None:
            warnings["older driver"] = compatibility_warning(spec.image, spec.env, cards[0].driver)
        if spec.image is not None and spec.kind == "function" and "PYTHONPATH" in spec.env:
            warnings["image's path"] = _python_path_warning(spec.image, spec.env["PYTHONPATH"])
        return {topic: text for topic, text in warnings.items() if text}


def _start_in_image(spec: JobSpec, image: Image) -> str:
    """Returns the directory of its image whose files a command may find where it starts; empty if there is none."""
    if spec.kind == "function":
        return ""
    if spec.cwd:
        return spec.cwd
    try:
        directory = for_this_host(image).working_directory
        # A job that starts elsewhere gets links to the files of the image's own command.
        may_get_links = spec.argv == (IMAGE_COMMAND,) or bool(entry_point_of(spec, image))
    except OSError:  # The image is for another processor, so the attempt fails anyway.
        return ""
    return os.path.join("/", directory) if directory and (may_get_links or not starts_beside_files(spec)) else ""


def _entry_point_warning(spec: JobSpec, image: Image) -> str:
    """Returns the warning that the job's entry point may hide its added packages; empty if it runs through none."""
    try:
        return _OF_ENTRY_POINT if entry_point_of(spec, image) else ""
    except OSError:  # The image is for another processor, so the attempt fails anyway.
        return ""


def _python_path_warning(image: Image, of_job: str) -> str:
    """Returns the warning that a worker keeps directories of its image's PYTHONPATH which the job's leaves out.

    A worker starts with them, and functions may rely on that.
    """
    try:
        of_image = variables_of(image).get("PYTHONPATH", "")
    except OSError:  # The image is for another processor, so the attempt fails anyway.
        return ""
    if set(filter(os.path.isabs, of_image.split(":"))) <= set(of_job.split(":")):
        return ""
    return "unlike a command, a function still imports from the image's PYTHONPATH, after the job's own"


def _replacement_warning(report: Path) -> str:
    """Returns the warning about the image's replaced packages from the installer's report; empty if there is none.

    The code of packages may have changed the report, so only printable ASCII is passed on.
    """
    try:
        with open_regular(report) as file:
            text = re.sub(rb"[^ -~]", b"?", file.read(_MOST_BYTES + 1)).decode()
    except FileNotFoundError:
        return ""
    except OSError:
        return f"the list of replaced packages, /{REPLACED_PACKAGES}, cannot be read"
    if len(text) > _MOST_BYTES:
        text = f"{text.rpartition(';')[0]}; /{REPLACED_PACKAGES} in the image lists more"
    return f"among the added packages, {text}"
